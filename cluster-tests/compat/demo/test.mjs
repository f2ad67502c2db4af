// Plays the coin game of the Colyseus example by clicks, through a replacement and a kill: node coins.mjs DEMO [PICTURE]
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { launch, says } from "./browser.mjs";

const [script, picture] = process.argv.slice(2);
const demo = spawn(process.execPath, [script, "0"], { stdio: ["ignore", "pipe", "inherit"] });
const ended = once(demo, "exit");
process.on("exit", () => demo.kill());
let output = "";
demo.stdout.on("data", (text) => (output += text));

/** Waits until the output matches, and returns the match. */
async function printed(pattern) {
  while (!pattern.test(output)) {
    assert.equal(demo.exitCode ?? demo.signalCode, null, output);
    await Promise.race([once(demo.stdout, "data"), ended]);
  }
  return output.match(pattern);
}

const [, url] = await printed(/Play at (\S+) /);
const { browser, page, errors } = await launch();
const score = async () => Number(await says(page, "#score"));
const place = async () =>
  (await says(page, "#status", "runs in")).match(/Match (?<room>\S+) runs in process (?<owner>\S+)\./).groups;

async function collect() {
  const before = await score();
  await page.click("#coin");
  await page.waitForFunction((before) => Number(document.querySelector("#score").textContent) > before, {}, before);
}

try {
  await page.goto(url);
  for (const [button, end, successor] of [
    ["#replace", "code 0", "game-4"],
    ["#kill", "SIGKILL", "game-5"],
  ]) {
    const before = await place();
    // A kill may lose the newest coin, but none that the last move has saved.
    const saved = await score();
    await collect();
    const kept = button === "#kill" ? saved : await score();
    await page.click(button);
    await printed(new RegExp(`${before.owner} has ended: ${end}`));
    await printed(new RegExp(`${successor} is ready`));
    const after = await place();
    assert.equal(after.room, before.room);
    assert.notEqual(after.owner, before.owner);
    assert.ok((await score()) >= kept);
  }
  await collect();
  if (picture) await page.screenshot({ path: picture });
  assert.deepEqual(
    errors.filter((text) => !text.startsWith("WebSocket connection")),
    [],
  );
  await page.goto(`${url}/cluster/`);
  await says(page, "body", "game-5", "coins");
} finally {
  await browser.close();
}
demo.kill();
assert.deepEqual(await ended, [0, null]);
for (const [, pid] of output.matchAll(/pid (\d+)/g))
  assert.throws(() => process.kill(Number(pid), 0), { code: "ESRCH" });
console.log("one match went on through a replacement and a kill");
