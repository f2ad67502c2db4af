// Rooms in the shapes of real games are moved within one process, by `testMove` beside `@colyseus/testing`: `node shapes.mjs [part of a name]`.
// `cluster-tests/games/colyseus/deploys.mjs` has what needs several processes.
// Invariant: no room here has a hook for its saves, unless that is its point.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { EventEmitter } from "node:events";
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";
import { LobbyRoom, QueueRoom, RelayRoom, Room, Server, matchMaker } from "@colyseus/core";
import { ArraySchema, MapSchema, Schema, SetSchema, StateView, type, view } from "@colyseus/schema";
import { ColyseusTestServer } from "@colyseus/testing";
import lodash from "lodash";
import { ClusterDriver, ClusterPresence } from "quorate";
import { after, attach, every, movable, save, testMove } from "quorate/colyseus";
import { finish, step, until } from "../../../../cluster-tests/rig/steps.mjs";

const [warnings, complaints] = [[], []];
process.removeAllListeners("warning").on("warning", ({ message }) => warnings.push(message));
console.error = console.warn = (text) => /refId|schema:/.test(text) && complaints.push(text);

const presence = new ClusterPresence({ alone: true });
const server = new Server({ greet: false, gracefullyShutdown: false, presence, driver: new ClusterDriver(presence) });
attach(server);
await server.listen(0, "127.0.0.1");
// `@colyseus/testing` connects to the port that `listen` was given.
server.port = server.transport.server.address().port;
// The monitor of PM2, which Colyseus loads if it can, would handle rejections before the package has to.
await import("@pm2/io").catch(() => {});
process.removeAllListeners("unhandledRejection");
const colyseus = new ColyseusTestServer(server);

function typed(fields, Class = class extends Schema {}) {
  for (const [name, kind] of Object.entries(fields)) type(kind)(Class.prototype, name);
  return Class;
}

let count = 0;
async function play(title, Game, { defaults, ...options }, check) {
  if (!title.includes(process.argv[2] ?? "")) return;
  const game = { name: `game${++count}`, clients: [] };
  game.watch = (client) => {
    client.heard = [];
    client.onMessage("*", (kind, data) => client.heard.push([kind, data]));
    client.onLeave((code) => (client.left = code));
    return game.clients[game.clients.push(client) - 1];
  };
  game.join = async (given) => {
    const client = game.watch(await colyseus.sdk.joinById(game.room.roomId, given));
    await new Promise((resolve) => client.ping(resolve));
    return client;
  };
  game.move = async () => (game.room = await testMove(game.room, { clients: game.clients }));
  game.moveUntil = async (isDone, pauseMs) => {
    for (const end = performance.now() + 20_000; !isDone(); await sleep(pauseMs).then(game.move))
      assert.ok(performance.now() < end, `never true: ${isDone}`);
  };
  game.cut = async (client) => {
    client.reconnection.enabled = false;
    game.room.clients.getById(client.sessionId).ref.terminate();
    await until(() => client.left && !game.room.clients.getById(client.sessionId));
  };
  game.agrees = (client) =>
    until(() => JSON.stringify(client.state, sorted) === JSON.stringify(game.room.state, sorted));
  await step(
    title,
    async () => {
      warnings.length = 0;
      server.define(game.name, movable(Game, options), defaults);
      game.room = await colyseus.createRoom(game.name);
      await check(game);
      await Promise.all(matchMaker.disconnectAll());
      assert.deepEqual(complaints.splice(0), []);
    },
    120_000,
  );
}

const sorted = (_, value) =>
  value?.constructor === Object
    ? Object.fromEntries(Object.entries(value).sort(([a], [b]) => a.localeCompare(b)))
    : value;
/** The side effects of rooms. */
const journal = [];
const bus = new EventEmitter();
const scores = new Map();

const Piece = typed(
  { x: "number" },
  class Piece extends Schema {
    constructor({ x }) {
      super();
      this.x = x;
    }
  },
);
const King = typed({ guards: [Piece] }, class King extends Piece {});
class Roster extends MapSchema {
  added = 0;
  set(key, piece) {
    this.added++;
    return super.set(key, piece);
  }
}
const Board = typed(
  { pieces: { map: Piece }, row: [Piece], marks: { set: "number" }, turn: "number" },
  class Board extends Schema {
    constructor(tell) {
      super();
      this.assign({ pieces: new Roster(), row: new ArraySchema(), marks: new SetSchema(), turn: 0 });
      this.advance = () => tell(++this.turn);
    }
  },
);

