// Plays one match of `cards.cjs` through the faults that a seed draws, and returns the promises that were broken.
//
// With reliable clients, each input takes effect once, and the match goes on. With held output too, each message arrives
// once, and all that any player has seen is a part of the room's final history.
"use strict";

const time = require("./time.cjs");
const { reliable } = require("../../client.js");
const { GAMES, GAME_OVER, KICKED } = require("./cards.cjs");
const { randomOf } = require("./generate.cjs");
const { core } = require("./pieces.cjs");

const { matchMaker } = core;
const STEP_MS = 50;
const PATIENCE_MS = 40_000;
const FAULTS = ["kill", "kill", "kill", "cut", "outage", "drop", "forwarder", "reload", "move"];

/** A play draws thousands of numbers, for which a hash is too slow. */
function quickFractions(seed) {
  let state = 1 + randomOf(seed).below(2 ** 31 - 2);
  return () => (state = (state * 48_271) % (2 ** 31 - 1)) / 2 ** 31;
}

class CardPlayer {
  link;
  /** The ids of the inputs that must take effect, and of the requests that must be answered. */
  owed = new Set();
  requests = new Set();
  /** The ids of the inputs whose effect a message has shown. */
  shown = new Set();
  /** Each length and digest of the history that the player has seen. */
  views = [];
  /** The number of the last message, and the length of the history in the last state. */
  number = 0;
  round = 0;
  #inputs = 0;

  constructor(play, name, isReliable) {
    Object.assign(this, { play, name, isReliable });
    this.client = new play.world.sdk.Client(`ws://${name}`);
    this.client.http.post = async (path, { body }) => {
      const [, , method, target] = path.split("/");
      return { data: await matchMaker.controller.invokeMethod(method, target, body, { headers: new Headers() }) };
    };
  }

  get isConnected() {
    return this.room?.connection.isOpen && !this.room.reconnection.isReconnecting && !this.link.client.destroyed;
  }

  async open(joining) {
    const { play } = this;
    const room = await joining;
    this.room = this.isReliable ? reliable(room) : room;
    if (!this.isReliable) Object.assign(room.reconnection, { minUptime: 0, maxDelay: 1000, maxRetries: 100 });
    room.onMessage("*", (type, data) => this.#hear(room, type, data));
    room.onLeave((code) => (this.code = code));
    room.onStateChange(({ round, twice }) => {
      if (play.rules.holdOutput && round < this.round) play.fail(`the state of ${this.name} goes back`);
      this.views.push([(this.round = round), twice]);
    });
  }

  #hear(room, type, data) {
    const { play } = this;
    const { number, round, twice, id, turn, card } = data;
    play.log(this.name, "hears", type, data);
    this.views.push([round, twice]);
    if (id) this.shown.add(id);
    this.hasResult ||= type === "over";
    if (type === "turn")
      setTimeout(
        () => this.room === room && this.send("move", { turn, card: card ?? Number(room.state.title) }),
        play.random.pick([30, 100, 300]),
      );
    if (!number) return;
    const mayMiss = this.hasReloaded || !this.isReliable;
    if (
      play.isExact &&
      (this.isReliable || play.rules.holdOutput) &&
      (mayMiss ? number <= this.number : number !== this.number + 1)
    )
      play.fail(`${this.name} gets message ${number} after ${this.number}`);
    Object.assign(this, { number, hasReloaded: false });
  }

  send(type, data) {
    const { play, room } = this;
    if (!room || play.isResting) return;
    const id = `${this.name}-${++this.#inputs}`;
    const ms = play.rules.isAsync ? play.random.pick([0, 30, 120]) : 0;
    play.log(this.name, "sends", type, id, ms, data ?? "");
    if (this.isReliable) this.owed.add(id);
    if (type === "bytes") return room.sendBytes(type, Buffer.from(id));
    if (type !== "request" || !room.request || !this.isReliable)
      return room.send(type === "move" ? type : "note", { id, ms, ...data });
    this.requests.add(id);
    room.request("note", { id, ms }, { timeout: 3 * PATIENCE_MS }).then(
      // Colyseus gives a new page the responses for the one before, whose requests had the same ids.
      (answer) =>
        answer === id || this.pages ? this.requests.delete(id) : play.fail(`${id} is answered with ${answer}`),
      () => {},
    );
  }

  /** A page takes with it the inputs that it would have repeated. */
  closePage() {
    this.room?.removeAllListeners();
    if (this.room) this.room.reconnection.maxRetries = 0;
    if (this.room) this.room.connection.reconnect = () => {};
    this.link?.break();
    Object.assign(this, { room: undefined, owed: new Set(), requests: new Set(), hasReloaded: true, pages: true });
  }
}

class CrashPlay {
  faults = [];
  lines = [];
  counts = { kills: 0, cuts: 0, inputs: 0 };
  isResting = false;
  #links = [];
  #stalled = new WeakSet();

