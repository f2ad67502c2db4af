// Follows docs/rooms/tutorial.md on one machine: its files and commands are read from the page, with other ports.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { freePort, killAll, newFolder, Program } from "../../rig/launch.mjs";
import { expect } from "../../rig/steps.mjs";

const [port, http] = [await freePort(), await freePort()];
const page = readFileSync(new URL("../../../docs/rooms/tutorial.md", import.meta.url), "utf8")
  .replaceAll("2567", port)
  .replaceAll("7380", http);
const blocks = (language) =>
  [...page.matchAll(new RegExp(`\`\`\`${language}\n([^]*?)\`\`\``, "g"))].map(([, text]) => text);
const command = (start) =>
  blocks("sh")
    .join("")
    .split("\n")
    .find((line) => line.startsWith(start));

const place = newFolder();
const options = {
  cwd: place,
  env: { ...process.env, PM2_HOME: join(place, "pm2"), QUORATE_RENDEZVOUS: join(place, "meet") },
};
const run = (line) => execSync(line, { ...options, encoding: "utf8" });

function start(line) {
  const child = new Program(["sh", "-c", `exec ${line}`], { ...options, showsErrors: true });
  child.seen = [];
  createInterface(child.child.stdout).on("line", (text) => {
    const [, room, pid, count] = /^room (\S+) in process (\d+): (\d+)$/.exec(text) ?? [];
    if (room) child.seen.push({ room, pid: Number(pid), count: Number(count) });
  });
  return child;
}

/** An error counts as "not yet". */
const until = (what, look) =>
  expect(what, () =>
    Promise.resolve()
      .then(look)
      .catch(() => false),
  );
const stop = (child) => child.kill("SIGINT");
const nodes = (count) =>
  until(
    `${count} nodes`,
    async () => (await (await fetch(`http://127.0.0.1:${http}/status`)).json()).sessions === count,
  );

after(() => {
  killAll();
  run(command("npx pm2 kill"));
});

test("install", () => {
  run(`npm init -y && npm install ${process.env.QUORATE_TEST_TARBALL} && ${command("npm install @colyseus")}`);
  for (const text of blocks("js")) writeFileSync(join(place, /^\/\/ (\S+)/.exec(text)[1]), text);
});

test("one process", async () => {
  const server = start(command("node server.mjs"));
  await until("the port", () => fetch(`http://127.0.0.1:${port}`));
  const player = start(command("node player.mjs"));
  await until("a count", () => player.seen.length);
  assert.equal(player.seen[0].pid, server.pid);
  await nodes(1);
  await stop(player);
  await stop(server);
});

test("the server sends the message that PM2 waits for", async () => {
  const server = new Program(["node", "server.mjs"], { ...options, hasChannel: true });
  const [message] = await once(server.child, "message", { signal: AbortSignal.timeout(60_000) });
  assert.equal(message, "ready");
  await stop(server);
});

test("three processes", async () => {
  run(command("npx pm2 start"));
  await nodes(3);
  const players = [];
  while (players.length < 2) {
    players.push(start(command("node player.mjs")));
    await until("a count", () => players.at(-1).seen.length);
  }
  assert.equal(players[0].seen[0].room, players[1].seen[0].room);
  await Promise.all(players.map(stop));
});

test("a deploy and a crash", async () => {
  assert.match(run(command("npx quorate status")), /leader/);
  const { seen } = start(command("node player.mjs"));
  await until("a count", () => seen.length);

  const [, before, changed] = /for example `(.*?)` to `(.*?)`/.exec(page);
  writeFileSync(join(place, "server.mjs"), readFileSync(join(place, "server.mjs"), "utf8").replace(before, changed));
  await start(command("npx pm2 reload")).ended;
  const reloaded = seen.length;
  await until("the new code", () => seen.length > reloaded + 2);
  const steps = seen.slice(1).map((now, at) => now.count - seen[at].count);
  if (!steps.every((step) => step > 0) || steps.at(-1) !== 10)
    assert.fail(`the count has changed by ${steps}\n${run("tail -n 40 pm2/pm2.log pm2/logs/*error*")}`);

  const last = seen.at(-1);
  process.kill(last.pid, "SIGKILL");
  await until("the restored room", () => seen.at(-1).pid !== last.pid);
  assert.ok(seen.at(-1).count > seen[0].count + 10);
  assert.deepEqual([...new Set(seen.map(({ room }) => room))], [last.room]);
});