await play(
  "random states with untyped fields and references",
  class extends Room {
    state = new Board((turn) => this.broadcast("turn", turn));
    loose = [];
    seed = Number(process.env.SEED ?? 1);
    pick(below) {
      return ((this.seed = (Math.imul(this.seed, 1103515245) + 12345) >>> 0) >>> 8) % below;
    }
    shuffle() {
      const { pieces, row, marks } = this.state;
      const piece = this.pick(3)
        ? new Piece({ x: this.pick(99) })
        : new King({ x: 0 }).assign({ guards: new ArraySchema(new Piece({ x: 1 })) });
      const known = [...pieces.values(), ...row, ...this.loose, this.clients[0], pieces, this];
      piece.target = new Map([[known[this.pick(known.length)], { piece }]]);
      const key = `k${this.pick(8)}`;
      [
        () => pieces.has(key) || pieces.set(key, piece),
        () => pieces.has(key) && this.loose.push(pieces.get(key)) && pieces.delete(key),
        () => row.push(piece),
        () => row.length > 0 && this.loose.push(row.shift()),
        () => marks.delete(this.pick(5)) || marks.add(this.pick(5)),
        () => row.length > 0 && row[0].x++,
      ][this.pick(6)]();
      this.broadcastPatch();
    }
  },
  {},
  async (game) => {
    const client = await game.join();
    for (let round = 1; round <= 12; round++) {
      for (let change = 0; change < 20; change++) game.room.shuffle();
      const [before, { added }] = [game.room.state.toJSON(), game.room.state.pieces];
      const { state, loose } = await game.move();
      assert.deepEqual([state.toJSON(), state.pieces.added, state.pieces instanceof Roster], [before, added, true]);
      for (const piece of [...state.row, ...loose]) assert.equal([...piece.target.values()][0].piece, piece);
      if (loose.length > 0) state.row.push(loose.pop());
      state.advance();
      await game.agrees(client);
      await until(() => client.heard.at(-1)?.[1] === round);
    }
  },
);

const Hand = typed({ card: "string" });
view()(Hand.prototype, "card");
const Table = typed({ hands: { map: Hand }, drops: "number" });

await play(
  "clients keep their identity, order, fields and views",
  class extends Room {
    state = new Table().assign({ hands: new MapSchema() });
    #seats = new Map();
    messages = {
      who: (client) =>
        client.send("is", [
          client === this.host,
          this.clients.indexOf(client),
          client.rank,
          this.#seats.get(client) === client.userData.hand,
        ]),
    };
    onJoin(client) {
      const hand = new Hand().assign({ card: "ace" });
      this.state.hands.set(client.sessionId, hand);
      Object.assign(client, { userData: { hand }, rank: this.clients.length, view: new StateView() }).view.add(hand);
      this.#seats.set(client, hand);
      this.host ??= client;
    }
  },
  {},
  async (game) => {
    const [host, guest] = [await game.join(), await game.join()];
    host.reconnection.minDelay = 400;
    await game.move();
    (await game.move()).state.hands.forEach((hand) => (hand.card = "two"));
    for (const client of [host, guest]) client.send("who");
    await until(
      () => host.heard.length + guest.heard.length === 2 && host.state.hands.get(host.sessionId).card === "two",
    );
    assert.deepEqual(
      [host.heard[0][1], guest.heard[0][1], host.state.hands.get(guest.sessionId).card],
      [[true, 0, 1, true], [false, 1, 2, true], undefined],
    );
  },
);

