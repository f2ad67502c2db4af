// Drains one room during shutdown: keeps trying to move it until the deadline.
//
// `attach` and `drainSeconds` in `colyseus.d.ts` describe an ordinary deploy, and `docs/rooms/special-cases.md` the
// others, such as one in which no process takes the room. Without a store, a room also waits for a container that DNS
// lists and that is still starting. One that was refused by a process that has since ended is saved `RELEASE_MS` before
// the deadline, unless it has `onBeforeShutdown`.
//
// Invariant: a room ends only if it cannot move. If merely the cluster or the successors are unavailable, it is left to
// whichever process can restore it later, as after a crash.
"use strict";

const { isOutage } = require("../../client/bookkeeping.cjs");
const { runsTests } = require("../../internals/node/test-runner.cjs");
const { isDeployed } = require("../../process/context.cjs");
const { readSign } = require("../../client/life-sign.cjs");
const { Busy, RETURN_MS } = require("./arrival.cjs");
const { Departure } = require("./departure.cjs");
const { Refusal, RemoteArrival, Timeout } = require("./rpc.cjs");
const { Ring } = require("./takeover-order.cjs");
const { Obstacle, capture } = require("../save/snapshot.cjs");
const { sleep, until, within } = require("../wait.cjs");
const { messageOf, warn, warnOnce } = require("../../warnings.cjs");

const SERVER_SHUTDOWN = 4001;
const RETRY_MS = 250;
/** The initial backoff before asking a process that has refused the room. Each attempt can cost it an `onCreate`. */
const REFUSED_MS = 1_000;
const REFUSED_MAX_MS = 60_000;
/** A release that the room's data does not fit is asked once more this long before the deadline. */
const LAST_CHANCE_MS = 5_000;
/**
 * How long a room may be unable to move before it is locked and its `onBeforeShutdown` runs. Many causes, such as a
 * pending timer, clear sooner.
 */
const PATIENCE_MS = 3_000;
/** The wait for a successor ends this long before the deadline, which leaves time to save the room. */
const RELEASE_MS = 4_000;
/** The longest wait for a process that hangs, however late the deadline is. */
const HANG_MAX_MS = 30_000;
/** How long a successor may take from joining the cluster to listening. */
const STARTING_MS = 3_000;
/** How long the last save may take after the deadline. */
const LAST_SAVE_MS = 3_000;

/** @typedef {import("../fleet.cjs").Fleet} Fleet */
/** @typedef {import("../room/match.cjs").Match} Match */
/**
 * What the attempts to move one room have found so far.
 *
 * @typedef {object} Attempts
 * @property {number} startedAt
 * @property {Map<string, { count: number, until: number }>} refusals the backoff of each process that did not take it
 * @property {Map<string, number>} misfits for each release that the room's data does not fit, when to ask it again
 * @property {boolean} isMisfit whether the release of another process could not restore it
 * @property {number} awaitedAt when DNS has last listed a successor that had not joined yet
 * @property {boolean} isLate whether the last attempt failed only because the successor took too long
 */

/**
 * Returns whether a room should keep running although no other process is listed. A released room is lost if the next
 * process cannot restore it, whereas here it can finish.
 *
 * @param {Fleet} fleet
 * @param {Attempts} attempts
 */
async function isSaferHere({ lifecycle, processes }, attempts) {
  const end = lifecycle.deadline - RELEASE_MS;
  if (lifecycle.hasCrashed || performance.now() >= end) return false;
  if (attempts.isMisfit) return true;
  if (await within(processes.awaitsSuccessor(), end - performance.now())) attempts.awaitedAt = performance.now();
  if (performance.now() - attempts.awaitedAt < STARTING_MS) return true;
  const leftMs = Math.min(end, attempts.startedAt + HANG_MAX_MS) - performance.now();
  return leftMs > 0 && within(processes.hasHidden(), leftMs);
}

/** Clears the room's obstacle if it can be saved now, so that an old one does not end its match. @param {Match} match */
function recheckObstacle(match) {
  try {
    capture(match);
    match.reportObstacle(undefined);
  } catch (error) {
    match.reportObstacle(messageOf(error));
  }
}

/**
 * Returns the first of `heirs` that may be asked now, and whether all of them are stalled.
 *
 * @param {string[]} heirs
 * @param {Map<string, import("./takeover-order.cjs").Row>} rows
 * @param {Attempts} attempts
 */
