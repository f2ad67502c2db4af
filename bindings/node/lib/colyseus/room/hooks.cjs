// Wraps the lifecycle hooks of a movable room, to track its players and save it when they change. The wrappers are own
// properties of the room, so they also cover hooks from subclasses and class fields. `leaves.cjs` wraps `onDrop` and
// `onLeave`.
//
// A movable room waits for the cluster at the player's socket, and never inside a hook, because games rely on the steps
// that Colyseus takes together. The price is that `disconnect()` and `kickClient()` call `onLeave` without proof that
// this process still owns the room, unless the process has stalled, is halted or has lost its claim.
//
// Each visit of a player saves the room three times. The save before the seat is confirmed lets the reservation survive
// a crash. The save before the player gets its reconnection token does the same for the token. The save after the leave
// keeps `onLeave` from running again. Each protects something that a player or the game has been told, so they cannot
// share a log entry, and a short visit costs several times as much as with Redis. The room's claim takes one more
// entry. The room's first save shares the entry that inserts its listing, and the end of its claim shares the entry
// that removes the listing.
//
// Invariant: a wrapper puts no wait between two steps that Colyseus takes together.
"use strict";

const { scopes } = require("../tasks/scopes.cjs");
const { drain } = require("../move/drain.cjs");
const { OlderClient } = require("../state/older-client.cjs");
const { OPEN, delayConfirmation } = require("../../internals/colyseus/player-socket.cjs");
const { within } = require("../wait.cjs");
const { messageOf, warn } = require("../../warnings.cjs");

/** How long a reloaded page waits for the save that says that it has the current schema. */
const RELOAD_MAX_MS = 1_000;

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/** @typedef {import("./match.cjs").Match} Match */

/**
 * Runs a new player's join. If the game refuses the player while seats are held, it runs again without those.
 *
 * @param {Match} match
 * @param {Client} client
 * @param {(client: Client) => Promise<void>} join
 * @returns {Promise<void>}
 */
function admit(match, client, join) {
  const { room, internals, seats, heldSeats } = match;
  const reservation = internals.reservationOf(room, client.sessionId);
  // Save before the client receives its reconnection token, so that the token works after a crash.
  const save = async () => {
    if (seats.all.get(client.sessionId)?.client !== client) seats.join(client, reservation);
    await seats.saveNextToken(client.sessionId, true);
    match.joinedAt = performance.now();
  };
  const release = delayConfirmation(internals, client, save);
  if (!heldSeats.mayBeInTheWay) return join(client);
  const canEnter = () => client.readyState === OPEN && match.status.isOpen && !match.status.frozen;
  const retry = async (/** @type {unknown} */ error) => {
    release();
    const isRefused = reservation && (client.readyState === OPEN || client.ref.isKicked);
    if (!isRefused || !(await heldSeats.yieldAll()) || !canEnter()) throw error;
    if (!(await internals.reserve(room, reservation)) || !canEnter()) throw error;
    return admit(match, internals.anew(client), join);
  };
  // A player whom the game refuses by closing its connection gets in at its own next attempt.
  return join(client).then(() => void (client.ref.isKicked && heldSeats.yieldAll()), retry);
}

/**
 * Runs a player's reconnection.
 *
 * @param {Match} match
 * @param {Client} client
 * @param {boolean} hasHandshake whether the client gets the current schema
 * @param {(client: Client) => Promise<void>} join
 */
function readmit({ room, internals, seats, saver, shape }, client, hasHandshake, join) {
  const seat = seats.all.get(client.sessionId);
  if (seat?.shape && hasHandshake) {
    seat.shape = undefined;
    Reflect.deleteProperty(seat.client, "raw");
    delayConfirmation(internals, client, () => within(saver.save(), RELOAD_MAX_MS));
  }
  const joining = join(client);
  // By now Colyseus has put the client into the room, or a stand-in has got its connection.
  const back = room.clients.find(({ ref }) => ref === client.ref);
  if (back) seats.reconnect(back);
  if (back && seat?.shape) new OlderClient(internals, room, shape, seat.shape).serve(back);
  return joining;
}

/** @param {Match} match */
function interceptArrivals(match) {
  const { seats, activity, internals } = match;
  /** @type {Room} */
  const room = match.room;
  const { onJoin, onReconnect, checkReconnectionToken } = room;
  if (onJoin)
    room.onJoin = (...words) => {
      // A game may call its own hook, as for a bot.
      const reservation = internals.reservationOf(room, words[0]?.sessionId);
      if (!reservation) return onJoin.apply(room, words);
      seats.join(words[0], reservation);
      return activity.runHook("onJoin", () => onJoin.apply(room, words));
    };
  if (onReconnect)
    room.onReconnect = (...words) =>
      words[0]?.state === internals.returningState
        ? activity.runHook("onReconnect", () => onReconnect.apply(room, words))
        : onReconnect.apply(room, words);
  room.checkReconnectionToken = (token) => {
    const sessionId = checkReconnectionToken.call(room, seats.latestToken(token));
    if (!sessionId) return sessionId;
    // After a page reload, as after a join, a client does not reconnect automatically for 5 s. A move must wait for
    // that.
    match.joinedAt = performance.now();
    match.fleet.router.forwardedPlayers.noteReload(room, sessionId);
    return sessionId;
  };
  internals.divertJoins(room, (fresh, { reconnectionToken, skipHandshake }, join) => {
    // Colyseus ignores the token of a player that has a reservation.
    const isBack = reconnectionToken && !internals.reservationOf(room, fresh.sessionId);
    const joining = isBack ? readmit(match, fresh, !skipHandshake, join) : admit(match, fresh, join);
    const watch = () => {
      const client = seats.all.get(fresh.sessionId)?.client;
      if (client?.ref === fresh.ref) internals.divertClose(client, (code) => match.leaves.noteClose(client, code));
    };
    joining.then(watch, () => {});
    return joining;
  });
}

/** @param {Match} match */
function interceptEnd(match) {
  const { fleet } = match;
  /** @type {Room} */
  const room = match.room;
  const { Room, matchMaker } = match.internals.core;
  const { onDispose, onBeforeShutdown, lock } = room;
  const ownShutdown =
    onBeforeShutdown === Room.prototype.onBeforeShutdown ? undefined : () => onBeforeShutdown.call(room);
  let hasShutdownBegun = false;
  room.onDispose = () => fleet.lifecycle.track(match.dispose(() => onDispose?.call(room)));
  match.internals.beforeDisposal(room, () => (match.status.isDisposed = true));
  room.onBeforeShutdown = () =>
    drain(match, ownShutdown).catch((error) =>
      warn("QUORATE_ROOM_STAYS", `the room ${room.roomId} did not move: ${messageOf(error)}`),
    );
  room.lock = (...words) => {
    if (words.length > 0) return lock.apply(room, words);
    match.status.isLockedToStay = false;
    if (
      hasShutdownBegun ||
      scopes.getStore()?.activity === match.activity ||
      matchMaker.state !== matchMaker.MatchMakerState.SHUTTING_DOWN
    )
      return lock.call(room);
    // Colyseus locks every room at the start of a shutdown. Ignore that call, or the room would stay locked after its
    // move.
    hasShutdownBegun = true;
    return Promise.resolve();
  };
}

/** Wraps the room's hooks. Runs after the game's `onCreate`, which may set some. @param {Match} match */
function intercept(match) {
  match.heldSeats.watch();
  match.seats.absentPlayers.watch();
  match.leaves.watch();
  interceptArrivals(match);
  interceptEnd(match);
  match.delivery.watch();
}

module.exports = { intercept };