await play(
  "each timer fires once, in the new room",
  class extends Room {
    fired = [];
    early = this.clock.setTimeout(() => this.note("field"), 1500);
    onCreate() {
      this.clock.setTimeout(() => this.note("first"), 1);
      this.never = setTimeout(() => this.note("cleared"), 60_000);
    }
    begin(word) {
      clearTimeout(this.never);
      setTimeout(() => (journal.push(word), this.note(word)), 1200);
      after(this, 1200, "note", "named");
      this.beat = every(this, 600_000, "note", "beat");
      this.beat.elapsedTime = 500_000;
      let left = 3;
      const countdown = setInterval(() => {
        this.note(left);
        if (--left === 0) clearInterval(countdown);
      }, 400);
      this.clock.setTimeout(() => this.clock.setTimeout(() => this.note(`${word} nested`), 1800), 200);
    }
    note(word) {
      this.fired.push(word);
    }
  },
  {},
  async (game) => {
    await until(() => game.room.fired.length > 0);
    const first = game.room;
    first.begin("plain");
    await game.move();
    const left = [...first.fired];
    await game.moveUntil(() => game.room.fired.includes("plain nested"), 150);
    assert.deepEqual(game.room.fired.toSorted(), [1, 2, 3, "field", "first", "named", "plain", "plain nested"]);
    assert.deepEqual(
      [journal.splice(0), first.fired, game.room.beat.elapsedTime > 500_000, game.room.never._destroyed],
      [["plain"], left, true, true],
    );
  },
);

await play(
  "no message, broadcast, publication or call is lost, and the loop sees its player",
  class extends Room {
    got = { sent: [], published: [], called: [] };
    alone = 0;
    async onJoin() {
      let tick = 0;
      this.onMessage("n", async (_, number) => (await sleep(5), this.got.sent.push(number)));
      await this.presence.subscribe("news", (number) => this.got.published.push(number));
      this.setSimulationInterval(() => {
        this.alone += Number(this.clients.length === 0);
        this.broadcast("tick", tick++);
      }, 10);
    }
    call(number) {
      this.got.called.push(number);
    }
  },
  {},
  async (game) => {
    const client = await game.join();
    client.reconnection.maxEnqueuedMessages = Infinity;
    const calls = [];
    const sending = setInterval(() => {
      client.send("n", calls.length);
      presence.publish("news", calls.length);
      calls.push(matchMaker.remoteRoomCall(game.room.roomId, "call", [calls.length]));
    }, 10).unref();
    for (let round = 0; round < 4; round++) await sleep(50).then(game.move);
    clearInterval(sending);
    await Promise.all(calls);
    const { got, alone } = game.room;
    await until(() => got.sent.at(-1) === calls.length - 1 && got.published.at(-1) === calls.length - 1);
    for (const list of [got.sent, got.published, got.called.toSorted((a, b) => a - b)])
      assert.deepEqual(list, [...calls.keys()]);
    assert.deepEqual([alone, client.heard.map(([, tick]) => tick)], [0, [...client.heard.keys()]]);
  },
);

class Bomb {
  static nextId = 0;
  id = Bomb.nextId++;
  light(room) {
    room.clock.setTimeout(() => setTimeout(() => room.blast(this.id), 600), 50);
  }
}

await play(
  "timers of helpers that no field holds keep their this",
  class extends Room {
    #blasts = [];
    begin() {
      for (const bomb of [new Bomb(), new Bomb()]) bomb.light(this);
    }
    blast(id) {
      this.#blasts.push(id);
    }
    get blasts() {
      return this.#blasts.toSorted();
    }
  },
  {},
  async (game) => {
    game.room.begin();
    await game.move();
    await game.moveUntil(() => game.room.blasts.length >= 2, 200);
    assert.deepEqual(game.room.blasts, [0, 1]);
  },
);

class Store {
  rows = [];
  ask(word, ms) {
    return new Promise((resolve) => setTimeout(resolve, ms, word));
  }
  put(row) {
    setTimeout(() => this.rows.push(row), 500);
  }
}
const store = new Store();

class Loader {
  async load(room) {
    room.got.push(await store.ask("awaited", 700));
  }
}

await play(
  "a move waits for promises that nothing awaits",
  class extends Room {
    got = [];
    begin() {
      new Loader().load(this);
      store
        .ask("chained", 300)
        .then((word) => store.ask(word, 500))
        .then((word) => this.got.push(word));
    }
  },
  {},
  async (game) => {
    game.room.begin();
    await until(() => game.move().catch((error) => assert.match(error.message, /is still running/)));
    assert.deepEqual(game.room.got.toSorted(), ["awaited", "chained"]);
  },
);

