// The cases of `reliable` and `holdOutput` that the seeds of `crashes.cjs` do not draw: limits, costs, bad input, and
// servers without support.
//
//   node crash-scenes.cjs 0.17|0.18 [PART_OF_A_TITLE]
"use strict";

process.env.PARITY_LINE = process.argv[2];
process.env.NAPI_RS_NATIVE_LIBRARY_PATH = require.resolve("./no-addon.cjs");

const { World } = require("./world.cjs");
const assert = require("node:assert/strict");
const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { runInNewContext } = require("node:vm");
const { reliable } = require("../../client.js");
const { QuorateError } = require("../../lib/error.cjs");
const { Machine } = require("./machine.cjs");
const { matchMaker } = require("./pieces.cjs");

const world = new World(join(__dirname, "../.."));
const machine = new Machine(world);
const { movable, wasSetBack } = world.quorate;
const { Cached, Counter, Plain, Walking } = require("./counter.cjs")(world.quorate);
const { REPEAT, SEEN, encode } = world.part("delivery/frames");
let [links, warnings, rooms] = [[], [], []];

async function until(condition) {
  for (let ms = 0; !condition(); ms += 100) {
    assert.ok(ms < 60_000, `never true: ${condition}`);
    await world.pass(100);
  }
}

/** Returns a client's room, whose `heard` has the data of its messages. */
async function enter(name, wrap = reliable) {
  const client = new world.sdk.Client("ws://game");
  client.http.post = async () => ({ data: await matchMaker.joinOrCreate(name) });
  let room;
  client.joinOrCreate(name).then((joined) => (room = wrap(joined)));
  await until(() => room);
  rooms.push(Object.assign(room, { heard: [] }));
  room.onMessage("*", (_, data) => room.heard.push(data));
  room.onLeave((code) => (room.code = code));
  await world.pass(100);
  return room;
}

const stock = (room) => Object.assign(room.reconnection, { minUptime: 0 }) && room;
const upTo = (length) => Array.from({ length }, (_, at) => at + 1);
const expectWarning = (pattern) => assert.match(warnings.shift() ?? "none", pattern);

/** Sends an input, and lets some time pass. */
function add(room, ms = 50, ...input) {
  room.send(...(input.length > 0 ? input : ["add"]));
  return world.pass(ms);
}

async function awaitRestore(match) {
  await world.until("the restore", () => machine.match !== match);
  await until(() => !machine.match.activity.inbox.isHolding && !machine.match.seats.absentPlayers.isAwaiting);
}

async function crash(edit) {
  const { match } = machine;
  await world.finish(machine.kill()(edit));
  await awaitRestore(match);
}

/** Keeps each wait for an upload open, until the store has all from before `completeAt` or has a `failure`. */
function slowStore() {
  const { handle } = machine.fleet.presence;
  const { awaitSlowUpload } = handle;
  const mend = () => Object.assign(store, { completeAt: Infinity }) && Object.assign(handle, { awaitSlowUpload });
  const store = { failure: undefined, completeAt: performance.now() - 1, mend };
  machine.hasStore = true;
  handle.awaitSlowUpload = async () => {
    for (const since = performance.now(); store.completeAt < since;) {
      if (store.failure) throw new QuorateError("NOTSTORED", store.failure);
      await new Promise((resolve) => setTimeout(resolve, 200));
    }
  };
  return store;
}

