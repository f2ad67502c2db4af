// One game process for `edits.mjs`, with a room type for each entry of `place.types`. Without `place.cluster` it is plain Colyseus.
import { setTimeout as sleep } from "node:timers/promises";
import { load, newServer, place, serve } from "../server.mjs";

const HOUR_MS = 3_600_000;
/** Longer than the games' timers of Node.js, so those are due first. */
const SETTLE_MS = 150;
const POLL_MS = 20;

const { matchMaker } = await load("@colyseus/core");
const quorate = place.cluster && (await load("quorate/colyseus"));
const games = [];
for (const [name, path] of Object.entries(place.types)) games.push([name, await load(path)]);

const server = await newServer();
for (const [name, { Game, State, leaveOut }] of games)
  server.define(name, quorate?.movable(Game, { state: State, leaveOut }) ?? Game);
quorate?.attach(server, { drainSeconds: Infinity });

await serve(server, {
  isLocked: (roomId) => matchMaker.getLocalRoomById(roomId)?.locked,
  /** Lets an hour pass for the timers of a room's clock. */
  async passHour(roomId) {
    const clock = () => matchMaker.getLocalRoomById(roomId)?.clock;
    const timers = () => clock()?.delayed.filter(({ active }) => active) ?? [];
    // Each attempt to move a room pauses all its timers, so wait by the room's own clock.
    const play = async (ms) => {
      const end = clock()?.elapsedTime + ms;
      while (clock()?.elapsedTime < end) await sleep(POLL_MS);
    };
    for (const timer of timers()) timer.elapsedTime += HOUR_MS;
    // The first tick also counts time from before this call.
    await play(1);
    do await play(SETTLE_MS);
    while (timers().some(({ elapsedTime, time }) => elapsedTime >= time));
  },
});