await play(
  "services stay with the process, and its listeners and entries follow the room",
  class extends Room {
    store = store;
    heard = 0;
    onCreate({ mailer }) {
      this.mailer = mailer;
      this.engine = new WeakMap();
      scores.set(this.roomId, { points: 0 });
    }
    onJoin() {
      this.hear = () => journal.push(++this.heard);
      bus.on("news", this.hear);
      scores.get(this.roomId).points = 5;
      this.store.put("joined");
    }
  },
  { leaveOut: ["engine"], defaults: { mailer: new WeakSet() } },
  async (game) => {
    await game.join();
    const [old, room] = [game.room, await game.move()];
    bus.emit("news");
    bus.off("news", room.hear).emit("news");
    assert.deepEqual(
      [
        room.store === store,
        room.mailer === old.mailer,
        room.heard,
        journal.splice(0),
        scores.get(room.roomId),
        warnings,
      ],
      [true, true, 1, [1], { points: 5 }, []],
    );
    await until(() => store.rows.length === 1);
  },
);

await play(
  "a room that cannot move is warned of once at its first save, and plays on",
  class Vault extends Room {
    keys = { open: new WeakMap() };
    async round() {
      await this.clock.duration(60_000).catch(() => {});
    }
  },
  {},
  async (game) => {
    const client = await game.join();
    await colyseus.createRoom(game.name);
    assert.equal(warnings.length, 1);
    assert.match(warnings[0], /class Vault.*this\.keys\.open is a WeakMap.*'leaveOut'/);
    assert.match(await presence.hget("colyseus:unmovable", game.room.roomId), /this\.keys\.open/);
    await assert.rejects(game.move(), /this\.keys\.open/);
    await assert.rejects(save(game.room), /this\.keys\.open/);
    game.room.keys = {};
    game.room.round();
    await assert.rejects(game.move(), /round\(\) (awaits a timer|is still running)/);
    game.room.clock.clear();
    await until(async () => !(await presence.hget("colyseus:unmovable", game.room.roomId)));
    await game.move();
    assert.ok(client.connection.isOpen);
  },
);

await play(
  "a field that the hooks forget fails the test with its path",
  class extends Room {
    pile = [1, 2];
    onCacheRoom() {}
    ring() {
      journal.push("rung");
    }
  },
  {},
  async (game) => {
    game.room.pile[1] = 3;
    await assert.rejects(game.move(), /this\.pile\[1\] was 3, and is 2\n.*'leaveOut'/);
    game.room.pile[1] = 2;
    after(game.room, 500, "ring");
    await game.move();
    await until(() => journal.pop() === "rung");
  },
);

class Waiting extends Room {
  state = new Table().assign({ hands: new MapSchema(), drops: 0 });
  onJoin({ sessionId }) {
    this.state.hands.set(sessionId, new Hand());
  }
  async wait(client) {
    const hand = this.state.hands.get(client.sessionId);
    this.broadcast("away", ++this.state.drops);
    const reconnection = this.allowReconnection(client, "manual");
    const look = setInterval(() => (this.looks = (this.looks ?? 0) + 1) && this.isTired && reconnection.reject(), 20);
    try {
      await reconnection;
      hand.card = "back";
    } catch {
      journal.push("gone");
      this.state.hands.delete(client.sessionId);
    }
    clearInterval(look);
    journal.push(look);
  }
}
const ways = {
  onDrop: class extends Waiting {
    onDrop(client) {
      return this.wait(client);
    }
  },
  onLeave: class extends Waiting {
    onLeave(client, code) {
      return code === 4000 || this.wait(client);
    }
  },
};
for (const [hook, Game] of Object.entries(ways)) {
  await play(
    `a reconnection that ${hook} awaits succeeds or fails after two moves`,
    Game,
    { holdSeats: hook === "onDrop" },
    async (game) => {
      const [stays, returns, goes] = [await game.join(), await game.join(), await game.join()];
      for (const client of [returns, goes]) await game.cut(client);
      await game.move();
      const room = await game.move();
      game.watch(await colyseus.sdk.reconnect(returns.reconnectionToken));
      await until(() => room.state.hands.get(returns.sessionId).card === "back");
      room.isTired = true;
      await until(async () => (await matchMaker.getRoomById(room.roomId)).clients === 2);
      assert.deepEqual(
        [[...room.state.hands.keys()], room.state.drops, stays.heard.length],
        [[stays.sessionId, returns.sessionId], 2, 2],
      );
      assert.deepEqual(
        journal.splice(0).map((entry) => entry._destroyed ?? entry),
        [true, "gone", true],
      );
      await game.move();
    },
  );
}

