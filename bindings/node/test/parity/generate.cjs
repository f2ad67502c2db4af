// Draws a scenario from a seed: a room class, made of statements that use Colyseus' API, and a script of events.
"use strict";

const { createHash } = require("node:crypto");

const PLAYERS = ["ann", "bob", "cat", "dan"];
/** How long a slow hook sleeps, and the periods of the game's Node.js timers. No other timer has these. */
const NAP_MS = 150;
const TIMERS_MS = [350, 450];
/** For how long seats are kept. They expire between two ticks, so that their order with other timers is certain. */
const SEAT_SECONDS = 10.02;

/** The statements that a hook may run before it awaits a reconnection. A move runs that part again. */
const REPEATABLE = [
  "this.state.round++",
  "this.state.title = `t${this.next()}`",
  "this.state.title = undefined",
  "this.state.pile.push(this.next())",
  "this.seatOf(client)?.hand.push(this.card())",
  "this.seatOf(client)?.assign({ score: this.next(), secret: this.next() })",
  "this.seatOf(client)?.hand.at(0)?.assign({ rank: this.next() })",
  "client?.send('one', this.next())",
  "client?.send(7, this.next(), { afterNextPatch: true })",
  "client?.sendBytes('bytes', Uint8Array.of(this.next()))",
  "client?.error(4400, 'no')",
  "this.broadcast('all', this.next())",
  "this.broadcast('others', this.next(), { except: client })",
  "this.broadcast('late', this.next(), { afterNextPatch: true })",
  "this.broadcastBytes('bytes', Uint8Array.of(this.next()))",
  "if (client) client.userData = { mark: this.next() }",
  "this.lock()",
  "this.unlock()",
  "this.setPrivate(this.next() % 2 === 0)",
  "this.setMetadata({ mark: this.next() })",
  "this.setMatchmaking({ metadata: { mark: this.next() }, locked: false })",
  "this.clock.setTimeout(() => console.debug(this, 'clock timeout'), 200)",
  `setTimeout(() => console.debug(this, 'timeout'), ${TIMERS_MS[0]})`,
];
const ORDINARY = [
  ...REPEATABLE,
  "this.state.trump = this.card()",
  "this.state.trump = undefined",
  "this.state.pile.pop()",
  "this.seatOf(client)?.hand.pop()",
  "if (this.seatOf(this.clients[0])) client?.view?.add(this.seatOf(this.clients[0]))",
  "for (const id of this.state.seats.keys()) this.clients.getById(id)?.send('hand', this.next())",
  "this.maxClients = 2 + (this.next() % 3)",
  "this.broadcastPatch()",
  // In a patch with other changes, `shift` can give even the clients of plain Colyseus a wrong state.
  "this.broadcastPatch(), this.state.pile.shift(), this.seatOf(client)?.hand.shift(), this.broadcastPatch()",
  "this.autoDispose = true",
  "this.clock.clear()",
  "this.stopListening?.()",
  "this.stopListening ??= this.onMessage(9, (sender) => console.debug(this, 'nine', sender))",
  "console.debug(this, this.hasReachedMaxClients(), this.hasReservedSeat(client?.sessionId))",
  "await null",
  "await this.lock()",
  "await this.setMetadata({ mark: this.next() })",
];
const NAP = `await new Promise((resolve) => setTimeout(resolve, ${NAP_MS}))`;
/** Keeps the promise of a short query in a field. */
const LOAD = `this.loading ??= (async () => { ${NAP}; })()`;
const DRASTIC = [
  "if (this.bugs-- > 0) throw new Error('a bug')",
  "if (this.bugs-- > 0) throw new ServerError(4500, 'refused')",
  "client?.leave()",
  "client?.leave(4000)",
  "client?.leave(4100, 'kicked')",
  "this.clients.at(-1)?.leave(4101)",
  "this.kickClient?.(this.clients.at(-1)?.sessionId, 4102)",
  "this.waits.forEach((wait) => wait.reject?.(false))",
  "if (this.clients.length === 0) await this.disconnect()",
  "if (this.next() % 4 === 0) this.disconnect(4200)",
];
const CONDITIONS = ["", "if (this.next() % 3 === 0) ", "if (this.clients.length > 1) "];
const SETTINGS = [
  "maxClients = 2",
  "maxClients = 3",
  "autoDispose = false",
  "patchRate = 100",
  "maxMessagesPerSecond = 100",
  "seatReservationTimeout = 5",
  "messages = { first(client, data) { console.debug(this, 'field', client, data); } }",
  "plugins = { log: { onJoin(client) { console.debug(this.room, 'plugin', client); } } }",
  "onBeforePatch() { this.state.twice = 2 * this.state.round; }",
  "onUncaughtException(error, method) { console.debug(this, 'caught', method, error.message); }",
  "static async onAuth(token, { name }) { return { name, isStatic: true }; }",
];
/** The ways to keep a seat. */
const KEEPS = [
  `this.allowReconnection(client, ${SEAT_SECONDS}).catch(() => {})`,
  "this.remember(client, this.allowReconnection(client, 'manual'))",
  `await this.allowReconnection(client, ${SEAT_SECONDS})`,
  `try { return console.debug(this, 'back', await this.allowReconnection(client, ${SEAT_SECONDS})); } catch {}`,
];
/** The body of an `onDrop` that would not reach its wait in a second run. Nothing may follow that wait. */
const KEEPS_ONCE = [
  `try { await this.allowReconnection(client, ${SEAT_SECONDS}); } catch {}`,
  `this.allowReconnection(client, ${SEAT_SECONDS}).catch(() => { /* onLeave follows */ })`,
].map((keep) => ["if (this.dropped === client.sessionId) return", "this.dropped = client.sessionId", keep]);
/** How `onCreate` registers the code that is not a hook. */
const CALLBACKS = {
  first: (code) => `this.onMessage('first', ${code})`,
  second: (code) => `this.onMessage('second', ${code})`,
  bytes: (code) => `this.onMessageBytes('bytes', ${code})`,
  any: (code) => `this.onMessage('*', ${code})`,
  loop: (code) => `this.setSimulationInterval(${code}, 50)`,
  steps: (code) => `this.setFixedTimestep?.(${code}, 20)`,
  news: (code) => `this.presence.subscribe(this.roomId, ${code})`,
  clock: (code) => `this.clock.setInterval(${code}, 400)`,
  interval: (code) => `this.interval = setInterval(${code}, ${TIMERS_MS[1]})`,
};
/** The ways in which `onCreate` asks whether its room exists already. */
const LOOKUPS = [
  "await matchMaker.driver.has(this.roomId)",
  "await matchMaker.getRoomById(this.roomId)",
  "(await matchMaker.query({ name: 'game' })).some(({ roomId }) => roomId === this.roomId)",
  "(await matchMaker.driver.findOne({ name: 'game' }))?.roomId === this.roomId",
];
const LOOPS = ["loop", "steps"];
/** The callbacks that get no client. */
const TIMED = ["loop", "steps", "news", "clock", "interval"];
const HOOKS = ["onAuth", "onJoin", "onDrop", "onReconnect", "onLeave", "onDispose"];
const EVENTS = {
  join: 5,
  send: 8,
  request: 1,
  call: 1,
  publish: 1,
  leave: 2,
  close: 1,
  drop: 4,
  return: 5,
  reload: 2,
  reopen: 2,
  wait: 1,
  move: 5,
};

