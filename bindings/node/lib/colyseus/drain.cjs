// Drains one room during shutdown: keeps trying to move it, and ends it if it is still here at the deadline.
"use strict";

const { runsTests } = require("../context.cjs");
const { BUSY, RETURN_MS } = require("./arrival.cjs");
const { Departure } = require("./departure.cjs");
const { Refusal, RemoteArrival } = require("./dialogue.cjs");
const { Ring } = require("./line.cjs");
const { Obstacle, capture } = require("./snapshot.cjs");
const { sleep, until, within } = require("./wait.cjs");
const { messageOf, warn } = require("./warn.cjs");

const SERVER_SHUTDOWN = 4001;
const RETRY_MS = 250;
/** The initial backoff before asking a process that has refused the room. Each attempt can cost it an `onCreate`. */
const REFUSED_MS = 1_000;
const REFUSED_MAX_MS = 60_000;
/**
 * How long a room may be unable to move before it is locked and its `onBeforeShutdown` runs. Many causes, such as a
 * pending timer, clear sooner.
 */
const PATIENCE_MS = 3_000;
/** The wait for a successor ends this long before the deadline, which leaves time to save the room. */
const RELEASE_MS = 4_000;
/** The longest wait for a process that hangs, however late the deadline is. */
const HANG_MAX_MS = 30_000;

/** @typedef {import("./match.cjs").Match} Match */
/**
 * What the attempts to move one room have found so far.
 *
 * @typedef {object} Attempts
 * @property {number} startedAt
 * @property {Map<string, { count: number, until: number }>} refusals the backoff of each process that did not take it
 * @property {boolean} isMisfit whether the release of another process could not restore it
 */

/**
 * Returns whether a room should keep running although no other process is listed. A released room is lost if the next
 * process cannot restore it, whereas here it can finish.
 *
 * @param {Match} match
 * @param {Attempts} attempts
 */
async function isSaferHere({ fleet }, { startedAt, isMisfit }) {
  const end = Math.min(fleet.deadline - RELEASE_MS, isMisfit ? Infinity : startedAt + HANG_MAX_MS);
  if (fleet.hasCrashed || performance.now() >= end) return false;
  return isMisfit || within(fleet.processes.hasHidden(), end - performance.now());
}

/** Clears the room's obstacle if it can be saved now, so that an old one does not end its match. @param {Match} match */
function recheckObstacle(match) {
  try {
    capture(match);
    match.report(undefined);
  } catch (error) {
    match.report(messageOf(error));
  }
}

/** Tries once to move a room, and returns whether any process may be able to take it. @param {Match} match @param {Attempts} attempts */
async function tryToMove(match, attempts) {
  const { refusals } = attempts;
  const { fleet, room } = match;
  const others = await within(
    fleet.processes.others().catch(() => undefined),
    fleet.deadline - performance.now(),
  );
  if (!others) return true;
  if (others.size === 0 && (await isSaferHere(match, attempts))) {
    if (match.obstacle && match.isOpen && !attempts.isMisfit) recheckObstacle(match);
    return true;
  }
  const ring = Ring.of(others, match.family);
  const heirs = ring.line(room.roomId);
  const heir = heirs.find((id) => (refusals.get(id)?.until ?? 0) <= performance.now());
  const hasOlder = Ring.of(others, match.kind).ids.some((id) => !ring.indexes.has(id));
  try {
    if (heir) await new Departure(match).to(new RemoteArrival(fleet, heir, String(others.get(heir)?.node)));
    else if (hasOlder || others.size === 0 || (fleet.hasCrashed && heirs.length === 0))
      await new Departure(match).release(hasOlder);
    else if (heirs.length === 0) {
      attempts.isMisfit = true;
      match.report("no other process has this type of room with the same 'version' and line of Colyseus");
    }
  } catch (error) {
    if (messageOf(error) !== BUSY) match.report(messageOf(error));
    attempts.isMisfit ||= error instanceof Refusal;
    const count = refusals.get(heir ?? "")?.count ?? 0;
    const ms =
      error instanceof Obstacle || messageOf(error) === BUSY
        ? 2 * RETRY_MS
        : Math.min(REFUSED_MS * 2 ** count, REFUSED_MAX_MS);
    if (heir) refusals.set(heir, { count: count + Number(ms >= REFUSED_MS), until: performance.now() + ms });
  }
  return heirs.length > 0 || hasOlder || others.size === 0;
}