await play(
  "a seat that onLeave keeps without waiting is used or given up after a move",
  class extends Room {
    waits = new Map();
    leaves = 0;
    onLeave(client, code) {
      this.leaves++;
      if (code !== 4000) this.waits.set(client.sessionId, this.allowReconnection(client, 60));
    }
  },
  { holdSeats: false },
  async (game) => {
    const [returns, goes] = [await game.join(), await game.join()];
    for (const client of [returns, goes]) await game.cut(client);
    await game.move();
    game.watch(await colyseus.sdk.reconnect(returns.reconnectionToken));
    game.room.waits.get(goes.sessionId).reject();
    const room = await game.move();
    assert.deepEqual(
      [room.leaves, room.clients.length, (await matchMaker.getRoomById(room.roomId)).clients],
      [2, 1, 1],
    );
  },
);

server.define(
  "child",
  class Child extends Room {
    beats = { created: 0, called: 0 };
    onCreate() {
      setImmediate(() => setInterval(() => this.beats.created++, 20).unref());
    }
    beat() {
      setInterval(() => this.beats.called++, 20).unref();
    }
  },
);
await play(
  "the timers of a plain room do not belong to the room that created and called it",
  class extends Room {
    async spawn() {
      const { roomId } = await matchMaker.createRoom("child", {});
      await matchMaker.remoteRoomCall(roomId, "beat", []);
      setTimeout(() => (this.hasRung = true), 500);
      return roomId;
    }
  },
  {},
  async (game) => {
    const { beats } = colyseus.getRoomById(await game.room.spawn());
    await game.move();
    const before = { ...beats };
    await until(() => beats.created > before.created && beats.called > before.called && game.room.hasRung);
  },
);

await play("a page that is reloaded during a move gets its seat", RelayRoom, {}, async (game) => {
  const tab = await game.join();
  tab.reconnection.enabled = false;
  const moved = game.move();
  await until(() => tab.left);
  const again = game.watch(await colyseus.sdk.reconnect(tab.reconnectionToken));
  await moved;
  await game.agrees(again);
  assert.deepEqual([again.sessionId, game.room.clients.length], [tab.sessionId, 1]);
});

for (const where of ["loop", "timer", "handler", "promise", "immediate"]) {
  // Colyseus 0.18 catches the errors of message handlers itself, so they end no room.
  if (where === "handler" && process.env.QUORATE_TEST_COLYSEUS !== "0.17") continue;
  await play(
    `an exception in a restored room's ${where} ends only that room`,
    class extends Room {
      onCreate() {
        const fail = () => assert.fail("broken");
        const starts = {
          loop: () => this.setSimulationInterval(fail),
          timer: () => this.clock.setTimeout(fail, 1),
          handler: fail,
          promise: () => void sleep(1).then(fail),
          immediate: () => setImmediate(fail),
        };
        this.onMessage("fail", (_, name) => starts[name]());
      }
      onDispose() {
        journal.push("disposed");
      }
    },
    {},
    async (game) => {
      const client = await game.join();
      await game.move();
      const monitored = [];
      const monitor = (error) => monitored.push(error.message);
      process.on("uncaughtExceptionMonitor", monitor);
      client.send("fail", where);
      await until(() => client.left && journal.length > 0);
      assert.deepEqual(
        [client.left, journal.splice(0), /has thrown.*broken/.test(warnings[0])],
        [4002, ["disposed"], true],
      );
      process.off("uncaughtExceptionMonitor", monitor);
      assert.deepEqual([...new Set(monitored)], ["broken"]);
      assert.equal(globalThis[Symbol.for("quorate.shutdown")].hasCrashed, false);
    },
  );
}

if (process.env.QUORATE_TEST_COLYSEUS !== "0.17")
  await play(
    "a creation that Colyseus repeats after a timeout yields the first room",
    class extends Room {},
    {},
    async (game) => {
      const { roomId } = game.room;
      assert.equal((await matchMaker.handleCreateRoom(game.name, {}, undefined, roomId)).roomId, roomId);
      assert.equal(matchMaker.getLocalRoomById(roomId), game.room);
      await game.join();
      await game.move();
    },
  );

await play(
  "a restored room outlives an exception in onLeave, as any room does",
  class extends Room {
    onLeave() {
      throw new Error("rude");
    }
  },
  {},
  async (game) => {
    const [stays, goes] = [await game.join(), await game.join()];
    await game.move();
    await goes.leave();
    await game.move();
    assert.deepEqual([stays.left, warnings], [undefined, []]);
  },
);

