// The table: which events are played at which sizes, and which rows are known to be worse.
//
// A trial is one event at one size, and is played once on each side. It gives one row for each of its games.
import { BUG_TRIALS } from "./room-bugs.mjs";

/**
 * Rows that may be worse, each as `{ rows: /pattern of names/, kind, reason }`.
 * With the kind "open", a row may be worse in any way. With "longer wait", only its waits may be, and with
 * "lost inputs" only that count.
 */
export const KNOWN = [
  {
    rows: /^Colyseus: cut .* 3 processes/,
    kind: "open",
    reason: "the majority cannot tell a cut from a dead machine, so it restores the rooms from their saves",
  },
  {
    rows: /^Colyseus: cut .* 2 processes/,
    kind: "longer wait",
    reason: "neither side has a majority that confirms its rooms, and forwarded players cannot reach theirs",
  },
  {
    rows: /^Colyseus: stop /,
    kind: "longer wait",
    reason: "a process that was stopped must rejoin the cluster and claim its rooms again before they go on",
  },
  {
    rows: /^Colyseus: SIGKILL, .*2 processes/,
    kind: "longer wait",
    reason:
      "the survivor cannot tell a kill from a cut, so it confirms no join until the victim's machine proves the death",
  },
  {
    rows: /^Socket.IO: (exception|SIGTERM|SIGINT|SIGKILL), .*[23] processes/,
    kind: "longer wait",
    reason: "a request waits until the process has closed its life sign, whereas Redis sees a closed connection",
  },
  {
    rows: /^Socket.IO: (exception|exit|SIGTERM|SIGKILL), with a start, 1 process/,
    kind: "longer wait",
    reason: "the new process admits no player until the machine that has the only copy of the state is back",
  },
  {
    rows: /^Colyseus: (cut|exit|SIGKILL)\b.*[23] processes/,
    kind: "lost inputs",
    reason: "a forwarded player reconnects when its forwarder dies or is cut off, and the client repeats no input",
  },
];

/** The rows of `--gate`. */
export const GATE = /Colyseus: (block all 3 s, 2|SIGTERM, 3) processes|Socket.IO: block one 3 s, 3 processes/;

const GAMES = { colyseus: "Colyseus", socketio: "Socket.IO" };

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
 * Both games share their processes where that changes nothing, to save CPU time. Colyseus handles signals and
 * exceptions, also those that a cut raises in a Redis client, and would do so for Socket.IO too.
 */
function gamesTogether({ event }) {
  const games = Object.keys(GAMES);
  return ["block", "stop", "exit", "SIGKILL"].includes(event) ? [games] : games.map((game) => [game]);
}

export const TRIALS = VARIANTS.flatMap(({ sizes = [1, 2, 3], ...variant }) =>
  sizes.flatMap((size) => gamesTogether(variant).map((games) => ({ ...variant, size, games }))),
).concat(BUG_TRIALS);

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
