// A deployment at work: each member has a Colyseus process, a Socket.IO server, a BullMQ worker, and plain clients.
// Owns: the load, and the count of what was acknowledged. Invariant: no failed command is tried again; each one is reported.
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { setTimeout as pause } from "node:timers/promises";
import { createAdapter } from "@socket.io/redis-adapter";
import { Queue, Worker } from "bullmq";
import { Server } from "socket.io";
import { io } from "socket.io-client";
import { until } from "../../rig/steps.mjs";
import { startGame } from "../../games/colyseus/processes.mjs";
import { connect } from "./servers.mjs";

export class Fleet {
  members = [];
  errors = [];
  /** How often each counter was raised. */
  counts = { plain: 0, multi: 0, watched: 0, script: 0, stream: 0 };
  jobs = { pushed: 0, popped: [] };
  /** How many jobs were added to BullMQ's queue, and the numbers of those that have run. */
  mails = { added: 0, sent: [] };
  messages = 0;
  calls = 0;
  /** The longest time that a write took, in milliseconds. */
  longest = 0;
  started = 0;

  async add(port) {
    this.members.push(await new Member(this, port, this.started++).start());
  }

  /** Replaces the oldest member by one that connects to `port`. */
  async replace(port) {
    await this.add(port);
    await this.check();
    await this.members.shift().stop();
  }

  /** Sees that all members form one pool, and that each hears all others. */
  async check() {
    for (const member of this.members) {
      await until(async () => (await member.sockets.of("/").adapter.serverCount()) === this.members.length);
      assert.equal((await member.sockets.fetchSockets()).length, this.members.length);
      const listed = (await member.game.ask("query", { name: "game" })).map((room) => room.roomId);
      for (const other of this.members) {
        assert.ok(listed.includes(other.roomId), "a room is not listed");
        await member.game.ask("call", other.roomId, "addScore", 0);
        const next = other.sent + 1;
        await until(() => this.errors.length || ["plain", "socket"].every((way) => member.heard.get(`${way} ${other.name}`) >= next));
      }
    }
    assert.deepEqual(this.errors.splice(0, 3), []);
  }

  /** Stops all members, and sees that the server at `port` has each acknowledged write once. */
  async settle(port) {
    for (const member of this.members) member.isAdding = false;
    await until(() => this.errors.length || this.mails.sent.length >= this.mails.added);
    while (this.members.length) await this.members.shift().stop();
    assert.deepEqual(this.errors, []);
    const client = connect(port, { db: 3 });
    const [plain, multi, watched, script] = (await client.mget("plain", "multi", "watched", "script")).map(Number);
    assert.deepEqual({ plain, multi, watched, script, stream: await client.xlen("stream") }, this.counts);
    assert.equal((await client.xpending("stream", "group"))[0], this.counts.stream);
    const jobs = [...this.jobs.popped, ...(await client.lrange("jobs", 0, -1))];
    assert.deepEqual([jobs.length, new Set(jobs).size], [this.jobs.pushed, this.jobs.pushed]);
    assert.deepEqual([this.mails.sent.length, new Set(this.mails.sent).size], [this.mails.added, this.mails.added]);
    const writes = Object.values(this.counts).reduce((sum, count) => sum + count);
    return `${writes} writes, ${jobs.length} jobs in a list, ${this.mails.added} in BullMQ, ${this.messages} messages heard, ${this.calls} room calls`;
  }
}

class Member {
  clients = [];
  loops = [];
  sent = 0;
  isAdding = true;
  /** The number of the last message, by way and sender. */
  heard = new Map();

  constructor(fleet, port, name) {
    Object.assign(this, { fleet, port, name });
  }

  connect(options) {
    this.clients.push(connect(this.port, { db: 3, ...options }));
    return this.clients.at(-1);
  }

  repeat(work) {
    const client = this.connect();
    const loop = async () => {
      while (!this.isStopping) await work(client);
    };
    this.loops.push(loop().catch((error) => this.fleet.errors.push(`member ${this.name}: ${error.message}`)));
  }