  /** `option` is the room's `holdOutput`. */
  constructor(world, machine, seed, option) {
    const { chance, pick, below } = (this.random = randomOf(seed, quickFractions(seed)));
    Object.assign(this, { world, machine, option });
    this.rules = {
      game: pick(["Cards", ...Object.keys(GAMES)]),
      players: 2 + below(2),
      deck: pick(["sorted", "shuffled", "in the state"]),
      dealMs: pick([0, 0, 150]),
      hasLoop: chance(0.25),
      isAsync: chance(0.5),
      chats: chance(0.7),
      kicks: chance(0.3),
      hasStore: chance(0.5),
      // Saves and frames take many times as long, as on an overloaded machine.
      isStarved: chance(0.25),
    };
    const { deck, chats, players, game, hasLoop } = this.rules;
    const holdOutput = (this.rules.holdOutput = option ?? !hasLoop);
    /** Whether each message must arrive once. Without `holdOutput`, that takes a match which goes the same way again. */
    this.isExact = holdOutput || (deck === "sorted" && !chats && game === "Cards");
    this.players = ["ann", "bob", "cat"].slice(0, players).map((name) => new CardPlayer(this, name, true));
    this.everybody = chance(0.4) ? [new CardPlayer(this, "stock", false), ...this.players] : this.players;
  }

  get room() {
    return this.machine.match.room;
  }

  log(...words) {
    this.lines.push([time.now(), ...words]);
  }

  fail(text) {
    this.log("FAULT", text);
    this.faults.push(text);
  }

  async #step() {
    const { chance, pick } = this.random;
    this.#links = this.#links.filter(({ server, client }) => !server.destroyed || !client.destroyed);
    for (const link of this.#links)
      link.isStalled = this.#stalled.has(link) || chance(this.rules.isStarved ? 0.7 : 0.4);
    if (this.rules.chats && chance(0.15)) pick(this.everybody).send(pick(["note", "request", "bytes"]));
    this.machine.tick();
    await this.world.pass(STEP_MS);
  }

