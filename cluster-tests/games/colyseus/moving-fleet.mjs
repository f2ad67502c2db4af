// Game processes behind a round-robin balancer, on one machine or in a network namespace each, and their players.
// Invariant: the balancer knows nothing of rooms, and the players are stock clients with their default settings.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Duplex } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { Callbacks, Client } from "@colyseus/sdk";
import { until, within } from "../../rig/steps.mjs";
import { start } from "./processes.mjs";
import { embedded } from "./services.mjs";

/** A stock client reconnects only once it has been in its room for 5 s. */
export const MIN_UPTIME_MS = 5_000;

/** Makes the processes of one machine forward a player's bytes, as those of different machines do. */
export const FORWARDING = { attach: { passSockets: false } };

const FOLDER = mkdtempSync(join(tmpdir(), "quorate-moving-"));
process.once("exit", () => rmSync(FOLDER, { recursive: true, force: true }));

/** The errors and warnings of the clients' decoders. */
export const complaints = [];
console.error = (...words) => complaints.push(words[0]);
console.warn = (...words) => /refId|schema/i.test(String(words[0])) && complaints.push(words[0]);

export const median = (values) => values.toSorted((a, b) => a - b)[values.length >> 1];

/** Makes a network namespace on a bridge. The test itself must run in one of its own. */
async function machine(slot) {
  const ip = (...words) => execFileSync("ip", words);
  assert.ok(process.env.QUORATE_TEST_NETWORK, "namespaces need a private network: use compat colyseus");
  if (slot === 0)
    for (const line of [
      "link set lo up",
      "link add name bridge0 type bridge",
      "addr add 10.77.0.254/24 dev bridge0",
      "link set bridge0 up",
    ])
      ip(...line.split(" "));
  // It ends with its standard input, and so with the test.
  const holder = spawn("unshare", ["--net", "sh", "-c", "echo; exec cat"], { stdio: ["pipe", "pipe", "inherit"] });
  await once(holder.stdout, "data");
  const enter = ["nsenter", "--target", `${holder.pid}`, "--net"];
  const inside = (line) => execFileSync(enter[0], [...enter.slice(1), "sh", "-c", line]);
  ip("link", "add", "name", `veth${slot}`, "type", "veth", "peer", "name", "eth0", "netns", `${holder.pid}`);
  ip("link", "set", `veth${slot}`, "master", "bridge0", "up");
  inside(`ip link set lo up && ip addr add 10.77.0.${slot + 1}/24 dev eth0 && ip link set eth0 up`);
  return { enter, inside };
}

/** Returns a stream for a socket, whose bytes and whose end take `delayMs` in each direction. */
function delayed(socket, delayMs) {
  const later = (action) => setTimeout(action, delayMs);
  const stream = new Duplex({
    read() {},
    write(bytes, _encoding, done) {
      later(() => socket.write(bytes));
      done();
    },
  });
  socket.on("data", (bytes) => later(() => stream.push(bytes))).on("close", () => later(() => stream.destroy()));
  stream.on("error", () => {}).on("close", () => later(() => socket.destroySoon()));
  return Object.assign(stream, { destroySoon: () => stream.destroy() });
}

export class Fleet {
  /** The round trip between the players and the balancer. */
  roundTripMs = 0;
  /** The processes that the balancer knows. */
  sides = [];
  ended = [];
  machines = [];
  folder = mkdtempSync(join(FOLDER, "fleet-"));
  journal = join(this.folder, "journal");
  #secret = randomBytes(32).toString("hex");
  #together = embedded();
  #turn = 0;
  #listeners = [];

  /** `place` goes to each game process. With `isApart`, each has a namespace and sees no other's lock. */
  static async start(count, place = {}, isApart = false) {
    const fleet = Object.assign(new Fleet(), { place });
    for (let slot = 0; isApart && slot < count; slot++) fleet.machines.push(await machine(slot));
    fleet.address = await fleet.listen();
    await Promise.all(Array.from({ length: count }, (_, slot) => fleet.add({ slot })));
    await fleet.whole();
    return fleet;
  }

