// Processes of a game with movable rooms behind a balancer, the cases that are played on them, and the arena's players.
// Invariant: the balancer knows nothing of rooms, and the players are stock clients with their default settings.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Callbacks } from "@colyseus/sdk";
import { Balancer } from "../../rig/balancer.mjs";
import { range } from "../../rig/figures.mjs";
import { newFolder } from "../../rig/launch.mjs";
import { eventually, expect, step, until, within } from "../../rig/steps.mjs";
import { Client, fragile, mature, watch } from "./players.mjs";
import { embedded, startGame } from "./processes.mjs";

const PATIENCE_MS = 90_000;

/** Makes the processes of one machine forward a player's bytes, as those of different machines do. */
export const FORWARDING = { attach: { passSockets: false } };

/** The errors and warnings of the clients' decoders. */
export const complaints = [];
console.error = (...words) => complaints.push(words[0]);
console.warn = (...words) => /refId|schema/i.test(String(words[0])) && complaints.push(words[0]);

/**
 * Plays one case on a fleet of its own, unless the command line has a text that its name lacks.
 *
 * @param {string} name
 * @param {number} count
 * @param {object} place
 * @param {(fleet: Fleet, ...sides: any[]) => Promise<unknown>} check
 */
export async function play(name, count, place, check) {
  if (!name.includes(process.argv[2] ?? "")) return;
  const fleet = new Fleet(place);
  const run = async () => {
    await fleet.start(count);
    await check(fleet, ...fleet.sides);
    assert.deepEqual(complaints.splice(0), []);
  };
  const withOutput = (error) => Promise.reject(new Error(`${error.stack}\n${fleet.output}`));
  await step(name, () => within(PATIENCE_MS, run()).catch(withOutput), 2 * PATIENCE_MS);
  await fleet.close();
}

export class Fleet {
  /** The living processes. */
  sides = [];
  balancer = new Balancer(() => this.sides);
  folder = newFolder();
  journal = join(this.folder, "journal");
  #all = [];
  #rooms = [];
  #backend = embedded();

  /** @param {object} [place] goes to each process. The game is the arena, unless it names another `file`. */
  constructor(place = {}) {
    this.place = place;
  }

  /** Opens the balancer's `address`, and starts so many processes at once. */
  async start(count) {
    this.address = await this.balancer.listen();
    await Promise.all(range(count).map(() => this.add()));
    if (count > 0) await this.whole();
    return this;
  }

  /** Starts one more process. `own` adds to the fleet's place, and `options` are those of `startGame`. */
  async add(own = {}, options = {}) {
    const { hangTimeoutMs, host, ...place } = { ...this.place, ...own };
    const cluster = { ...this.#backend.place().cluster, hangTimeoutMs, host, ...place.cluster };
    const side = await startGame({ file: "rooms/arena.mjs", journal: this.journal, ...place, cluster }, options);
    this.sides.push(side);
    this.#all.push(side);
    side.ended.then(() => (this.sides = this.sides.filter((other) => other !== side)));
    return side;
  }

  /** Like `add`, but also waits until the fleet is whole. */
  async grow(own, options) {
    const side = await this.add(own, options);
    await this.whole();
    return side;
  }

  /** Watches a client's room, which stops reconnecting when the fleet closes. */
  watch(room) {
    this.#rooms.push(room);
    return watch(room);
  }

  /** Lets a new player into a room of the arena, by a method of the client. */
  async enter(address, method, what, options = {}) {
    return Player.of(this.watch(await new Client(address)[method](what, options)));
  }

  /** Waits until the cluster has made good for what it lost. */
  whole(everyMs) {
    return until(
      async () => {
        const { voters, members } = await this.sides[0].ask("status");
        const alive = members.filter((member) => member.alive && member.role);
        const rows = Object.keys(await this.sides[0].ask("hash", "colyseus:processes"));
        const isListed = rows.length === this.sides.length && this.sides.every((side) => rows.includes(side.processId));
        return (
          isListed &&
          voters.length >= (this.sides.length < 3 ? 1 : 3) &&
          voters.every((id) => alive.some((member) => member.id === id))
        );
      },
      { everyMs },
    );
  }

  /** Acts as a balancer does when a process fails its health check. */
  markDown(side) {
    side.isDown = true;
    this.balancer.disconnect(side);
  }

  /** Breaks all players' connections, and sends the next ones to these processes. */
  reroute(sides) {
    this.sides.forEach((side) => this.markDown(side));
    for (const side of sides) side.isDown = false;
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

  /** What all processes have printed. */
  get output() {
    return this.#all.map((side) => side.output).join("");
  }

  async close() {
    this.#rooms.forEach(fragile);
    this.balancer.close();
    await Promise.all(this.sides.map((side) => side.kill()));
  }
}

/** Returns whether the cluster lists a process, as another one sees it. */
export const isListed = async (observer, side) => side.processId in (await observer.ask("hash", "colyseus:processes"));

/** Sends SIGTERM, and checks that the process ends with 0. */
export const end = async (side) => assert.equal(await side.kill("SIGTERM"), 0, side.output);

/** A stock client in a room of the arena, and what it has seen. */
export class Player {
  /** When it was dropped and when it had the state again, for each time. */
  pauses = [];
  acknowledged = 0;
  /** Acknowledged moves that the room no longer had. */
  lost = 0;
  heard = 0;
  #asked = new Map();

  static async of(room) {
    const player = new Player(room);
    if (room.name === "plain") return player;
    await until(() => player.own);
    player.firstOwn = player.own;
    Callbacks.get(room).listen(player.own, "moves", () => player.heard++);
    return player;
  }

  constructor(room) {
    this.room = room;
    room.onMessage("moved", (moves) => (this.acknowledged = moves));
    room.onMessage("answer", ([id, answer]) => this.#asked.get(id)?.(answer));
    room.onDrop(() => (this.droppedAt ??= performance.now()));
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
    assert.equal(this.room.left, undefined, `a player was closed with ${this.room.left}`);
    return this.droppedAt === undefined;
  }

  mature() {
    return mature(this.room);
  }

  /** Waits until the player is back after its first drop, or after so many. */
  comesBack(times = 1) {
    return until(() => this.isBack && this.pauses.length >= times);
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
    await eventually(check, { limitMs: 5_000 });
    assert.equal(this.own, this.firstOwn, "the client keeps its objects");
    return truth;
  }

  /** Checks that a listener from before all moves still hears. */
  async hears() {
    const { heard } = this;
    this.room.send("move");
    await expect("the listener hears the move", () => this.heard > heard, 20_000);
  }
}
