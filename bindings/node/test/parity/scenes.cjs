// The rules for seats that plain Colyseus has no counterpart of: `node scenes.cjs 0.17|0.18`.
"use strict";

const { playScenes, scene, world } = require("./scene.cjs");
const assert = require("node:assert/strict");
const { Card, Deferred, Room, State, line, matchMaker } = require("./pieces.cjs");

class Duel extends Room {
  state = new State();
  maxClients = 2;
  left = [];

  onLeave(client, code) {
    // A comment that names allowReconnection keeps no seat.
    this.left.push(code);
  }
}

class Hall extends Duel {
  maxClients = 8;
}

for (const [method, options] of [["joinById"], ["join"], ["joinOrCreate", { code: "a" }]])
  scene(`a held seat gives way to ${method}`, Duel, async (it) => {
    await it.cut();
    assert.equal((await it.enter(method, options)).room?.roomId, it.roomId);
    assert.deepEqual(it.room.left, [1006]);
  });

class Dealing extends Duel {
  onJoin(client) {
    client.send("hand", 1);
  }
}
class Running extends Dealing {
  onCreate() {
    this.setSimulationInterval(() => {});
  }
}
class Repeating extends Running {
  onReconnect(client) {
    this.onJoin(client);
  }
}

/** A warning comes only once, so these come before all other crashes, and the one that warns is their last. */
for (const [what, Game, options, count] of [
  ["onReconnect", Repeating, {}, 0],
  ["holdOutput", Running, { holdOutput: true }, 0],
  ["holdOutput turned off", Running, { holdOutput: false }, 0],
  ["no game loop", Dealing, {}, 0],
  ["neither", Running, {}, 1],
]) {
  const check = async (it) => {
    const reports = [];
    world.on("report", (_, text) => reports.push(text));
    await it.crash();
    await world.pass(10_000);
    assert.equal(reports.filter((text) => /learned from messages/.test(text)).length, count);
  };
  scene(`a crash of a room with ${what} causes ${count} warnings about its messages`, Game, check, options);
}

scene("a held seat stays if the newcomer may go elsewhere", Duel, async (it) => {
  await it.cut();
  await it.enter("create", { code: "a" }).then(() => it.enter("join", { code: "a" }));
  for (const options of [{ code: "a" }, { code: "b" }, {}])
    assert.notEqual((await it.enter("joinOrCreate", options)).room.roomId, it.roomId);
  await it.mend();
  assert.deepEqual([it.drops.status, it.room.left], ["in", []]);
});

scene("a held seat stays if there is space for a newcomer with common options", Hall, async (it) => {
  await it.cut();
  assert.equal((await it.enter("joinById", { code: "a" })).status, "in");
  assert.equal(it.room.clients.length, 3);
});

scene("a held seat gives way to its player's search for any room", Duel, async (it) => {
  await world.finish(it.drops.room.leave());
  it.drops = await it.enter("joinOrCreate", { name: "bob" });
  let isAnnounced = false;
  await world.finish(it.match.fleet.node.subscribe("colyseus:held", () => (isAnnounced = true)));
  await it.cut();
  await world.until("the announcement", () => isAnnounced);
  assert.equal((await it.enter("joinOrCreate", { name: "bob" })).room.roomId, it.roomId);
});

for (const isSilent of [true, false])
  scene(`a player's ${isSilent ? "silent" : "live"} connection breaks after it has joined again`, Hall, async (it) => {
    it.drops = await it.enter("joinById", { name: "bob" });
    it.drops.link.isStalled = isSilent;
    await it.enter("joinById", { name: "bob" });
    await it.cut();
    assert.deepEqual(it.room.left, isSilent ? [1006] : []);
  });

scene("a promise in a field is reported only if it stays pending", Hall, async (it) => {
  it.room.loading = new Promise(() => {});
  await it.enter();
  assert.equal(it.match.obstacle, undefined);
  await world.pass(3_000);
  assert.match(it.match.obstacle, /this.loading is a promise/);
});

class Polling extends Hall {
  begin() {
    (async () => {
      await new Promise(() => {});
    })();
  }
}

scene("a function without a name that keeps waiting is reported by its place", Polling, async (it) => {
  it.room.begin();
  await world.pass(30_000);
  assert.match(it.match.obstacle, /^the function at scenes\.cjs:\d+ is still running/);
});

class Booked extends Hall {
  onCreate(options, { restored }) {
    if (restored) throw new Error("booked already");
  }
}

