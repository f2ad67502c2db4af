// Whatever a client sends, its match is restored, and a room that is too large says why: `node run.cjs 0.17|0.18 1..20`.
"use strict";

process.env.PARITY_LINE = process.argv[2];

const { World } = require("../parity/world.cjs");
const assert = require("node:assert/strict");
const { isDeepStrictEqual } = require("node:util");
const { join } = require("node:path");
const { Card, MapSchema, Room, Seat, State, matchMaker } = require("../parity/pieces.cjs");
const { Player } = require("../parity/player.cjs");
const { crossCheckSaves } = require("./cross-check.cjs");
const { changesOf } = require("./crowds.cjs");
const { OddData, describe } = require("./odd-data.cjs");

const MIB = 2 ** 20;
const world = new World(join(__dirname, "../.."));
crossCheckSaves(world);

/** Keeps what its players send in every place that a game has for it. */
class Keeper extends Room {
  state = new State().assign({ seats: new MapSchema() });
  data = { table: {}, list: [], map: new Map() };

  onCreate(options) {
    // The field is left out, so it shows what `onCreate` has got in the latest process.
    this.given = [options.data, options.constructor, Object.getPrototypeOf(options)];
    const captured = {};
    this.captured = () => captured;
  }

  onAuth(_client, options) {
    return { claims: options.data };
  }

  keep(key, message) {
    this.data.table[key] = message ?? 0;
    if (key !== "length") this.data.list[key] = message ?? 0;
    this.data.map.set(key, message);
  }
}

class Hooked extends Keeper {
  onCacheRoom() {
    return this.data;
  }

  onRestoreRoom(data) {
    this.data = data;
  }
}

class Unit {
  speed = 1;
  path = [];
}

class Crowded extends Room {
  state = new State().assign({ seats: new MapSchema() });
  crowd = Array.from({ length: 10 }, () => ({ speed: 0 }));
  teams = Object.fromEntries([..."abcdef"].map((name) => [name, { speed: 0 }]));
  fired = [];

  newUnit() {
    return new Unit();
  }

  /** Starts a timer of each kind that needs the inspector. */
  fire(id) {
    let hits = id;
    this.clock.setTimeout(() => this.fired.push(`clock ${id}`), 5_000);
    this.clock.setTimeout(this.note.bind(this, `bound ${id}`), 5_000);
    this.clock.setTimeout(() => this.note(`hits ${hits}`), 5_000);
    return () => (hits += 100);
  }

  note(text) {
    this.fired.push(text);
  }
}

class Steered extends Room {
  state = new State().assign({ seats: new MapSchema() });
  inputs = this.defineInput(Card);

  keepInputs() {
    this.history = this.inputs.get(this.clients[0].sessionId).drain();
    this.last = this.history.at(-1);
  }
}

/** One room with its players. It gives a `Player` what a `Play` does. */
class Table {
  world = world;
  players = [];
  warnings = [];

  constructor() {
    world.links = () => this.players.flatMap(({ links }) => links);
    world.removeAllListeners().on("link", (name, link) => this.players.find((one) => one.name === name)?.connect(link));
    world.on("report", (_, text) => this.warnings.push(text));
  }

  nameSession() {}

  patch() {}

  log() {}

  get room() {
    return matchMaker.getLocalRoomById(this.roomId);
  }

  get match() {
    return world.part("room/movable-class").matches.get(this.room);
  }

  async enter(method, target, options = {}) {
    const player = Object.assign(new Player(this, `p${this.players.length}`), { status: "joining" });
    this.players.push(player);
    player.open(player.client[method](target, options), "joining");
    await world.until("the join", () => player.status !== "joining");
    assert.equal(player.status, "in");
    this.roomId = player.room.roomId;
  }

  save() {
    return world.finish(this.match.saver.saveOrFail());
  }

  /** Ends the room without a last save, and waits until it is restored. */
  async crash() {
    const { match } = this;
    await world.finish(match.stop().then(() => match.status.claim.release()));
    await world.until("the restore", () => this.room || /given up|not restored/.test(this.warnings));
    assert.ok(this.room);
    await world.pass(100);
  }

  async move() {
    const { Departure } = world.part("move/departure");
    await world.finish(new Departure(this.match, true).inPlace());
    await world.pass(100);
  }
}

const request = (...words) => world.finish(matchMaker.controller.invokeMethod(...words, { headers: new Headers() }));
const reserve = ({ room }, ...words) => world.finish(matchMaker.reserveSeatFor(room._listing, ...words));

