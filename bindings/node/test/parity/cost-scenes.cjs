// What quorate skips to save time, and that nobody can tell: `node cost-scenes.cjs 0.17|0.18`.
"use strict";

const { playScenes, scene, world } = require("./scene.cjs");
const assert = require("node:assert/strict");
const { dirname, join } = require("node:path");
const { compileFunction } = require("node:vm");
const { Room, Seat, State, StateView, load, matchMaker } = require("./pieces.cjs");

const PATCH_MS = 50;
const LATE = { afterNextPatch: true };

class Table extends Room {
  state = new State();
  notes = { count: 0 };

  onCreate() {
    this.state.seats = new Map([["a", new Seat().assign({ secret: 7 })]]);
    this.limit = this.clock.setTimeout(() => (this.state.round = 1), 100_000);
    this.onMessage("count", () => this.notes.count++);
  }

  onJoin(client) {
    client.view = new StateView();
  }
}

async function fallAsleep(it) {
  await world.pass(2_020);
  assert.ok(it.match.activity.sleeper.since < Infinity);
}

const seesRound = ({ room }) => room.state.round === 1;
const hearsNews = ({ heard }) => heard.includes("message news 1");
const OUTSIDE_CHANGES = {
  "a typed field": [(room) => (room.state.round = 1), seesRound],
  "a new state": [(room) => (room.state = new State().assign({ round: 1 })), seesRound],
  "a view": [
    (room) => room.clients[0].view.add(room.state.seats.get("a")),
    ({ room }) => room.state.seats.get("a").secret === 7,
  ],
  "a late message": [(room) => room.clients[0].send("news", 1, { ...LATE }), hearsNews],
  "a late broadcast": [(room) => room.broadcast("news", 1, { ...LATE }), hearsNews],
  "a shortened timer": [(room) => (room.limit.time = 1), seesRound],
  "a wait for its clock": [(room) => room.clock.duration(1).then(() => room.broadcast("news", 1)), hearsNews],
  "a new loop": [(room) => room.setSimulationInterval(() => (room.state.round = 1), 10), seesRound],
  "a new onBeforePatch": [(room) => (room.onBeforePatch = () => (room.state.round = 1)), seesRound],
  "a new patchRate": [(room) => (Object.assign(room, { patchRate: 20 }).state.round = 1), seesRound],
};

for (const [name, [change, isSeen]] of Object.entries(OUTSIDE_CHANGES))
  for (const deepSleep of [false, true])
    scene(
      `with deepSleep: ${deepSleep}, a sleeping room notices ${name} in time`,
      Table,
      async (it) => {
        await fallAsleep(it);
        assert.ok(!isSeen(it.stays));
        change(it.room);
        await world.pass(deepSleep && !/typed|broadcast|loop|patchRate/.test(name) ? 1_000 : PATCH_MS);
        assert.ok(isSeen(it.stays));
      },
      { deepSleep },
    );

class Alarm extends Room {
  autoDispose = false;
  readings = [];

  read() {
    this.readings.push([Date.now(), this.clock.currentTime, this.clock.elapsedTime, this.clock.deltaTime]);
  }

  set(ms) {
    this.read();
    this.clock.setTimeout(() => this.read(), ms);
  }
}

scene("sleeping rooms in any phase keep the time of plain ones", Table, async (it) => {
  await fallAsleep(it);
  world.server.define("plain", Alarm);
  world.server.define("movable", world.quorate.movable(Alarm));
  world.server.define("deep", world.quorate.movable(Alarm, { deepSleep: true }));
  const create = async (name) =>
    matchMaker.getLocalRoomById((await world.finish(matchMaker.handleCreateRoom(name, {}))).roomId);
  const groups = [];
  for (; groups.length < 3; await world.pass(14))
    groups.push([await create("plain"), await create("movable"), await create("deep")]);
  // The calls come at odd times and the patches at even ones, because their order would otherwise be open.
  await world.pass(1);
  for (let step = 0; step < 80; step++) {
    // The last timers are long enough for deep sleep.
    const scale = step < 60 ? 1 : 5;
    for (const room of groups[step % groups.length]) room.set(scale * ((step * 137) % 900));
    await world.pass(scale * ((step * 86) % 400));
  }
  for (const [plain, ...others] of groups)
    for (const { readings } of others) assert.deepEqual(readings, plain.readings);
});