scene("an error of onCreate in a move names its place and a remedy", Booked, async (it) => {
  const departure = new (world.part("move/departure").Departure)(it.match, true);
  await assert.rejects(world.finish(departure.inPlace()), /booked already.*onCreate.*'restored'/);
  assert.equal((await it.enter()).status, "in");
});

class Counting extends Hall {
  onAuth() {
    return this.clients.length < 2;
  }
}

scene("a held seat gives way to a player whom the game refuses", Counting, async (it) => {
  assert.equal((await it.enter()).status, "out");
  await it.cut();
  assert.equal((await it.enter()).status, "in");
  assert.deepEqual([it.room.left, it.room._listing.clients], [[1006], 2]);
});

scene(
  "after a crash, a newcomer waits until the absent player has had its chance",
  Duel,
  async (it) => {
    await it.cut();
    await it.crash();
    const late = await it.enter();
    await world.pass(7_000);
    assert.equal(late.status, "joining");
    await world.pass(2_000);
    assert.deepEqual([late.status, it.stays.status, it.room.left], ["in", "in", [1006]]);
  },
  { saveEveryMs: 0 },
);

scene("a held seat ends when too much waits for its player", Duel, async (it) => {
  await it.cut();
  for (let count = 0; count < 300; count++) it.room.clients[1].send("news", "x".repeat(4_000));
  await world.pass(1_000);
  assert.deepEqual(it.room.left, [1006]);
});

scene("no seat is held for a kicked player who does not answer", Duel, async (it) => {
  it.drops.link.isStalled = true;
  it.room.clients[1].leave(4100);
  await it.cut();
  assert.deepEqual(it.room.left, [1006]);
});

class Slow extends Duel {
  async onReconnect() {
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
}
class Expecting extends Slow {
  onDrop() {
    this.drops = (this.drops ?? 0) + 1;
  }
}
class Keeping extends Slow {
  onDrop(client) {
    this.allowReconnection(client, 30);
  }
}

for (const Game of [Slow, Expecting, Keeping])
  scene(`a connection may break again during onReconnect of ${Game.name}`, Game, async (it) => {
    await it.cut();
    await it.mend(50);
    await it.cut(100);
    await it.mend(200);
    assert.deepEqual([it.drops.status, it.room.left, it.room.clients.length], ["in", [], 2]);
  });

scene("a seat that is held after onDrop gives way too", Expecting, async (it) => {
  await it.cut(20_000);
  assert.deepEqual([it.room.drops, it.room.left], [1, []]);
  assert.equal((await it.enter()).status, "in");
  assert.deepEqual(it.room.left, [1006]);
});

scene("a reconnection needs no save for its token to survive a crash", Keeping, async (it) => {
  const tokens = new Set([it.drops.room.reconnectionToken]);
  it.stallSaves();
  for (let round = 0; round < 2; round++) {
    await it.cut();
    await it.mend(200);
    tokens.add(it.drops.room.reconnectionToken);
  }
  await it.crash();
  await world.pass(10_000);
  assert.deepEqual([tokens.size, it.drops.status, it.room.clients.length], [2, "in", 2]);
});

class Forgetting extends Duel {
  known = new Set();

  onJoin({ sessionId }) {
    this.known.add(sessionId);
  }

  async onDrop(client) {
    if (!this.known.delete(client.sessionId)) return;
    try {
      await this.allowReconnection(client, 30);
    } catch {
      // onLeave follows.
    }
  }
}

for (const returns of [true, false])
  scene(
    `a hook that ends with its wait is not run again, and ${returns ? "keeps" : "frees"} the seat`,
    Forgetting,
    async (it) => {
      await it.cut(100);
      await it.crash();
      if (returns) await it.mend();
      await world.pass(60_000);
      assert.deepEqual(
        [it.stays.status, it.room.clients.length, it.room.left.length],
        returns ? ["in", 2, 0] : ["in", 1, 1],
      );
    },
  );

scene("a room that ends while its listing is written anew leaves no listing", Duel, async (it) => {
  const { match, room } = it;
  let confirm;
  match.isOwner = () => new Promise((resolve) => (confirm = resolve));
  const replaced = match.fleet.listings.replace(room._listing);
  delete match.isOwner;
  await world.finish(room.disconnect());
  await world.until("the end of the room", () => !it.room);
  confirm(true);
  await world.finish(replaced);
  assert.deepEqual(await world.finish(matchMaker.query({ roomId: it.roomId })), []);
});

class Shooting extends Duel {
  state = new State().assign({ trump: new Card() });
  away = { count: 0 };

  clear() {
    this.state.trump = undefined;
  }