  async #pass(ms) {
    for (const end = time.now() + ms; time.now() < end;) await this.#step();
  }

  async #until(what, condition) {
    for (const end = time.now() + PATIENCE_MS; !condition(); await this.#step())
      if (time.now() > end) throw new Error(what);
  }

  async #finish(what, promise) {
    let isSettled = false;
    Promise.allSettled([promise]).then(() => (isSettled = true));
    await this.#until(`${what} does not end`, () => isSettled);
    return promise;
  }

  async #playTurns(count) {
    const turn = this.room.turn + count;
    await this.#until("the match hangs", () => this.room.turn >= turn);
  }

  #awaitPlayers() {
    const isBack = ({ isConnected, room }) =>
      isConnected && this.room.clients.getById(room.sessionId)?.state === core.ClientState.JOINED;
    return this.#until(
      "a player does not come back",
      () => this.everybody.every(isBack) && !this.machine.match.activity.inbox.isHolding,
    );
  }

  async #awaitSuccessor(match) {
    await this.#until("the room is not taken", () => this.machine.match !== match);
    await this.#until(
      "the room is not restored",
      () => this.machine.match.status.isOpen || this.machine.match.status.isEnding,
    );
  }

  async kill() {
    const { machine, random } = this;
    const { match } = machine;
    this.log("killed");
    this.counts.kills++;
    const restart = machine.kill();
    await this.#pass(random.pick([50, 50, 600]));
    if (await this.world.finish(restart())) await this.#awaitSuccessor(match);
    this.log("restored at turn", this.room.turn);
  }

  async cut() {
    const { machine, random } = this;
    this.counts.cuts++;
    machine.isCut = true;
    await this.#pass(random.pick([300, 1_500]));
    machine.halt(random.chance(0.7));
    await this.#pass(1_000);
    if (random.chance(0.6)) await this.kill();
    else machine.heal();
  }

  /** The store fails for a moment or for long, and the room may crash or move meanwhile. */
  async outage() {
    const { machine, random, rules } = this;
    if (!rules.hasStore) return;
    await this.#awaitPlayers();
    await this.#finish("an upload", machine.upload());
    machine.isStoreDown = true;
    await this.#pass(random.pick([300, 7_000]));
    if (random.chance(0.4)) await this.move();
    if (random.chance(0.5)) await this.kill();
    machine.isStoreDown = false;
  }

  drop(player) {
    player.link.break();
  }

  /** The owner learns of a forwarder's death by a reset, or only when the player is back by another way. */
  forwarder({ link, room, isConnected }) {
    if (!isConnected) return;
    this.#stalled.add(link);
    link.client.destroy();
    if (this.random.chance(0.5)) return;
    this.machine.fleet.router.forwardedPlayers.add(link.server, {
      roomId: room.roomId,
      sessionId: room.sessionId,
      from: 0,
    });
    link.server.destroy(Object.assign(new Error("the forwarder is dead"), { code: "ECONNRESET" }));
  }

  async reload(player) {
    const { reconnectionToken } = player.room;
    this.isExact &&= this.rules.holdOutput;
    player.closePage();
    await this.#pass(100);
    await this.#finish("a reload", player.open(player.client.reconnect(reconnectionToken)));
    player.room.send("reloaded");
  }

  async move() {
    const { match } = this.machine;
    const { Departure } = this.world.part("move/departure");
    await this.#until("the room does not resume", () => !match.activity.isPaused || match.delivery.output?.isStuck);
    await this.#finish("a move", new Departure(match, true)[this.random.pick(["inPlace", "release"])]());
    await this.#awaitSuccessor(match);
  }

  async #play() {
    const { random, rules } = this;
    const { roomId } = await this.#finish(
      "the creation",
      matchMaker.handleCreateRoom(`${rules.game} ${this.option}`, rules),
    );
    for (const player of this.everybody)
      await this.#finish(
        "a join",
        player.open(player.client.joinById(roomId, { name: player.name, plays: player.isReliable })),
      );
    let hasJoined = false;
    for (let left = 3 + random.below(3); left > 0; left--) {
      if (random.chance(0.5)) await this.#playTurns(1 + random.below(3));
      await this.#pass(random.below(8) * STEP_MS);
      const [fault, player] = [random.pick(FAULTS), random.pick(this.players)];
      // Colyseus keeps no seat for a connection that breaks before the client's confirmation of its join has arrived.
      const isKnown = ({ room }) => this.room.clients.getById(room.sessionId)?.state !== core.ClientState.JOINING;
      if (fault !== "kill" && this.counts.kills === 0 && !hasJoined)
        await this.#until("a join is not confirmed", () => (hasJoined = this.everybody.every(isKnown)));
      this.log(fault, player.name);
      await this[fault](player);
    }
    await this.#awaitPlayers();
    await this.#playTurns(rules.players + 1);
  }

  async #check() {
    const { everybody, room, rules } = this;
    const countOf = (id) => room.history.filter(([handled]) => handled === id).length;
    this.isResting = true;
    for (const player of everybody) {
      const { name, owed, requests } = player;
      await this.#until(`an input of ${name} is lost`, () => [...owed].every(countOf));
      await this.#until(`a request of ${name} has no answer`, () => requests.size === 0);
      const { round } = room.state;
      await this.#until(
        `the state of ${name} is wrong`,
        () => player.round >= round && player.room.state.twice === room.history[player.round - 1]?.[1],
      );
      this.counts.inputs += owed.size;
    }
    for (const [id] of room.history) if (id.includes("-") && countOf(id) > 1) this.fail(`${id} is doubled`);
    for (const { name, views, shown, isReliable } of everybody) {
      const numbers = room.history.filter(([id]) => id.startsWith(`${name}-`)).map(([id]) => Number(id.split("-")[1]));
      if (isReliable && !rules.isAsync && numbers.some((number, at) => number < numbers[at - 1]))
        this.fail(`the inputs of ${name} are out of order`);
      const isUndone =
        views.some(([round, digest]) => round && room.history[round - 1]?.[1] !== digest) || ![...shown].every(countOf);
      if (rules.holdOutput && isUndone) this.fail(`${name} has seen something that was undone`);
    }
  }

  /** The result and the close code must reach each player, even if the room crashes as it ends. */
  async #end() {
    const { players, random, rules } = this;
    players[0].room.send("end");
    await this.#pass(random.below(5) * STEP_MS);
    if (rules.holdOutput && random.chance(0.5)) await this.kill();
    await this.#until("a player is left in the room", () => players.every(({ code }) => code));
    for (const { name, code, hasResult } of players)
      if (!hasResult || code !== (rules.kicks ? KICKED : GAME_OVER))
        this.fail(`${name} ends with ${code}, ${hasResult ? "with" : "without"} the result`);
  }

  async run() {
    const { world, machine, everybody, random, rules } = this;
    Math.random = () => random.below(2 ** 30) / 2 ** 30;
    console.warn = (text) => /^quorate/.test(text) && this.fail(text);
    Object.assign(machine, {
      hasStore: rules.hasStore,
      isStoreDown: false,
      delayMs: () => random.pick(rules.isStarved ? [10, 100, 500] : [0, 10, 60]),
    });
    world.links = () => this.#links;
    world.on("link", (name, link) => this.#links.push((everybody.find((one) => one.name === name).link = link)));
    // Colyseus logs each connection that breaks during its join.
    const isExpected = (kind, text) => kind === "logged" || (machine.isStoreDown && /the store is/.test(text));
    world.on("report", (kind, text) => (isExpected(kind, text) ? this.log(kind, text) : this.fail(`${kind}: ${text}`)));
    try {
      await this.#play();
      await this.#check();
      await this.#end();
    } catch (error) {
      this.fail(error.message);
      this.log(
        error.stack,
        everybody.map(({ code }) => code),
      );
    }
    for (const player of everybody) player.closePage();
    await world.finish(machine.clear());
    await world.pass(1_000 + (1_000 - (time.now() % 1_000)));
    world.removeAllListeners();
    return this.faults;
  }
}

module.exports = { CrashPlay };
