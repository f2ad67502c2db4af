// Plays a plan with one adapter, and records what each client and server sees.
//
// Invariants: nothing here knows which adapter it tests. A step ends with a barrier, never with a wait for some time.
import { once } from "node:events";
import { createRequire } from "node:module";
import { setImmediate as nextTurn, setTimeout as sleep } from "node:timers/promises";
import { Server } from "socket.io";
import { Client, Engine, parsers } from "./clients.mjs";
import { DYNAMIC, RoomOf } from "./plan.mjs";
import { Timeouts } from "./timeouts.mjs";
import { describe } from "./values.mjs";

const require = createRequire(import.meta.url);
const VERSION = createRequire(require.resolve("socket.io"))("../package.json").version;
/** Older versions close no adapter, disconnect most sockets a tick after a close, and create no dynamic namespace by name. */
const IS_RECENT = Number(VERSION.split(".")[1]) >= 8;
const BARRIER = "/barrier";
const STEP_MAX_MS = 60_000;
/** The codes with which the adapter reports a slow cluster, as on a busy machine. A loss would show in the outcome. */
const SLOW_CLUSTER = new Set(["TIMEOUT", "TRYAGAIN", "CLUSTERDOWN", "UNKNOWN"]);
const OFFSET = /^\d+\.[\w-]{12}\.\d+$/;

const unchanged = (value) => value;

/**
 * What differs between the two adapters.
 *
 * @typedef {object} Backend
 * @property {(server: number, timeoutMs: number) => Function} adapter
 * @property {boolean} hasRecovery
 * @property {() => Promise<unknown>} subscribed resolves when the subscriptions made so far are in effect
 * @property {() => Promise<unknown>} delivered resolves when no message is under way to a server that has yet to start
 * @property {(server: number) => Promise<unknown>} echoed resolves when a server has got its own requests back
 * @property {(value: unknown) => unknown} toServers prepares a value for other servers
 * @property {(value: unknown) => unknown} fromServers is applied to each part of a value that a server sees
 * @property {(socket: any, firstId: string) => void} afterMiddlewares
 */

export class Play {
  /** For each step, its description and what each observer has seen. @type {Array<{ step: string, seen: string[] }>} */
  record = [];
  #servers = [];
  #clients = [];
  /** What has been seen in this step, as pairs of an observer and a text. */
  #seen = [];
  /** The names that stand for the random ids of sockets. */
  #names = new Map();
  /** The calls of listeners that still await something. */
  #awaiting = [];
  /** The request under way: its answers, and the callbacks of those who stay silent. */
  #request;
  /** The server whose listeners act at once in this step. Those of the others would race with it, and so act later. */
  #acting;
  #timeouts = new Timeouts();
  #barriers = 0;
  #isOver = false;
  #fail;
  #failed = new Promise((_, reject) => (this.#fail = reject));

  /** @param {{ setup: any, steps: any[] }} plan @param {Backend} backend */
  constructor({ setup, steps }, backend) {
    Object.assign(this, { setup, steps, backend, parser: parsers[setup.parser] });
    this.#failed.catch(() => {});
  }