const SCENES = {
  async "the client works as a classic script and as a module"() {
    const page = {};
    runInNewContext(readFileSync(require.resolve("../../client.js"), "utf8"), page);
    assert.throws(() => page.quorateClient.reliable(Promise.resolve()), /'await' missing/);
    assert.equal((await import("quorate/client")).reliable, require("quorate/client").reliable);
  },

  async "a game that uses neither has untouched sockets, and asks for no upload"() {
    machine.hasStore = true;
    const room = await enter("unused", stock);
    await add(room, 11_000);
    const [{ ref }] = machine.match.room.clients;
    assert.deepEqual(
      [ref.send, machine.uploads, machine.match.delivery.save()],
      [Object.getPrototypeOf(ref).send, 0, {}],
    );
  },

  async "a room that is not movable gets nothing twice, and no burst above its rate limit"() {
    const room = await enter("plain");
    await add(room);
    links.at(-1).break();
    await world.pass();
    for (let count = 0; count < 100; count++) room.send("add");
    await world.pass(1_000);
    assert.deepEqual([room.heard, room.code], [upTo(11), undefined]);
    expectWarning(/90 inputs beyond/);
  },

  async "nothing is repeated to a room that an older release has saved"() {
    machine.hasStore = true;
    const room = await enter("unheld");
    await add(room, 1_100);
    await world.finish(machine.fleet.node.durable());
    machine.hasStore = false;
    await crash({ delivery: undefined });
    await add(room);
    await crash();
    assert.equal(machine.match.room.count, 2);
  },

  async "the client alone makes no output wait, and asks for few uploads"() {
    machine.hasStore = true;
    const room = await enter("unheld");
    Object.assign(machine, { uploads: 0, delayMs: () => 200 });
    const { saves } = machine;
    room.send("query", 4_000);
    for (const count of upTo(100)) assert.ok(await add(room, 100).then(() => room.heard.length >= count));
    assert.ok(machine.uploads <= 1 && machine.saves - saves <= 11);
  },

  async "inputs keep their order if the players return long after the restore"() {
    const players = [await enter("unheld"), await enter("unheld")];
    machine.isCut = true;
    for (const turn of upTo(4)) await add(players[turn % 2], 100, "turn", turn);
    players.forEach(({ reconnection }, at) => (reconnection.minDelay = reconnection.maxDelay = 12_000 + 3_000 * at));
    await crash();
    await until(() => machine.match.room.count === 4);
  },

  async "a connection that breaks during a replay repeats no message"() {
    const room = await enter("unheld");
    machine.isCut = true;
    for (let count = 0; count < 3; count++) await add(room, 300, "query", 200);
    const { match } = machine;
    await world.finish(machine.kill()());
    await until(() => machine.match !== match && machine.match.room.count === 1);
    room.reconnection.minDelay = room.reconnection.maxDelay = 2_000;
    links.at(-1).break();
    await world.pass(5_000);
    await add(room);
    assert.deepEqual(room.heard, upTo(4));
  },

  async "an answer that is sent between two crashes waits for its prompt"() {
    const room = await enter("unheld");
    machine.isCut = true;
    await add(room, 1_000, "later", 800);
    await crash();
    const { match } = machine;
    const restart = machine.kill();
    room.send("turn", 2);
    await world.finish(restart());
    await awaitRestore(match);
    await until(() => room.heard.length === 2);
    assert.deepEqual(room.heard, [1, 2]);
  },

  async "a room on trial loses nothing"() {
    machine.keepsEvidence = true;
    const room = await enter("held");
    for (let crashes = 0; crashes < 2; crashes++) {
      // As if the room had just been restored by two processes, which have ended unseen.
      const record = JSON.stringify({ stage: "probation", strikes: 1, node: "elsewhere" });
      await world.finish(machine.fleet.node.set(`colyseus:suspect:${room.roomId}`, record));
      room.send("add");
      const { match } = machine;
      await world.finish(machine.kill()());
      // The restore itself waits, so time must pass.
      await until(() => machine.match !== match);
      await awaitRestore(match);
    }
    await until(() => room.heard.length >= 2);
    expectWarning(/go on at different times/);
    assert.deepEqual(room.heard, [1, 2]);
  },

  async "a room that ignores large steps follows its player through a broken connection and a crash"() {
    const room = await enter("walking");
    let place = 0;
    const walking = setInterval(() => room.send("walk", ++place), 100);
    await world.pass(1_000);
    links.at(-1).break();
    await world.pass(3_000);
    const { match } = machine;
    const restart = machine.kill();
    await world.pass(10_000);
    await world.finish(restart());
    await awaitRestore(match);
    clearInterval(walking);
    await until(() => machine.match.room.place === place);
  },

  async "the largest input still fits"() {
    const room = await enter("held");
    room.sendBytes("b", new Uint8Array(4_093));
    await crash();
    await until(() => room.heard[0] === 4_093);
  },

  async "inputs from an outage pass the rate limit in order, and a leave comes last"() {
    const room = await enter("held");
    const { match } = machine;
    const restart = machine.kill();
    for (let count = 0; count < 500; count++) room.send("add");
    room.leave();
    await world.finish(restart());
    await awaitRestore(match);
    await until(() => room.code);
    assert.deepEqual([room.heard, room.code], [upTo(500), 4000]);
  },

  async "a client cannot pass the rate limit by calling its inputs repeated"() {
    const room = await enter("unheld");
    links.at(-1).break();
    for (let count = 0; count < 1_000; count++) room.send("add");
    await until(() => room.code === 4002);
  },

  async "a flood of control frames counts towards the rate limit, but confirmations do not"() {
    const room = await enter("unheld");
    for (let count = 0; count < 50; count++) machine.match.room.broadcast("map", "x".repeat(2 ** 14));
    await world.pass(100);
    assert.deepEqual([room.heard.length, room.code], [50, undefined]);
    for (const player of [await enter("unheld", stock), room]) {
      for (let count = 0; count < 100; count++) player.connection.send(encode(SEEN, [count]));
      await until(() => player.code === 4002);
    }
  },

  async "a flood counts towards the rate limit while inputs wait for a slow handler"() {
    const [room, other] = [await enter("held"), await enter("held")];
    other.send("query", 3_000);
    for (let count = 0; count < 50; count++) await add(other);
    assert.ok(machine.match.activity.inbox.isHolding);
    for (let count = 0; count < 100; count++) room.send("add");
    await until(() => room.code === 4002 && other.heard.length === 51);
    assert.ok(machine.match.room.count <= 51 + 31);
  },

  async "the latency of the SDK's debug panel loses nothing"() {
    // The panel passes each frame on later, as an ArrayBuffer.
    const room = await enter("held", (joined) => {
      const send = joined.connection.send.bind(joined.connection);
      joined.connection.send = (bytes) => setTimeout(send, 20, new Uint8Array(bytes).buffer);
      return reliable(joined);
    });
    await add(room);
    machine.isCut = true;
    await add(room);
    await crash();
    await add(room, 1_000);
    assert.deepEqual(room.heard, upTo(3));
  },

  async "the result of a match waits for as long as its player reconnects"() {
    const room = await enter("held");
    room.reconnection.minDelay = room.reconnection.maxDelay = 280_000;
    links.at(-1).isStalled = true;
    machine.match.room.broadcast("result", "won");
    machine.match.room.disconnect();
    await world.pass(100);
    Object.assign(links.at(-1), { isStalled: false }).server.sent.length = 0;
    links.at(-1).break();
    await world.pass(281_000);
    assert.deepEqual([room.heard, room.code], [["won"], 4000]);
  },

  async "frames that make no sense harm nobody"() {
    const [room, other] = [await enter("held", stock), await enter("held")];
    const { ws } = room.connection.transport;
    for (const bytes of [[], [7], [7, REPEAT, 0]]) ws.send(Buffer.from(bytes));
    for (const value of [NaN, -1, 0.5, 2 ** 52, Infinity])
      for (const kind of upTo(17)) ws.send(encode(kind, [value, value, value]));
    await add(other);
    await crash();
    await add(other);
    assert.deepEqual(other.heard, [1, 2]);
  },

  async "an input that is under way in each crash is given up"() {
    const room = await enter("unheld");
    machine.hasStore = machine.isStoreDown = true;
    await add(room);
    for (let crashes = 0; crashes < 8; crashes++) {
      await until(() => machine.match.room.count === 1);
      await crash();
    }
    expectWarning(/the store is down/);
    expectWarning(/1 inputs are not repeated/);
    await add(room);
    assert.equal(machine.match.room.count, 1);
  },

  async "only a stock client is prompted again, and only after a crash"() {
    const [room, other] = [await enter("unheld", stock), await enter("unheld")];
    assert.equal(wasSetBack(machine.match.room), false);
    await crash();
    for (const link of links) link.break();
    await world.pass(1_000);
    assert.deepEqual([room.heard, other.heard, wasSetBack(machine.match.room)], [["again"], [], true]);
  },

  async "a room that cannot be saved plays on, and holds its output again later"() {
    const room = await enter("held");
    machine.match.room.extra = new WeakSet();
    await add(room);
    expectWarning(/cannot move/);
    expectWarning(/output that a crash can undo/);
    delete machine.match.room.extra;
    await world.pass(2_000);
    machine.isCut = true;
    await add(room, 1_000);
    assert.deepEqual(room.heard, [1]);
  },

  async "a room plays on while its store is down"() {
    const room = await enter("held");
    machine.hasStore = machine.isStoreDown = true;
    await add(room, 6_000);
    await add(room);
    expectWarning(/the store does not take/);
    machine.isStoreDown = false;
    await world.pass(11_000);
    machine.isCut = true;
    await add(room);
    assert.deepEqual(room.heard, [1, 2]);
  },

  async "output and save() wait for a slow store, until it has the save or fails"() {
    for (const [name, input, warning] of [
      ["slow", "add", /the store does not take/],
      ["unused", "save", /could undo its save/],
    ]) {
      const room = await enter(name, stock);
      const store = slowStore();
      await add(room, 15_000, input);
      assert.deepEqual(room.heard, []);
      store.completeAt = performance.now() - 14_000;
      await add(room, 7_000, input);
      assert.deepEqual([room.heard, warnings], [[1], []]);
      store.failure = "the store did not answer";
      await until(() => room.heard.length === 2);
      expectWarning(warning);
      store.mend();
      room.leave();
      await until(() => room.code);
    }
  },

  async "a slow store does not keep a room from moving"() {
    const room = await enter("cached", stock);
    const { match } = machine;
    const store = slowStore();
    await add(room, 6_000);
    const moving = new (world.part("move/departure").Departure)(match, true).inPlace();
    await Promise.all([moving, until(() => match.status.stage === "moved")]);
    assert.deepEqual(room.heard, [1]);
    expectWarning(/output that a crash can undo/);
    store.mend();
  },

  async "output that waits for the store stays held in a halt"() {
    const room = await enter("held");
    machine.hasStore = machine.isStoreDown = true;
    await add(room);
    machine.halt(false);
    await world.pass(7_000);
    assert.deepEqual(room.heard, []);
    machine.isStoreDown = false;
    machine.heal();
    await until(() => room.heard.length === 1);
  },

  async "held output has a limit"() {
    const room = await enter("held");
    machine.isCut = true;
    for (let count = 0; count < 17; count++) machine.match.room.broadcast("map", "x".repeat(2 ** 20));
    await until(() => room.heard.length === 17);
    expectWarning(/more than 16 MiB/);
  },

  async "a room with held output stands still without a majority, and a stock client misses nothing"() {
    const room = await enter("held", stock);
    await world.pass(6_000);
    for (const isElsewhere of [false, true]) {
      machine.isCut = true;
      await add(room);
      machine.halt(isElsewhere);
      await world.pass(1_000);
      assert.deepEqual([machine.match.activity.isPaused, room.heard.length], [true, Number(isElsewhere)]);
      machine.heal();
      await until(() => room.heard.length > Number(isElsewhere) && !machine.match.activity.isPaused);
    }
    assert.deepEqual(room.heard, [1, 2]);
  },

  async "handlers that always overlap are saved whole, also with onCacheRoom"() {
    const room = await enter("cached");
    for (let count = 0; count < 20; count++) await add(room, 100, "query", 400);
    assert.ok(room.heard.length > 0);
    await crash();
    await until(() => room.heard.length >= 20);
    assert.deepEqual(room.heard, upTo(20));
  },

  async "handlers that wait for a slow store fail neither another save nor a move"() {
    const room = await enter("unused", stock);
    const { match, fleet } = machine;
    const { outside } = world.part("tasks/scopes");
    fleet.node.durable = () => outside(() => new Promise((resolve) => setTimeout(resolve, 5_500)));
    for (let count = 0; count < 20; count++) await add(room, 300, "save");
    const moving = new (world.part("move/departure").Departure)(match, true).inPlace();
    await Promise.all([moving, until(() => match.status.stage === "moved" && room.heard.length === 20)]);
    assert.deepEqual(room.heard, upTo(20));
  },

  async "the save from within a handler is replaced when that has ended"() {
    const room = await enter("unheld");
    await add(room, 0, "save");
    await crash();
    assert.deepEqual([room.heard, machine.match.room.count], [[1], 1]);
  },
};