const seatsOf = ({ state }) => Array.from(state.seats, ([key, { score }]) => [key, score]);

function contentsOf({ room, match }) {
  return {
    given: describe(room.given),
    data: describe(room.data),
    captured: describe(room.captured()),
    clients: describe(Array.from(room.clients, ({ auth, userData }) => [auth, userData])),
    reservations: describe(match.internals.reservations(room)),
    metadata: describe(room.metadata),
    timers: describe(match.activity.active().flatMap(({ args }) => args)),
    seats: seatsOf(room),
  };
}

async function playSeed(it, name, seed) {
  const odd = new OddData(seed);
  await it.enter("create", name, { data: odd.json(90), [odd.oneOf(["__proto__", "constructor"])]: { a: odd.key() } });
  const steps = [
    () => it.enter("joinById", it.roomId, { data: odd.json(90) }),
    () => request("joinById", it.roomId, { data: odd.json(90) }),
    // No limit applies to what the game's own code passes on.
    () => reserve(it, { data: odd.json(2_050) }, { claims: odd.json(2_050) }),
    () => world.finish(it.room.setMetadata({ title: odd.json(2_050) })),
    () => it.room.keep(odd.key(), odd.message()),
    () => it.room.keep("__proto__", odd.json(2_500)),
    () => (odd.oneOf(it.room.clients).userData = odd.message()),
    () => it.room.state.seats.set(odd.key(), new Seat().assign({ score: odd.below(100) })),
    () => it.room.state.seats.delete(odd.oneOf([...it.room.state.seats.keys(), ""])),
    () => world.quorate.after(it.room, 60_000, "keep", odd.key(), odd.message()),
  ];
  // The hooks carry neither closures nor functions.
  if (name === "keeper")
    steps.push(
      () => (it.room.captured()[odd.key()] = odd.message()),
      () => (it.room.data.found = {}[odd.key()]),
    );
  for (const event of odd.below(2) ? ["move", "crash"] : ["crash", "move"]) {
    for (let count = 0; count < 8; count++) await odd.oneOf(steps)();
    // The periodic save has to notice the changes itself.
    await world.pass(1_100);
    assert.ifError(it.match.saver.error);
    const before = contentsOf(it);
    await it[event]();
    assert.deepEqual(contentsOf(it), before);
    it.room.state.round = seed + event.length;
    await world.pass(100);
    for (const { room } of it.players)
      assert.deepEqual([room.state.round, seatsOf(room).sort()], [it.room.state.round, seatsOf(it.room).sort()]);
  }
}

const checks = [];
const check = (title, run) => checks.push({ title, run });
const [first, last = first] = process.argv[3].split("..").map(Number);
const listOf = (length, make) => Array.from({ length }, (_, at) => make(at));

/** Each is larger than the 1 MiB to which these checks lower the limit. */
const LARGE = {
  string: () => "x".repeat(2 * MIB),
  "string of wide characters": () => "€".repeat(0.75 * MIB),
  key: () => ({ ["x".repeat(2 * MIB)]: 0 }),
  buffer: () => new DataView(new ArrayBuffer(100 * MIB)),
  array: () => new Array(MIB).fill(0),
  grid: () => listOf(400, () => new Array(400).fill(0.5)),
  map: () => new Map(listOf(70_000, (at) => [at + 0.5, 0.5])),
  table: () => Object.fromEntries(listOf(12_000, (at) => [String(at).padEnd(100), 0])),
  set: () => new Set(listOf(12_000, (at) => String(at).padEnd(100))),
  "list of small objects": () => listOf(50_000, () => ({ x: 0.5, y: 0.5 })),
};

for (const name of ["keeper", "hooked"]) {
  for (let seed = first; seed <= last; seed++) check(`${name}, seed ${seed}`, (it) => playSeed(it, name, seed));

  check(`${name}: ordinary data with a cycle needs no second pass, and counts as unchanged`, async (it) => {
    await it.enter("create", name);
    it.room.data.table.self = it.room.data;
    await it.save();
    assert.ok(world.part("save/snapshot").captureInPlay(it.match).isOrdinary);
    assert.ok(name === "hooked" || it.match.contents.save().graph.rows.length === 0);
    assert.ok(it.match.saver.verify());
  });

  check(`${name}: a room that grows too large names the field, and is saved when it has shrunk`, async (it) => {
    await it.enter("create", name);
    it.room.data.list = listOf(500, () => ({}));
    const holder = name === "keeper" ? it.room : it.room.data;
    for (const [kind, make] of Object.entries(LARGE)) {
      holder.large = make();
      await assert.rejects(it.save(), /exceed 1 MiB .*\.large, with at least/, kind);
      holder.large = kind;
      await world.pass(1_100);
      assert.ifError(it.match.saver.error);
    }
    holder.large = "x".repeat(0.9 * MIB);
    await it.save();
    await it.crash();
    assert.equal(it.room.large ?? it.room.data.large, holder.large);
  });
}

