// Wraps the lifecycle hooks of a movable room, to track its players and save it when they change. The wrappers are own
// properties of the room, so they also cover hooks from subclasses and class fields.
//
// Invariant: each player that leaves is reported to the game once, and a move does not count as leaving.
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
    // Save before the client receives its reconnection token, so that the token works after a crash.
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
    // The next owner would refuse a token that was not saved. If the save fails or is slow, keep the old token.
    if ((!isStandIn || hasNewClasses) && !(await within(saver.save(), TOKEN_MAX_MS))) seats.keepToken(client);
    seats.checkOpen(client);
  };
  room.checkReconnectionToken = (token) => {
    const sessionId = checkReconnectionToken.call(room, seats.latestToken(token));
    if (!sessionId) return sessionId;
    // After a page reload, as after a join, a client does not reconnect automatically for 5 s. A move must wait for
    // that.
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
    // Colyseus is about to dispose of the empty room, which deletes its save. So defer the save: it is then written
    // only if the room has survived.
    if (seats.all.size === 0 && room.autoDispose) return void setImmediate(() => match.saver.save());
    // Colyseus writes the listing next, so batch that write with the save.
    match.fleet.driver.handle.batchWithSaves();
    match.saver.save();
  };
  const leave = async (/** @type {Client} */ client, /** @type {number} */ code) => {
    const isReplay = match.stage === "restoring" && seats.isKept(client);
    if (!isReplay && match.stage === "restoring") await until(() => match.stage !== "restoring", Infinity);
    // Confirm ownership before the game's `onLeave`, which must not run in two processes. The save alone needs no
    // check, because the cluster refuses saves from a former owner.
    const needsProof = onLeave || match.frozen || match.fleet.outage.isCutOff || match.stage !== "playing";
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
    // Colyseus logs this error after a leave, but ends the process after a drop. For a restored room, only warn.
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
  // Save on the next turn. By then a hook that awaits the reconnection has reached its `await`, which the save must
  // record.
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
    // Colyseus locks every room at the start of a shutdown. Ignore that call, or the room would stay locked after its
    // move.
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
