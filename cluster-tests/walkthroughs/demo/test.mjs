// Plays the demo by clicks through each of its actions, and checks that every match goes on: node test.mjs DEMO [FOLDER]
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { DESK, PHONE, picture, says } from "../../rig/browser.mjs";
import { Visit } from "./visit.mjs";

const [script, folder] = process.argv.slice(2);
if (folder) mkdirSync(folder, { recursive: true });
const visit = new Visit(script);

const seats = () => visit.view.rooms.map(({ id, field }) => [id, Object.keys(field.players).sort()]);
const scores = () =>
  Object.fromEntries(
    visit.view.rooms.flatMap(({ field }) => Object.entries(field.players).map(([id, { score }]) => [id, score])),
  );
const shoot = (name) => folder && picture(visit.page, join(folder, name));

async function post(body, type = "application/json") {
  const options = { method: "POST", headers: { "Content-Type": type }, body: JSON.stringify(body) };
  return (await fetch(`${visit.url}/action`, options)).status;
}

/** Plays until the browser's player and every bot have scored, and checks what a treasure is worth. */
async function play(points) {
  const before = scores();
  await visit.until("a point for everyone", async () => {
    await visit.chase();
    return Object.entries(scores()).every(([id, score]) => score > before[id]);
  });
  for (const [id, score] of Object.entries(scores())) assert.equal((score - before[id]) % points, 0);
}

/** Runs `fault` with the name of the player's process. Checks that all seats and scores outlive it. */
async function survive(name, fault) {
  const before = { seats: seats(), scores: scores(), moves: visit.view.moves };
  // A crash loses the play since the last save, so let these scores get saved.
  const savedAt = visit.view.rooms.map(({ field }) => field.playedMs + 2_000);
  await visit.until("a save", () => visit.view.rooms.every(({ field }, index) => field.playedMs > savedAt[index]));
  await fault(visit.room.field.process);
  await visit.until(`the end of ${name}`, () => !visit.view.action && visit.view.rooms.every((room) => !room.isPaused));
  for (const [id, score] of Object.entries(scores())) assert.ok(score >= before.scores[id]);
  await play(5);
  assert.deepEqual(seats(), before.seats);
  assert.ok(visit.view.moves > before.moves);
  assert.equal(await says(visit.page, "#lost"), "0");
  await says(visit.page, "#place", visit.room.field.process);
  for (const { title, field } of visit.view.rooms) await says(visit.page, `#${field.process}`, title, "running", "v2");
  console.log(`ok    every match outlives ${name}; the last pause was ${await says(visit.page, "#pause", " s")}`);
}

try {
  await visit.open(DESK);
  const { page } = visit;
  assert.deepEqual(
    seats().map(([, players]) => players.length),
    [4, 3, 3, 3, 3, 3],
  );
  await says(page, "#rules", "v1", "coins");
  await play(1);
  await shoot("start");
  assert.equal(await post({ action: "dance", process: "game-0" }), 400);
  assert.equal(await post({ action: "kill", process: "game-9" }), 400);
  assert.equal(await post({ action: "kill", process: "game-0" }, "text/plain"), 400);

  await survive("a deploy", async (owner) => {
    await visit.press("deploy");
    assert.equal(await post({ action: "kill", process: owner }), 409);
    await says(page, "#rules", "v2", "gems");
    await shoot("deploy");
  });
  for (const [action, phase] of Object.entries({ kill: "killed", cut: "cut off" })) {
    await survive(`a ${action}`, async (owner) => {
      await visit.press(action);
      await says(page, `#${owner}`, phase);
      await shoot(action);
      await visit.until("the move", () => visit.room.field.process !== owner);
    });
  }
  await survive("a kill from a terminal", async (owner) => {
    process.kill(visit.view.processes.find(({ name }) => name === owner).pid, "SIGKILL");
    await says(page, `#${owner}`, "killed");
  });

  await page.setViewport(PHONE);
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
  await Promise.all([page.waitForNavigation(), page.click("#Oak")]);
  await says(page, "#place", "Room Oak");
  assert.deepEqual(
    visit.errors.filter((text) => !text.startsWith("WebSocket connection")),
    [],
  );
  await page.goto(`${visit.url}/cluster/`);
  await says(page, "body", "game-2", "coins");
} finally {
  await visit.close();
}
assert.equal(await visit.ended, 0);
for (const [, pid] of visit.output.matchAll(/pid (\d+)/g))
  assert.throws(() => process.kill(Number(pid), 0), { code: "ESRCH" });
console.log("ok    the demo ends with all its processes");
