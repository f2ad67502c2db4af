// Checks which crashed processes the page shows: `PAGE_FOLDER=… node successors.test.mjs`.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

const source = readFileSync(`${process.env.PAGE_FOLDER}/processes.js`, "base64");
const { addProfiles, processesOf } = await import(`data:text/javascript;base64,${source}`);
const NOW = 10_000_000;

/**
 * Returns the names in the table. A process is `{ name, host, joined, died }`, with times in seconds before now, or 0 for
 * no event. The node that serves the page has never met one without a `host`.
 */
function shown(...all) {
  const view = { status: { members: [], voters: [] }, nodes: [], processes: {} };
  const events = [];
  for (const [at, { name, host, joined = 3_600, died }] of all.entries()) {
    const id = `a00000000000${at}`;
    const fullName = `${name ?? host} (pid ${at + 1})`;
    for (const [kind, ago] of Object.entries({ joined, died }))
      if (ago) events.push({ node: id, kind, at_ms: NOW - 1000 * ago, text: `${fullName} ${kind}` });
    if (!host) continue;
    view.status.members.push({ id, name: id, host, alive: !died, session: died ? null : `s${at}`, copy: true });
    view.processes[id] = { name: fullName, pid: at + 1, life: died ? "died" : "running" };
  }
  events.sort((a, b) => b.at_ms - a.at_ms);
  addProfiles(view, {}, events);
  return processesOf(view, events, () => false, NOW).shown.map(({ name }) => name);
}

test("a restarted process does not show its predecessor, of which it knows only the event", () => {
  assert.deepEqual(shown({ name: "game-1", died: 20 }, { name: "game-1", host: "a", joined: 15 }), ["game-1 (pid 2)"]);
});

test("a process that has crashed twice has one row", () => {
  const rows = shown({ name: "game", host: "a", died: 50 }, { name: "game", host: "a", joined: 40, died: 20 });
  assert.deepEqual(rows, ["game (pid 2)"]);
});

test("a new container replaces one that has crashed before it, or was killed after it", () => {
  assert.deepEqual(shown({ host: "a", died: 20 }, { host: "a", joined: 15 }), ["a (pid 2)"]);
  assert.deepEqual(shown({ host: "a", died: 20 }, { host: "b", joined: 30 }), ["b (pid 2)"]);
  assert.deepEqual(shown({ host: "a", joined: 0, died: 20 }, { host: "b", joined: 30 }), ["b (pid 2)"]);
  assert.deepEqual(shown({ name: "a", died: 20 }, { host: "b", joined: 15 }), ["b (pid 2)"]);
});

test("a crash without a successor stays", () => {
  assert.equal(shown({ host: "a", died: 20 }, { host: "b" }).length, 2);
  assert.equal(shown({ host: "a", joined: 60, died: 20 }, { host: "b", joined: 59 }).length, 2);
  assert.equal(shown({ host: "a", joined: 0, died: 20 }, { host: "a", joined: 30 }).length, 2);
  assert.equal(
    shown({ host: "a", joined: 0, died: 20 }, { host: "b", joined: 30 }, { host: "c", joined: 29 }).length,
    3,
  );
  assert.equal(shown({ name: "one", host: "a", died: 20 }, { name: "two", host: "a", joined: 10 }).length, 2);
  assert.equal(shown({ host: "a", died: 21 }, { host: "b", died: 20 }, { host: "c", joined: 10 }).length, 2);
  assert.deepEqual(shown({ name: "game-1", died: 20 }), ["game-1 (pid 1)"]);
});
