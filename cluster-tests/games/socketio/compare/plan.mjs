// Generates what the servers and clients of one seed do.
//
// Invariant: a plan has only one right outcome. In each step a single server acts, and a call that waits for answers, or
// that disconnects sockets, is the last of its step.
import { Random } from "./values.mjs";

export const SERVERS_MAX = 4;
export const PARSERS = ["default", "default", "msgpack", "msgpack", "json", "custom"];
export const DYNAMIC = /^\/dynamic-/;
const PLAIN_NAMESPACES = ["/chat", "/é 🎲", '/a"b#c', `/${"long".repeat(80)}`];
const REQUESTS = ["emitWithAck", "emitWithAck", "fetchSockets", "serverSideEmitWithAck", "allSockets", "allRooms"];
const MESSAGES = ["emit", "emit", "emit", "emit", "socketsJoin", "socketsLeave", "serverSideEmit"];

/** Stands for the room that has the id of a client's socket. */
export class RoomOf {
  /** @param {number} client */
  constructor(client) {
    this.client = client;
  }
}

class Planner {
  clients = [];
  steps = [];

  /** @param {number} rngSeed */
  constructor(rngSeed) {
    const random = new Random(rngSeed);
    this.random = random;
    this.setup = {
      parser: random.pick(PARSERS),
      // Only quorate's adapter has these two. They change how it sends, and must not change what arrives.
      hasRecovery: random.oneIn(8),
      isOnline: random.oneIn(8),
      cleansUp: random.oneIn(2),
      namespaces: random.list(1, 2, () => random.pick(["/", random.pick(PLAIN_NAMESPACES), "/dynamic-1"])),
      middlewares: random.list(0, 3, () => ({ isAsync: random.oneIn(2), isAddedLate: random.oneIn(2) })),
    };
    // With recovery, the adapter reports a session that it cannot store.
    random.allowsUnencodable = !this.setup.hasRecovery;
    this.rooms = ["a", ...random.list(2, 3, () => random.name())];
    this.ids = random.list(2, 4, () => random.textOrNumber());
    this.serverCount = 0;
    this.open = [];
  }

  room() {
    const { random, clients } = this;
    if (clients.length > 0 && random.oneIn(6)) return new RoomOf(random.below(clients.length));
    return random.oneIn(15) ? random.name() : random.pick(this.rooms);
  }

  someRooms(least, most) {
    return this.random.list(least, most, () => this.room());
  }

  /** Returns an answer to a request. One that is silent comes only after the timeout. */
  answer(maySilence) {
    const { random } = this;
    return maySilence && random.oneIn(8) ? { isSilent: true } : { values: random.list(0, 2, () => random.value()) };
  }

  /**
   * Returns a call of a namespace, or of a socket.
   *
   * @param {string[]} methods
   * @param {{ isAlone?: boolean, isOpen?: boolean }} situation whether it is the only call of its step, and whether its
   *   server is sure to be open
   */
  call(methods, { isAlone = false, isOpen = false } = {}) {
    const { random } = this;
    const method = random.pick(methods);
    const call = { method };
    if (!/^(serverSide|allRooms)/.test(method)) {
      const many = random.oneIn(20) ? random.list(17, 17, (at) => `room-${at}`) : [];
      call.to = [...this.someRooms(0, 2), ...many];
      call.except = random.oneIn(4) ? this.someRooms(1, 2) : [];
      call.isLocal = random.oneIn(8);
    }
    if (/emit/i.test(method))
      call.args = [random.oneIn(2) ? "event" : random.name(), ...random.list(0, 3, () => random.value())];
    // With recovery, a volatile broadcast may overtake others.
    if (/^emit/.test(method)) call.isVolatile = random.oneIn(6) && (isAlone || !this.setup.hasRecovery);
    // No barrier reaches a closed server, so nothing could tell when its timeout is due.
    if (/WithAck$/.test(method)) call.answers = random.list(3, 3, () => this.answer(isOpen));
    if (/^sockets/.test(method)) call.rooms = this.someRooms(1, 2);
    if (method === "disconnectSockets") call.closes = random.oneIn(2);
    return call;
  }

  /** Returns what a listener does at once, and what it does after it has awaited something. */
  listener() {
    const { random } = this;
    const calls = (methods) => (random.oneIn(3) ? [this.call(methods)] : []);
    return { atOnce: calls(MESSAGES), later: calls([...MESSAGES, ...REQUESTS, "disconnectSockets"]) };
  }

  middlewareAction() {
    const { random } = this;
    if (random.oneIn(12)) return { refusal: random.text() };
    return random.pick([{}, { id: random.pick(this.ids) }, { data: random.value() }, { rooms: this.someRooms(1, 2) }]);
  }

  start() {
    this.open.push(this.serverCount);
    this.steps.push({ kind: "start", server: this.serverCount++ });
  }

  connect() {
    const { random, setup } = this;
    const client = {
      server: random.pick(this.open),
      namespace: random.pick(setup.namespaces),
      actions: setup.middlewares.map(() => this.middlewareAction()),
      rooms: this.someRooms(0, 3),
      data: random.oneIn(2) ? random.value() : {},
      disconnecting: this.listener(),
      disconnect: this.listener(),
    };
    this.steps.push({ kind: "connect", server: client.server, client: this.clients.length, ...client });
    this.clients.push(client);
  }

  calls() {
    const { random, clients } = this;
    const client = random.oneIn(3) ? random.below(clients.length) : undefined;
    const server = clients[client]?.server ?? random.below(this.serverCount);
    const namespace = clients[client]?.namespace ?? random.pick(this.setup.namespaces);
    const first = random.oneIn(3) ? random.list(1, 3, () => this.call(MESSAGES)) : [];
    const situation = { isAlone: first.length === 0, isOpen: this.open.includes(server) };
    const last = this.call([...MESSAGES, ...REQUESTS, "disconnectSockets"], situation);
    this.steps.push({ kind: "calls", server, namespace, client, calls: [...first, last] });
  }

  ofClient(kind, more) {
    const client = this.random.below(this.clients.length);
    this.steps.push({ kind, server: this.clients[client].server, client, ...more });
  }

  close() {
    const { random, open } = this;
    const [server] = open.splice(random.below(open.length), 1);
    const meanwhile = random.oneIn(2) ? [this.call([...MESSAGES, ...REQUESTS])] : [];
    this.steps.push({ kind: "close", server, namespace: random.pick(this.setup.namespaces), meanwhile });
  }

  step() {
    const { random } = this;
    const choice = random.below(24);
    if (choice < 2) this.connect();
    else if (choice < 4) this.ofClient("join", { rooms: this.someRooms(1, 2) });
    else if (choice < 5) this.ofClient("leave", { room: this.room() });
    else if (choice < 7) this.ofClient("disconnect", { by: random.pick(["client", "server", "network"]) });
    else if (choice < 9 && this.open.length > 1) this.close();
    else if (choice < 10 && this.serverCount < SERVERS_MAX) this.start();
    else this.calls();
  }
}

/** @param {number} rngSeed @returns {{ setup: any, steps: any[] }} */
export function planOf(rngSeed) {
  const planner = new Planner(rngSeed);
  const { random } = planner;
  random.list(2, 3, () => planner.start());
  random.list(3, 5, () => planner.connect());
  random.list(8, 14, () => planner.step());
  return { setup: planner.setup, steps: planner.steps };
}
