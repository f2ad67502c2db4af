// Calls between the processes of a Colyseus game without movable rooms.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ListingOrder } from "../lib/client/listing-order.cjs";
import { Calls } from "../lib/matchmaking/calls.cjs";
import { Unresponsive } from "../lib/matchmaking/unresponsive.cjs";
import { place, until } from "./cluster.mjs";
import { COLYSEUS, startGame } from "./colyseus/games.mjs";

/** Returns a node whose lane has these calls, and whose calls resolve to what the lane returns. */
function mockNode(lane, native = {}) {
  let number = 0;
  const results = new Map();
  const wrap =
    (call) =>
    (id, ...words) =>
      void results.set(id, call(...words));
  const calls = Object.fromEntries(Object.entries(lane).map(([name, call]) => [name, wrap(call)]));
  const ask = async (begin) => {
    const id = ++number;
    begin(id);
    return results.get(id);
  };
  const handles = { add() {}, keep() {} };
  return {
    native: { lane: () => calls, ...native },
    next: () => ++number,
    ask,
    askWithinLimit: ask,
    handles,
    responders: new Map(),
  };
}

test("a process is passed over while it is out of reach, and no longer once it is gone", async () => {
  for (const isReachable of [false, true]) {
    let checks = 0;
    const publish = (_topic, _text, _isCounted, isExact) => (checks++, isExact && !isReachable ? null : 0);
    const unresponsive = new Unresponsive(mockNode({ publish, subscribe() {}, unsubscribe() {} }));
    unresponsive.add("other");
    await until("a health check", () => checks > 0);
    await new Promise(setImmediate);
    assert.equal(unresponsive.passesOver({ processId: "other" }, {}), !isReachable);
  }
});

test("a call is answered if its link has closed before the introduction was read", async () => {
  const [written, published] = [[], []];
  // The stream is reset before its first read.
  const native = {
    tryWriteStream: (_, bytes) => (written.push(JSON.parse(bytes)), bytes.length),
    tryReadStream: () => null,
    closeStream() {},
  };
  const shared = Object.assign(mockNode({}, native), {
    ask: async () => [1],
    askWithinLimit: async () => [1],
    updateHold() {},
  });
  shared.native = new Proxy(shared.native, { get: (own, name) => own[name] ?? (() => {}) });
  const publishInOrder = async (topic, text) => void published.push([topic, JSON.parse(text)]);
  const handle = { shared, lane: { trySeek() {} }, drive: async () => ["other"], publishInOrder };
  const subscriptions = new EventEmitter().on("$room", () => {});
  const calls = new Calls({ handle, subscriptions }, (_, [, id]) => calls.takePublication(`ipc:${id}`, [0, "pong"]));
  calls.start("own");
  const [{ linkId }] = await until("the introduction", () => written[0]);
  calls.takeMessage("p:own", ["quorate:repeat", "a", [linkId, 1, "$room", ["ping", "a", []], null]]);
  assert.deepEqual(published, [["ipc:a", ["quorate:answer", { reply: [0, "pong"] }]]]);
});

test("messages keep their order, and wait only for earlier changes of listings", async () => {
  const [order, sent] = [new ListingOrder(), []];
  const [earlier, later] = [Promise.withResolvers(), Promise.withResolvers()];
  order.noteWrite(earlier.promise);
  order.run(false, () => sent.push("join"));
  order.run(true, () => sent.push("reply"));
  order.run(false, () => sent.push("next join"));
  order.noteWrite(later.promise);
  assert.deepEqual(sent, ["join"]);
  earlier.reject(new Error("refused"));
  await earlier.promise.catch(() => {});
  assert.deepEqual(sent, ["join", "reply", "next join"]);
  // This write never ends, as in an outage.
  order.run(true, () => sent.push("last"));
  await until("the message leaves", () => sent.includes("last"));
});

