// Answers a game developer's questions from the page alone, in Chromium, against Colyseus under PM2: `node developer.mjs [folder]`.
// With a folder, screenshots go there. The game is `arena.mjs`.
// Invariant: PM2 and its processes end with the test.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { rmSync, writeFileSync } from "node:fs";
import { setTimeout as pause } from "node:timers/promises";
import { Client } from "@colyseus/sdk";
import { launch, picture, says } from "../../rig/browser.mjs";
import { exitOnSignals, folder, freePort, startNode } from "../../rig/launch.mjs";
import { Pm2 } from "../../rig/pm2.mjs";

const [shots] = process.argv.slice(2);
const scratch = folder();
const GAME_PORT = await freePort();
const keygen = ["keygen", "--url", `127.0.0.1:${await freePort()}/my-game`];
const QUORATE_URL = execFileSync(process.env.QUORATE_BIN, keygen, { encoding: "utf8" }).trim();
const env = { QUORATE_URL, QUORATE_LOG: "error", QUORATE_RENDEZVOUS: `${scratch}/meeting` };
const pm2 = new Pm2(env);
exitOnSignals();
const monitor = await startNode(["serve", "--name", "monitor", "--host", "games-1"], { env, showsErrors: true });

const game = {
  script: `${import.meta.dirname}/arena.mjs`,
  args: [JSON.stringify({ cluster: { host: "games-1" }, port: GAME_PORT })],
  exec_mode: "cluster",
  instances: 4,
  autorestart: false,
  wait_ready: true,
  listen_timeout: 60_000,
  kill_timeout: 90_000,
};
await pm2.start(game);

// The client logs each reconnection.
console.info = () => {};
const players = [];
for (const type of [...Array(22).fill("arena"), ...Array(8).fill("duel")]) {
  const room = await new Client(`ws://127.0.0.1:${GAME_PORT}`).joinOrCreate(type);
  room.reconnection.minUptime = 0;
  players.push(room);
}
setInterval(
  () => players.filter((room) => room.connection.isOpen && Math.random() < 0.3).forEach((room) => room.send("hit")),
  500,
);

const { browser, page, errors } = await launch();
const text = (part) => page.$eval(part, (element) => element.innerText);
/** The name of the process of each room in the list, by the room's id. */
const hosts = async () =>
  new Map(
    await page.$$eval("#rooms-list tbody tr", (rows) =>
      rows.map((row) => [row.querySelector("code").innerText, row.cells[3].innerText]),
    ),
  );
const row = (name) => `#processes [data-process="${name}"]`;

async function answers(question, name, check) {
  await check();
  if (shots) await picture(page, `${shots}/${name}`);
  console.log(`ok    ${question}\n        ${(await text("#advice")).split("\n").filter(Boolean).join("\n        ")}`);
}

async function everybodyPlays() {
  await says(page, "#total-players b", "30");
  await says(page, "#total-rooms", "10", "6 arena, 4 duel");
}

try {
  await page.goto(`http://${monitor.http}/`);
  await answers("who plays where", "calm", async () => {
    await everybodyPlays();
    await says(page, "#advice", "All is well", "5 processes are running");
    await says(page, "#total-state", "% of the", "limit");
    await says(page, "#processes", "Host games-1", "game-0", "game-3");
    for (const name of (await hosts()).values()) assert.match(name, /^game-\d \(pid \d+\)$/);
    assert.doesNotMatch(await text("main"), /[0-9a-f]{13}|epoch|became the leader/, "neither ids nor Raft");
    // The charts need a few answers.
    if (shots) await pause(12_000);
  });

  await answers("what did the reload do", "reload", async () => {
    const old = await page.$$eval("#processes [data-process]", (rows) =>
      rows.map(({ dataset }) => dataset.process).filter((name) => name !== "monitor"),
    );
    await pm2.reload();
    await says(page, "#history", `${old.at(-1)} left cleanly`, "moved from");
    await says(page, "#advice", "All is well", "5 processes are running", "left cleanly");
    await everybodyPlays();
    assert.doesNotMatch(await text("main"), /died|is gone|stopped answering|crashed|may be missing/);
    for (const name of old)
      assert.ok(!(await text("#rooms")).includes(name) && !(await page.$(row(name))), `${name} is still shown`);
  });

  const [[hungRoom, hung]] = await hosts();
  await answers("which process hangs", "stalled", async () => {
    writeFileSync(`${scratch}/hang`, "");
    players.find((room) => room.roomId === hungRoom).send("hang", `${scratch}/hang`);
    assert.doesNotMatch(await says(page, "#advice", `${hung} is stalled`, "event loop"), /All is well|died|is gone/);
    await says(page, row(hung), "stalled");
  });
  rmSync(`${scratch}/hang`);
  await says(page, "#advice", "All is well");
  await everybodyPlays();
  assert.doesNotMatch(await says(page, "#history", `${hung} stalled`), /stopped answering/);

  await answers("what did the kill do", "kill", async () => {
    const [victim] = (await hosts()).values();
    // Each notice that the page shows, with the rooms beside it.
    await page.evaluate(() => {
      const read = (id) => document.getElementById(id).innerText;
      window.seen = [];
      new MutationObserver(() => window.seen.push([read("advice"), read("rooms")])).observe(
        document.getElementById("advice"),
        { childList: true },
      );
    });
    process.kill(Number(victim.match(/pid (\d+)/)[1]), "SIGKILL");
    await says(page, "#advice", `${victim} died`);
    await says(page, row(victim), "died", "had");
    await says(page, "#history", `${victim} died`, `moved from ${victim}`);
    await everybodyPlays();
    for (const [advice, rooms] of await page.evaluate(() => window.seen)) {
      assert.doesNotMatch(advice, /losing messages/);
      assert.ok(!(advice.includes(`${victim} died`) && rooms.includes(victim)), `a dead process has rooms: ${rooms}`);
    }
  });

  await answers("what does Raft do", "raft", async () => {
    await page.click("#raft");
    await says(page, "#processes", "leader", "follower", "Term");
    await says(page, "#history", "became the leader");
  });
  assert.deepEqual(errors, [], "the page must have no errors");
} finally {
  rmSync(`${scratch}/hang`, { force: true });
  await browser.close();
}
process.exit(0);