async function playAll() {
  console.info = () => {};
  console.warn = (text) => warnings.push(text);
  world.links = () => links;
  world.on("link", (_, link) => links.push(link)).on("report", (_, text) => warnings.push(text));
  world.server.define("plain", Plain);
  for (const name of ["unused", "unheld", "held"])
    world.server.define(name, movable(Counter, { holdOutput: name === "held" }));
  // A type of room gives each warning only once.
  world.server.define("slow", movable(Counter, { holdOutput: true }));
  world.server.define("cached", movable(Cached, { holdOutput: true }));
  world.server.define("walking", movable(Walking));
  await world.start();
  // The node warns that it has no addon.
  warnings = [];
  let failed = 0;
  for (const [title, scene] of Object.entries(SCENES).filter(([title]) => title.includes(process.argv[3] ?? ""))) {
    Object.assign(machine, { hasStore: false, isStoreDown: false, keepsEvidence: false, uploads: 0, delayMs: () => 0 });
    try {
      await scene();
      assert.deepEqual(warnings, []);
    } catch (error) {
      failed++;
      console.log(`FAILED ${title}\n${error.stack}`);
    }
    for (const room of rooms) room.connection.reconnect = () => {};
    if (machine.match) await world.finish(machine.clear());
    await world.pass(500);
    [links, warnings, rooms] = [[], [], []];
  }
  return failed;
}

process.exitCode = 1;
playAll()
  .catch(console.error)
  .then((failed) => process.exit(failed === 0 ? 0 : 1));
