// Tracks the players whose connections another process forwards to rooms in this one. When the forwarding process
// ends, they are made to reconnect by another route. They stay in their room meanwhile, even if the game does not allow
// reconnections. If it is only stopped, their connections wait for it.
"use strict";

const { isWaiting, keep } = require("../../client/stream.cjs");
const { outside } = require("../tasks/scopes.cjs");
const { AbsentPlayers } = require("../players/absent-players.cjs");
const { sleep, until } = require("../wait.cjs");

const CHANNEL = "colyseus:detours:";
const LOOK_MS = 25;
/** The interval between rerouting two players. */
const PACE_MS = 80;
/** The longest time over which one node's players are spread. With many players, the interval shrinks to fit. */
const PACED_MAX_MS = 1_500;
const WAIT_MAX_MS = 15_000;
/** How often the missed pings of players behind a stopped process are excused. Colyseus pings every 3 s by default. */
const EXCUSE_MS = 1_000;

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {import("node:stream").Duplex & { peer?: string }} Stream */

/**
 * @typedef {object} Movable
 * @property {import("../room/room-types.cjs").Plan} plan
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../players/held-seats.cjs").HeldSeats} heldSeats
 * @property {import("../delivery/delivery.cjs").Delivery} delivery
 */
/**
 * @typedef {object} ForwardedPlayersOptions
 * @property {import("../../internals/colyseus/core.cjs").Internals} internals
 * @property {import("../../../index.js").Node} node
 * @property {() => Promise<string>} nodeId
 * @property {import("../recovery/stalled-peers.cjs").Peers} peers
 * @property {import("../recovery/outage.cjs").Outage} outage
 * @property {ReadonlyMap<string, Movable>} matches
 */

class ForwardedPlayers {
  /**
   * The player on each forwarded stream. `from` is the time after which its client reconnects automatically if
   * disconnected.
   *
   * @type {Map<Stream, { roomId: string, sessionId: string, from: number }>}
   */
  #streams = new Map();
  /** The players of each room that have called `client.reconnect()`, and have not connected yet. @type {WeakMap<Room, Set<string>>} */
  #reloads = new WeakMap();
  /** The wrappers that `#watchReloads` has installed, so that none is wrapped again. */
  #watchers = new WeakSet();
  /** Runs while there are streams. @type {NodeJS.Timeout | undefined} */
  #timer;

  /** @param {ForwardedPlayersOptions} options */
  constructor({ internals, node, nodeId, peers, outage, matches }) {
    this.internals = internals;
    this.node = node;
    this.nodeId = nodeId;
    this.peers = peers;
    this.outage = outage;
    this.matches = matches;
    this.matchMaker = internals.core.matchMaker;
  }

  async listen() {
    return this.node.respond(CHANNEL + (await this.nodeId()), (node) => {
      const streams = [...this.#streams.keys()].filter(({ peer }) => peer === node);
      const paceMs = Math.min(PACE_MS, PACED_MAX_MS / streams.length);
      streams.forEach((stream, at) =>
        sleep(at * paceMs).then(() =>
          until(() => stream.destroyed || this.#reroute(stream, true), WAIT_MAX_MS, LOOK_MS),
        ),
      );
      return "";
    });
  }

  /** Asks a node to reroute the players that this one forwards to it. Returns false if it cannot. @param {string} node */
  async ask(node) {
    return this.node.request(CHANNEL + node, await this.nodeId()).then(
      () => true,
      () => false,
    );
  }

  /**
   * Records that a player has called `client.reconnect()`, as after a page reload. Only that call has the matchmaker
   * check the token; automatic retries do not.
   *
   * @param {Room} room
   * @param {string} sessionId
   */
  noteReload(room, sessionId) {
    this.#reloads.set(room, (this.#reloads.get(room) ?? new Set()).add(sessionId));
  }

  /** Returns whether a player that connects now comes from `client.reconnect()`. @param {Room} room @param {string} sessionId */
  takeReload(room, sessionId) {
    if (!room) return true;
    this.#watchReloads(room);
    return this.#reloads.get(room)?.delete(sessionId) ?? false;
  }

  /**
   * Wraps `checkReconnectionToken` of a non-movable room to call `noteReload`. `hooks.cjs` does this for movable rooms.
   *
   * @param {Room} room
   */
  #watchReloads(room) {
    const { checkReconnectionToken } = room;
    if (this.matches.has(room.roomId) || this.#watchers.has(checkReconnectionToken)) return;
    room.checkReconnectionToken = (/** @type {string} */ token) => {
      const sessionId = checkReconnectionToken.call(room, token);
      if (sessionId) this.noteReload(room, sessionId);
      return sessionId;
    };
    this.#watchers.add(room.checkReconnectionToken);
  }

  /** @param {Stream} stream @param {{ roomId: string, sessionId: string, from: number }} player */
  add(stream, player) {
    if (stream.destroyed) return;
    this.#streams.set(stream, player);
    stream.once("close", () => this.#streams.delete(stream));
    keep(stream, this.peers.signOf(stream.peer));
    this.#timer ??= outside(() => setInterval(() => this.#excusePings(), EXCUSE_MS).unref());
    // A reset means that the forwarding process is gone, not the player, so keep the player in the room. A game that
    // has its seats held after `onDrop` expects that call instead, but a reliable client must miss no broadcast.
    const match = this.matches.get(player.roomId);
    stream.prependOnceListener(
      "error",
      (/** @type {any} */ { code }) =>
        code === "ECONNRESET" &&
        (match?.heldSeats.mode !== "told" || match.delivery.isReliable(player.sessionId)) &&
        this.#reroute(stream, false),
    );
  }

  /** Keeps Colyseus from dropping the players whose pongs wait in a stopped forwarder. */
  #excusePings() {
    const { internals, matchMaker } = this;
    /** The streams of one node wait together. @type {Map<string | undefined, boolean>} */
    const waiting = new Map();
    for (const [stream, { roomId, sessionId }] of this.#streams) {
      if (!waiting.has(stream.peer)) waiting.set(stream.peer, isWaiting(stream));
      if (waiting.get(stream.peer)) internals.excusePings(matchMaker.getLocalRoomById(roomId), sessionId, stream);
    }
    if (this.#streams.size > 0) return;
    clearInterval(this.#timer);
    this.#timer = undefined;
  }

  /** Returns false if the player cannot be rerouted now. @param {Stream} stream @param {boolean} isReachable */
  #reroute(stream, isReachable) {
    const { internals, node, outage, matchMaker, matches } = this;
    const player = this.#streams.get(stream);
    if (!player || matches.get(player.roomId)?.status.frozen) return false;
    // A client that has just joined would not reconnect. If its stream has broken, the forwarder keeps its socket open
    // until it would.
    if (isReachable && player.from > performance.now()) return false;
    const room = matchMaker.getLocalRoomById(player.roomId);
    const client = internals.clientOn(room, player.sessionId, stream);
    if (!client) return false;
    // Messages may have been lost with the stream, so a game with `holdSeats` gets `onReconnect` to repeat them.
    const isQuiet = isReachable || !matches.get(player.roomId)?.plan.holdsSeats;
    AbsentPlayers.of(room, { internals, node, outage }).reroute(client, isReachable, isQuiet);
    // `AbsentPlayers` has wrapped `checkReconnectionToken`, and bypasses the inner method for its own tokens. Wrap it again
    // to see those too.
    this.#watchReloads(room);
    return true;
  }
}

exports.ForwardedPlayers = ForwardedPlayers;