for (const [deepSleep, route, ms] of [
  [false, "outside", 1_000],
  [true, "outside", 31_000],
  [true, "a message", 1_000],
  [true, "outside, with a typed field", 1_100],
])
  scene(
    `with deepSleep: ${deepSleep}, a change from ${route} is saved in ${ms} ms`,
    Table,
    async (it) => {
      await fallAsleep(it);
      if (route === "a message") it.stays.room.send("count");
      else it.room.notes.count++;
      if (route.includes("typed")) it.room.state.round = 2;
      await world.pass(ms);
      const { elapsedTime } = it.room.limit;
      await it.crash();
      assert.equal(it.room.notes.count, 1);
      assert.ok(it.room.limit.elapsedTime >= elapsedTime - 1_000 - PATCH_MS);
    },
    { deepSleep },
  );

scene(
  "a room in deep sleep is seldom read",
  Table,
  async (it) => {
    await fallAsleep(it);
    const scans = countCalls(it.match.contents, "scan");
    await world.pass(10_000);
    assert.ok(scans() <= 1);
  },
  { deepSleep: true },
);

/** Each changes a part of a save that is outside the object graph, or a root of that graph. */
const UNSEEN_CHANGES = {
  metadata: ({ room }) => (room._listing.metadata = { tags: [] }),
  "nested metadata": ({ room }) => room.metadata.tags.push("a"),
  "a named field of an array": ({ room }) => (room.metadata.tags.best = "a"),
  "the listing": ({ room }) => (room._listing.private = true),
  autoDispose: ({ room }) => (room.autoDispose = false),
  maxClients: ({ room }) => (room.maxClients = 9),
  "a setting": ({ room }) => (room.maxMessagesPerSecond = 99),
  "the lock": ({ room }) => room.lock(),
  "the order of the clients": ({ room }) => room.clients.reverse(),
  "a token": ({ room }) => (room.clients[0].reconnectionToken = "other"),
  "a used token": ({ match }) => ([...match.seats.all.values()][0].used = "other"),
  "the next token": ({ match }) => ([...match.seats.all.values()][0].next = { token: "other" }),
  "a field of a client": ({ room }) => (room.clients[0].team = 1),
  "a new timer": ({ room }) => room.clock.setTimeout(Math.random, 100_000),
  "a cleared timer": ({ room }) => room.limit.clear(),
  "a reservation": ({ room }) => (room._reservedSeats.guest = [{}, undefined, false, false]),
  "its end": ({ room }) => delete room._reservedSeats.guest,
};

scene("a scan finds each change to what Colyseus keeps for a room", Table, async (it) => {
  for (const [name, change] of Object.entries(UNSEEN_CHANGES)) {
    await world.pass(2_020);
    assert.ok(it.match.saver.verify(), name);
    change(it);
    assert.ok(!it.match.saver.verify(), name);
  }
});

scene(
  "held output covers a change that has not woken a room in deep sleep",
  Table,
  async (it) => {
    await fallAsleep(it);
    it.room.notes.count++;
    it.room.clients[0].send("news", 1);
    await world.until("the message", () => hearsNews(it.stays));
    await it.crash();
    assert.equal(it.room.notes.count, 1);
  },
  { deepSleep: true, holdOutput: true },
);

scene("deepSleep with hooks causes a warning", Table, async () => {
  class Hooked extends Table {
    onCacheRoom() {}
  }
  const reports = [];
  world.on("report", (_, text) => reports.push(text));
  world.server.define("hooked", world.quorate.movable(Hooked, { deepSleep: true }));
  await world.finish(matchMaker.handleCreateRoom("hooked", {}));
  assert.match(String(reports), /'deepSleep' has no effect on the room 'hooked'/);
});