  rebuild() {
    this.state.trump = this.state.trump.clone();
  }
}
class Eliminating extends Shooting {
  async onDrop(client) {
    const { away } = this;
    const id = client.sessionId;
    this.clear();
    away.id = id;
    try {
      const back = await this.allowReconnection(client, 30);
      this.back = [id, back.sessionId];
    } finally {
      away.id = undefined;
    }
  }
}
class Rebuilding extends Shooting {
  async onDrop(client) {
    const { away } = this;
    this.rebuild();
    await this.allowReconnection(client, 30);
    away.count++;
  }
}
class Borrowing extends Shooting {
  async onDrop(client) {
    const { trump } = this.state;
    this.state.trump = undefined;
    await this.allowReconnection(client, 30);
    this.state.trump = trump;
  }
}

class Checking extends Shooting {
  async onDrop(client) {
    if (!this.state.trump) return;
    this.clear();
    await this.allowReconnection(client, 30);
    this.away.count++;
  }
}

scene("a hook whose path depends on what it has removed blocks a move", Checking, async (it) => {
  await it.cut(100);
  assert.match(it.match.seats.obstacle, /taken objects out of the state/);
});

class Catching extends Shooting {
  async onDrop(client) {
    await this.allowReconnection(client, 5).catch(() => {
      // The seat has expired.
    });
    this.away.count++;
  }
}
class Delegating extends Shooting {
  async onDrop(client) {
    if (this.away) void this.hold(client);
    else await this.allowReconnection(client, 5);
  }

  async hold(client) {
    try {
      await this.allowReconnection(client, 5);
    } catch {
      this.away.count++;
    }
  }
}

for (const Game of [Catching, Delegating])
  scene(`the code after the wait of ${Game.name} runs after a crash`, Game, async (it) => {
    await it.cut(100);
    await it.crash();
    await world.pass(60_000);
    assert.equal(it.room.away.count, 1);
  });

scene("a hook may remove objects before its wait if it does not read them afterwards", Eliminating, async (it) => {
  const { sessionId } = it.drops.room;
  await it.cut(100);
  assert.equal(it.match.seats.obstacle, undefined);
  await it.crash();
  assert.equal(it.room.away.id, sessionId);
  await it.mend(10_000);
  assert.deepEqual([it.room.back, it.room.away.id], [[sessionId, sessionId], undefined]);
});

scene("a hook may replace objects by equal ones before its wait", Rebuilding, async (it) => {
  await it.cut(100);
  await it.crash();
  await it.mend(10_000);
  assert.equal(it.room.away.count, 1);
});

scene("a query for a type of room waits for its restore", Hall, async (it) => {
  const { match } = it;
  await world.finish(match.stop());
  match.fleet.listings.expect(it.roomId);
  const found = matchMaker.query({ name: "game", code: "a" });
  await world.pass(100);
  await world.finish(match.status.claim.release());
  await world.until("the restore", () => it.room);
  await world.pass(1_000);
  assert.equal((await world.finish(found))[0]?.roomId, it.roomId);
});

scene("a hook that puts a removed object back blocks a move while it waits", Borrowing, async (it) => {
  await it.cut(100);
  assert.match(it.match.seats.obstacle, /taken objects out of the state/);
  await it.mend(10_000);
  assert.deepEqual([it.match.seats.obstacle, Boolean(it.room.state.trump)], [undefined, true]);
});

scene(
  "a room that cannot be saved repeats a slow attempt only rarely, and is saved once it can be",
  Duel,
  async (it) => {
    const { saver, size } = it.match;
    let attempts = 0;
    it.room.extra = new WeakSet();
    await world.pass(12_000);
    assert.ok(saver.isUnrestorable);
    Object.defineProperty(size, "spentMs", { get: () => (attempts++, 200) });
    await world.pass(12_000);
    assert.equal(attempts, 2);
    delete it.room.extra;
    await world.pass(7_000);
    assert.equal(saver.isUnrestorable, false);
  },
);

scene("a state and its patches stay intact while they wait in a socket", Hall, async (it) => {
  const { room, stays } = it;
  const block = (player) => player.link.server.cork();
  block(stays);
  room.state.title = "first";
  await world.pass(100);
  block(it.drops);
  room.sendFullState(room.clients[1]);
  room.state.round = 7;
  await world.pass(100);
  await it.enter();
  for (const player of [stays, it.drops]) {
    const seen = [];
    player.room.onStateChange(({ title, round }) => seen.push(`${title} ${round}`));
    player.link.server.uncork();
    await world.pass();
    assert.deepEqual(seen, ["first undefined", "first 7"]);
  }
});

class Ending extends Hall {
  async onCreate() {
    await this.presence.smembers("codes");
  }