await play(
  "a release that edits, adds and removes what onCreate starts takes the room",
  class Duel extends Room {
    log = [];
    onCreate() {
      let count = 0;
      this.onMessage("count", () => this.log.push(`old ${++count}`));
      this.onMessage("removed", () => this.log.push("removed"));
      this.limit = this.clock.setTimeout(() => this.log.push("old limit"), 600_000);
    }
  },
  {},
  async (game) => {
    const client = await game.join();
    client.send("count");
    await until(() => game.room.log.length > 0);
    game.room.limit.pause();
    game.room.limit.elapsedTime = 599_900;
    server.define(
      game.name,
      movable(
        class Duel extends Room {
          log = [];
          onCreate() {
            let count = 0;
            this.onMessage("added", () => this.log.push(`added ${count}`));
            this.onMessage("count", () => this.log.push(`new ${++count}`));
            this.limit = this.clock.setTimeout(() => this.log.push("new limit"), 600_000);
          }
        },
      ),
    );
    // `testMove` would fail because the code differs.
    const [{ Departure }, { matches }] = await Promise.all(
      ["move/departure", "room/movable-class"].map(
        (name) => import(pathToFileURL(`node_modules/quorate/lib/colyseus/${name}.cjs`)),
      ),
    );
    const { room } = await new Departure(matches.get(game.room)).inPlace();
    room.limit.resume();
    await until(() => room.log.length === 2);
    for (const kind of ["count", "added"]) client.send(kind);
    await until(() => room.log.length === 4);
    assert.deepEqual(room.log, ["old 1", "new limit", "new 2", "added 2"]);
  },
);

class Manager {
  matches = new Map();
  begin(roomId) {
    this.matches.set(roomId, { turn: 0 });
  }
  next(roomId) {
    return ++this.matches.get(roomId).turn;
  }
  tick(roomId) {
    return setInterval(() => this.next(roomId), 60_000);
  }
}
const manager = new Manager();

await play(
  "a manager's match moves, and the room waits for a timer of the manager or of a library",
  class extends Room {
    onCreate() {
      manager.begin(this.roomId);
    }
    async tick() {
      return [manager.next(this.roomId), manager.tick(this.roomId)];
    }
    async delay() {
      return lodash.delay(() => this.broadcast("late"), 60_000);
    }
  },
  {},
  async (game) => {
    const [, interval] = await game.room.tick();
    await assert.rejects(game.move(), /a timer that Manager has started.*name 'Manager' in 'leaveOut'/);
    clearInterval(interval);
    const timeout = await game.room.delay();
    await assert.rejects(game.move(), /a timer that lodash has started/);
    clearTimeout(timeout);
    await game.move();
    assert.deepEqual(manager.matches.get(game.room.roomId), { turn: 1 });
  },
);

await play(
  "a room whose saves are slow is warned of once, with its largest field",
  class extends Room {
    // On a busy machine, its creation outlasts the time for which Colyseus keeps an empty room.
    autoDispose = false;
    few = [{}];
    many = Array.from({ length: 70_000 }, (_, at) => ({ at }));
  },
  {},
  async (game) => {
    const { many } = game.room;
    // The size at which a save takes longer than a frame depends on the machine.
    while (warnings.length === 0) {
      many.push(...Array.from({ length: 10_000 }, (_, at) => ({ at })));
      await save(game.room);
    }
    await save(game.room);
    assert.equal(warnings.length, 1);
    assert.match(
      warnings[0],
      RegExp(`blocks the event loop.*largest field is this\\.many, with ${many.length + 1} objects`),
    );
  },
);

// The builds lie outside the checkout, which other checks read meanwhile. A link gives them this folder's packages.
const builds = mkdtempSync(join(tmpdir(), "quorate-builds-"));
symlinkSync(join(process.cwd(), "node_modules"), join(builds, "node_modules"), "junction");
process.once("exit", () => rmSync(builds, { recursive: true, force: true }));

