// A room's `performance.now()` and `hrtime` through pauses and restores, on a simulated time.
import assert from "node:assert/strict";
import { test } from "node:test";

let time = 0;
performance.now = () => time;
process.hrtime.bigint = () => BigInt(time * 1e6);
const { scopes } = await import("../lib/colyseus/tasks/scopes.cjs");
const { Clocks, withClocks } = await import("../lib/colyseus/tasks/clocks.cjs");

const program = { homes: new Map([[test, { text: "performance.now()" }]]) };

function read(clocks) {
  const [now, hrtime] = scopes.run({ activity: { clocks } }, () => [performance.now(), process.hrtime.bigint()]);
  assert.equal(Number(hrtime) / 1e6, now);
  return now;
}

test("a pause is left out for its room alone", () => {
  const [paused, other] = [new Clocks(), new Clocks()];
  const began = read(paused);
  paused.pause(program);
  time += 60_000;
  paused.resume();
  time += 500;
  assert.deepEqual([read(paused), read(other), performance.now()], [began + 500, time, time]);
});

test("a hook that waits for the clock of a paused room ends", () => {
  const clocks = new Clocks();
  clocks.pause(program);
  const began = read(clocks);
  for (let ms = 1; ms <= 100; ms++) {
    time++;
    assert.equal(read(clocks), began + ms);
  }
});

test("a restored room goes on from its save, and the time that it then waited", () => {
  const old = new Clocks();
  const copy = withClocks(old.read(), program, () => new Clocks());
  time += 700;
  const saved = old.read();
  time += 60_000;
  copy.restore(saved, 3_000);
  time += 1_000;
  copy.resume();
  assert.equal(read(copy), saved.process + 3_000);
});
