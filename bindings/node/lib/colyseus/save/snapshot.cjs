// Captures a room as a save, and restores it from one. For a room with `onCacheRoom` or `onRestoreRoom`, the save holds
// the schema state, the result of `onCacheRoom`, and the timers of `after` and `every`. For any other room, it holds
// the whole object graph (see `contents.cjs`).
//
// The capture is synchronous. Anything that cannot be written is an *obstacle*, and the room cannot move while it holds
// that.
//
// Invariant: `capture` returns a complete save or throws.
"use strict";

const { ADVICE } = require("../../process/bundle.cjs");
const { IS_BUNDLED } = require("../../location.cjs");
const { unpackContents } = require("./format.cjs");
const { refuseMisfit } = require("./migration.cjs");
const { Obstacle } = require("./obstacle.cjs");
const { fittingReservations, prepare, prepareAndPack } = require("./plain-parts.cjs");
const { noteDuration } = require("./slow-saves.cjs");
const { within } = require("../wait.cjs");
const { warnOnce } = require("../../warnings.cjs");

/**
 * How many schema object ids a restore skips after a crash. Clients may have seen ids that were assigned after the last
 * save, and reusing those would corrupt their state.
 */
const GAP = 1_000_000;
/** The longest async call or awaited timer that a move waits for. A longer one blocks the move. */
const SHORT_MS = 1_000;
/**
 * An async call that has run for longer than this is assumed to be game logic and not a query, so saves fail until it
 * ends.
 */
const LONG_MS = 5_000;
const HOOK_PAUSED_MS = 50;
const SETTINGS = /** @type {const} */ (["patchRate", "seatReservationTimeout", "maxMessagesPerSecond"]);
/** The fields of a listing that each owner sets for itself. */
const OF_OWNER = ["roomId", "processId", "publicAddress", "clients", "locked"];
const SPLIT = "Split that code into methods, and call them with after() or every()";

/** @typedef {import("../room/match.cjs").Match} Match */
/** @typedef {import("./format.cjs").Saved} Saved */
/** @typedef {import("../../graph/serialize/baseline.cjs").Written} Written */

/** @param {string | { title: string }} what a task, or the name or the description of a function */
function titleOf(what) {
  if (typeof what !== "string") return what.title;
  return what.includes(" ") ? what : `${what}()`;
}

/**
 * Returns the oldest async call of a room that a move would cut off. `ownMs` is its age without the waits for `save(room)`.
 *
 * @param {Pick<Match, "activity" | "seats" | "hasCacheHooks">} room
 */
function workOf({ activity, seats, hasCacheHooks }) {
  const work = hasCacheHooks ? undefined : activity.work().find(({ seat }) => !seats.all.get(seat ?? "")?.reconnection);
  return (
    work && {
      title: titleOf(work.what),
      ms: performance.now() - work.since,
      ownMs: activity.callClock.now - work.ownSince,
    }
  );
}

/**
 * @param {Match} match
 * @param {import("../../graph/analyze/closures.cjs").Inspections} inspections
 */
function captureContents(match, inspections) {
  if (IS_BUNDLED) throw new Obstacle(`quorate is a part of the game's bundle. ${ADVICE}`);
  const work = workOf(match);
  if (work && match.activity.sleeps().some((ms) => ms >= SHORT_MS))
    throw new Obstacle(`${work.title} awaits a timer. ${SPLIT}`);
  if (work && work.ownMs > LONG_MS) throw new Obstacle(`${work.title} is still running. ${SPLIT}`);
  const { bytes, graph, writer } = match.contents.save();
  const writtenAt = performance.now();
  const obstacles = [...writer.obstacles.values(), ...match.contents.obstaclesBeside(writer.values)];
  if (obstacles.length > 0)
    throw new Obstacle(obstacles.join(". Also, "), writer.isObstaclePending && obstacles.length === 1);
  match.activity.clocks.noteClasses(graph.classes);
  noteDuration(match.room.roomName, match.size, { writer, inspections, besideMs: performance.now() - writtenAt });
  return { saved: { contents: bytes, underWay: work?.title }, writer };
}

/** @param {Match} match */
const namedTimers = ({ activity }) => activity.active().filter(({ callback }) => typeof callback === "string");

/** @param {Match} match @returns {Partial<Saved>} */
function captureState(match) {
  const { room, shape } = match;
  return {
    state: shape.save(room.state),
    hasRestoreHook: Boolean(room.onRestoreRoom),
    cached: room.onCacheRoom?.(),
    timers: namedTimers(match).map((task) => [task.settings, task.callback, task.args, task.progress]),
    timedMethods: [...match.activity.timedMethods],
  };
}

/** @param {Match} match */
function captureSeats(match) {
  const seats = match.seats.save(match.hasCacheHooks);
  seats.reservations = fittingReservations(seats.reservations, match.fleet.limits.valueMax, match.room.roomName);
  return seats;
}

