// Answers the questions of an operator from the page alone, in Chromium, against three real nodes: `node questions.mjs [folder]`.
// With a folder, screenshots go there. Owns: the trouble that is made, and what the page must say about it. Does not own: the nodes
// (`cluster-tests with`). Invariant: a question that is not answered within its time fails, and so does any error of the page.
import assert from "node:assert/strict";
import net from "node:net";
import { DESK, launch, PHONE, says } from "../../rig/browser.mjs";

const [shots] = process.argv.slice(2);
const list = (name) => process.env[`QUORATE_TEST_${name}`].split(",");
const [https, resps, pids] = [list("HTTP"), list("RESP"), list("PIDS").map(Number)];
const pause = (time) => new Promise((resolve) => setTimeout(resolve, time));
const status = async (http) => (await fetch(`http://${http}/status`)).json();

const names = (await Promise.all(https.map(status))).map(({ node }) => node.name);
/** The page is that of the first node; trouble is made on the others. */
const [near, far, third] = [0, 1, 2];

/** A connection of a Redis client that need not read. */
const connect = (resp) => {
  const [host, port] = resp.split(":");
  return net.connect(Number(port), host);
};
const say = (socket, ...words) => new Promise((resolve) => socket.write(`*${words.length}\r\n${words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("")}`, resolve));
const answer = (socket) => new Promise((resolve) => socket.once("data", resolve));

const { browser, page, errors } = await launch();
await page.goto(`http://${https[near]}/`);

/** Waits until a part of the page has all these texts. */
async function shows(question, part, ...texts) {
  const begin = performance.now();
  const seen = await says(page, part, ...texts);
  if (shots) await page.screenshot({ path: `${shots}/${question.replaceAll(" ", "-")}.png`, fullPage: true });
  console.log(`ok    ${question} (${((performance.now() - begin) / 1000).toFixed(1)} s)\n        ${seen.split("\n").filter(Boolean).slice(0, 4).join("\n        ")}`);
}

/** Stops a process for most of the time, until the function that it gives is called; never in step with the page, which asks regularly. */
function slowDown(pid) {
  let isSlow = true;
  const slowed = (async () => {
    while (isSlow) {
      process.kill(pid, "SIGSTOP");
      await pause(250 + 200 * Math.random());
      process.kill(pid, "SIGCONT");
      await pause(50);
    }
  })();
  return () => ((isSlow = false), slowed);
}

try {
  await shows("is all well", "#advice", "All is well", "3 processes are running");
  await page.setViewport(PHONE);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "a phone must not scroll sideways");
  await page.setViewport(DESK);

  const client = connect(resps[far]);
  const subscriber = connect(resps[far]);
  await say(subscriber, "SUBSCRIBE", "news");
  await answer(subscriber);
  subscriber.pause();
  client.resume();
  for (let sent = 0; sent < 64; sent += 1) await say(client, "PUBLISH", "news", "x".repeat(256 * 1024));
  await shows("why were messages lost", "#messages", names[far], "disconnected", "Messages arrived faster than they were read");

  // A leader that is slow is replaced; one that follows stays slow.
  const lazy = (await status(https[far])).raft.role === "leader" ? third : far;
  const heal = slowDown(pids[lazy]);
  await shows("which process is slow", "#advice", `${names[lazy]} is slow`, "check its machine");
  await heal();

  for (const place of [far, third]) process.kill(pids[place], "SIGSTOP");
  await shows("why are writes refused", "#advice", "Reads and writes are refused: 1 of 3 voters answers", names[far], names[third], "quorate recover");
  for (const place of [far, third]) process.kill(pids[place], "SIGCONT");
  await shows("is all well again", "#advice", "All is well");

  await says(page, "#total-state", "limit");
  const filler = connect(resps[near]);
  for (let reply = ""; !reply.startsWith("+OK"); reply = `${await answer(filler)}`) await say(filler, "CONFIG", "SET", "maxmemory", "16mb");
  filler.resume();
  for (let key = 0; key < 14; key += 1) await say(filler, "SET", `big:${key}`, "x".repeat(1_000_000));
  await shows("how full is the state", "#advice", "The state is nearly full", "of 16.0 MiB");

  assert.deepEqual(errors, [], "the page must have no errors");
} finally {
  for (const pid of pids) process.kill(pid, "SIGCONT");
  await browser.close();
}
process.exit(0);