for (let seed = first; seed <= last; seed++) {
  check(`a crowd is saved and scanned as its members would be, seed ${seed}`, async (it) => {
    const odd = new OddData(seed);
    await it.enter("create", "crowded");
    const graph = () => it.match.contents.save(false).graph;
    for (let round = 0; round < 30; round++) {
      await it.save();
      assert.ok(it.match.saver.verify(), `round ${round}`);
      const before = graph();
      const changes = changesOf(odd, it.room, { Card, Seat });
      (round < 2 ? changes[2 * round] : odd.oneOf(changes))();
      if (!isDeepStrictEqual(graph(), before)) assert.ok(!it.match.saver.verify(), `round ${round}`);
    }
    await it.save();
    const before = seatsOf(it.room);
    await it.crash();
    assert.deepEqual(seatsOf(it.room), before);
  });
}

check("many new timers keep what they have captured, and are inspected before the save", async (it) => {
  await it.enter("create", "crowded");
  // The first patch is held, and must not cause the save.
  await world.pass(100);
  const { contents } = it.match;
  const { save } = contents;
  const counts = [];
  contents.save = () => {
    const saved = save.call(contents);
    counts.push(contents.classes.closures.inspections.callbacks.length);
    return saved;
  };
  const raises = listOf(70, (id) => it.room.fire(id));
  await world.pass(1_100);
  await world.until("the save", () => counts.length > 0);
  raises.forEach((raise) => raise());
  await it.save();
  // Only the callbacks with a variable that changes are left to the save.
  assert.deepEqual([...new Set(counts)], [70]);
  await it.crash();
  await world.pass(6_000);
  assert.deepEqual(
    it.room.fired.sort(),
    listOf(70, (id) => [`clock ${id}`, `bound ${id}`, `hits ${id + 100}`])
      .flat()
      .sort(),
  );
});

