// Generates rooms, and plays a move and a return in each. Exactly those that leave a returning player uninformed must be
// reported.
import assert from "node:assert/strict";
import { test } from "node:test";
import { reliesOnMessages } from "../lib/colyseus/delivery/turn-based.cjs";
import { Program } from "../lib/graph/analyze/program.cjs";
import { Classes } from "../lib/graph/serialize/classes.cjs";
import { randomOf } from "./parity/generate.cjs";

const STEPS = [
  "this.turn++ /* client.send() */",
  'this.phase = "send"',
  'client.send("hand")',
  'this.broadcast("turn")',
  '[client].forEach((one) => one?.sendBytes("hand"))',
  "prompt(client)",
  "new Dealer().deal(client)",
];
const TIMERS = ["// this.setTimestep", "this.setSimulationInterval", "this.setTimestep", "this.clock.setInterval"];
const PERIODS = ["", "50", "1000", "1000 / RULES.rate", "RULES.seconds * 1000", "second"];

const sourceOf = ({ pick, chance }) => `
  const RULES = { rate: 30, seconds: 20 };
  const prompt = (client) => client.send("turn");
  class Dealer { deal(client) { prompt(client); } }
  class Base { ${chance(0.6) ? `onReconnect(client) { ${pick(STEPS)}; }` : ""} }
  export class Game extends Base {
    move(client) {
      const second = 1000;
      ${pick(TIMERS)}(() => {}, ${pick(PERIODS)});
      ${pick(STEPS)};
    }
  }`;

/** Returns what a hook has done. */
function effectsOf(hook) {
  const effects = new Set();
  const send = () => effects.add("message");
  const loop = (_, ms = 16) => ms < 500 && effects.add("loop");
  hook?.call(
    { broadcast: send, setSimulationInterval: loop, setTimestep: loop, clock: { setInterval: loop } },
    { send, sendBytes: send },
  );
  return effects;
}

test("a room is reported if it has no loop, and repeats no message for a returning player", async () => {
  for (let seed = 1; seed <= 60; seed++) {
    const source = sourceOf(randomOf(seed));
    const { Game } = await import(`data:text/javascript,${encodeURIComponent(source)}`);
    const move = effectsOf(Game.prototype.move);
    const isAtRisk = move.has("message") && !move.has("loop") && !effectsOf(Game.prototype.onReconnect).has("message");
    assert.equal(reliesOnMessages(new Classes(new Program([["Game", Game]]))), isAtRisk, `seed ${seed}: ${source}`);
  }
});
