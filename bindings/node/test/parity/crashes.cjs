// Plays a card game with reliable clients through kills, cuts, store outages, moves, page reloads and broken connections. Each seed is
// played with `holdOutput` on, off and unset.
//
//   node crashes.cjs 0.17|0.18 FIRST[..LAST] [--only held|unheld|default] [--logs]
//
// A seed draws the rules of the game and its faults, which also include the death of a forwarding process. Real clients
// play it in one process. Time, the network, commits and uploads are simulated, and a quarter of the seeds make saves
// and frames as slow as on an overloaded machine.
//
// To repeat a failure, play the same range of seeds, because the phase of the timers carries over from seed to seed.
// `.ci/long parity` plays 1,000 seeds on each version of Colyseus. `crash-scenes.cjs` tests the limits, and servers
// without support for reliable clients.
"use strict";

const { join } = require("node:path");
const { parseArgs } = require("node:util");

const { positionals, values } = parseArgs({
  allowPositionals: true,
  options: { only: { type: "string" }, logs: { type: "boolean" } },
});
const [first, last = first] = positionals[1].split("..").map(Number);
process.env.PARITY_LINE = positionals[0];
process.env.NAPI_RS_NATIVE_LIBRARY_PATH = require.resolve("./in-memory/node.cjs");

const { World } = require("./world.cjs");
const { GAMES } = require("./cards.cjs");
const { CrashPlay } = require("./crash-play.cjs");
const { Machine } = require("./machine.cjs");

async function playAll() {
  // The SDK comments on each reconnection.
  console.info = () => {};
  const world = new World(join(__dirname, "../.."));
  const machine = new Machine(world);
  const all = { held: true, unheld: false, default: undefined };
  const modes = values.only ? [all[values.only]] : Object.values(all);
  for (const [name, Game] of Object.entries(GAMES))
    for (const holdOutput of modes)
      world.server.define(`${name} ${holdOutput}`, world.quorate.movable(Game, { holdOutput }));
  await world.start();
  const totals = { failed: 0, kills: 0, cuts: 0, inputs: 0 };
  for (let seed = first; seed <= last; seed++)
    for (const holdOutput of modes) {
      const play = new CrashPlay(world, machine, seed, holdOutput);
      const faults = await play.run();
      for (const [name, count] of Object.entries(play.counts)) totals[name] += count;
      if (faults.length === 0) continue;
      totals.failed++;
      console.log(`FAILED seed ${seed}: ${faults.slice(0, 3).join("; ")}\n  ${JSON.stringify(play.rules)}`);
      if (values.logs) for (const line of play.lines) console.log(JSON.stringify(line));
    }
  console.log(
    `seeds ${first}..${last}: ${Object.entries(totals)
      .map(([name, count]) => `${count} ${name}`)
      .join(", ")}`,
  );
  return totals.failed;
}

process.exitCode = 1;
playAll()
  .catch(console.error)
  .then((failed) => process.exit(failed === 0 ? 0 : 1));