check("a slow save is blamed on what takes its time", async (it) => {
  await it.enter("create", "crowded");
  const { contents } = it.match;
  const blame = (ms, besideMs = 0) =>
    contents.classes.closures.atOnce(({ callbacks }) =>
      world
        .part("save/slow-saves")
        .causeOf({ writer: contents.save().writer, inspections: { callbacks, ms }, besideMs }, 50),
    );
  listOf(20, (id) => it.room.fire(id));
  assert.match(blame(40), /20 new functions `\(\) => this.fired.push.*a timer's arguments/);
  assert.match(blame(40), /20 functions .* their variable 'hits' may change/);
  assert.match(blame(1), /largest field is the clock timer .* with 40 objects/);
  assert.match(blame(1, 40), /modules/);
  it.room.crowd.unshift(...listOf(90, () => ({})));
  assert.match(blame(1), /largest field is this.crowd, with 101 objects/);
});

check("an obstacle in a crowd has its path, and a timer may have any delay", async (it) => {
  await it.enter("create", "crowded");
  it.room.crowd[7].speed = new WeakMap();
  await assert.rejects(it.save(), /this\.crowd\[7\]\.speed is a WeakMap/);
  it.room.crowd[7].speed = 7;
  it.room.clock.setTimeout(Math.random, 60_000).time = /only V8 writes this/;
  await it.move();
  assert.equal(it.room.crowd[7].speed, 7);
});

check("a room that is too large from its creation moves when it has shrunk", async (it) => {
  class Wasteful extends Keeper {
    scratch = new Array(2 ** 20).fill(0);
  }
  world.server.define("wasteful", world.quorate.movable(Wasteful));
  await it.enter("create", "wasteful");
  assert.match(String(it.warnings), /cannot move: .* this\.scratch, with at least/);
  it.room.scratch.length = 1;
  it.room.captured().score = 1;
  await it.move();
  assert.deepEqual([it.room.scratch, it.room.captured()], [[0], { score: 1 }]);
});

check("a player called __proto__ keeps its client, schema objects and timer", async (it) => {
  await it.enter("create", "keeper");
  it.room.state.seats.set("a", new Seat().assign({ hand: [] }));
  it.room.timer = world.quorate.after(it.room, 60_000, "keep");
  const partsOf = ({ clients, state: { seats }, timer }) => [
    clients[0],
    seats,
    seats.get("a"),
    seats.get("a").hand,
    timer,
  ];
  it.room.tables = partsOf(it.room).map((part) => Object.create(part));
  await it.move();
  for (const [at, part] of partsOf(it.room).entries()) assert.ok(Object.getPrototypeOf(it.room.tables[at]) === part);
});

if ("defineInput" in Room.prototype)
  check("the buffered inputs that a room keeps are saved, and so are changes to them", async (it) => {
    await it.enter("create", "steered");
    const input = it.players[0].room.input();
    const ranks = listOf(30, (at) => at + 1);
    for (const rank of ranks) {
      Object.assign(input.data, { id: 7, rank });
      input.send();
      await world.pass(100);
    }
    it.room.keepInputs();
    await it.save();
    assert.ok(it.match.saver.verify());
    Object.assign(it.room.last, { rank: 99, note: "late" });
    await world.pass(1_100);
    assert.ifError(it.match.saver.error);
    await it.crash();
    const { history, last } = it.room;
    assert.deepEqual(
      history.map((one) => [one instanceof Card, one.toJSON()]),
      ranks.with(-1, 99).map((rank) => [true, { id: 7, rank }]),
    );
    assert.deepEqual([last === history.at(-1), last.note], [true, "late"]);
  });

check("a cycle that V8 could not read back is refused", async (it) => {
  await it.enter("create", "hooked");
  const { data } = it.room;
  data.ring = listOf(2_500, () => 0).reduce((next) => ({ next }), data);
  await assert.rejects(it.save(), /cycle through too many objects/);
});

check("large or deep options fail only their own request, and only for a movable room", async (it) => {
  world.server.define("plain", Keeper);
  world.server.define("generous", world.quorate.movable(Hooked, { maxOptionsBytes: MIB }));
  await it.enter("create", "hooked", { data: "x".repeat(100_000) });
  const large = { data: "x".repeat(200_000) };
  for (const options of [large, listOf(101, () => 0).reduce((data) => ({ data }), 0)]) {
    for (const method of ["create", "join", "joinOrCreate", "joinById"])
      await assert.rejects(request(method, method === "joinById" ? it.roomId : "hooked", options), { code: 413 });
    await request("joinById", (await request("create", "plain", options)).roomId, options);
  }
  await request("create", "generous", large);
  await it.enter("joinById", it.roomId);
});

check("large options leave space for ordinary rooms", async (it) => {
  const options = { data: "x".repeat(100_000) };
  await it.enter("create", "hooked", options);
  it.match.fleet.limits.stateMax = MIB / 2;
  await assert.rejects(request("create", "hooked", options), { code: 413 });
  await request("create", "hooked", {});
  await it.move();
  await world.finish(it.room.disconnect());
  await request("create", "hooked", options);
});

check("unused reservations do not crowd a match out of its save", async (it) => {
  await it.enter("create", "keeper");
  for (let count = 0; count < 12; count++) await request("joinById", it.roomId, { data: "x".repeat(100_000) });
  const reservation = await request("joinById", it.roomId, {});
  await it.crash();
  await it.enter("consumeSeatReservation", reservation, null);
  assert.match(String(it.warnings), /the largest are not saved/);
});

async function main() {
  console.info = console.warn = console.error = () => {};
  world.server.define("keeper", world.quorate.movable(Keeper, { leaveOut: ["given"] }));
  world.server.define("hooked", world.quorate.movable(Hooked));
  world.server.define("crowded", world.quorate.movable(Crowded));
  world.server.define("steered", world.quorate.movable(Steered));
  await world.start();
  const { limits } = world.part("fleet").Fleet.latest;
  limits.refresh = () => {};
  let failed = 0;
  for (const { title, run } of checks) {
    Object.assign(limits, { valueMax: title.includes("seed") ? 16 * MIB : MIB, stateMax: Infinity });
    const it = new Table();
    try {
      await run(it);
    } catch (error) {
      failed++;
      console.log(`FAILED ${title}\n${error.stack.slice(0, 1_500)}\n${[...new Set(it.warnings)].join("\n")}`);
    }
    matchMaker.disconnectAll();
    await world.pass(2_000);
  }
  console.log(`${checks.length - failed} passed, ${failed} failed`);
  process.exit(failed === 0 ? 0 : 1);
}

process.exitCode = 1;
main().catch((error) => (console.log(error), process.exit(1)));