test("calls between processes", COLYSEUS, async (t) => {
  const secret = randomBytes(32).toString("hex");
  const start = (seeds) => startGame(t, { quorate: { secret, seeds } }, { ONLY_PLAIN: "1" });
  const caller = await start([]);
  const [host, other] = await Promise.all([start([caller.address]), start([caller.address])]);
  const hostId = await host.run(({ matchMaker }) => matchMaker.processId);
  const awaitLink = () =>
    until(
      "a link",
      () => caller.run(({ matchMaker }, id) => matchMaker.presence.calls.checksSeats(id), hostId),
      30_000,
    );
  const create = (game, name = "plain") =>
    game.run(async ({ matchMaker }, name) => (await matchMaker.handleCreateRoom(name, {})).roomId, name);
  /** Runs `act` while the event loop of the host is blocked. */
  async function whileBlocked(act) {
    const file = join(place(), "blocked");
    const block = ({ require }, file) => {
      const { existsSync, writeFileSync } = require("node:fs");
      writeFileSync(file, "");
      while (!existsSync(`${file}.end`)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 10);
    };
    const blocked = host.run(block, file);
    await until("the block", () => other.run(({ require }, file) => require("node:fs").existsSync(file), file));
    try {
      return await act();
    } finally {
      writeFileSync(`${file}.end`, "");
      await blocked;
    }
  }

  await t.test("a reply and a message follow the changes of a listing that were not awaited", async () => {
    const roomId = await create(host);
    await host.run(({ matchMaker }, roomId) => {
      matchMaker.getLocalRoomById(roomId).change = function (round, publishes) {
        for (const step of [-2, -1, round]) this.setMetadata({ round: step });
        if (publishes) this.presence.publish("changed", round);
      };
    }, roomId);
    const stale = await caller.run(async ({ matchMaker }, roomId) => {
      const stale = [];
      let hear;
      await matchMaker.presence.subscribe("changed", () => hear());
      for (let round = 0; round < 100; round++) {
        const heard = new Promise((resolve) => (hear = resolve));
        const replied = matchMaker.remoteRoomCall(roomId, "change", [round, round >= 50]);
        await (round >= 50 ? heard : replied);
        if ((await matchMaker.getRoomById(roomId)).metadata?.round !== round) stale.push(round);
        await replied;
      }
      return stale;
    }, roomId);
    assert.deepEqual(stale, []);
  });

  await t.test("a call and a reservation reach a room that was created again in another process", async () => {
    await awaitLink();
    const roomId = await create(host, "plainNumbered");
    await caller.run(
      async ({ matchMaker, seen }, roomId) => void seen.push(await matchMaker.getRoomById(roomId)),
      roomId,
    );
    await host.run(
      ({ matchMaker }, roomId) =>
        matchMaker
          .getLocalRoomById(roomId)
          .disconnect()
          .then(() => {}),
      roomId,
    );
    await until("the room is gone", () =>
      other.run(async ({ matchMaker }, roomId) => !(await matchMaker.getRoomById(roomId)), roomId),
    );
    await create(other, "plainNumbered");
    const call = async ({ matchMaker, seen }, roomId) => [
      await matchMaker.remoteRoomCall(roomId, "count"),
      (await matchMaker.reserveSeatFor(seen.pop(), {})).roomId,
    ];
    assert.deepEqual(await whileBlocked(() => caller.run(call, roomId)), [0, roomId]);
  });

  await t.test("a reservation that was given up takes no seat, on a link or published", async () => {
    await awaitLink();
    const roomId = await create(host);
    const reserve = async ({ matchMaker }, roomId) => {
      const listing = await matchMaker.getRoomById(roomId);
      const first = matchMaker.reserveSeatFor(listing, {});
      await new Promise(setImmediate);
      return (await Promise.allSettled([first, matchMaker.reserveSeatFor(listing, {})])).map(({ status }) => status);
    };
    assert.deepEqual(await whileBlocked(() => caller.run(reserve, roomId)), ["rejected", "rejected"]);
    // These follow the late ones.
    assert.deepEqual(await caller.run(reserve, roomId), ["fulfilled", "fulfilled"]);
    assert.equal(
      await caller.run(async ({ matchMaker }, roomId) => (await matchMaker.getRoomById(roomId)).clients, roomId),
      2,
    );
  });

  await t.test("a reservation that was answered while its caller was blocked is not given up", async () => {
    await awaitLink();
    const roomId = await create(host);
    const reserve = async ({ matchMaker }, roomId) => {
      const reserved = matchMaker.reserveSeatFor(await matchMaker.getRoomById(roomId), {});
      await new Promise(setImmediate);
      // This outlasts Colyseus' timeout, whose timer then runs before any input.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2_500);
      return (await reserved).roomId;
    };
    assert.equal(await caller.run(reserve, roomId), roomId);
  });

  await t.test("a reservation from a process whose clock is behind takes its seat", async () => {
    const roomId = await create(host);
    await awaitLink();
    const reserve = async ({ matchMaker }, roomId) => {
      const { now } = Date;
      Date.now = () => now() - 60_000;
      try {
        const listing = await matchMaker.getRoomById(roomId);
        return [await matchMaker.reserveSeatFor(listing, {}), await matchMaker.reserveSeatFor(listing, {})].length;
      } finally {
        Date.now = now;
      }
    };
    assert.equal(await caller.run(reserve, roomId), 2);
  });
});