  onDispose() {
    this.hasEnded = true;
  }
}

for (const [what, holderOf, name, options] of [
  ["the presence in its onCreate", ({ presence }) => presence, "smembers"],
  ["its claim", ({ node }) => node, "claim"],
  ["its listing", ({ driver }) => driver, line === "0.17" ? "persist" : "insert"],
  ["its subscription", ({ presence }) => presence, "subscribe"],
  ["its first save", () => world.part("save/saver").Saver.prototype, "write"],
  ["its turn as a singleton", ({ node }) => node, "claim", { singleton: true }],
])
  scene(`a new room that has waited long for ${what} still waits for its first player`, Hall, async (it) => {
    const holder = holderOf(it.match.fleet);
    const original = holder[name];
    const { promise: released, resolve: release } = new Deferred();
    holder[name] = function (...words) {
      holder[name] = original;
      return Promise.all([original.apply(this, words), released]).then(([result]) => result);
    };
    world.server.define("late", world.quorate.movable(Ending, options));
    const created = matchMaker.createRoom("late", {});
    await world.pass(20_000);
    release();
    const room = matchMaker.getLocalRoomById((await world.finish(created)).roomId);
    assert.equal(holder[name], original);
    await world.pass(14_000);
    assert.equal(room.hasEnded, undefined);
    await world.pass(2_000);
    assert.equal(room.hasEnded, true);
    matchMaker.removeRoomType("late");
  });

scene("an empty room ends even if its type was defined twice", Hall, async () => {
  const Movable = world.quorate.movable(Ending);
  for (let round = 0; round < 2; round++) {
    world.server.define("twice", Movable);
    const room = matchMaker.getLocalRoomById((await world.finish(matchMaker.createRoom("twice", {}))).roomId);
    await world.pass(16_000);
    assert.equal(room.hasEnded, true);
    matchMaker.removeRoomType("twice");
  }
});

scene("a room whose onCreate hangs is stopped in the end", Hall, async () => {
  let hasEnded = false;
  class Hanging extends Hall {
    onCreate() {
      return new Promise(() => {});
    }

    onDispose() {
      hasEnded = true;
    }
  }
  world.server.define("hanging", world.quorate.movable(Hanging, { leaveOut: ["hasEnded"] }));
  // Without other rooms, the ten minutes pass quickly.
  await world.finish(Promise.all(matchMaker.disconnectAll()));
  matchMaker.createRoom("hanging", {});
  await world.pass(601_000);
  assert.equal(hasEnded, true);
  matchMaker.removeRoomType("hanging");
});

class Welcoming extends Hall {
  onJoin(client) {
    client.send("welcome", 1, { afterNextPatch: true });
  }
}

scene("a join is confirmed after its save, and before any message", Welcoming, async (it) => {
  const seats = await world.finish(Promise.all([0, 1].map(() => matchMaker.joinById(it.roomId))));
  const resume = it.stallSaves();
  const [late, kicked] = [
    await it.enter("consumeSeatReservation", seats[0]),
    await it.enter("consumeSeatReservation", seats[1]),
  ];
  await world.pass(500);
  assert.deepEqual(late.heard, []);
  it.room.clients.at(-1).leave(4100, "out");
  resume();
  await world.pass();
  assert.deepEqual(
    [late.heard, kicked.heard],
    [
      ["in", "message welcome 1"],
      ["in", "onLeave 4100 out"],
    ],
  );
});

class Unusual extends Duel {
  onCreate() {
    this.onDrop = (client) => this.onLeave(client, "own");
  }
}

scene("a game may set a hook in onCreate, and call one itself", Unusual, async (it) => {
  it.room.onLeave(it.room.clients[0], "own");
  await it.cut();
  assert.deepEqual(it.room.left, ["own", "own", 1006]);
  assert.deepEqual([...it.match.seats.all.keys()], [it.stays.sessionId]);
});

scene("disconnect() replaces a drop that waits for the cluster", Keeping, async (it) => {
  const { room, match } = it;
  match.isOwner = () => new Promise(() => {});
  await it.cut();
  await world.finish(room.disconnect());
  assert.deepEqual(room.left, [4000, 4000]);
});

scene("a leave that waits for the cluster goes with the room", Duel, async (it) => {
  const { match } = it;
  match.isOwner = () => new Promise(() => {});
  it.drops.room.leave();
  await world.pass();
  new (world.part("move/departure").Departure)(match, true).inPlace();
  await world.pass(3_000);
  assert.deepEqual([it.room === match.room, it.room.left, it.drops.heard.at(-1)], [false, [4000], "onLeave 4000 "]);
});

class Overdue extends Duel {
  errors = [];

