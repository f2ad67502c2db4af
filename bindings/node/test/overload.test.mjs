// The parts that bound the work of a busy process, without a cluster. `cluster-tests/compat/colyseus/overload.mjs` overloads a whole fleet.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { Admission } from "../lib/admission.cjs";
import { Gaps } from "../lib/colyseus/gaps.cjs";
import { Ring } from "../lib/colyseus/line.cjs";
import { pack } from "../lib/colyseus/saves.cjs";
import { Vacancies } from "../lib/colyseus/vacancies.cjs";
import { timeSlice } from "../lib/colyseus/wait.cjs";

const names = (length) => Array.from({ length }, (_, at) => `n${at}`);
const tableOf = (size) => new Map(names(size).map((id, at) => [id, { kinds: ["kind"], rooms: at % 7 }]));

test("each process finds its own place in the line, and those that failed come last", () => {
  for (const size of [0, 1, 3, 16, 17, 100]) {
    const ring = Ring.of(tableOf(size), "kind");
    const line = ring.line("room");
    assert.deepEqual(line.toSorted(), names(size).sort());
    for (const failed of [[], [line[0], line[2], line[0], line[40], "gone"]]) {
      const order = line.toSorted((a, b) => failed.includes(a) - failed.includes(b));
      assert.deepEqual(
        order.map((id) => ring.place(id, "room", failed)),
        [...order.keys()],
      );
    }
  }
});

test("a process reads only the saves of the rooms that it may take soon", async () => {
  const [table, read] = [tableOf(1_000), []];
  const node = { saved: async (name) => void read.push(name), owner: async () => ({}) };
  const vacancies = new Vacancies({
    node,
    takesRooms: true,
    table: async () => table,
    matchMaker: { processId: "n0" },
  });
  for (const id of names(800)) vacancies.lookAfter(`room:${id}`);
  await nextTurn().then(timeSlice);
  assert.ok(read.length > 0 && read.length < 40, `${read.length} saves`);
});

test("all searches share the polls for all vacant rooms", async () => {
  let [reads, polls] = [0, 0];
  const bytes = pack("k".repeat(16), { name: "game", seats: { players: [] }, maxClients: 2 });
  const driver = { findByIds: async (ids) => new Set(++polls > 3 ? ids : []) };
  const gaps = new Gaps({
    driver,
    node: { saved: async () => (reads++, bytes) },
    vacancies: { canBeRestored: () => true },
  });
  for (const id of names(100)) gaps.open(id);
  await Promise.all(names(100).map(() => gaps.awaitMissed({ name: "game" })));
  assert.ok(polls > 3 && reads <= 100 + 4 * polls, `${reads} reads in ${polls} polls`);
});

test("the event loop turns between long pieces of work", async () => {
  const events = [];
  await Promise.all(
    names(3).map(async () => {
      await timeSlice();
      events.push("work");
      setImmediate(() => events.push("turn"));
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
    }),
  );
  assert.deepEqual(events, ["work", "turn", "work", "turn", "work"]);
});

test("searches beyond what the fleet ends wait, and then are refused", async () => {
  const admission = new Admission();
  let [store, open, most] = [Promise.resolve(), 0, 0];
  const search = () => {
    most = Math.max(most, ++open);
    return (store = store.then(() => sleep(20)).then(() => open--));
  };
  const codes = await Promise.all(
    names(2_000).map(() =>
      admission.admit(search).then(
        () => 200,
        ({ code }) => code,
      ),
    ),
  );
  assert.deepEqual([new Set(codes), most < 200], [new Set([200, 503]), true]);
  await admission.admit(search);
});

test("steps that never end stop no search", async () => {
  const admission = new Admission();
  for (const step of names(100)) admission.begin(step);
  assert.equal(await admission.admit(async () => "found"), "found");
});
