// Puts a match between Colyseus and the hooks of its room. The hooks are set on the room itself, so that they also come before those
// of subclasses and class fields. Invariant: each leave reaches the game once, and a move is no leave.
"use strict";

const { scopes } = require("./ambient.cjs");
const { drain } = require("./drain.cjs");
const { OlderClient } = require("./older-client.cjs");
const { until, within } = require("./wait.cjs");
const { messageOf, warn } = require("./warn.cjs");

/** How long a player that reconnects waits for the save of its new token. */
const TOKEN_MAX_MS = 1_000;

/** @typedef {import("./internals.cjs").Room} Room */
/** @typedef {import("./internals.cjs").Client} Client */
/** @typedef {import("./match.cjs").Match} Match */

/** @param {Match} match */
function interceptArrivals(match) {
  const { seats, saver, activity, internals } = match;
  /** @type {Room} */
  const room = match.room;
  const { onJoin, onReconnect, checkReconnectionToken } = room;
  const hasHandshake = new Set();
  room.onJoin = async (...words) => {
    seats.join(words[0]);
    await activity.run("onJoin", () => onJoin?.apply(room, words));
    // The client gets its token only after this.
    await saver.save();
    match.joinedAt = performance.now();
  };
  room.onReconnect = async (client) => {
    const isStandIn = seats.standIns.absent.has(client);
    const seat = seats.reconnect(client);
    const hasNewClasses = hasHandshake.delete(client.sessionId) && seat?.shape;
    if (hasNewClasses) seat.shape = undefined;
    if (hasNewClasses) Reflect.deleteProperty(client, "raw");
    if (seat?.shape) new OlderClient(internals, room, match.shape, seat.shape).serve(client);
    await activity.run("onReconnect", () => onReconnect?.call(room, client));
    // The next owner would refuse a token that is in no save.
    if ((!isStandIn || hasNewClasses) && !(await within(saver.save(), TOKEN_MAX_MS))) seats.keepToken(client);
    seats.checkOpen(client);
  };
  room.checkReconnectionToken = (token) => {
    const sessionId = checkReconnectionToken.call(room, seats.latestToken(token));
    if (!sessionId) return sessionId;
    // After a reload of its page, a client is as young as after a join.
    match.joinedAt = performance.now();
    match.fleet.router.detours.noteReload(room, sessionId);
    return sessionId;
  };
  internals.divertJoins(room, (client, { reconnectionToken, skipHandshake }, join) => {
    if (reconnectionToken && !skipHandshake) hasHandshake.add(client.sessionId);
    return join(client);
  });
}

/** @param {Match} match */
function interceptLeaves(match) {
  const { seats, activity, internals } = match;
  /** @type {Room} */
  const room = match.room;
  const { onDrop, onLeave, allowReconnection } = room;
  /** Clients whose leave has begun. */
  const left = new WeakSet();
  const call = (/** @type {"onDrop" | "onLeave"} */ name, /** @type {Client} */ client, /** @type {number} */ code) =>
    seats.during(name, client, code, () =>
      activity.run(name, () => ({ onDrop, onLeave })[name]?.call(room, client, code), client.sessionId),
    );
  const free = (/** @type {Client} */ client) => {
    seats.leave(client);
    // Colyseus writes the listing next.
    match.fleet.driver.handle.batchWithSaves();
    match.saver.save();
  };
  const leave = async (/** @type {Client} */ client, /** @type {number} */ code) => {
    const isReplay = match.stage === "restoring" && seats.isKept(client);
    if (!isReplay && match.stage === "restoring") await until(() => match.stage !== "restoring", Infinity);
    // Only the game's hook needs a proof of ownership. The cluster itself refuses the save of a former owner.
    const needsProof = onLeave || match.frozen || match.fleet.isCutOff || match.stage !== "playing";
    if (!isReplay && needsProof && !(await match.owns())) return;
    try {
      await call("onLeave", client, code);
    } finally {
      // `onLeave` may have allowed a reconnection without waiting for it.
      if (seats.isKept(client)) seats.reconnectionOf(client.sessionId).promise.catch(() => free(client));
      else free(client);
    }
  };
  room.onLeave = async (/** @type {Client} */ client, /** @type {number} */ code) => {
    if (left.has(client)) return;
    left.add(client);
    const leaving = leave(client, code).finally(() => match.leaving.delete(client));
    match.leaving.set(client, leaving);
    // Colyseus logs this error after a leave, and ends the process with it after a drop.
    return leaving.catch((error) =>
      activity.onError
        ? warn(`onLeave of the room ${room.roomId} has thrown ${error?.stack ?? error}`)
        : Promise.reject(error),
    );
  };
  room.onDrop = async (/** @type {Client} */ client, /** @type {number} */ code) => {
    if (match.stage === "moved") return;
    const away = match.stage === "restoring" ? seats.all.get(client.sessionId) : undefined;
    if (away) {
      seats.reconnectionOf(client.sessionId);
      if (away.hook) return away.hook.name === "onLeave" ? room.onLeave?.(client, code) : call("onDrop", client, code);
      if (!away.hasLeft) return;
      left.add(client);
      return void away.reconnection.promise.catch(() => free(client));
    }
    seats.prepare(client, code);
    try {
      if (onDrop) await call("onDrop", client, code);
    } finally {
      // Without `onDrop`, Colyseus calls `onLeave` at once, and that may allow a reconnection.
      if (!seats.drop(client, code) && !onDrop) await room.onLeave?.(client, code);
    }
  };
  // By the next turn, a hook that awaits the reconnection has begun to.
  seats.onKept = () => void (match.stage === "playing" && setImmediate(() => match.saver.save()));
  room.allowReconnection = (/** @type {Client} */ client, seconds) => {
    const reconnection = allowReconnection.call(room, client, seconds);
    seats.keep(client, seconds, reconnection, scopes.getStore()?.seat === client.sessionId);
    return reconnection;
  };
  internals.divertLeaves(room, (_client, _code, go) =>
    match.frozen && match.stage === "playing"
      ? new Promise((resolve) => activity.inbox.holdCall(() => resolve(go())))
      : go(),
  );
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
  room.onDispose = () => fleet.track(match.dispose(() => onDispose?.call(room)));
  room.onBeforeShutdown = () =>
    drain(match, ownShutdown).catch((error) => warn(`the room ${room.roomId} did not move: ${messageOf(error)}`));
  room.lock = async (...words) => {
    if (words.length > 0) return lock.apply(room, words);
    match.isLockedToStay = false;
    if (
      hasShutdownBegun ||
      scopes.getStore()?.activity === match.activity ||
      matchMaker.state !== matchMaker.MatchMakerState.SHUTTING_DOWN
    )
      return lock.call(room);
    // Colyseus begins a shutdown with a lock, which must not move with the room.
    hasShutdownBegun = true;
  };
}

/** @param {Match} match */
function intercept(match) {
  interceptArrivals(match);
  interceptLeaves(match);
  interceptEnd(match);
}

module.exports = { intercept };
