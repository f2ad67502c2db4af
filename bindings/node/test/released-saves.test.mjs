// Restores the rooms that each release has saved, both during play and at a shutdown. `saves/released/write.mjs` has
// written them, and describes their matches.
//
// A save of 0.4.0 fits only the same code, which includes the accessors that `@colyseus/schema` defines. If a new
// version of that package changes those, let 0.4.0 write its saves again.
import assert from "node:assert/strict";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { until } from "./cluster.mjs";
import { asPlayer, startServer } from "./saves/released/players.mjs";

const RELEASES = ["0.3.0", "0.4.0", "0.5.0", "0.6.0", "0.7.0", "0.8.0"];

/** Returns what a room answers to the first turn after its restore, an hour later. @param {string} name @param {string} release */
function expectedOf(name, release) {
  // 0.3.0 has saved no fields or timers, and has no timers by name.
  const isWhole = release !== "0.3.0";
  if (name === "market") return { deals: [1, 2, 3, 4], closedStalls: isWhole ? ["furs"] : [] };
  if (!isWhole) return { wounds: [5], hasSword: true, hours: 1, healed: [] };
  return { wounds: [20, 15, 10, 5], hasSword: true, hours: 2, healed: [1] };
}

/** Restores one room, and plays on with all four players. */
async function playOn({ server, client }, { name, roomId, tokens, reserved }, save, release) {
  await server.ask("restore", roomId, save);
  const players = await Promise.all([
    ...tokens.map((token) => client.reconnect(token).then(asPlayer)),
    client.consumeSeatReservation({ name, roomId, processId: "any", sessionId: reserved }).then(asPlayer),
  ]);
  const [ann, ...others] = players;
  await server.ask("passHour", roomId);
  assert.deepEqual(await ann.turn(), { map: "forest", name: "Ann", ...expectedOf(name, release) });
  for (const [at, name] of ["Bob", "Cy", "Dee"].entries()) assert.equal((await others[at].turn()).name, name);
  await until("the last turn is in the state", () => ann.state.turn === 7);
  assert.deepEqual(
    players.map(({ sessionId }) => ann.state.heroes.get(sessionId).toJSON()),
    [
      { gold: 30, bag: ["pelt 1", "pelt 2", "pelt 4"] },
      { gold: 10, bag: ["pelt 5"] },
      { gold: 20, bag: ["pelt 3", "pelt 6"] },
      { gold: 10, bag: ["pelt 7"] },
    ],
  );
  await assert.rejects(client.joinById(roomId), /locked|full/);
  await server.ask("save", roomId);
}

for (const line of ["0.17", "0.18"]) {
  const isInstalled = existsSync(join(import.meta.dirname, "colyseus", line, "node_modules"));
  const skip = !isInstalled && `needs \`npm install\` in test/colyseus/${line}`;
  // Both saves of a room have the same id, so each kind gets a server of its own.
  for (const kind of ["playing", "stopped"]) {
    test(`the saves of ${kind} rooms on Colyseus ${line}`, { skip }, async (t) => {
      const game = await startServer(line, join(import.meta.dirname, ".."));
      t.after(() => game.server.kill());
      const explain = (error) => Promise.reject(new Error(game.server.output, { cause: error }));
      for (const release of RELEASES) {
        const { lines } = JSON.parse(readFileSync(new URL(`saves/released/${release}.json`, import.meta.url), "utf8"));
        for (const room of lines[line])
          await t.test(`a ${room.name} of ${release} goes on`, () =>
            playOn(game, room, room[kind], release).catch(explain),
          );
      }
    });
  }
}