/** @param {Match} match @param {(() => unknown) | undefined} onBeforeShutdown */
async function stay(match, onBeforeShutdown) {
  const { room, internals } = match;
  warn(`the room ${room.roomId} ('${room.roomName}') finishes here, unless it can move later`);
  const wasLocked = internals.isLockedByGame(room);
  const locked = room.lock();
  match.isLockedToStay = !wasLocked;
  await locked;
  await onBeforeShutdown?.();
}

/**
 * Returns whether this is the last process of a development or test setup. It should then exit quickly, because a
 * developer is waiting. In production even the last process drains fully, so that recently joined players reconnect
 * after the restart.
 *
 * @param {import("./fleet.cjs").Fleet} fleet
 */
async function isLastInDevelopment(fleet) {
  const { NODE_ENV, QUORATE_URL, pm_id: idInPm2 } = process.env;
  const isDeployed = (NODE_ENV === "production" || QUORATE_URL || idInPm2) && !runsTests();
  if (isDeployed || fleet.hasCrashed) return false;
  const isLast = fleet.processes.others().then(
    async ({ size }) => size === 0 && !(await fleet.processes.hasHidden()),
    () => false,
  );
  return within(isLast, fleet.deadline - performance.now());
}

/**
 * Saves and releases a room, so that the next process to start restores it. Gives up if it cannot be saved right now.
 *
 * @param {Match} match
 */
async function releaseAtOnce(match) {
  // A room that was just restored is paused while its players return, and cannot be saved until then.
  await until(() => !match.activity.isPaused, RETURN_MS);
  await new Departure(match, true).release(false).catch((error) => {
    if (messageOf(error) !== BUSY) match.report(messageOf(error));
  });
}

/**
 * @param {Match} match
 * @param {(() => unknown) | undefined} onBeforeShutdown the game's own hook, called if the room cannot move
 */
async function drain(match, onBeforeShutdown) {
  const { fleet } = match;
  const isHere = () => match.stage === "playing" && !match.isEnding;
  const endAsColyseusDoes = async () =>
    void (await (onBeforeShutdown ?? (() => match.room.disconnect(SERVER_SHUTDOWN)))());
  if (!fleet.hasCluster) return endAsColyseusDoes();
  fleet.allowTimeToMove();
  if (await isLastInDevelopment(fleet)) {
    // Do not save in tests, or the room would be restored in the next test suite.
    if (isHere() && !runsTests()) await releaseAtOnce(match);
    if (!isHere()) return;
    if (!match.isAboutToMove) {
      await endAsColyseusDoes();
      await until(() => !isHere(), fleet.deadline - performance.now());
    }
  }
  /** @type {Attempts} */
  const attempts = { startedAt: performance.now(), refusals: new Map(), isMisfit: false };
  let blockedAt = Infinity;
  let hasStayed = false;
  // Stop trying once the game's `onBeforeShutdown` has run. It starts to end the match, which must not continue in
  // another process.
  for (; isHere() && performance.now() < fleet.deadline && !(hasStayed && onBeforeShutdown); await sleep(RETRY_MS)) {
    const hasTaker = await tryToMove(match, attempts);
    blockedAt = match.obstacle ? Math.min(blockedAt, performance.now()) : Infinity;
    if (!isHere()) return;
    // The uncaught error may have corrupted the room, so release it without a new save. The next owner uses the
    // previous one.
    if (fleet.hasCrashed && match.hasHooks)
      return fleet.track(match.stop().then(() => fleet.release(/** @type {any} */ (match.claim), undefined)));
    if (hasStayed || !match.obstacle || (hasTaker && !fleet.hasCrashed && performance.now() - blockedAt < PATIENCE_MS))
      continue;
    hasStayed = true;
    stay(match, onBeforeShutdown).catch((error) =>
      warn(`onBeforeShutdown of the room ${match.room.roomId} has thrown: ${messageOf(error)}`),
    );
    if (fleet.hasCrashed && !onBeforeShutdown) break;
  }
  if (onBeforeShutdown) await until(() => !isHere(), fleet.deadline - performance.now(), RETRY_MS);
  if (isHere())
    await match.end(SERVER_SHUTDOWN, "it could not move before its process ends. 'drainSeconds' gives it more time");
}

module.exports = { drain };