  onJoin() {
    this.clock.setTimeout(() => this.fail(), 5_000);
  }

  fail() {
    throw new Error("late");
  }

  onUncaughtException(error) {
    this.errors.push(error.message);
  }
}

scene("a room with onUncaughtException takes its timers along, and still hears their errors", Overdue, async (it) => {
  await world.finish(new (world.part("move/departure").Departure)(it.match, true).inPlace());
  await world.pass(6_000);
  assert.deepEqual(it.room.errors, ["late", "late"]);
});

const SET_UP = [];

class Plugged extends Duel {
  plugins = { log: { onCreate: () => void SET_UP.push("plugin") } };

  onCreate() {
    SET_UP.push("room");
  }
}

scene("the onCreate of a plugin runs once", Plugged, async () => {
  assert.deepEqual(SET_UP, process.argv[2] === "0.17" ? ["room"] : ["plugin", "room"]);
});

scene("a leave that crosses a move's close frame does not keep the room paused", Duel, async (it) => {
  const moving = new (world.part("move/departure").Departure)(it.match, true).inPlace();
  await world.rest();
  it.drops.room.leave();
  await world.finish(moving);
  await world.pass(200);
  assert.deepEqual([it.room.left, it.drops.heard.at(-1)], [[4000], "onLeave 4000 "]);
});

scene("a client that answers a move's close frame with another code stays", Duel, async (it) => {
  const { socket } = it.drops.link;
  socket.close = socket.close.bind(socket, 1000);
  await world.finish(new (world.part("move/departure").Departure)(it.match, true).inPlace());
  assert.deepEqual([it.room.left, it.drops.status], [[], "in"]);
});

scene("a player who is absent when the room ends gets its result and its code", Duel, async (it) => {
  await it.cut();
  it.room.broadcast("won", 1);
  await world.finish(it.room.disconnect(4200));
  await it.mend();
  assert.deepEqual(it.drops.heard.slice(-2), ["message won 1", "onLeave 4200 "]);
});

class Predicted extends Duel {
  inputs = this.defineInput?.(Card);

  onCreate() {
    this.timer = this.clock.setTimeout(() => {}, 60_000);
  }
}

scene(
  "the room's time counts a pause only if clients are sent it, and its timers never do",
  Predicted,
  async (it) => {
    await it.cut();
    await it.crash();
    await world.pass(1_000);
    assert.deepEqual([it.room.clock.elapsedTime, it.room.timer.elapsedTime], [it.room.inputs ? 1_000 : 0, 0]);
  },
  { saveEveryMs: 0 },
);

class Looping extends Predicted {
  onCreate() {
    this.setSimulationInterval(() => {}, 50);
  }
}

scene("the patches of a paused game loop carry the time of now", Looping, async (it) => {
  await it.cut();
  await it.crash();
  await world.pass(1_000);
  it.room.broadcastPatch();
  assert.equal(it.room.clock.elapsedTime, it.room.inputs ? 1_000 : 0);
});

class Guarded extends Duel {
  static async onAuth(_token, { isStranger }) {
    return !isStranger;
  }
}

scene("a held seat does not give way to a request without credentials", Guarded, async (it) => {
  await it.cut();
  assert.deepEqual([(await it.enter("joinById", { isStranger: true })).status, it.room.left], ["out", []]);
});

class Pondering extends Hall {
  async onAuth(_client, { ms }) {
    return !ms || new Promise((resolve) => setTimeout(resolve, ms, true));
  }
}

scene("a held seat does not give way to a newcomer who gives up", Pondering, async (it) => {
  await it.cut();
  (await it.enter("joinById", { ms: 100 })).closePage();
  await world.pass(200);
  assert.deepEqual(it.room.left, []);
});

scene("a former owner that wakes admits no player to its old copy", Duel, async (it) => {
  await it.cut();
  await it.oversleep();
  await it.mend(100);
  assert.equal(it.drops.status, "returning");
});

scene("a former owner that wakes and ends its room calls no onLeave", Duel, async (it) => {
  const { room } = it;
  await it.oversleep();
  room.disconnect();
  await world.pass(12_000);
  assert.deepEqual([room.left, it.room], [[], undefined]);
});

playScenes();
