// The order of imports in `lib`. ARCHITECTURE.md says what each folder is for.
import assert from "node:assert/strict";
import { posix } from "node:path";
import { test } from "node:test";
import { readSources } from "./sources.mjs";

/** From the bottom up. A file loads only files of its own folder and of earlier rows. Types may refer to anything. */
const LAYERS = [
  ["log.cjs"],
  ["error.cjs", "internals", "location.cjs", "platform.cjs", "warnings.cjs"],
  ["internals/node", "internals/socket.io", "namespace.cjs"],
  ["process", "graph/reflect"],
  ["graph/analyze"],
  ["graph/serialize"],
  ["graph/compatibility"],
  ["native.cjs", "client"],
  ["handle.cjs", "handles.cjs", "leaderboard.cjs", "forwarding", "hosting", "internals/colyseus"],
  ["lobby.cjs", "matchmaking"],
  ["shared.cjs"],
  ["presence.cjs", "driver.cjs"],
  ["node.cjs"],
  ["../index.cjs", "colyseus/wait.cjs"],
  ["colyseus/tasks", "colyseus/state"],
  ["colyseus/players"],
  ["colyseus/save"],
  ["colyseus/delivery"],
  ["colyseus/faults", "colyseus/matchmaker", "colyseus/move", "colyseus/routing"],
  ["colyseus/recovery"],
  ["colyseus/room", "colyseus/rehearse"],
  ["colyseus"],
  ["../colyseus.cjs"],
  ["colyseus/trial-process.cjs"],
  ["socket.io/messaging"],
  ["socket.io/recovery"],
  ["socket.io/redis-emitter"],
  ["socket.io"],
];

const rowOf = (part) => LAYERS.findIndex((row) => row.includes(part));
const partOf = (file) => (rowOf(file) >= 0 ? file : posix.dirname(file));

function violations(sources) {
  return sources.flatMap(([file, text]) => {
    const own = partOf(file);
    if (rowOf(own) < 0) return [`${file} is in no layer`];
    const isAllowed = (part) =>
      part === own ||
      (rowOf(part) >= 0 && rowOf(part) < rowOf(own) && !(own.startsWith("socket.io") && part.includes("colyseus")));
    return [...text.matchAll(/\brequire\("(\.[^"]*\.cjs)"\)/g)]
      .map(([, path]) => posix.join(posix.dirname(file), path))
      .filter((target) => !isAllowed(partOf(target)))
      .map((target) => `${file} must not load ${target}`);
  });
}

test("each file loads only lower layers", () => {
  assert.deepEqual(violations(readSources()), []);
});

test("the check finds a load upwards, one sideways, and a new folder", () => {
  const sources = [
    ["client/a.cjs", 'require("../shared.cjs"); require("./b.cjs"); require("../error.cjs");'],
    ["socket.io/a.cjs", 'require("../colyseus/wait.cjs");'],
    ["other/a.cjs", ""],
  ];
  assert.deepEqual(violations(sources), [
    "client/a.cjs must not load shared.cjs",
    "socket.io/a.cjs must not load colyseus/wait.cjs",
    "other/a.cjs is in no layer",
  ]);
});
