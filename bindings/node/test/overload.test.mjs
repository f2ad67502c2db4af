// The parts that bound the work of a busy process, without a cluster. `cluster-tests/games/colyseus/overload.mjs` overloads a whole fleet.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { test } from "node:test";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { Admission } from "../lib/matchmaking/admission.cjs";
import { Gaps } from "../lib/colyseus/matchmaker/waiting-searches.cjs";
import { Ring, drawPlace } from "../lib/colyseus/move/takeover-order.cjs";
import { pack } from "../lib/colyseus/save/format.cjs";
import { Survey } from "../lib/colyseus/save/lookup.cjs";
import { VacantRooms } from "../lib/colyseus/recovery/vacant-rooms.cjs";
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

test("about two processes draw the first place, and the last place comes soon", () => {
  const places = names(1_000).map((_, at) => drawPlace(1_000, (at + 0.5) / 1_000));
  assert.deepEqual([places.slice(0, 9), places.at(-1)], [[0, 0, 1, 1, 2, 2, 2, 2, 3], 9]);
});

test("a process of a large fleet reads no table, and only the saves of the rooms that it may take soon", async (t) => {
  const alive = setInterval(() => {}, 1_000);
  t.after(() => clearInterval(alive));
  let [reads, surveys] = [0, 0];
  // Others have taken all rooms by the second survey.
  const survey = new Survey(async (all) => (surveys++, all.map(() => [surveys > 1, Buffer.alloc(1)])));
  const vacantRooms = new VacantRooms({
    node: { saved: async () => void reads++ },
    survey,
    takesRooms: true,
    lifecycle: { isLeaving: false },
    aside: { isAside: false },
    processes: { count: async () => 1_000 },
    peers: { hasStalled: false },
    matchMaker: { processId: "n0" },
  });
  await Promise.all(names(800).map((id) => vacantRooms.restoreInTurn(`room:${id}`)));
  assert.ok(reads > 0 && reads < 40 && surveys < 400, `${reads} saves in ${surveys} surveys`);
});

test("all searches share the polls for all vacant rooms, and read a save only if it has no summary", async () => {
  const [family, kind] = ["f".repeat(16), "0".repeat(16)];
  for (const marks of [{ family, kind }, { family }]) {
    let [reads, polls, surveys] = [0, 0, 0];
    const bytes = pack({ name: "game", seats: { players: [] }, maxClients: 2, ...marks });
    const machinery = () => ({
      types: { nameFor: (summary) => summary.family === family && summary.kind === kind && "game" },
      vacantRooms: { mayBeRestored: () => true },
    });
    const gaps = new Gaps({
      driver: { locateByIds: async (ids) => new Set(++polls > 3 ? ids : []) },
      node: { saved: async () => (reads++, bytes) },
      survey: new Survey(async (all, length) => (surveys++, all.map(() => [false, bytes.subarray(-length)]))),
      processes: { count: async () => 3 },
      lifecycle: {},
      machinery,
      installMachinery: machinery,
    });
    for (const id of names(100)) gaps.open(id);
    await Promise.all(names(100).map(() => gaps.awaitMissed({ name: "game" })));
    assert.ok(polls > 3 && surveys <= polls + 1, `${surveys} surveys in ${polls} polls`);
    assert.equal(reads, marks.kind ? 0 : 100);
  }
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

const PATIENCE_MS = 800;
const work = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

/** Returns a function that asks for a search, and gives its status. The searches take turns, and each takes `step`. */
function searches(step) {
  const admission = new Admission(PATIENCE_MS);
  let store = Promise.resolve();
  return () =>
    admission
      .admit(() => (store = store.then(step)))
      .then(
        () => 200,
        ({ code }) => code,
      );
}

test("a burst waits and is served, however late the event loop is", async () => {
  const search = searches(() => nextTurn().then(() => work(5)));
  assert.deepEqual(new Set(await Promise.all(names(300).map(search))), new Set([200]));
});

test("searches are refused when a late process gets more and more of them, once a player has hung up", async (t) => {
  const search = searches(() => nextTurn().then(() => work(10)));
  const server = createServer((request) => request.socket.destroy()).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  const all = [];
  let isRefused = false;
  const arrive = () => {
    all.push(...names(10).map(() => search().then((code) => ((isRefused ||= code === 503), code))));
    return sleep(20);
  };
  while (all.length < 500) await arrive();
  assert.ok(!isRefused);
  fetch(`http://127.0.0.1:${server.address().port}/matchmake/join/game`).catch(() => {});
  while (!isRefused && all.length < 4_000) await arrive();
  assert.deepEqual(new Set(await Promise.all(all)), new Set([200, 503]));
  assert.equal(await search(), 200);
});

test("a full queue refuses its oldest search", async () => {
  const admission = new Admission();
  for (const step of names(16)) admission.begin(step);
  const all = names(16_385).map(() => admission.admit(async () => 200).catch(({ code }) => code));
  for (const step of names(16)) admission.end(step, true);
  const [first, ...others] = await Promise.all(all);
  assert.deepEqual([first, new Set(others)], [503, new Set([200])]);
});

test("steps that never end stop no search", async () => {
  const admission = new Admission();
  for (const step of names(100)) admission.begin(step);
  assert.equal(await admission.admit(async () => "found"), "found");
});

test("searches that wait for a lock or a blocked process hold up no other filter", async () => {
  for (const mayWait of [true, false]) {
    const admission = new Admission();
    const { promise: blocked, resolve: unblock } = Promise.withResolvers();
    let begun = 0;
    const wait = async () => void (begun++, admission.track(blocked.then(), mayWait));
    const party = names(200).map(() => admission.admit(wait, "party"));
    assert.ok((await admission.admit(async () => begun, "plaza")) < 200);
    unblock();
    await Promise.all(party);
  }
});

test("joins that need no I/O let the event loop turn, also when they go on to another room", async () => {
  const admission = new Admission();
  let [inTurn, most, isOver] = [0, 0, false];
  const note = () => (most = Math.max(most, ++inTurn));
  const join = () => admission.admit(async () => note()).then(() => admission.awaitTurn().then(note));
  const joins = Promise.all(names(2_000).map(join)).then(() => (isOver = true));
  while (!isOver) inTurn = await nextTurn(0);
  await joins;
  assert.ok(most <= 64, `${most} searches in one turn`);
});