function randomOf(seed, fraction) {
  let count = 0;
  fraction ??= () => createHash("sha1").update(`${seed} ${count++}`).digest().readUInt32LE() / 2 ** 32;
  const below = (end) => Math.floor(fraction() * end);
  return { below, chance: (share) => fraction() < share, pick: (list) => list[below(list.length)] };
}

function drawGame({ below, chance, pick }) {
  const statement = (name) => {
    if (chance(0.1) && !LOOPS.includes(name)) return NAP;
    return chance(name === "onAuth" || name === "onJoin" ? 0.1 : 0.25)
      ? pick(CONDITIONS) + pick(DRASTIC)
      : pick(ORDINARY);
  };
  const bodies = {};
  for (const name of [...HOOKS, ...Object.keys(CALLBACKS), "remote"]) {
    const share = { onJoin: 0.9, onLeave: 0.85, first: 1, second: 0.9, onAuth: 0.3, onDrop: 0.4 }[name];
    if (chance(share ?? (TIMED.includes(name) ? 0.2 : 0.6)))
      bodies[name] = Array.from({ length: below(5) }, () => statement(name));
  }
  // A patch ticks the clock, so one from within a timer of the clock would recurse.
  if (/broadcastPatch/.test(Object.values(bodies))) delete bodies.clock;
  bodies.onJoin?.splice(below(2), 0, "this.seat(client)");
  bodies.onLeave?.splice(below(2), 0, "this.state.seats.delete(client.sessionId)");
  const told = bodies.onDrop ?? bodies.onLeave;
  if (told && chance(bodies.onDrop ? 0.8 : 0.3)) {
    const keep = pick(["", "if (code !== 4000) ", "if (code < 4000) "]) + pick(KEEPS);
    if (keep.includes("await")) told.unshift(...Array.from({ length: below(3) }, () => pick(REPEATABLE)), keep);
    else told.splice(below(told.length + 1), 0, keep);
  }
  if (bodies.onDrop && chance(0.2)) bodies.onDrop = pick(KEEPS_ONCE);
  const drawn = SETTINGS.filter(() => chance(0.25));
  // With `onUncaughtException`, Colyseus runs the hooks of plugins in every room of a class but the first.
  const settings = drawn.filter((one) => !(one.startsWith("plugins") && /onUncaughtException/.test(drawn)));
  return { bodies, settings, holdSeats: chance(0.85) };
}

