// Socket.IO servers in processes of their own, and stock clients for them.
// Invariant: `stop` ends all of them.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { Agent } from "node:http";
import { connect } from "node:net";
import { join } from "node:path";
import { io } from "socket.io-client";
import { startRedis } from "../../../../cluster-tests/rig/launch.mjs";
import { IS_LIGHT, Member, haveThreeVoters, place, startReplica, until } from "../cluster.mjs";

export { range } from "../../../../cluster-tests/rig/figures.mjs";
export { freePort } from "../../../../cluster-tests/rig/launch.mjs";

const SERVER = new URL("server.mjs", import.meta.url);

export const RECOVERY = { connectionStateRecovery: {} };

/** Returns an HTTP agent that sends its first request to `owner`, and the later ones to `others` in turn. */
export function through(owner, others) {
  let count = 0;
  const createConnection = () =>
    connect({ host: "127.0.0.1", port: (count++ === 0 ? owner : others[count % others.length]).port, noDelay: true });
  return Object.assign(new Agent(), { createConnection });
}

export class Servers extends Array {
  static [Symbol.species] = Array;
  clients = [];
  folder = place();
  secret = randomBytes(32).toString("hex");

  /**
   * `adapter` is quorate or redis. `server` has the options of Socket.IO, and `settings` those of the adapter. The nodes find
   * each other by themselves, as on one machine; with `node` (more options) or `isApart` they have seeds, and the latter gives each a host.
   */
  static async start(count, options = {}) {
    const servers = Object.assign(new Servers(), { options: { adapter: "quorate", ...options } });
    try {
      if (servers.options.adapter !== "quorate") servers.redis = await startRedis();
      else if (IS_LIGHT) servers.replica = await startReplica({ config: options.node?.config, secret: servers.secret });
      await servers.add();
      await Promise.all(Array.from({ length: count - 1 }, () => servers.add()));
      await servers.know(count);
      // A node is ready before it votes, and two voters on two hosts survive no fault.
      if (options.isApart && count >= 3 && !IS_LIGHT) await servers.haveThreeVoters();
    } catch (error) {
      await servers.stop();
      throw error;
    }
    return servers;
  }

  async add(own = {}) {
    const { isApart, moreConfig = "", ...options } = { ...this.options, ...own, redis: this.redis?.port };
    const host = `host-${this.length}`;
    const config = `[node]\nlock_dir = ${JSON.stringify(join(this.folder, host))}\n${moreConfig}`;
    if (isApart) options.node = { host, config };
    if (this.replica) options.node = { ...options.node, ...this.replica.options };
    else if (options.node)
      options.node = {
        ...options.node,
        secret: this.secret,
        seeds: this.living().flatMap(({ address }) => address ?? []),
      };
    const env = { QUORATE_RENDEZVOUS: join(this.folder, "meeting"), QUORATE_LOG: "off" };
    const server = new Member(options, env, { program: SERVER });
    this.push(server);
    Object.assign(server, await server.call("listen"));
    if (this.replica) assert.equal(await server.run(({ node }) => node.hasCopy), false);
    return server;
  }

  living() {
    return this.filter(({ isRunning, child }) => isRunning && child.connected);
  }

  /** Waits until each of these servers counts so many. */
  async know(count, servers = this.living()) {
    const counts = () => Promise.all(servers.map((server) => server.run(({ io }) => io.of("/").adapter.serverCount())));
    await until(`the servers count ${count}`, async () => (await counts()).every((known) => known === count));
  }

  haveThreeVoters(servers = this) {
    return haveThreeVoters(() => servers.map((server) => server.run(({ node }) => node.status())));
  }

  /** Connects a client, which notes its events in `events`. */
  async connect(server, { nsp = "/", rooms, ...options } = {}) {
    const client = io(`http://127.0.0.1:${server.port}${nsp}`, {
      transports: ["websocket"],
      forceNew: true,
      reconnection: false,
      ...options,
    });
    this.clients.push(client);
    client.events = [];
    client.onAny((...args) => client.events.push(args));
    client.got = (name) => client.events.filter(([event]) => event === name).map(([, value]) => value);
    await connected(client);
    if (rooms) await client.emitWithAck("join", rooms);
    return client;
  }

  disconnect() {
    for (const client of this.clients.splice(0)) client.disconnect();
  }

  async stop() {
    this.disconnect();
    await Promise.all([...this, this.replica, this.redis].map((program) => program?.kill()));
  }
}

/** Starts servers that end with the test `t`. */
export async function start(t, count, options) {
  const servers = await Servers.start(count, options);
  t.after(() => servers.stop());
  return servers;
}

function connected(client) {
  return new Promise((resolve, reject) => {
    const end = (error) => {
      client.off("connect", end).off("connect_error", end).io.off("close", closed);
      if (error) reject(error);
      else resolve();
    };
    // A client that is refused closes its connection itself, before it tells why.
    const closed = (reason) => reason === "forced close" || end(new Error(reason));
    client.on("connect", end).on("connect_error", end).io.on("close", closed);
  });
}

/** Ends the connection of a client as a broken network does. */
export async function cut(client) {
  client.io.engine.close();
  await until("the client is disconnected", () => !client.connected);
}

/** Connects a client again, as a load balancer would: to any server. */
export function reconnect(client, server) {
  client.io.uri = `http://127.0.0.1:${server.port}`;
  client.io.opts.port = server.port;
  return connected(client.connect());
}

let marks = 0;

/** Waits until the clients have all that the server has sent them so far. */
export async function drain(server, clients) {
  const mark = (marks += 1);
  const names = [...new Set(clients.map(({ nsp }) => nsp))];
  await server.run(({ io }, names, mark) => names.forEach((name) => io.of(name).emit("mark", mark)), names, mark);
  await until("the clients have the mark", () => clients.every((client) => client.got("mark").includes(mark)));
}
