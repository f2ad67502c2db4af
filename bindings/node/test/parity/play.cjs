// Plays one scenario, and logs what the game and each player observe. The mode is "plain", "movable" or "moved".
//
// The logs of all modes must be equal. So the plain mode imitates the differences that colyseus.d.ts
// allows, and the comments that begin with "Allowed" mark each of them.
"use strict";

const time = require("./time.cjs");
const { NAP_MS, PLAYERS, SEAT_SECONDS, TIMERS_MS, membersOf } = require("./generate.cjs");
const { core } = require("./pieces.cjs");
const { Player } = require("./player.cjs");

const { matchMaker } = core;
const STEP_MS = 100;
const OPEN = 1;
/** The statuses of the players to whom an event can happen. */
const ACTORS = {
  join: ["out"],
  send: ["in", "away"],
  request: ["in"],
  leave: ["in"],
  close: ["in"],
  drop: ["in", "joining"],
  return: ["away"],
  reload: ["in", "away"],
  reopen: ["away"],
};

const isNapping = () => time.timersOf(NAP_MS).length > 0;

/** Returns whether the guide promises that quorate holds the seats of a game without telling it. */
const isHolding = (game) => game.holdSeats && !game.bodies.onDrop && !/allowReconnection/.test(game.bodies.onLeave);

/**
 * Returns the options of `movable` for a game. Held output waits for the end of an async call, as the guide says, so only
 * the games without such calls keep that default.
 */
