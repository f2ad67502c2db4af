// The rows of the suite. `lostMax` is how many processes a bug may cost.

const THREE = { place: "three processes", processes: 3 };
const MACHINES = { place: "three machines", processes: 3, hasOwnDisks: true };
const ONE = { place: "one process", processes: 1 };
const CONTAINER = { place: "a container", processes: 1, isContainer: true };

const BUGS = [
  ...[THREE, CONTAINER].flatMap((place) =>
    ["loop", "exit", "native crash", "full heap"].flatMap((bug) =>
      ["timer", "message"].map((source) => ({ ...place, bug, source })),
    ),
  ),
  ...["async loop", "native hang"].map((bug) => ({ ...ONE, bug, source: "await" })),
  ...["abort", "native crash"].map((bug) => ({ ...ONE, bug, source: "await", lostMax: 2 })),
  ...[THREE, MACHINES, ONE].flatMap((place) =>
    ["slow timer", "busy loop"].map((source) => ({ ...place, bug: "native crash", source })),
  ),
  { ...CONTAINER, place: "a slow container", bug: "native crash", source: "message", delaysMs: [25_000] },
  { ...ONE, bug: "exit", source: "message", isReplayed: true },
  { ...ONE, bug: "loop", source: "timer", isReplayed: true },
  { ...ONE, bug: "fatal error", source: "timer", lostMax: 3 },
  { ...CONTAINER, bug: "full heap", source: "leak" },
  { ...CONTAINER, bug: "native crash", source: "leave" },
  // These counts include the kill that causes the first restore.
  { ...ONE, bug: "native crash", source: "restore", lostMax: 2 },
  { ...CONTAINER, bug: "native crash", source: "restore", lostMax: 2 },
  // Nothing sees these ends, so they can also end the few matches that have gone on at the same moments.
  ...["timer", "message"].map((source) => ({ ...CONTAINER, bug: "unseen kill", source, lostMax: 6, endedMax: 10 })),
  { ...THREE, bug: "loop", source: "timer", options: { exitOnHang: false } },
];

export const ROWS = [
  ...BUGS.map((row) => ({
    name: `${row.bug}, ${row.source}, ${row.place}${row.options ? ", exitOnHang off" : ""}`,
    lostMax: 1,
    ...row,
  })),
  ...[THREE, MACHINES, ONE, CONTAINER].map((row) => ({ ...row, name: `20 kills, ${row.place}`, kills: 20 })),
];