function drawScript({ below, chance, pick }) {
  const types = Object.entries(EVENTS).flatMap(([type, weight]) => Array(weight).fill(type));
  const event = (type) => {
    if (type === "move")
      return {
        type,
        how: pick(["inPlace", "release"]),
        before: chance(0.4) ? [event(pick(["send", "send", "drop", "leave", "join"]))] : [],
        during: chance(0.4) ? [event(pick(["send", "send", "leave", "close"]))] : [],
      };
    const message = ["send", "request"].includes(type) && { message: pick(["first", "first", "second", "bytes", 9]) };
    return { type, choice: below(12), ...message };
  };
  return [event("join"), event("join"), ...Array.from({ length: 8 + below(14) }, () => event(pick(types)))];
}

function generate(seed) {
  const random = randomOf(seed);
  const [game, script] = [drawGame(random), drawScript(random)];
  game.lookups = LOOKUPS.filter(() => random.chance(0.15));
  if (random.chance(0.2)) game.bodies.onJoin?.push(LOAD);
  return { game, script };
}

function functionOf(name, statements) {
  const isTimed = TIMED.includes(name) || name === "remote" || name === "onDispose";
  const parameters = isTimed ? "" : `client, ${name === "onDrop" || name === "onLeave" ? "code" : "data"}`;
  const lines = [
    // The game ignores the return of a player whom it has not missed, which only a movable room can see.
    name === "onReconnect" && "if (!this.away.delete(client.sessionId)) return",
    (name === "onDrop" || name === "onLeave") && "this.away.add(client.sessionId)",
    `console.debug(this, '${name}', ${parameters})`,
    LOOPS.includes(name) && "if (++this.steps % 8 !== 0) return",
    isTimed && "const [client] = this.clients",
    ...statements,
  ];
  if (!KEEPS_ONCE.some((body) => body.at(-1) === statements.at(-1)))
    lines.push(
      statements.length > 0 && `console.debug(this, 'end of ${name}')`,
      name === "onAuth" ? "return data" : "return this.count",
    );
  const body = lines.flatMap((one) => (one ? `    ${one};\n` : [])).join("");
  const head = name in CALLBACKS ? `(${parameters}) =>` : `${name}(${parameters})`;
  return `${body.includes("await ") ? "async " : ""}${head} {\n${body}  }`;
}

/** Returns the part of a game's class that differs between games. It reports what it sees through `console.debug`. */
function membersOf({ bodies, settings, lookups = [] }) {
  const all = Object.entries(bodies).map(([name, statements]) => [name, functionOf(name, statements)]);
  const callbacks = all.flatMap(([name, code]) => CALLBACKS[name]?.(code) ?? []);
  const hooks = all.flatMap(([name, code]) => (name in CALLBACKS ? [] : code));
  const checks = lookups.map((lookup) => `if (${lookup}) throw new Error('taken')`);
  const onCreate = `${checks.length > 0 ? "async " : ""}onCreate() { ${[...checks, ...callbacks].join(";\n  ")} }`;
  return [...settings, onCreate, ...hooks].map((one) => `  ${one};`).join("\n");
}

/** Returns a module that exports a function, which makes a game's class. Plugins change that class. */
const sourceOf = (game) => `"use strict";
const { ArraySchema, Card, MapSchema, Room, Seat, ServerError, State, StateView, matchMaker } =
  require(${JSON.stringify(require.resolve("./pieces.cjs"))});

module.exports = () => class Game extends Room {
  state = new State().assign({ round: 0, seats: new MapSchema(), pile: new ArraySchema() });
  count = 0;
  steps = 0;
  bugs = 2;
  away = new Set();
  waits = new Map();
  next() { return ++this.count; }
  card() { return new Card().assign({ id: this.next(), rank: 1 }); }
  seatOf(client) { return this.state.seats.get(client?.sessionId); }
  seat(client) {
    const seat = new Seat().assign({ id: this.next(), score: 0, secret: 1, hand: new ArraySchema(this.card(), this.card()) });
    this.state.seats.set(client.sessionId, seat);
    client.view = new StateView();
    client.view.add(seat);
  }
  remember(client, wait) {
    wait.catch(() => {});
    if (wait.reject) this.waits.set(client.sessionId, wait);
  }
${membersOf(game)}
};
`;

/** Yields each scenario that lacks one event, hook, statement or setting of `scenario`. */
function* smallerThan(scenario) {
  const partsOf = ({ game, script }) => [
    script,
    game.bodies,
    game.settings,
    game.lookups,
    ...Object.values(game.bodies),
    ...script.flatMap(({ before, during }) => (before ? [before, during] : [])),
  ];
  for (const [at, part] of partsOf(scenario).entries())
    for (const key of Object.keys(part).reverse()) {
      const copy = structuredClone(scenario);
      const own = partsOf(copy)[at];
      if (Array.isArray(own)) own.splice(Number(key), 1);
      else delete own[key];
      yield copy;
    }
}

module.exports = { NAP_MS, PLAYERS, SEAT_SECONDS, TIMERS_MS, generate, membersOf, randomOf, smallerThan, sourceOf };
