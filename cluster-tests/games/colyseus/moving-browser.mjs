// A player in Chromium plays through a deploy that replaces every process.
// Invariant: the page runs the published bundle of the SDK.
import assert from "node:assert/strict";
import { launch } from "../../rig/browser.mjs";
import { finish, step } from "../../rig/steps.mjs";
import { Fleet } from "./moving-fleet.mjs";

/* global Colyseus */
async function enter(address) {
  const room = await new Colyseus.Client(address).create("game", { name: "browser", tickMs: 100 });
  await new Promise((resolve) => room.onStateChange.once(resolve));
  const own = room.state.players.get(room.sessionId);
  const seen = (window.seen = { acknowledged: 0, heard: 0, returns: 0, wentBack: 0, left: null });
  Colyseus.Callbacks.get(room).listen(own, "moves", (moves) => (seen.heard = moves));
  room.onMessage("moved", (moves) => {
    if (moves <= seen.acknowledged) seen.wentBack++;
    seen.acknowledged = moves;
  });
  room.onReconnect(() => seen.returns++);
  room.onLeave((code) => (seen.left = code));
  window.isSame = () => own === room.state.players.get(room.sessionId);
  setInterval(() => room.send("move"), 50);
}

const { browser, page, errors } = await launch();
await step(
  "a player in Chromium plays through a deploy",
  async () => {
    const fleet = await Fleet.start(2);
    await page.goto(fleet.address.replace("ws:", "http:"));
    await page.addScriptTag({ path: "node_modules/@colyseus/sdk/dist/colyseus.js" });
    await page.evaluate(enter, fleet.address);
    for (const old of [...fleet.sides]) {
      await fleet.add();
      await fleet.whole();
      old.signal("SIGTERM");
      await old.ended;
    }
    const { acknowledged } = await page.evaluate(() => window.seen);
    await page.waitForFunction((before) => window.seen.heard > before + 20, { timeout: 60_000 }, acknowledged);
    const seen = await page.evaluate(() => ({ ...window.seen, isSame: window.isSame() }));
    assert.deepEqual([seen.returns > 0, seen.wentBack, seen.left, seen.isSame], [true, 0, null, true]);
    assert.deepEqual(
      errors.filter((error) => !error.includes("WebSocket connection")),
      [],
    );
    return `${seen.acknowledged} moves, ${seen.returns} reconnections`;
  },
  120_000,
);
await browser.close();
finish();