scene("a save that waits for its batch is not overtaken", Table, async ({ match }) => {
  const { fleet } = match;
  const { claim } = match.status;
  const batch = new (world.part("save/batch").Batch)(fleet.driver.handle);
  const done = [];
  batch.add(claim, false);
  claim.save("first").then(() => done.push("save"));
  claim.finish().then(() => done.push("finish"));
  await world.pass(10);
  assert.deepEqual(done, []);
  batch.sendIfDue(performance.now() + 1_000);
  await world.until("both calls", () => done.length === 2);
  assert.deepEqual(done, ["save", "finish"]);
});

/** Returns a function that tells how often a method has been called. */
function countCalls(holder, name) {
  const method = holder[name];
  let count = 0;
  holder[name] = (...words) => {
    count++;
    return method.apply(holder, words);
  };
  return () => count;
}

class Looper extends Table {
  run(code) {
    return code();
  }

  repeat(last = () => {}) {
    for (let at = 0; at < 100; at++) this.run(() => {});
    this.run(last);
  }

  async repeatLater() {
    for (let at = 0; at < 100; at++) await null;
    await this.run(async () => {});
    for (let at = 0; at < 100; at++) this.run(() => {});
  }
}

const { scopes } = world.part("tasks/scopes");

for (const method of ["repeat", "repeatLater"])
  scene(
    `${method}() needs few wrappers and stacks, and a later call still enters the room`,
    Looper,
    async ({ room, match }) => {
      const counts = [countCalls(match.activity, "runMethod"), countCalls(Error, "captureStackTrace")];
      await room[method]();
      for (const count of counts) assert.ok(count() < 10);
      assert.equal(
        room.run(() => scopes.getStore()?.activity),
        match.activity,
      );
    },
  );

scene("a room that is called back by another one is entered again", Looper, async (it) => {
  const other = matchMaker.getLocalRoomById((await it.enter("create")).room.roomId);
  let entered;
  it.room.repeat(() => other.repeat(() => it.room.run(() => (entered = scopes.getStore().activity))));
  assert.equal(entered, it.match.activity);
});

const WAITS = {
  "a write that follows a method": (room, gate) => room.run(() => void room.repeatLater().then(() => gate)),
  "the promise of a frequent method": (room, gate) => room.repeat(() => gate),
  "a function that outlasts the method that it has awaited": (room, gate) =>
    room.run(() => void room.repeatLater().then(async () => void (await gate))),
  "a function that awaits something with a then method": (room, gate) =>
    room.run(() => void (async () => await { then: (resolve) => void gate.then(resolve) })()),
};

for (const [name, begin] of Object.entries(WAITS))
  scene(`${name} is pending work`, Looper, async ({ room, match }) => {
    const gate = world.part("wait").signal();
    begin(room, gate.promise);
    await world.pass();
    assert.ok(match.activity.work().length > 0);
    gate.resolve();
    await world.pass();
    assert.equal(match.activity.work().length, 0);
  });

scene("a library's wait that follows a call of the room is no pending work", Looper, async ({ room, match }) => {
  const filename = join(dirname(load.resolve("ws")), "limiter.js");
  const coolDown = compileFunction("job.then(() => new Promise(() => {}))", ["job"], { filename });
  const shared = Promise.resolve();
  room.run(() => [room.run(() => shared), shared].forEach((job) => coolDown(job)));
  await world.pass();
  assert.equal(match.activity.work().length, 0);
});

class Fuse {
  burnt = 0;

  light(clock, next) {
    next?.light(clock);
    clock.setTimeout(() => clock.setTimeout(() => this.burnt++, 5_000), 100);
  }

  async lightLater(clock) {
    await null;
    clock.setTimeout(() => (this.burnt += 10), 5_000);
  }
}

class Mine extends Table {
  fuses = [new Fuse(), new Fuse(), new Fuse()];

  light() {
    this.fuses[0].light(this.clock, this.fuses[1]);
    this.fuses[2].lightLater(this.clock);
  }
}

scene("the timers of helper objects keep their this, with or without an async context", Mine, async (it) => {
  it.room.light();
  await world.pass(2_000);
  await it.crash();
  await world.pass(7_000);
  assert.deepEqual(
    it.room.fuses.map(({ burnt }) => burnt),
    [1, 1, 10],
  );
});

playScenes();