/** Writes a release whose field and variable have these names. */
function build(name, { field, variable, last }) {
  const source = `
    import { Room } from "@colyseus/core";
    import { movable } from "quorate/colyseus";
    class Cards extends Room {
      ${field} = [1, 2, 3];
      onCreate() {
        let ${variable} = 0;
        this.draw = () => (${variable} += this.${field}.pop());
      }
    }
    ${last}`;
  writeFileSync(join(builds, name), source);
  return join(builds, name);
}
const renamed = { field: "pile", variable: "score" };
const migrating = `export default movable(Cards, {
  migrate(room, saved, differences, variables) {
    room.pile = saved.deck;
    variables.score = saved.points;
    throw new Error(JSON.stringify([differences.map(({ kind, name }) => kind + " " + name), room.draw()]));
  },
});`;
const { Cards } = await import(build("old.mjs", { field: "deck", variable: "points", last: "export { Cards };" }));

await play("testMove has a second process try this build and others", Cards, {}, async (game) => {
  await game.join();
  game.room.draw();
  await game.move();
  const moveTo = (name, last) =>
    testMove(game.room, { clients: game.clients, target: build(name, { ...renamed, last }) });
  await assert.rejects(
    moveTo("renamed.mjs", "export { Cards };"),
    /\(class Cards\) cannot move: its data does not fit.*this\.deck is no longer used.*'points'.*'migrate'/,
  );
  await assert.rejects(moveTo("refusing.mjs", migrating), /has thrown: \[\["removed deck","removed points"\],5\]/);
  const serving = `
    const { Server } = await import("@colyseus/core");
    const { ClusterDriver, ClusterPresence } = await import("quorate");
    const { attach } = await import("quorate/colyseus");
    const presence = new ClusterPresence({ cluster: "real" });
    const server = new Server({ presence, driver: new ClusterDriver(presence) });
    server.define("${game.name}", movable(Cards, { migrate() {} }));
    attach(server);
    await server.listen(${server.port}, "127.0.0.1");`;
  game.room = await moveTo("serving.mjs", serving);
  await assert.rejects(moveTo("broken.mjs", "throw new Error('no config');"), /cannot use its 'target': no config/);
  assert.equal(game.room.draw(), 5);
});

server.define("listed", class extends Room {}).enableRealtimeListing();
await play("a LobbyRoom keeps its filters and hears of new rooms", LobbyRoom, {}, async (game) => {
  const [wants, other] = [
    await game.join({ filter: { name: "listed" } }),
    await game.join({ filter: { name: "other" } }),
  ];
  await game.move();
  await colyseus.createRoom("listed");
  await until(() => wants.heard.some(([kind]) => kind === "+"));
  await game.move();
  assert.deepEqual([other.heard.filter(([kind]) => kind === "+"), warnings], [[], []]);
});

await play(
  "a QueueRoom matches a player from before the move",
  QueueRoom,
  { defaults: { matchRoomName: "listed", maxPlayers: 2 } },
  async (game) => {
    const first = await game.join({ rank: 1 });
    await until(() => game.room.groups[0]?.clients.length);
    await game.move();
    await game.join({ rank: 1 });
    await until(() => first.heard.some(([kind]) => kind === "seat"));
  },
);

await step("the server starts again for the next suite", async () => {
  await colyseus.cleanup();
  await colyseus.shutdown();
  await server.listen(server.port, "127.0.0.1");
});
await play(
  "a singleton is created once",
  class extends Room {
    onCreate(_, { restored }) {
      if (!restored) journal.push("created");
    }
  },
  { singleton: true },
  async (game) => {
    const [, ...rows] = await Promise.all([
      game.move(),
      matchMaker.createRoom(game.name, {}),
      matchMaker.createRoom(game.name, {}),
    ]);
    const ids = [...rows, ...(await matchMaker.query({ name: game.name }))].map(({ roomId }) => roomId);
    assert.deepEqual(
      [ids, journal.splice(0), matchMaker.stats.local.roomCount],
      [Array(3).fill(game.room.roomId), ["created"], 1],
    );
  },
);
await play(
  "a room whose first save fails is not created",
  class extends Room {
    onCreate({ bytes = 0 }) {
      this.bytes = bytes;
    }
    onCacheRoom() {
      return { ballast: randomBytes(this.bytes) };
    }
  },
  {},
  async ({ name, room }) => {
    for (const bytes of [-1, 17 * 2 ** 20])
      await assert.rejects(matchMaker.createRoom(name, { bytes }), bytes < 0 ? /out of range/ : /value_max/);
    const listed = (await matchMaker.query({ name })).map(({ roomId }) => roomId);
    assert.deepEqual([listed, matchMaker.stats.local.roomCount], [[room.roomId], 1]);
  },
);
finish();
