// Generates game loops, and plays each through a pause. Exactly those that jump must be reported.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Program } from "../lib/graph/analyze/program.cjs";
import { wallClockSteps } from "../lib/graph/analyze/time-steps.cjs";
import { randomOf } from "./parity/generate.cjs";

const PAUSE_MS = 1e10;
const CLOCKS = ["Date.now()", "new Date().getTime()", "(/* pure */ new Date()).getTime()", "performance.now()"];
const STAMPS = ["last", "this.last", "this.times.last"];
const USES = [
  "this.walk(STEP)",
  "this.x += (STEP) / 2",
  "const ms = STEP; const half = ms / 2; this.walk(half)",
  "const ms = Math.max(0, STEP); [1].forEach(() => this.walk(ms))",
  "this.walk(Math.min(STEP, 100))",
  "let ms = STEP; if (ms > 100) ms = 100; this.walk(ms)",
  "if (STEP < 500) return; this.walk(1)",
  "const reach = (STEP) * 2; if (3 > reach) return; this.walk(3)",
  "this.log({ ms: STEP })",
];

function sourceOf({ pick }) {
  const [clock, stamp] = [pick(CLOCKS), pick(STAMPS)];
  const now = pick(["now", clock]);
  return `export class Game {
    x = 0; times = {}; log() {} walk(ms) { this.x += ms; }
    constructor() {
      let last; ${stamp} = ${clock};
      this.tick = () => { const now = ${clock}; ${pick(USES).replace("STEP", `${now} - ${stamp}`)}; ${stamp} = ${now}; };
    }
  }`;
}

test("a loop is reported if it plays a pause in one step", async (t) => {
  let now = Date.now();
  t.mock.method(Date, "now", () => now);
  t.mock.method(Date.prototype, "getTime", () => now);
  for (let seed = 1; seed <= 60; seed++) {
    const source = sourceOf(randomOf(seed));
    const { Game } = await import(`data:text/javascript,${encodeURIComponent(source)}`);
    const game = new Game();
    now += PAUSE_MS;
    game.tick();
    const steps = wallClockSteps(new Program([["Game", Game]]).gameHomes);
    assert.equal(steps.length > 0, game.x >= PAUSE_MS / 2, `seed ${seed}: ${source}`);
  }
});
