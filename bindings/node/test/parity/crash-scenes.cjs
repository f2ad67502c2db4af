// The cases of `reliable` and `holdOutput` that the seeds of `crashes.cjs` do not draw: limits, costs, bad input, and
// servers without support.
//
//   node crash-scenes.cjs 0.17|0.18 [PART_OF_A_TITLE]
"use strict";

process.env.PARITY_LINE = process.argv[2];
process.env.NAPI_RS_NATIVE_LIBRARY_PATH = require.resolve("./in-memory/node.cjs");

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
const { movable, save, wasSetBack } = world.quorate;
const { Cached, Counter, Plain, Table, Walking } = require("./counter.cjs")(world.quorate);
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
  client.joinOrCreate(name).then((joined) => {
    room = Object.assign(wrap(joined), { heard: [] });
    room.onMessage("*", (_, data) => room.heard.push(data));
    room.onStateChange(() => (room.hasState = true));
  });
  await until(() => room);
  rooms.push(room);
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

/** Ends the room as a crash would, waits until its players are told, and returns the save that is left. */
async function crashForGood() {
  const { fleet, room } = machine.match;
  await world.finish(machine.kill()());
  await until(() => rooms.every(({ code }) => code));
  return world.finish(fleet.node.saved(`room:${room.roomId}`));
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
    await world.finish(machine.upload());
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
    delete machine.match.room.extra;
    await world.pass(2_000);
    machine.isCut = true;
    await add(room, 1_000);
    assert.deepEqual(room.heard, [1]);
  },

  async "no save from before released output is restored"() {
    for (const [name, fields, warning] of [
      ["default", { extra: new WeakSet() }, /cannot move/],
      ["cached", { isBroken: true }, /outgrown/],
    ]) {
      const room = await enter(name, stock);
      machine.hasStore = machine.isStoreDown = true;
      Object.assign(machine.match.room, fields);
      await add(room, 1_000);
      assert.deepEqual(room.heard, []);
      machine.isStoreDown = false;
      await until(() => room.heard.length === 1);
      assert.equal(await crashForGood(), null);
      expectWarning(warning);
      expectWarning(/is given up/);
    }
  },

  async "a room with hooks and without held output is not restored from an old save either"() {
    const room = await enter("cached unheld", stock);
    machine.match.room.isBroken = true;
    await add(room, 15_000);
    assert.equal(await crashForGood(), null);
    expectWarning(/outgrown/);
    expectWarning(/is given up/);
  },

  async "a room and its timers wait while its store is down"() {
    const room = await enter("held");
    machine.hasStore = machine.isStoreDown = true;
    room.send("later", 30_000);
    await add(room, 200_000);
    expectWarning(/pauses until/);
    assert.deepEqual([room.heard, machine.match.room.count], [[], 1]);
    machine.isStoreDown = false;
    await until(() => room.heard.length === 2);
    assert.deepEqual(room.heard, [1, 2]);
  },

  async "output and save() wait for a store that is slow or down, until it has the save"() {
    for (const [name, input] of [
      ["slow", "add"],
      ["unused", "save"],
    ]) {
      const room = await enter(name, stock);
      const store = slowStore();
      await add(room, 15_000, input);
      assert.deepEqual(room.heard, []);
      store.completeAt = performance.now() - 14_000;
      await add(room, 7_000, input);
      store.failure = "the store did not answer";
      await world.pass(200_000);
      assert.deepEqual(room.heard, [1]);
      store.mend();
      await until(() => room.heard.length === 2);
      if (name === "slow") expectWarning(/pauses until/);
      room.leave();
      await until(() => room.code);
    }
  },

  async "a strict save fails if the store is slow or down"() {
    await enter("unused", stock);
    const store = slowStore();
    for (store.failure of [undefined, "the store did not answer"]) {
      let code;
      save(machine.match.room, { strict: true }).catch((error) => (code = error.code));
      await until(() => code === "NOTSTORED");
    }
    store.mend();
  },

  async "a room that moves during an outage of the store takes its held messages along"() {
    const room = await enter("moving", stock);
    const { match } = machine;
    machine.hasStore = machine.isStoreDown = true;
    await add(room, 6_000);
    expectWarning(/pauses until/);
    const moving = new (world.part("move/departure").Departure)(match, true).inPlace();
    await Promise.all([moving, until(() => match.status.stage === "moved")]);
    await world.pass(1_000);
    assert.deepEqual(room.heard, []);
    machine.isStoreDown = false;
    await add(room, 2_000);
    assert.deepEqual(room.heard, [1, 2]);
  },

  async "a save() that cannot wait fails, and lets its room move"() {
    await enter("unused", stock);
    const { match } = machine;
    const store = slowStore();
    let code;
    match.activity.run("pay", () => save(match.room).catch((error) => (code = error.code)));
    await world.pass(10_000);
    const moving = new (world.part("move/departure").Departure)(match, true).inPlace();
    await Promise.all([moving, until(() => match.status.stage === "moved")]);
    assert.equal(code, "NOTSTORED");
    store.mend();
  },

  async "by default, a crash undoes neither an answer nor a move without one"() {
    machine.hasStore = true;
    const room = await enter("default", stock);
    for (const input of ["add", "quiet"]) {
      await add(room, 1, input);
      await crash();
    }
    assert.deepEqual([room.heard[0], machine.match.room.count], [1, 2]);
  },

  async "by default, a room holds its output only while it has no loop"() {
    const room = await enter("default", stock);
    const isHeld = async () => {
      const { length } = room.heard;
      machine.isCut = true;
      await add(room, 500);
      const isSilent = room.heard.length === length;
      machine.heal();
      await until(() => room.heard.length > length);
      return isSilent;
    };
    const results = [];
    for (const [ms, ...input] of [
      [5_000, "loop", 1_000],
      [100, "stop"],
      [100, "loop", 50],
      [5_000, "quiet"],
      [100, "stop"],
    ])
      results.push(await add(room, ms, ...input).then(isHeld));
    for (const callback of [() => {}, undefined]) {
      machine.match.room.setSimulationInterval(callback);
      results.push(await isHeld());
    }
    assert.deepEqual(results, [true, true, true, false, true, false, true]);
  },

  async "by default, even a room with a loop is saved between its calls"() {
    const room = await enter("default", stock);
    await add(room, 5_000, "loop", 50);
    for (const ms of [500, 700]) {
      await world.pass(1_000 - (performance.now() % 1_000) + ms);
      await add(room, 790, "query", 800);
      await crash();
      // A save from within the call would be restored with a warning.
      assert.deepEqual(warnings, []);
    }
  },

  async "a save that no process can restore is kept"() {
    const room = await enter("default", stock);
    await world.finish(machine.kill()({ failures: 5, failedIn: [], failure: "its release is broken" }));
    await until(() => room.code);
    expectWarning(/is given up/);
    const saved = await world.finish(machine.fleet.node.buffers.get(`colyseus:set-aside:save:${room.roomId}`));
    assert.equal(world.part("save/format").unpack(saved).name, "default");
  },

  async "a loop that starts does not release what is held"() {
    const room = await enter("default", stock);
    machine.isCut = true;
    await add(room);
    machine.match.room.setSimulationInterval(() => {});
    await add(room, 1_000);
    assert.deepEqual(room.heard, []);
    machine.heal();
    await until(() => room.heard.length === 2);
    assert.deepEqual(room.heard, [1, 2]);
  },

  async "by default, a stream of inputs shares its saves, and causes a warning"() {
    const players = [await enter("default", stock), await enter("default", stock), await enter("default", stock)];
    const { saves } = machine;
    for (const count of upTo(2_400)) await add(players[count % 3], 15);
    assert.ok(machine.saves - saves < 800);
    await until(() => players.every(({ heard }) => heard.length === 800));
    expectWarning(/real-time game/);
  },

  async "players join, get their first state and leave while the store is down"() {
    machine.hasStore = machine.isStoreDown = true;
    for (const [name, wrap] of [
      ["table", stock],
      ["held table", stock],
      ["held table", reliable],
    ]) {
      const room = await enter(name, wrap);
      await until(() => room.heard[0] === "ace" && room.hasState);
      if (wrap === reliable) break;
      room.leave();
      await until(() => room.code === 4000 && machine.match.status.stage === "over");
    }
  },

  async "a join does not wait for the calls of other players"() {
    const room = await enter("table", stock);
    await add(room, 10, "query", 800);
    const other = await enter("table", stock);
    assert.deepEqual([room.heard, other.heard], [["ace"], ["ace"]]);
  },

  async "a match whose move a crash has swallowed ends visibly"() {
    const room = await enter("table", stock);
    await add(room);
    machine.isCut = true;
    await add(room);
    await crash();
    await until(() => room.code === 4002);
    expectWarning(/has not gone on/);
  },

  async "a player whose move a broken connection has swallowed leaves visibly, and alone"() {
    const [room, other] = [await enter("table", stock), await enter("table", stock)];
    await add(room);
    room.send("add");
    links[0].break();
    await until(() => room.code === 4002);
    expectWarning(/has not gone on/);
    assert.equal(other.code, undefined);
  },

  async "a silent match stays if it has gone on, has a timer, was prompted, was idle or is reliable"() {
    for (const [name, wrap, before, after] of [
      ["table", stock, [50], [50]],
      ["table", stock, [50, "later", 200_000]],
      ["default", stock, [50]],
      ["table", stock, [90_000]],
      ["table", reliable, [50]],
    ]) {
      const room = await enter(name, wrap);
      await add(room, ...before);
      await crash();
      if (after) await add(room, ...after);
      await world.pass(100_000);
      assert.equal(room.code, undefined, `${name} ${before}`);
      room.leave();
      await until(() => room.code && machine.match.status.stage === "over");
    }
  },

  async "a room without held output plays on only briefly without a majority"() {
    const room = await enter("unheld", stock);
    machine.isCut = true;
    machine.halt(false);
    // The in-memory node lists no voters, which could prove that no majority runs elsewhere.
    machine.fleet.peers.isWaking = async () => true;
    await add(room, 2_000);
    assert.deepEqual([room.heard, machine.match.activity.isPaused], [[1], false]);
    await until(() => machine.match.activity.isPaused);
    machine.heal();
    await add(room, 2_000);
    assert.deepEqual(room.heard, [1, 2]);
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
    await until(() => room.code === 4002);
    assert.deepEqual(room.heard, []);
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
    fleet.presence.handle.awaitSlowUpload = () => outside(() => new Promise((resolve) => setTimeout(resolve, 5_500)));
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
  for (const name of ["slow", "moving"]) world.server.define(name, movable(Counter, { holdOutput: true }));
  world.server.define("default", movable(Counter));
  world.server.define("table", movable(Table));
  world.server.define("held table", movable(Table, { holdOutput: true }));
  world.server.define("cached unheld", movable(Cached, { holdOutput: false }));
  world.server.define("cached", movable(Cached, { holdOutput: true }));
  world.server.define("walking", movable(Walking, { holdOutput: false }));
  await world.start();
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