  hear(sender, number) {
    const last = this.heard.get(sender) ?? number - 1;
    if (number !== last + 1) this.fleet.errors.push(`member ${this.name} heard ${number} after ${last} from ${sender}`);
    this.heard.set(sender, number);
    this.fleet.messages++;
  }

  async start() {
    this.game = await startGame({ redis: `127.0.0.1:${this.port}` });
    // A player keeps the room open. Colyseus chooses its process, and an idle one comes first.
    this.room = await until(async () => {
      const room = await this.game.client.create("game");
      return (await this.game.ask("owns", room.roomId)) ? room : (await room.leave(), undefined);
    });
    this.roomId = this.room.roomId;
    await this.talk();
    await this.write();
    this.work();
    return this;
  }

  work() {
    const { errors, mails } = this.fleet;
    const options = { connection: this.connect({ maxRetriesPerRequest: null }) };
    this.queue = new Queue("mail", options);
    this.worker = new Worker("mail", async ({ data }) => void mails.sent.push(data.number), options);
    for (const part of [this.queue, this.worker]) part.on("error", (error) => errors.push(`member ${this.name}: ${error.message}`));
    this.repeat(async () => {
      if (this.isAdding) await this.queue.add("mail", { number: mails.added++ }, { removeOnComplete: 100 });
      await pause(20);
    });
  }

  async talk() {
    const http = createServer().listen(0, "127.0.0.1");
    this.sockets = new Server(http, { adapter: createAdapter(this.connect(), this.connect()) });
    await once(http, "listening");
    this.player = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
    this.player.on("news", (name, number) => this.hear(`socket ${name}`, number));
    await once(this.player, "connect");
    await this.connect().on("pmessage", (_, channel, number) => this.hear(channel, Number(number))).psubscribe("plain *");
    this.repeat(async (client) => {
      this.sockets.emit("news", this.name, ++this.sent);
      await Promise.all([client.publish(`plain ${this.name}`, this.sent), pause(5)]);
    });
    this.repeat(async () => {
      // The youngest member outlives this one.
      await Promise.all([this.game.ask("call", (this.fleet.members.at(-1) ?? this).roomId, "addScore", 1), pause(20)]);
      this.fleet.calls++;
    });
  }

  async write() {
    const { fleet } = this;
    const { counts, jobs } = fleet;
    const script = await this.connect().script("LOAD", "return redis.call('INCR', KEYS[1])");
    if (this.name === 0) await this.connect().xgroup("CREATE", "stream", "group", 0, "MKSTREAM");
    this.repeat(async (client) => {
      const began = performance.now();
      await Promise.all([...Array.from({ length: 10 }, () => client.incr("plain")), pause(2)]);
      fleet.longest = Math.max(fleet.longest, performance.now() - began);
      counts.plain += 10;
    });
    this.repeat(async (client) => {
      const replies = await client.multi().incr("multi").ping().get("multi").exec();
      assert.deepEqual(replies.slice(1), [[null, "PONG"], [null, String(replies[0][1])]]);
      await client.evalsha(script, 1, "script");
      await client.watch("watched");
      const value = Number(await client.get("watched"));
      if (await client.multi().set("watched", value + 1).exec()) counts.watched++;
      await client.xadd("stream", "*", "f", "v");
      await client.xreadgroup("GROUP", "group", this.name, "STREAMS", "stream", ">");
      await client.rpush("jobs", jobs.pushed++);
      for (const name of ["multi", "script", "stream"]) counts[name]++;
      await pause(10);
    });
    this.repeat(async (client) => {
      const [list, job] = await client.blpop(`stop ${this.name}`, "jobs", 0);
      if (list === "jobs") jobs.popped.push(job);
    });
  }

  async stop() {
    this.isStopping = true;
    await this.connect().rpush(`stop ${this.name}`, "");
    await Promise.all(this.loops);
    await this.worker.close();
    await this.queue.close();
    await this.room.leave();
    this.player.close();
    await Promise.all([this.game.stop(), this.sockets.close()]);
    await Promise.all(this.clients.map((client) => client.quit()));
  }
}