  /**
   * Adds a port to the balancer. Node.js accepts one connection for each port in each turn of its event loop. Hundreds of clients
   * make those turns long, so on one port they would wait for this process and not for the fleet.
   */
  async listen() {
    const listener = createServer({ noDelay: true }, (socket) => {
      socket.on("error", () => {});
      this.#pass(this.roundTripMs ? delayed(socket, this.roundTripMs / 2) : socket);
    }).listen(0, "127.0.0.1");
    this.#listeners.push(listener);
    await once(listener, "listening");
    return `ws://127.0.0.1:${listener.address().port}`;
  }

  /** `options` are those of `start` in processes.mjs. */
  async add({ slot, ...more } = {}, options = {}) {
    const { enter } = this.machines[slot] ?? {};
    const ip = enter ? `10.77.0.${slot + 1}` : "127.0.0.1";
    const seeds = this.machines.map((_, other) => `10.77.0.${other + 1}:7370`);
    const config = `[node]\nlock_dir = "${join(this.folder, `locks-${slot}`)}"`;
    const apart = {
      listen: `${ip}:7370`,
      seeds,
      secret: this.#secret,
      host: `machine-${slot}`,
      bootstrapExpect: 3,
      config,
    };
    const { hangTimeoutMs, host } = { ...this.place, ...more };
    const cluster = { ...(enter ? apart : this.#together.place().cluster), hangTimeoutMs, ...(host && { host }) };
    const place = { file: "rooms/arena.mjs", enter, ip, cluster, journal: this.journal, ...this.place, ...more };
    const side = await start(place, options);
    this.sides.push(Object.assign(side, { slot, sockets: new Set() }));
    side.ended.then(() => {
      this.sides = this.sides.filter((other) => other !== side);
      this.ended.push(side);
    });
    return side;
  }

  /** Waits until the cluster has made good for what it lost. */
  whole(everyMs) {
    return until(async () => {
      const { voters, members } = await this.sides[0].ask("status");
      const alive = members.filter((member) => member.alive && member.role);
      const rows = Object.keys(await this.sides[0].ask("hash", "colyseus:processes"));
      const isListed = rows.length === this.sides.length && this.sides.every((side) => rows.includes(side.processId));
      return (
        isListed &&
        voters.length >= (this.sides.length < 3 ? 1 : 3) &&
        voters.every((id) => alive.some((member) => member.id === id))
      );
    }, { everyMs });
  }

  /** Round robin over TCP; the next process if one refuses. */
  #pass(socket, tries = 0) {
    const up = this.sides.filter((side) => !side.isDown);
    const side = up[this.#turn++ % up.length];
    if (!side || tries > 2 * up.length) return socket.destroy();
    const { hostname: host, port } = new URL(side.address);
    const onward = connect({ host, port, noDelay: true });
    side.sockets.add(socket);
    onward
      .on("error", () => {})
      .once("close", () => {
        side.sockets.delete(socket);
        if (onward.wasOpen) socket.destroySoon();
        else this.#pass(socket, tries + 1);
      });
    onward.once("connect", () => {
      onward.wasOpen = true;
      socket
        .once("close", () => onward.destroy())
        .pipe(onward)
        .pipe(socket);
    });
  }

  /** Acts as a balancer does when a process fails its health check. */
  markDown(side) {
    side.isDown = true;
    for (const socket of side.sockets) socket.destroy();
  }

  /** Breaks all players' connections, and sends the next ones to these processes. */
  reroute(sides) {
    this.sides.forEach((side) => this.markDown(side));
    for (const side of sides) side.isDown = false;
  }

  /** Drops the cluster's packets of one machine, or stops that. Players still reach it. */
  cut(side, isCut) {
    const drop = (hook) =>
      `add chain inet cut ${hook} { type filter hook ${hook} priority 0; }; add rule inet cut ${hook} meta l4proto udp drop`;
    this.machines[side.slot].inside(
      isCut ? `nft 'add table inet cut; ${drop("input")}; ${drop("output")}'` : "nft delete table inet cut",
    );
  }

  byPid(pid) {
    return this.sides.find((side) => side.pid === pid);
  }

  /** Checks that each epoch had one owner, and that no save was acknowledged that was sent after a later claim. Returns how many were. */
  checkSaves() {
    const lines = readFileSync(this.journal, "utf8")
      .trim()
      .split("\n")
      .map((line) => JSON.parse(line))
      .sort((a, b) => a[4] - b[4]);
    const [newest, owners] = [new Map(), new Map()];
    for (const [what, name, epoch, pid] of lines) {
      assert.equal(owners.get(epoch) ?? pid, pid, `two processes had epoch ${epoch}`);
      owners.set(epoch, pid);
      if (what === "claimed") newest.set(name, Math.max(epoch, newest.get(name) ?? 0));
      else assert.equal(epoch, newest.get(name), `a former owner saved ${name}`);
    }
    return lines.filter(([what]) => what === "saved").length;
  }

  output() {
    return [...this.ended, ...this.sides].map((side) => side.output()).join("");
  }

  async close() {
    for (const listener of this.#listeners) listener.close();
    await Promise.all(this.sides.map((side) => (side.kill(), side.ended)));
  }
}

/** A stock client in a room, and what it has seen. */
export class Player {
  /** When it was dropped and when it had the state again, for each time. */
  pauses = [];
  acknowledged = 0;
  /** Acknowledged moves that the room no longer had. */
  lost = 0;
  heard = 0;
  #asked = new Map();

  static async enter(address, method, what, options = {}) {
    return Player.of(await new Client(address)[method](what, options));
  }

  static async of(room) {
    const player = new Player(room);
    if (room.name === "plain") return player;
    await until(() => player.own);
    player.firstOwn = player.own;
    Callbacks.get(room).listen(player.own, "moves", () => player.heard++);
    return player;
  }

  constructor(room) {
    Object.assign(this, { room, joinedAt: performance.now() });
    room.onMessage("moved", (moves) => (this.acknowledged = moves));
    room.onMessage("answer", ([id, answer]) => this.#asked.get(id)?.(answer));
    room.onDrop(() => (this.droppedAt ??= performance.now()));
    room.onLeave((code) => (this.left = code));
    room.onReconnect(() => (this.isReturning = true));
    room.onStateChange(() => {
      if (!this.isReturning) return;
      this.pauses.push([this.droppedAt, performance.now()]);
      this.lost += Math.max(0, this.acknowledged - this.own.moves);
      Object.assign(this, { isReturning: false, droppedAt: undefined, acknowledged: this.own.moves });
    });
  }

  get own() {
    return this.room.state?.players?.get(this.room.sessionId);
  }

  get isBack() {
    assert.equal(this.left, undefined, `a player was closed with ${this.left}`);
    return this.droppedAt === undefined;
  }

  /** Waits until the client would reconnect. That is a rule of the client, which tells nobody. */
  mature() {
    return sleep(Math.max(0, this.joinedAt + MIN_UPTIME_MS + 100 - performance.now()));
  }

  /** Calls a method of the room; again if the connection drops meanwhile. */
  async ask(...words) {
    for (;;) {
      await until(() => this.isBack);
      const [id, pauses] = [this.#asked.size, this.pauses.length];
      let answer;
      this.#asked.set(id, (value) => (answer = { value }));
      this.room.send("ask", [id, ...words]);
      await until(() => answer || !this.isBack || this.pauses.length > pauses);
      if (answer) return answer.value;
    }
  }

  /** Stops the room's ticks, and checks that the client has the server's state as its view shows it. Returns what the server told. */
  async agrees() {
    const truth = await this.ask("truth");
    for (const [sessionId, player] of Object.entries(truth.state.players)) {
      if (sessionId !== this.room.sessionId) delete player.hand;
      if (sessionId !== this.room.sessionId || truth.userData.name !== "spy") delete player.plan;
    }
    const plain = (state) => JSON.parse(JSON.stringify({ ...state, marks: state.marks.toSorted() }));
    const check = () => assert.deepEqual(plain(this.room.state.toJSON()), plain(truth.state));
    for (const end = performance.now() + 5_000; ; await sleep(20)) {
      try {
        check();
        break;
      } catch (error) {
        if (performance.now() > end) throw error;
      }
    }
    assert.equal(this.own, this.firstOwn, "the client keeps its objects");
    return truth;
  }

  /** Checks that a listener from before all moves still hears. */
  async hears() {
    const { heard } = this;
    this.room.send("move");
    await within(
      20_000,
      until(() => this.heard > heard),
    );
  }

  /** Ends the connection for good, whatever state it is in. */
  quit() {
    Object.assign(this.room.reconnection, { enabled: false, maxRetries: 0 });
  }
}
