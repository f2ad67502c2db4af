// The players of seats.mjs and seats-faults.mjs.
import assert from "node:assert/strict";
import { range } from "../../rig/figures.mjs";
import { fragile, quiet } from "./players.mjs";

let serial = 0;
export const newCode = () => `code${serial++}`;

/** A new player asks a process for a seat. The room knows the player's name as `player`. */
export async function enter(game, options, { name = "table", method = "joinOrCreate" } = {}) {
  const player = `player${serial++}`;
  return Object.assign(fragile(quiet(await game.client[method](name, { ...options, player }))), { player });
}

/** Lets players ask the processes at once. Returns the players by room, and the errors of those without a seat. */
export async function crowd(games, count, options, how) {
  const code = newCode();
  const ask = (at) => enter(games[at % games.length], { code, ...options }, how);
  const results = await Promise.allSettled(range(count).map(ask));
  const players = results.flatMap(({ value }) => value ?? []);
  const rooms = [...Map.groupBy(players, ({ roomId }) => roomId).values()];
  for (const room of rooms) assert.ok(room.length <= (options?.seats ?? 4), "a room is overfilled");
  return { players, rooms, errors: results.flatMap(({ reason }) => reason?.message ?? []) };
}

/** Closes a room through one process, and at once asks for a seat at all of them. Nobody may get into that room. */
export async function closeAndAsk(games, closer, how) {
  const code = newCode();
  const first = await enter(closer, { code, seats: 100 });
  const second = await enter(games.at(-1), { code, seats: 100 });
  assert.equal(second.roomId, first.roomId);
  await closer.ask("call", first.roomId, "close", how);
  const late = await Promise.all(games.map((game) => enter(game, { code, seats: 100 })));
  assert.ok(!late.some(({ roomId }) => roomId === first.roomId), `a player has entered a room after ${how}`);
  return [first, second, ...late];
}

/** Nobody waits for this, because a player of a killed process gets no answer. */
export const leave = (players) => players.forEach((player) => player.leave().catch(() => {}));