async function chooseHeir(heirs, rows, { refusals, misfits }) {
  let stalled = 0;
  for (const heir of heirs) {
    const askAt = Math.max(refusals.get(heir)?.until ?? 0, misfits.get(rows.get(heir)?.release ?? heir) ?? 0);
    if (askAt > performance.now()) continue;
    const state = await readSign(rows.get(heir)?.sign);
    if (state !== "blocked" && state !== "stopped") return { heir, areAllStalled: false };
    stalled++;
  }
  return { heir: undefined, areAllStalled: stalled > 0 && stalled === heirs.length };
}

/**
 * Returns when to ask a release again that the room's data does not fit. All its processes would give the same answer,
 * until play has replaced that data.
 *
 * @param {number} deadline
 */
function nextChance(deadline) {
  const now = performance.now();
  const last = deadline - LAST_CHANCE_MS;
  return last > now + REFUSED_MS ? Math.min(last, now + REFUSED_MAX_MS) : Infinity;
}

/** Tries once to move a room, and returns whether any process may be able to take it. @param {Match} match @param {Attempts} attempts */
async function tryToMove(match, attempts) {
  const { refusals } = attempts;
  const { fleet, room } = match;
  const { lifecycle } = fleet;
  const others = await within(
    fleet.processes.others().catch(() => undefined),
    lifecycle.deadline - performance.now(),
  );
  if (!others) return true;
  const heirs = Ring.of(others, match.family).line(room.roomId);
  const { heir, areAllStalled } = await chooseHeir(heirs, others, attempts);
  const isAlone = others.size === 0 || areAllStalled;
  if (isAlone && (await isSaferHere(fleet, attempts))) {
    if (match.obstacle && match.status.isOpen && !attempts.isMisfit) recheckObstacle(match);
    return true;
  }
  if (others.size === 0 && fleet.processes.hasOtherNamespace) {
    const text =
      "the other processes have another db or keyPrefix, so the rooms of this one wait for a process with its own";
    warnOnce("QUORATE_OTHER_KEYS", text);
  }
  try {
    if (heir)
      await new Departure(match).to(new RemoteArrival(fleet.node, lifecycle, heir, String(others.get(heir)?.node)));
    else if (isAlone || (lifecycle.hasCrashed && heirs.length === 0)) await new Departure(match).release();
    else if (heirs.length === 0) {
      attempts.isMisfit = true;
      match.reportObstacle("no other process has this type of room with the same 'version' and line of Colyseus");
    }
  } catch (error) {
    const isPassing = error instanceof Busy || isOutage(error);
    if (!isPassing) match.reportObstacle(messageOf(error));
    if (!isPassing) attempts.isLate = error instanceof Timeout;
    attempts.isMisfit ||= error instanceof Refusal;
    const count = refusals.get(heir ?? "")?.count ?? 0;
    const ms =
      error instanceof Obstacle || isPassing ? 2 * RETRY_MS : Math.min(REFUSED_MS * 2 ** count, REFUSED_MAX_MS);
    if (heir) refusals.set(heir, { count: count + Number(ms >= REFUSED_MS), until: performance.now() + ms });
    if (heir && error instanceof Refusal && error.kind !== "other") {
      const askAt = error.kind === "passing-misfit" ? performance.now() + ms : nextChance(lifecycle.deadline);
      attempts.misfits.set(others.get(heir)?.release ?? heir, askAt);
    }
  }
  return heirs.length > 0 || others.size === 0;
}

/**
 * Leaves a room that is still here at the deadline to a later owner: with a last save, or else with the one before, as
 * after a crash. Does nothing if the room itself cannot be saved.
 *
 * @param {Match} match
 */
async function leaveBehind(match) {
  const { fleet } = match;
  const release = () =>
    new Departure(match, true).release().then(
      () => undefined,
      (error) => error ?? true,
    );
  const error = fleet.outage.isHalted ? undefined : await within(release(), LAST_SAVE_MS);
  if (match.status.stage !== "playing" || match.status.isEnding) return;
  if (error && !isOutage(error) && !(error instanceof Busy)) return;
  if (match.saver.isUnrestorable) return;
  warn(
    "QUORATE_ROOM_SET_BACK",
    `the room ${match.room.roomId} goes on from its last save, because the cluster is unavailable`,
  );
  // The listing goes with this process' session.
  await match.stop({ isListed: true });
}