function optionsOf(game) {
  return { ...seatOptionsOf(game), ...(/\bawait\b|\.then\(/.test(membersOf(game)) && { holdOutput: false }) };
}

function seatOptionsOf(game) {
  if (isHolding(game)) return { reconnectSeconds: SEAT_SECONDS };
  // Plain Colyseus has no counterpart of a seat that quorate keeps after `onDrop`. `scenes.cjs` tests that.
  const expectsReturns = game.bodies.onReconnect && !/allowReconnection/.test(JSON.stringify(game));
  return game.holdSeats && !expectsReturns ? {} : { holdSeats: false };
}

class Play {
  /** The lines of each observer. */
  logs = {};
  moves = 0;
  #names = new Map();
  #step = 0;
  #clients = "";
  /** Each drop and leave so far. */
  #losses = [];
  /** The broken connections whose seats are held, the oldest first. */
  #held = new Set();
  /** The links of held seats that the game has closed. */
  #closing = [];
  /** How many instances of the room were created. */
  #rooms = 0;

  constructor(world, { game, script }, Class, mode) {
    Object.assign(this, { world, game, script, Class, mode });
    this.code = JSON.stringify(game.bodies);
    this.players = PLAYERS.map((name) => new Player(this, name));
  }

  get room() {
    return matchMaker.getLocalRoomById(this.roomId);
  }

  get #isOpen() {
    return this.room?._internalState === core.RoomInternalState.CREATED;
  }

  nameSession(sessionId, name) {
    if (!this.#names.has(sessionId)) this.#names.set(sessionId, `${name}${this.#step}`);
  }

  log(observer, ...words) {
    const show = (word) => (word?.sessionId ? [word.sessionId, word.auth, word.userData] : word);
    let line = words.map((word) => (typeof word === "string" ? word : JSON.stringify(show(word)))).join(" ");
    for (const [id, name] of this.#names) line = line.replaceAll(id, name);
    (this.logs[observer] ??= []).push(`step ${this.#step}: ${line}`);
  }

  #note(room, what, ...words) {
    // Allowed: a hook that awaits a reconnection runs again while its room is restored.
    if (room.roomId !== this.roomId || room._internalState === core.RoomInternalState.CREATING) return;
    if (what === "onDrop" || what === "onLeave")
      this.#losses.push({ at: time.now(), client: words[0], code: words[1] });
    const { clients, locked, maxClients, metadata } = room;
    this.#clients = String(clients.map(({ sessionId }) => sessionId));
    this.log("game", what, ...words, `[${this.#clients}]`, { locked, maxClients, metadata });
  }

  /** Runs in each turn of the event loop, where a tick of the game could run too. */
  #look() {
    const clients = this.room?.clients.map(({ sessionId }) => sessionId);
    if (clients && String(clients) !== this.#clients) this.log("game", `tick [${(this.#clients = String(clients))}]`);
    for (const seat of this.#held) {
      const isBetweenOwners = !this.room && this.#rooms <= this.moves;
      if (isBetweenOwners || this.room?.clients.getById(seat.sessionId)?.readyState === OPEN) continue;
      this.#endHold(seat);
      // The game has closed the connection, so let the close through.
      seat.link.client.sent.length = 0;
      seat.link.isStalled = false;
      this.#closing.push(seat.link);
      this.#closing.sort((a, b) => a.server.lastWrite - b.server.lastWrite);
    }
  }

  /** Allowed: a movable room sends a patch before a move, and before a player returns. */
  patch() {
    setImmediate(() => this.room?.broadcastPatch());
  }

  /** Allowed: for the game, a held seat is a connection that stalls, and breaks only when the seat is given up. */
  #hold(player) {
    const { link, sessionId } = player;
    const seat = { player, link, sessionId };
    Object.assign(player, { status: "away", isHeld: true, hasMissedPatches: true });
    this.#held.add(seat);
    this.#losses.push({ at: time.now() });
    link.isStalled = true;
    if (this.mode === "plain") seat.timer = setTimeout(() => link.break(), SEAT_SECONDS * 1000);
    else link.break();
  }

  #endHold(seat) {
    clearTimeout(seat.timer);
    this.#held.delete(seat);
    if (seat.player.isHeld && seat.player.status === "away") {
      seat.player.forgetPage();
      seat.player.isHeld = false;
    }
  }

  /** Allowed: a held seat is given up for a player who needs it, is the same, or would meet nobody else. */
  async #giveWay(player) {
    const { room } = this;
    const giveUp = (seat) =>
      new Promise((resolve) => {
        room._events.once("leave", resolve);
        if (this.#held.has(seat)) seat.link.break();
      });
    const mayOpen = () =>
      room.locked && (room._lockedExplicitly ? /unlock|setMatchmaking/.test(this.code) : !room.hasReachedMaxClients());
    for (const seat of this.#held) if (mayOpen()) await giveUp(seat);
    const held = [...this.#held];
    const seat = held.find((one) => one.player === player) ?? (room.hasReachedMaxClients() && held[0]);
    if (room.locked && room._lockedExplicitly) return;
    for (const one of held.length === room.clients.length ? held : [seat])
      if (room.clients.getById(one?.sessionId)) await giveUp(one);
  }

  #join(player) {
    const { onAuth, onJoin } = this.game.bodies;
    // `scenes.cjs` tests the held seats that give way after the game has refused a player.
    if (this.#held.size > 0 && (isNapping() || /throw|leave|kick/.test([onAuth, onJoin]))) return;
    player.forgetPage();
    player.isHeld = false;
    const hasHeld = this.#held.size > 0;
    const join = async () => {
      if (this.mode === "plain") await this.#giveWay(player);
      return player.client.joinById(this.roomId, { name: player.name });
    };
    // If `onLeave` for the held seat closes the room, Colyseus' text depends on how far the request had got.
    player.open(
      join().catch((error) => Promise.reject(hasHeld ? new Error() : error)),
      "joining",
    );
  }

  async #return(player, isReload) {
    const { room, link, isHeld } = player;
    if (player.status === "in") {
      player.closePage();
      await this.world.pass();
    }
    // Allowed: a player who returns before a slow hook has kept its seat waits for that.
    if (isNapping() || (isReload && !this.#isOpen)) return;
    player.status = "returning";
    for (const seat of this.#held) if (seat.sessionId === player.sessionId) this.#endHold(seat);
    if (isHeld && this.mode === "plain") {
      if (isReload) link.client.sent.length = 0;
      Object.assign(player, { status: "in", isHeld: false });
      // Each reconnection ends Colyseus' wait before a disposal.
      clearTimeout(this.room._autoDisposeTimeout);
      this.room._autoDisposeTimeout = undefined;
      this.patch();
    } else if (isReload) {
      player.forgetPage();
      return void player.open(player.client.reconnect(room.reconnectionToken), "returning");
    }
    link.isStalled = false;
  }

  async #move({ how, before, during }) {
    const { world, mode } = this;
    for (const event of before) await this.#act(event).then(() => world.pass());
    // Allowed: a move waits for a slow hook.
    for (let steps = 0; isNapping() && steps < 8; steps++) await world.pass(STEP_MS);
    // Allowed: a move waits for a seat that is about to expire, and starts Colyseus' wait before a disposal anew.
    const isExpiring = this.#losses.some(({ at }) => Math.abs(time.now() - at - (SEAT_SECONDS - 0.5) * 1000) < 990);
    const { room } = this;
    if (!this.#isOpen || room._autoDisposeTimeout || isExpiring || isNapping()) return;
    // A timer that has thrown fires again with each patch, but not in a paused room.
    if (room.clock.delayed.some(({ active, elapsedTime, time }) => active && elapsedTime >= time)) return;
    // Allowed: after some errors, Colyseus goes on counting a player who has left, but only until a move.
    if (room._listing.clients !== room.clients.length + Object.keys(room._reservedSeats).length) return;
    // Allowed: so does a lock for a player that it has counted twice during `onReconnect`.
    if (room.locked && !room._lockedExplicitly && !room.hasReachedMaxClients()) return;
    let failure;
    if (mode === "moved") {
      const { matches } = world.part("room/movable-class");
      const departure = new (world.part("move/departure").Departure)(matches.get(room), true);
      departure[how]().catch((error) => this.log("errors", "no move:", (failure = error).message));
      this.moves++;
    } else {
      this.patch();
      // Allowed: a move closes the connection of a player who has left, while a hook still awaits its reconnection.
      for (const { client, code } of this.#losses)
        if (client?.state === core.ClientState.LEAVING && client.readyState === OPEN) client.leave(code);
    }
    await world.rest();
    const staying = this.players.filter(({ status }) => status !== "leaving");
    for (const event of during) await this.#act(event, true);
    // Allowed: if `leave()` crosses the close frame of a move, a recent SDK ends the room without waiting for the server.
    for (const { status, room, link } of mode === "moved" ? [] : staying) {
      if (status !== "leaving" || !room.finish) continue;
      while (link.server.sent.length > 0 && link.deliver()) await world.rest();
      room.finish(core.CloseCode.CONSENTED);
    }
    if (mode === "moved") await world.until("the move", () => failure || this.#rooms > this.moves);
  }

  /** The cluster may deliver a message after it has answered, so wait for a later one. */
  async #publish() {
    const { presence } = matchMaker;
    let hasArrived = false;
    const hear = () => (hasArrived = true);
    await this.world.finish(presence.subscribe("later", hear));
    for (const topic of [this.roomId, "later"]) presence.publish(topic, this.#step);
    await this.world.until("a publication", () => hasArrived);
    presence.unsubscribe("later", hear);
  }

  async #act(event, isOpen = this.#isOpen) {
    const { type, choice, message } = event;
    const actors = this.players.filter(({ status }) => ACTORS[type]?.includes(status));
    const player = actors[choice % actors.length];
    const answer = (observer, promise) =>
      promise?.then(
        (value) => this.log(observer, "answer", value),
        (error) => this.log(observer, "no answer", error.message),
      );
    if (!isOpen && type !== "return") return;
    if (type === "move") return this.#move(event);
    if (type === "publish") return this.#publish();
    if (type === "wait") return this.world.pass(choice < 4 ? 2_000 : 12_000);
    if (type === "call" && this.room.remote) answer("caller", matchMaker.remoteRoomCall(this.roomId, "remote", []));
    // A broken connection fails a request, which a stalled one would not.
    if (!player || (type === "drop" && isHolding(this.game) && isNapping() && player.hasAsked)) return;
    player.hasAsked ||= type === "request";
    this.log("script", type, player.name);
    if (type === "drop") await this.#confirmPatches(player);
    if (type === "join" || type === "reopen") this.#join(player);
    else if (type === "return" || type === "reload") await this.#return(player, type === "reload");
    else if (type === "close") player.closePage();
    else if (type === "request") answer(player.name, player.room.request?.(message, this.#step));
    else if (type === "send" && message !== "bytes") player.room.send(message, this.#step);
    else if (type === "send" && player.status === "in") player.room.sendBytes(message, Uint8Array.of(this.#step));
    else if (type === "drop" && player.status === "in" && isHolding(this.game)) this.#hold(player);
    else if (type === "drop") player.link?.break();
    else if (type === "leave") {
      player.status = "leaving";
      player.room.leave();
    }
  }

  /**
   * Pings a player as the transport would, if the game shifts its array of primitives. The server can send exactly that
   * difference only if it knows the client's array. See `movable` in colyseus.d.ts.
   */
  async #confirmPatches(player) {
    if (player.status !== "in" || !JSON.stringify(this.game).includes("pile.shift")) return;
    this.room.clients.getById(player.sessionId)?.ref.ping();
    await this.world.pass();
  }

  /** Allowed: a player who has missed patches gets exactly what differs, which plain Colyseus does not achieve. */
  #checkScreens() {
    for (const player of this.mode === "plain" ? [] : this.players) {
      const client = player.status === "in" && this.room?.clients.getById(player.sessionId);
      if (!client || this.room._serializer.encoder.hasChanges) continue;
      const faults = player.screen.check(this.room.state, client.view);
      if (player.hasMissedPatches && faults.length > 0) player.log("wrong screen:", faults.join(", "));
    }
  }

  async #logListing() {
    const rows = await this.world.finish(matchMaker.query({ roomId: this.roomId }));
    if (!this.#isOpen) return;
    this.log("listing", ...rows.map((row) => [row.clients, row.maxClients, row.locked, row.private, row.metadata]));
  }

  #observe() {
    const { world, players } = this;
    console.debug = (...words) => this.#note(...words);
    world.links = () => [...this.#closing, ...players.flatMap(({ links }) => links)];
    world.on("turn", () => this.#look());
    world.on("report", (...words) => this.log("errors", ...words));
    world.on("link", (name, link) => players.find((one) => one.name === name).connect(link));
    if (matchMaker.getRoomClass("game") !== this.Class) world.server.define("game", this.Class);
    const handler = matchMaker
      .getHandler("game")
      .removeAllListeners()
      .on("create", () => this.#rooms++);
    for (const name of ["join", "leave"])
      handler.on(name, (_, { sessionId }) => this.log(`events of ${this.#names.get(sessionId)}`, name));
  }

  /** Returns the logs. */
  async run() {
    const { world } = this;
    this.#observe();
    try {
      this.roomId = (await world.finish(matchMaker.handleCreateRoom("game", {}))).roomId;
      this.#names.set(this.roomId, "room");
      // Allowed: the room's clock and loop stop even if `onDispose` throws.
      const { room } = this;
      if (this.mode === "plain")
        room._events.once("disconnect", () => {
          room.setSimulationInterval(() => {});
          room.patchRate = null;
          room.setSimulationInterval();
          room._simulationInterval = undefined;
          if (room.clock.running) room.clock.clear();
        });
      // Allowed: an `unlock` that ends after the disposal does not put the room back into the matchmaker's table.
      if (this.mode === "plain") room._events.once("dispose", () => room._events.removeAllListeners("unlock"));
      for (const event of [...this.script, ...Array(4).fill({})]) {
        await this.#act(event);
        await world.pass(STEP_MS);
        this.patch();
        await world.pass();
        this.#checkScreens();
        await this.#logListing();
        this.#step++;
      }
      setImmediate(() => this.room?.disconnect().then(() => this.log("caller", "disconnected")));
      await world.pass(1_000);
    } catch (error) {
      this.log("errors", `the ${this.mode} play has failed:`, error.stack);
    }
    const logs = structuredClone(this.logs);
    for (const player of this.players) player.forgetPage();
    for (const link of world.links()) link.break();
    this.room?._events.emit("dispose");
    // Let nothing of this room reach the next play.
    for (const ms of [NAP_MS, ...TIMERS_MS]) time.timersOf(ms).forEach(clearTimeout);
    await world.pass(16_000);
    world.removeAllListeners();
    return logs;
  }
}

module.exports = { Play, optionsOf };
