// Moves rooms without a deploy, so that developers can check that their rooms survive it. `testMove` moves one room in
// a test, and `keepMoving` moves all rooms periodically.
"use strict";

const { QuorateError } = require("../../error.cjs");
const { callingFile } = require("../../internals/node/stack.cjs");
const { Busy } = require("../move/arrival.cjs");
const { Departure } = require("../move/departure.cjs");
const { RemoteArrival } = require("../move/rpc.cjs");
const { libraryOfFile } = require("../../graph/reflect/packages.cjs");
const { Ring } = require("../move/takeover-order.cjs");
const { GRACE_MS } = require("../players/reconnect-timeout.cjs");
const { SecondProcess, VARIABLE, pathOf } = require("./trial.cjs");
const { sleep, until } = require("../wait.cjs");
const { messageOf } = require("../../warnings.cjs");

/** @typedef {import("../room/match.cjs").Match} Match */

/** The room classes for which `testMove` has already reported that it cannot use a second process. */
const untried = new Set();

/** @param {Match} match @returns {import("./trial.cjs").Move} */
function requestFor({ fleet, room, plan }) {
  const { version, holdsSeats, leaveOut } = plan;
  return {
    name: room.roomName,
    className: plan.Game.name,
    options: { version, holdSeats: holdsSeats, leaveOut: [...leaveOut] },
    packages: fleet.settings.packages,
    namespace: { db: fleet.namespace.db, keyPrefix: fleet.namespace.keyPrefix },
  };
}

/**
 * Returns a child process that has loaded the same game code as this one. Returns undefined if no module other than the
 * test file provides that code.
 *
 * @param {Match} match
 * @param {string | undefined} testFile
 */
async function twinProcessOf(match, testFile) {
  const { fleet, plan, room, contents } = match;
  const { program } = contents.classes;
  // The class's own module is enough only if the room type has neither extra `classes` nor default options from
  // `define`.
  const isWhole =
    plan.classes.length === 0 &&
    !Object.keys(fleet.types.all().find(({ name }) => name === room.roomName)?.defaults ?? {}).length;
  const tests = [testFile, process.argv[1]].flatMap((file) => (file ? [pathOf(file)] : []));
  const files = [fleet.attachedIn, isWhole && program.homes.get(plan.Game)?.script.url].flatMap((file) =>
    file ? [pathOf(file)] : [],
  );
  for (const file of files.filter((one) => !tests.includes(one) && !libraryOfFile(one))) {
    const other = SecondProcess.of(file);
    if ((await other.ask(requestFor(match))).release === program.digest) return other;
  }
  if (untried.size < untried.add(plan.Game).size)
    console.info(
      `quorate: testMove tries '${room.roomName}' only within this process. Give it a 'target' that Node.js can load`,
    );
  return undefined;
}

/**
 * Checks that a second process can restore the room's save. Then moves the room within this process, and returns the
 * new room when its players are back.
 *
 * @param {Match} match
 * @param {any[]} clients the client SDK's room object for each player, or an empty array
 * @param {string | URL} [target] the module that the second process loads
 */
async function testMove(match, clients, target) {
  const testFile = callingFile();
  const fail = (/** @type {string} */ why) => new QuorateError("ERR", match.refusal(why));
  const isTried = !match.hasCacheHooks && !process.env[VARIABLE];
  const other = target ? SecondProcess.of(pathOf(target)) : isTried && (await twinProcessOf(match, testFile));
  const { error } = target && other ? await other.ask(requestFor(match)) : {};
  if (error) throw new QuorateError("CONFIG", `testMove() cannot use its 'target': ${error}`);
  const checkSave = async (/** @type {Buffer} */ bytes) => {
    const answer = other ? await other.ask({ ...requestFor(match), save: { roomId: match.room.roomId, bytes } }) : {};
    if (answer.error) throw new Error(answer.error);
  };
  for (const client of clients) client.reconnection.minUptime = 0;
  if ([...match.seats.all.keys()].every((id) => clients.some(({ sessionId }) => sessionId === id)))
    match.joinedAt = -Infinity;
  if (!match.status.isOpen) throw fail(`it is ${match.status.stage}`);
  const checkCopy = (/** @type {Match} */ copy) => {
    const found = match.contents.differences(copy.contents);
    if (found.length === 0) return;
    const advice = match.hasCacheHooks
      ? "\nSave these fields in onCacheRoom. If one differs in every copy, as WebAssembly pointers do, name it in 'leaveOut'."
      : "";
    throw new Error(`its copy differs:\n  ${found.join("\n  ")}${advice}`);
  };
  const copy = await new Departure(match)
    .inPlace({ checkSave, checkCopy })
    .catch((error) => Promise.reject(fail(messageOf(error))));
  const hasResumed = () => !copy.seats.absentPlayers.isAwaiting && (!copy.activity.isPaused || copy.status.isEnding);
  if (!(await until(hasResumed, GRACE_MS / 2))) throw fail("a player did not reconnect");
  return copy.room;
}

/** Moves all rooms of this process every `ms`: to another process, or within this one if it is alone. @param {import("../fleet.cjs").Fleet} fleet @param {number} ms */
async function keepMoving(fleet, ms) {
  const move = async (/** @type {Match} */ match) => {
    const others = await fleet.processes.others();
    const [heir] = Ring.of(others, match.family).line(match.room.roomId);
    await (heir
      ? new Departure(match).to(new RemoteArrival(fleet.node, fleet.lifecycle, heir, String(others.get(heir)?.node)))
      : new Departure(match).inPlace());
  };
  while (!fleet.lifecycle.isLeaving) {
    const matches = [...fleet.matches.values()];
    await sleep(ms, undefined, { ref: false });
    for (const match of fleet.lifecycle.isLeaving ? [] : matches) {
      // Skip rooms with players that have not reconnected. Each move would restart their timeout, so they might never
      // be dropped.
      if (match.status.isOpen && !match.seats.absentPlayers.isAwaiting)
        fleet.lifecycle
          .track(move(match))
          .catch((error) => error instanceof Busy || match.reportObstacle(messageOf(error)));
    }
  }
}

module.exports = { keepMoving, testMove };
