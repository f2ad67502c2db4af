// The table: which events are played at which sizes, and by how much some rows may be worse.
//
// A trial is one event at one size, and is played once on each side. It gives one row for each of its games.
import { INPUT_INTERVAL_MS } from "./player.mjs";
import { BUG_TRIALS } from "./room-bugs.mjs";

const inputsOf = (players, seconds) => (players * seconds * 1000) / INPUT_INTERVAL_MS;
const waitsOf = (seconds) => ({ playWaitMs: seconds * 1000, callWaitMs: seconds * 1000 });

/**
 * The stated limits. `rows` is a pattern of names. For a trial, `bounds` returns by how much each measure of
 * compare.mjs may be worse than on Redis. A measure without a bound may not be worse.
 */
export const LIMITS = [
  {
    rows: /^Colyseus: cut .* 3 processes/,
    bounds: () => ({ undone: inputsOf(2, 3), lostInputs: inputsOf(3, 3) }),
    reason: "the majority restores the victim's room from its save, and the stock client repeats no input",
  },
  {
    rows: /^Colyseus: cut .* 2 processes/,
    bounds: ({ seconds }) => ({ lostInputs: inputsOf(4, seconds + 3) }),
    reason: "the stock client keeps only its last ten inputs while it waits",
  },
  {
    rows: /^Colyseus: (exit|SIGKILL|a room's .*), .*[23] processes/,
    bounds: () => ({ lostInputs: inputsOf(1, 2) }),
    reason: "a forwarded player reconnects when its forwarder dies, and the stock client repeats no input",
  },
  {
    rows: /^Colyseus with reliable: (cut .* 3 processes|exit|SIGKILL|a room's)/,
    bounds: () => ({ undone: inputsOf(2, 3) }),
    reason: "without holdOutput, players can see a restored room play its last moments again",
  },
  {
    rows: /^Colyseus.*: cut .* 3 processes/,
    bounds: () => waitsOf(6),
    reason: "the majority cannot tell a cut from a dead machine, so it takes the rooms and their players reconnect",
  },
  {
    rows: /^Colyseus.*: cut .* 2 processes/,
    bounds: ({ seconds }) => waitsOf(seconds + 6),
    reason: "neither side has a majority that confirms its rooms, and forwarded players cannot reach theirs",
  },
  {
    rows: /^Colyseus: stop /,
    bounds: () => waitsOf(Infinity),
    reason: "a process that was stopped must rejoin the cluster and claim its rooms again before they go on",
  },
  {
    rows: /^Colyseus.*: SIGKILL, .*2 processes/,
    // Like a cut of 4 s: a second until the restart, and three for the start.
    bounds: () => waitsOf(4 + 6),
    reason:
      "the survivor cannot tell a kill from a cut, so it confirms no join or save until the victim's machine proves the death",
  },
  {
    rows: /^Socket.IO: (exception|SIGTERM|SIGINT|SIGKILL), .*[23] processes/,
    bounds: () => waitsOf(Infinity),
    reason: "a request waits until the process has closed its life sign, whereas Redis sees a closed connection",
  },
  {
    rows: /^Socket.IO: (exception|exit|SIGTERM|SIGKILL), with a start, 1 process/,
    bounds: () => waitsOf(Infinity),
    reason: "the new process admits no player until the machine that has the only copy of the state is back",
  },
];

/** The rows of `--gate`. */
export const GATE = /Colyseus: (block all 3 s, 2|SIGTERM, 3) processes|Socket.IO: block one 3 s, 3 processes/;

const GAMES = {
  colyseus: "Colyseus",
  reliable: "Colyseus with reliable",
  held: "Colyseus with holdOutput",
  socketio: "Socket.IO",
};
/** These join the trials in which the stock client can lose something that Redis keeps. */
export const RELIABLE_GAMES = ["reliable", "held"];

/** Each is played with one, two and three processes, unless it names its `sizes`. */
const VARIANTS = [
  ...["block", "stop"].flatMap((event) =>
    [1, 3, 8, 40].flatMap((seconds) => [
      { event, seconds },
      { event, seconds, hitsAll: true, sizes: [2, 3] },
    ]),
  ),
  { event: "cut", seconds: 8 },
  { event: "cut", seconds: 40 },
  { event: "exception" },
  { event: "exit" },
  { event: "SIGTERM" },
  { event: "SIGINT", sizes: [2] },
  { event: "SIGKILL" },

  // A start during each kind of event. All lengths would nearly double the time of the whole table.
  { event: "block", seconds: 8, hasStart: true },
  { event: "block", seconds: 8, hasStart: true, hitsAll: true, sizes: [2, 3] },
  { event: "stop", seconds: 40, hasStart: true },
  { event: "stop", seconds: 40, hasStart: true, hitsAll: true, sizes: [2, 3] },
  { event: "cut", seconds: 40, hasStart: true },
  { event: "exception", hasStart: true },
  { event: "exit", hasStart: true },
  { event: "SIGTERM", hasStart: true },
  { event: "SIGKILL", hasStart: true },

  { event: "block", seconds: 8, isVictimFollower: true, sizes: [3] },
  { event: "stop", seconds: 8, isVictimFollower: true, sizes: [3] },
  { event: "cut", seconds: 8, isVictimFollower: true, sizes: [3] },
];

/**
 * The games share their processes where that changes nothing, to save CPU time. Colyseus handles signals and
 * exceptions, also those that a cut raises in a Redis client, and would do so for Socket.IO too.
 */
function gamesTogether({ event }, size) {
  const canLose = size > 1 && ["cut", "exit", "SIGKILL"].includes(event);
  const groups = [["colyseus", ...(canLose ? RELIABLE_GAMES : [])], ["socketio"]];
  return ["block", "stop", "exit", "SIGKILL"].includes(event) ? [groups.flat()] : groups;
}

export const TRIALS = VARIANTS.flatMap(({ sizes = [1, 2, 3], ...variant }) =>
  sizes.flatMap((size) => gamesTogether(variant, size).map((games) => ({ ...variant, size, games }))),
).concat(BUG_TRIALS.map((trial) => ({ ...trial, games: ["colyseus", ...(trial.size > 1 ? RELIABLE_GAMES : [])] })));

TRIALS.push(
  { event: "an odd player and SIGTERM", size: 2, games: ["colyseus"] },
  { event: "an oversized room", size: 1, games: ["colyseus"] },
);

/** Returns a name such as "Colyseus: block one 3 s, with a start, 2 processes". */
export function rowName({ event, seconds, hitsAll, isVictimFollower, hasStart, size }, game) {
  const victim = isVictimFollower ? "a follower" : "one";
  const parts = [
    seconds ? `${event} ${hitsAll ? "all" : victim} ${seconds} s` : event,
    ...(hasStart ? ["with a start"] : []),
    size === 1 ? "1 process" : `${size} processes`,
  ];
  return `${GAMES[game]}: ${parts.join(", ")}`;
}