/** Returns the fields that every save has, except for the clocks and those that never change. @param {Match} match */
function captureCommon(match) {
  const { room, internals } = match;
  const listing = Object.entries(internals.listing(room)).filter(([name]) => !OF_OWNER.includes(name));
  if (match.hasSchema && room.state.constructor !== match.shape.classes[0]?.[0])
    throw new Obstacle("this.state is of another class than after onCreate. Set it there, and keep its class");
  return {
    settings: match.hasCacheHooks ? undefined : Object.fromEntries(SETTINGS.map((name) => [name, room[name]])),
    failures: 0,
    nextId: match.hasSchema ? internals.trees.nextId(room.state) : 0,
    seats: captureSeats(match),
    isLocked: !match.status.isLockedToStay && internals.isLockedByGame(room),
    isOpen: !room.locked,
    maxClients: room.maxClients,
    autoDispose: room.autoDispose,
    listing: Object.fromEntries(listing),
  };
}

/**
 * Notes all that `captureCommon` reads, without building its result. The depths are those within that result.
 *
 * @param {import("../../graph/serialize/baseline.cjs").Baseline} baseline
 * @param {Match} match
 */
function scanCommon(baseline, match) {
  const { room, internals } = match;
  const listing = internals.listing(room);
  for (const name of Object.keys(listing)) {
    if (OF_OWNER.includes(name)) continue;
    baseline.note(name);
    baseline.noteData(listing[name], 2);
  }
  for (const name of SETTINGS) baseline.note(room[name]);
  baseline.note(room.state?.constructor);
  baseline.note(match.hasSchema && internals.trees.nextId(room.state));
  baseline.note(!match.status.isLockedToStay && internals.isLockedByGame(room));
  baseline.note(room.locked);
  baseline.note(room.maxClients);
  baseline.note(room.autoDispose);
  if (match.hasCacheHooks || !match.seats.scanIfSettled(baseline)) baseline.noteData(captureSeats(match), 1);
}

/** @param {Match} match */
function captureParts(match) {
  const common = captureCommon(match);
  const graph = match.hasCacheHooks
    ? undefined
    : match.contents.classes.closures.atOnce((inspections) => captureContents(match, inspections));
  const data = graph?.saved ?? captureState(match);
  /** @type {Saved} */
  const saved = {
    name: match.room.roomName,
    options: match.options,
    family: match.family,
    ...(match.fleet.namespace.tag !== "" && { namespace: match.fleet.namespace.tag }),
    kind: match.kind,
    shape: match.shape.description,
    isPlanned: false,
    delivery: match.delivery.save(),
    elapsed: match.room.clock.elapsedTime,
    tickedAt: match.room.clock.currentTime,
    clocks: match.activity.clocks.read(),
    ...common,
    ...data,
  };
  return { saved, writer: graph?.writer };
}

/** Captures a room for a move. @param {Match} match */
function capture(match) {
  match.size.begin(true);
  const { saved, writer } = captureParts(match);
  return prepare(match.size, saved, writer);
}

/**
 * Captures and packs a room that plays on. Such a save may be put off for longer if the room was too large.
 *
 * @param {Match} match
 * @param {Saved["owner"]} owner
 * @returns {ReturnType<typeof prepareAndPack> & { written?: Written }} a room with hooks has no `written`
 */
function captureInPlay(match, owner) {
  match.size.begin(false);
  const { saved, writer } = captureParts(match);
  saved.owner = owner;
  const written = writer && {
    classes: writer.classes,
    host: writer.host,
    values: writer.values,
    constants: writer.constants,
  };
  return { written, ...prepareAndPack(match.size, saved, writer) };
}

/**
 * Records the primitive fields of a room and its state, and returns a function that restores them. This undoes the
 * effects of a hook that runs again.
 *
 * @param {Match} match
 */
function keepPrimitives({ room, internals }) {
  const { trees } = internals;
  const typed = Object.values(trees.all(room.state)).flatMap(({ ref }) =>
    trees
      .fieldsOf(ref.constructor)
      .filter((field) => !field.deprecated)
      .map(({ name }) => [ref, name]),
  );
  const fields = [...internals.fieldsOfRoom(room).map((key) => [room, key]), ...typed].map(([object, key]) => [
    object,
    key,
    object[key],
  ]);
  return () =>
    fields.forEach(([object, key, value]) => typeof object[key] === "object" || Reflect.set(object, key, value));
}