  /** Plays until the end or the first failure, which it records. Returns whether there was none. */
  async run() {
    try {
      for (const step of this.steps) {
        await this.#step(step, () => this[step.kind](step));
        while (this.#awaiting.length > 0) {
          const later = this.#awaiting.sort((one, other) => one.client - other.client).shift();
          await this.#step(later, () => this.calls(later));
        }
      }
      return true;
    } catch (error) {
      this.record.at(-1).seen.push(`failure: ${error.message}`);
      return false;
    } finally {
      this.#isOver = true;
      for (const answer of this.#request?.silent ?? []) answer();
      this.#timeouts.close();
      await Promise.all(this.#servers.map((server) => this.#close(server)));
    }
  }

  async #step(step, act) {
    const entry = { step, seen: [] };
    this.record.push(entry);
    const timer = setTimeout(() => this.#fail(new Error("the step did not end")), STEP_MAX_MS);
    try {
      await Promise.race([act().then(() => this.#drainClients()), this.#failed]);
    } finally {
      clearTimeout(timer);
      this.#acting = undefined;
      for (const [number, { socket }] of this.#clients.entries())
        if (socket?.connected) this.#seen.push([`socket ${number}`, `is in ${this.#describeAll(socket.rooms)}`]);
      const seen = this.#seen.splice(0).sort(([one], [other]) => one.localeCompare(other));
      entry.seen = seen.map(([observer, text]) => `${observer} ${text}`);
    }
  }

  #describe(value, replace = this.backend.fromServers) {
    return describe(value, (part) => this.#names.get(part) ?? replace(part));
  }

  #describeAll(values, replace) {
    return `{${Array.from(values, (value) => this.#describe(value, replace))
      .sort()
      .join(", ")}}`;
  }

  /** Resolves when the clients of all open servers have what these servers have sent so far. */
  async #hearFrom(senders) {
    // With recovery, volatile broadcasts and answers take another path than the other messages.
    const paths = this.setup.hasRecovery
      ? [(barrier) => barrier, (barrier) => barrier.volatile]
      : [(barrier) => barrier];
    const mark = (this.#barriers += 1);
    const heard = this.#open.map(
      ({ listener }) =>
        new Promise((resolve) => {
          let missing = senders.length * paths.length;
          listener.removeAllListeners("event").on("event", ([, got]) => got === mark && --missing === 0 && resolve());
        }),
    );
    for (const { io } of senders) for (const path of paths) path(io.of(BARRIER)).emit("mark", mark);
    await Promise.all(heard);
    await this.#drainClients();
  }

  /** Resolves when the clients have what was written to them, their joins are in effect, and their answers are handled. */
  async #drainClients() {
    await Promise.all([...this.#clients.map(({ client }) => client.drain()), this.backend.subscribed()]);
    await nextTurn();
  }

  /** Resolves when all that a server has sent has had its effect. */
  async #barrier(server) {
    await nextTurn();
    await this.#hearFrom([this.#servers[server]]);
  }

  get #open() {
    return this.#servers.filter(({ closed }) => !closed);
  }

  #rooms(rooms) {
    return rooms.map((room) => (room instanceof RoomOf ? (this.#clients[room.client]?.socket?.id ?? "nobody") : room));
  }

  async start({ server: number }) {
    const { setup, backend, parser } = this;
    if (this.#clients.length > 0) await backend.delivered();
    const io = new Server({
      parser,
      adapter: backend.adapter(number, this.#timeouts.durationMs),
      cleanupEmptyChildNamespaces: setup.cleansUp,
      ...(backend.hasRecovery && { connectionStateRecovery: {} }),
    });
    const server = { io, number, engine: new Engine(), namespaces: new Map(), closed: undefined };
    this.#servers.push(server);
    io.bind(server.engine);
    io.of("/").adapter.on("error", (error) => SLOW_CLUSTER.has(error.code) || this.#fail(error));
    this.#watch(server, io.of("/"));
    io.on("new_namespace", (namespace) => this.#watch(server, namespace));
    const served = [...new Set(setup.namespaces)].map((name) => io.of(DYNAMIC.test(name) ? DYNAMIC : name));
    for (const [at, { isAsync, isAddedLate }] of setup.middlewares.entries()) {
      if (isAddedLate) await nextTurn();
      for (const namespace of served)
        namespace.use((socket, next) => {
          if (isAsync) nextTurn().then(() => this.#middleware(socket, at, next));
          else this.#middleware(socket, at, next);
        });
    }
    for (const namespace of served) namespace.on("connection", (socket) => this.#serve(server, socket));
    io.of(BARRIER);
    // A server that has not started yet sends its clients away, and they come again.
    for (let isConnected = false; !isConnected && !this.#isOver;) {
      server.listener = new Client(server.engine, parser, BARRIER, {});
      const closed = once(server.listener.connection, "close").then(() => false);
      isConnected = await Promise.race([once(server.listener, "connect").then(() => true), closed]);
    }
  }

  /** Records every event from other servers, whatever its name is. */
  #watch(server, namespace) {
    server.namespaces.set(namespace.name, namespace);
    namespace._onServerSideEmit = (args) => {
      const callback = typeof args.at(-1) === "function" ? args.at(-1) : undefined;
      this.#seen.push([`server ${server.number}`, `hears ${this.#describe([namespace.name, ...args])}`]);
      if (callback) this.#answer(server.number, (values) => callback(...this.backend.toServers(values)));
    };
  }

  #answer(number, send) {
    const { answers, silent, noteSilence } = this.#request;
    const { isSilent, values } = answers[number % answers.length];
    if (!isSilent) return send(values);
    silent.push(() => send(["too late"]));
    noteSilence();
  }

  #clientOf(socket) {
    return this.#clients[socket.handshake.auth.number];
  }

  #middleware(socket, at, next) {
    const client = this.#clientOf(socket);
    const { actions } = client.plan;
    const action = actions[at];
    if (at === 0) this.#nameId(socket);
    if ("id" in action) socket.id = action.id;
    if ("data" in action) socket.data = this.backend.toServers(action.data);
    if ("rooms" in action) this.#attempt(client.name, () => socket.join(this.#rooms(action.rooms)));
    if ("refusal" in action || at === actions.length - 1) this.backend.afterMiddlewares(socket, client.firstId);
    next("refusal" in action ? new Error(action.refusal) : undefined);
  }

  #nameId(socket) {
    const client = this.#clientOf(socket);
    client.firstId = socket.id;
    this.#names.set(socket.id, `the id of ${client.name}`);
  }

  #serve(server, socket) {
    const client = this.#clientOf(socket);
    const { plan } = client;
    client.socket = socket;
    if (plan.actions.length === 0) this.#nameId(socket);
    if (!plan.actions.some((action) => "data" in action)) socket.data = this.backend.toServers(plan.data);
    this.#attempt(client.name, () => socket.join(this.#rooms(plan.rooms)));
    for (const event of ["disconnecting", "disconnect"]) {
      socket.on(event, (reason) => {
        if (this.#isOver) return;
        this.#seen.push([`socket ${plan.client}`, `has the event ${event}: ${reason}`]);
        const { atOnce, later } = plan[event];
        const isActing = this.#acting === server;
        if (isActing)
          for (const call of atOnce) this.#attempt(`socket ${plan.client}`, () => this.#call(socket.nsp, socket, call));
        for (const call of isActing ? later : [...atOnce, ...later])
          this.#awaiting.push({ kind: `${event} listener`, server: server.number, client: plan.client, calls: [call] });
      });
    }
  }

  /** Records an exception. Its type and text are unspecified. */
  #attempt(observer, act) {
    try {
      return act();
    } catch {
      return void this.#seen.push([observer, "throws"]);
    }
  }

  async connect(plan) {
    const server = this.#servers[plan.server];
    const name = `client ${plan.client}`;
    const client = new Client(server.engine, this.parser, plan.namespace, { number: plan.client });
    this.#clients.push({ name, plan, client, firstId: undefined, socket: undefined });
    const note = (text) => this.#seen.push([name, text]);
    for (const event of ["connect", "disconnect", "undecodable"]) client.on(event, () => note(`gets ${event}`));
    client.on("refused", (error) => note(`is refused: ${describe(error)}`));
    client.on("event", (args, callback) => {
      const hasOffset = this.backend.hasRecovery && typeof args.at(-1) === "string" && OFFSET.test(args.at(-1));
      note(`gets ${this.#describe(hasOffset ? args.slice(0, -1) : args, unchanged)}`);
      if (callback) this.#answer(plan.client, callback);
    });
    // A client that cannot read a request never answers it.
    client.on("undecodable", (isRequest) => isRequest && this.#request.noteSilence());
    await Promise.race([once(client, "connect"), once(client, "refused")]);
  }

  async join({ client, rooms }) {
    const { name, socket } = this.#clients[client];
    await this.#attempt(name, () => socket?.join(this.#rooms(rooms)));
  }

  async leave({ client, room }) {
    const { name, socket } = this.#clients[client];
    await this.#attempt(name, () => socket?.leave(...this.#rooms([room])));
  }

  async disconnect({ server, client: number, by }) {
    const { client, socket } = this.#clients[number];
    if (!socket?.connected) return;
    this.#acting = this.#servers[server];
    if (by === "client") client.disconnect();
    else if (by === "server") socket.disconnect();
    else client.connection.end("transport close");
    await this.#barrier(server);
  }

  async close({ server: number, namespace, meanwhile }) {
    const server = this.#servers[number];
    this.#acting = server;
    const closed = this.#close(server);
    this.#acting = undefined;
    if (!IS_RECENT) await nextTurn();
    await Promise.all([closed, this.calls({ server: number, namespace, calls: meanwhile })]);
    const open = this.#open;
    const counts = () => Promise.all(open.map(({ io }) => io.of(BARRIER).adapter.serverCount()));
    while (!this.#isOver && (await counts()).some((count) => count !== open.length)) await sleep(1);
  }

  #close(server) {
    const { io, namespaces } = server;
    const closeAdapters = () => (IS_RECENT ? [] : [...namespaces.values()].map(({ adapter }) => adapter.close()));
    return (server.closed ??= Promise.all([io.close(), ...closeAdapters()]));
  }

  /** Makes calls in one turn, through a client's socket if it has had one. The socket may have disconnected. */
  async calls({ server: number, namespace: name, client, calls }) {
    const server = this.#servers[number];
    const socket = this.#clients[client]?.socket;
    const known = server.namespaces.get(name);
    const namespace = socket?.nsp ?? (server.closed || !IS_RECENT ? known : server.io.of(name));
    if (!socket && namespace !== known) await this.backend.subscribed();
    for (const call of namespace ? calls : []) {
      const act = () => this.#call(namespace, socket, call);
      if (/WithAck$|^fetch|^all/.test(call.method)) return this.#ask(number, call, act);
      this.#attempt("the caller", act);
    }
    await this.#barrier(number);
  }

  /** Makes a request. If somebody stays silent, its timeout expires when all others have answered. */
  async #ask(server, { method, answers }, act) {
    const silent = [];
    let noteSilence;
    const silence = new Promise((resolve) => (noteSilence = () => resolve(true)));
    this.#request = { answers, silent, noteSilence };
    const replace = method === "emitWithAck" ? unchanged : undefined;
    let isLate = false;
    const outcome = (async () => act())().then(
      (text) => `gets ${text}`,
      (error) => (isLate ? `gets "${error.message}" and ${this.#describeAll(error.responses, replace)}` : "fails"),
    );
    if ((await Promise.race([silence, outcome])) === true) {
      await this.#barrier(server);
      await this.#hearFrom(this.#open);
      await this.backend.echoed(server);
      isLate = true;
      this.#timeouts.expire();
    }
    this.#seen.push(["the caller", await outcome]);
    await Promise.all([this.#barrier(server), this.backend.echoed(server)]);
    for (const answer of silent.splice(0)) answer();
    this.#request = undefined;
    this.#timeouts.expire();
  }

  /** For a request, returns a promise of its description. */
  #call(namespace, socket, { method, to = [], except = [], isLocal, isVolatile, args, rooms, closes }) {
    let target = (socket ?? namespace).to(this.#rooms(to)).except(this.#rooms(except));
    if (isLocal) target = target.local;
    if (isVolatile) target = target.volatile;
    const describeAll = (values) => this.#describeAll(values);
    switch (method) {
      case "emit":
        return target.emit(...args);
      case "emitWithAck":
        return target
          .timeout(this.#timeouts.durationMs)
          .emitWithAck(...args)
          .then((answers) => this.#describeAll(answers, unchanged));
      case "serverSideEmit":
        return namespace.serverSideEmit(...this.backend.toServers(args));
      case "serverSideEmitWithAck":
        return namespace.serverSideEmitWithAck(...this.backend.toServers(args)).then(describeAll);
      case "socketsJoin":
      case "socketsLeave":
        return target[method](this.#rooms(rooms));
      case "disconnectSockets":
        return target.disconnectSockets(closes);
      case "fetchSockets":
        return target.fetchSockets().then((sockets) => describeAll(sockets.map((found) => this.#detailsOf(found))));
      case "allSockets":
        return target.allSockets().then(describeAll);
      case "allRooms":
        return namespace.adapter.allRooms().then(describeAll);
      default:
        throw new Error(`a plan has the unknown method ${method}`);
    }
  }

  /** A local socket is Socket.IO's own object, so only the details of a remote one come from the adapter. */
  #detailsOf({ server, id, rooms, data, handshake }) {
    if (server) return { id, isLocal: true };
    return { id, rooms: [...rooms], data, handshake: { ...handshake, time: undefined, issued: undefined } };
  }
}
