// Draws what a seed plays. Each seed has its own game. The seeds of a round are played at once and share a delay and a
// fault, and those of several rounds share a fleet.
import { randomSource } from "../values.mjs";

export const [SEEDS_IN_ROUND, SEEDS_IN_FLEET] = [20, 100];

/** Returns the number of a seed's round or fleet. @param {number} seed @param {number} size */
export const groupOf = (seed, size) => Math.floor((seed - 1) / size);

/** Draws the processes of a fleet, and Colyseus' own settings. */
export function drawFleet(seed) {
  const random = randomSource(-1 - 2 * groupOf(seed, SEEDS_IN_FLEET));
  return {
    lightNodes: random.below(3),
    ...random.pick([
      { lockSeconds: 0.5, timeoutMs: 2_000 },
      { lockSeconds: 45, timeoutMs: 45_000 },
    ]),
    // The game then has its own `selectProcessIdToCreateRoom`.
    choosesProcess: random.chance(0.4),
  };
}

/** Draws what happens around the games of a round. `pick` chooses among the processes that a fault can hit. */
export function drawRound(seed, { timeoutMs }) {
  const random = randomSource(-2 - 2 * groupOf(seed, SEEDS_IN_ROUND));
  // With long timeouts, each player who meets a cut waits for minutes, as the game has asked for.
  const faults = ["kill", "stall", "block", ...(timeoutMs > 2_000 ? [] : ["cut", "cut"])];
  return {
    roundTripMs: random.pick([0, 1, 5, 20, 20]),
    hasLobby: random.chance(0.5),
    fault: random.chance(0.5) ? random.pick(faults) : undefined,
    afterMs: random.below(300),
    lastsMs: random.pick([300, 1_500, 3_000, 5_000]),
    pick: random.pick,
  };
}

/** Draws the definition of a room type. */
export function drawGame(seed, random) {
  return {
    name: `game${seed}`,
    seats: random.pick([1, 2, 3, 4, 4, 8, 50]),
    filter: random.pick(["none", "filterBy", "filterBy", "filterBy", "own"]),
    sort: random.pick([undefined, undefined, undefined, { clients: -1 }, { clients: 1 }]),
    isListed: random.chance(0.3),
    authMs: random.pick([0, 0, 0, 10]),
    createMs: random.pick([0, 0, 0, 20, 150]),
    metadataKeys: random.pick([0, 0, 0, 3, 3, 3, 3, 200]),
  };
}