/** @param {Match} match @param {Saved} saved @param {number} gap @param {number} idleMs */
function restoreState(match, saved, gap, idleMs) {
  const { room, shape, activity } = match;
  if (!match.hasCacheHooks && saved.hasOnlyState)
    warnOnce(
      "QUORATE_OLD_SAVE",
      `rooms '${saved.name}' come from quorate 0.3, which saved only their typed state. Their other fields and their timers start anew`,
    );
  if (saved.state) {
    const changes = shape.changesSince(saved.shape);
    refuseMisfit(changes, match.plan, true);
    const [created, counterparts] = [room.state, shape.match(saved.shape)];
    room.state = shape.restore(saved.state, gap, counterparts);
    match.internals.trees.setNextId(room.state, saved.nextId + gap);
    if (saved.shape !== shape.description) shape.copyAdded(created, room.state, counterparts);
  }
  match.seats.restoreViews(saved.seats);
  const own = saved.timers ? namedTimers(match) : [];
  for (const [settings, method, args, progress] of saved.timers ?? []) {
    // Reuse the matching timer from `onCreate`, because a field of the room may refer to it.
    const at = own.findIndex((task) => task.callback === method && task.settings[0] === settings[0]);
    const task = at < 0 ? activity.start("clock timer", settings, method) : own.splice(at, 1)[0];
    Object.assign(task, { args, progress }).advance(idleMs);
  }
  // An interval that the room has never had is new in this release. Any other timer has fired or was cleared.
  const isNew = (/** @type {import("../tasks/tasks.cjs").Task} */ { settings, callback }) =>
    settings[0] === "setInterval" && saved.timedMethods?.includes(String(callback)) === false;
  for (const task of own) if (!isNew(task)) task.cancel();
  for (const method of saved.timedMethods ?? []) activity.timedMethods.add(method);
}

/** @param {Match} match @param {Saved} saved */
async function runRestoreHook({ room, activity }, saved) {
  const done = Promise.resolve(room.onRestoreRoom?.(saved.cached)).then(() => true);
  // If the hook awaits the room's clock, resume the room. The hook would never finish while the clock is paused.
  if (!(await within(done, HOOK_PAUSED_MS)) && activity.sleeps().includes(Infinity)) activity.resume();
  await done;
  activity.pause();
}

/**
 * Restores a save into a paused room whose `onCreate` has run.
 *
 * @param {Match} match
 * @param {Saved} saved
 * @param {number} idleMs for how long the room went on unchanged after the save
 */
async function restore(match, saved, idleMs) {
  const { room, internals, seats } = match;
  const needsHook = saved.hasRestoreHook ?? (saved.cached !== undefined && !room.onCacheRoom);
  if (needsHook && !room.onRestoreRoom)
    throw new Error(
      "it was saved for onRestoreRoom, which the next release lacks. Keep the hooks, or let its match finish",
    );
  const gap = saved.isPlanned ? 0 : GAP;
  const contents = saved.contents && unpackContents(saved.contents);
  room.clock.elapsedTime = saved.elapsed + idleMs;
  if (saved.tickedAt && internals.sendsTime(room)) room.clock.currentTime = saved.tickedAt + idleMs;
  match.activity.clocks.restore(saved.clocks, idleMs, contents?.graph.classes);
  if (!saved.clocks)
    warnOnce(
      "QUORATE_OLD_SAVE",
      `rooms '${saved.name}' come from quorate 0.5 or older. If they have stored times from performance.now(), hrtime() or uptime(), those are wrong after this move`,
    );
  await room.setMatchmaking({ locked: false, maxClients: Infinity });
  if (contents || !match.hasCacheHooks) match.contents.noteOrigin(contents);
  await seats.restore(saved.seats, saved.shape === match.shape.description ? undefined : saved.shape);
  const replay = saved.seats.players.some(({ hook }) => hook) ? () => seats.replay(match.activity) : undefined;
  if (contents) {
    await match.contents.restore(contents, { shape: String(saved.shape), nextId: saved.nextId, gap, idleMs }, replay);
    for (const name of SETTINGS) if (room[name] !== saved.settings?.[name]) room[name] = saved.settings?.[name];
  } else {
    restoreState(match, saved, gap, idleMs);
  }
  await room.setMatchmaking({ locked: saved.isLocked, maxClients: saved.maxClients });
  if (saved.isOpen && room.locked) await room.setMatchmaking({ locked: false });
  const listing = internals.listing(room);
  const { metadata } = listing;
  Object.assign(listing, saved.listing, { locked: room.locked });
  // Keep the metadata keys that a new release of the game has added in `onCreate`, because matchmaking may filter by
  // them.
  if (metadata && contents && match.contents.isOtherRelease) listing.metadata = { ...metadata, ...listing.metadata };
  room.autoDispose = saved.autoDispose;
  if (!contents && replay) {
    await runRestoreHook(match, saved);
    const undo = keepPrimitives(match);
    await replay().then(undo);
  }
  seats.awaitPlayers(saved.seats, saved.isPlanned);
  match.delivery.restore(saved, idleMs);
  if (!contents && !replay) await runRestoreHook(match, saved);
}

module.exports = {
  GAP,
  Obstacle,
  SHORT_MS,
  SPLIT,
  capture,
  captureCommon,
  captureInPlay,
  captureState,
  namedTimers,
  restore,
  scanCommon,
  workOf,
};