/** @param {Match} match @param {(() => unknown) | undefined} onBeforeShutdown */
async function stay(match, onBeforeShutdown) {
  const { room, internals } = match;
  warn("QUORATE_ROOM_STAYS", `the room ${room.roomId} ('${room.roomName}') finishes here, unless it can move later`);
  const wasLocked = internals.isLockedByGame(room);
  const locked = room.lock();
  match.status.isLockedToStay = !wasLocked;
  await locked;
  await onBeforeShutdown?.();
}

/**
 * Returns whether this is the last process of a development or test setup. It should then exit quickly, because a
 * developer is waiting. In production even the last process drains fully, so that recently joined players reconnect
 * after the restart.
 *
 * @param {Fleet} fleet
 */
async function isLastInDevelopment({ lifecycle, outage, processes }) {
  if (isDeployed() || lifecycle.hasCrashed || outage.isHalted) return false;
  const isLast = processes.others().then(
    async ({ size }) => size === 0 && !(await processes.hasHidden()),
    () => false,
  );
  return within(isLast, lifecycle.deadline - performance.now());
}

/**
 * Saves and releases a room, so that the next process to start restores it. Gives up if it cannot be saved right now.
 *
 * @param {Match} match
 */
async function releaseAtOnce(match) {
  // A room that was just restored is paused while its players return, and cannot be saved until then.
  await until(() => !match.activity.isPaused, RETURN_MS);
  await new Departure(match, true).release().catch((error) => {
    if (!(error instanceof Busy)) match.reportObstacle(messageOf(error));
  });
}

/**
 * @param {Match} match
 * @param {(() => unknown) | undefined} onBeforeShutdown the game's own hook, called if the room cannot move
 */
async function drain(match, onBeforeShutdown) {
  const { fleet, status } = match;
  const { lifecycle } = fleet;
  const isHere = () => status.stage === "playing" && !status.isEnding;
  const endAsColyseusDoes = async () =>
    void (await (onBeforeShutdown ?? (() => match.room.disconnect(SERVER_SHUTDOWN)))());
  lifecycle.allowTimeToMove();
  if (await isLastInDevelopment(fleet)) {
    // Do not save in tests, or the room would be restored in the next test suite.
    if (isHere() && !runsTests()) await releaseAtOnce(match);
    if (!isHere()) return;
    if (!status.isAboutToMove) {
      await endAsColyseusDoes();
      await until(() => !isHere(), lifecycle.deadline - performance.now());
    }
  }
  /** @type {Attempts} */
  const attempts = {
    startedAt: performance.now(),
    refusals: new Map(),
    misfits: new Map(),
    isMisfit: false,
    awaitedAt: -Infinity,
    isLate: false,
  };
  let blockedAt = Infinity;
  let hasStayed = false;
  // Stop trying once the game's `onBeforeShutdown` has run. It starts to end the match, which must not continue in
  // another process.
  for (
    ;
    isHere() && performance.now() < lifecycle.deadline && !(hasStayed && onBeforeShutdown);
    await sleep(RETRY_MS)
  ) {
    if (fleet.outage.isHalted) continue;
    const hasTaker = await tryToMove(match, attempts);
    blockedAt = match.obstacle ? Math.min(blockedAt, performance.now()) : Infinity;
    if (!isHere()) return;
    // The uncaught error may have corrupted the room, so release it without a new save. The next owner uses the
    // previous one.
    if (lifecycle.hasCrashed && match.hasCacheHooks) return match.stopAndRelease();
    // The game's hook would end a match that only lacks a quick successor.
    if (attempts.isLate && onBeforeShutdown) continue;
    if (
      hasStayed ||
      !match.obstacle ||
      (hasTaker && !lifecycle.hasCrashed && performance.now() - blockedAt < PATIENCE_MS)
    )
      continue;
    hasStayed = true;
    stay(match, onBeforeShutdown).catch((error) =>
      warn("QUORATE_ROOM_ERROR", `onBeforeShutdown of the room ${match.room.roomId} has thrown: ${messageOf(error)}`),
    );
    if (lifecycle.hasCrashed && !onBeforeShutdown) break;
  }
  if (onBeforeShutdown) await until(() => !isHere(), lifecycle.deadline - performance.now(), RETRY_MS);
  if (isHere() && !attempts.isMisfit && !(hasStayed && onBeforeShutdown)) await leaveBehind(match);
  if (isHere())
    await match.end(
      SERVER_SHUTDOWN,
      "it could not move before its process ends. A longer grace period on your host gives it more time; see 'drainSeconds'",
    );
}

module.exports = { drain };
