// Matches the tasks (timers, handlers and listeners) that `onCreate` started in this process to those that it started
// in the saved room. `onCreate` runs again on every restore, so without this its timers would restart or fire twice.
//
// Within one release of the game, tasks are matched by order. Across releases, they are matched by their code, the
// field that holds them, or their event or delay. Invariant: two tasks are matched only if neither has another
// candidate.
"use strict";

const { boundOf } = require("../../graph/serialize/functions.cjs");
const { hash } = require("../../graph/analyze/identity.cjs");
const { digestOf, excerpt, textOf, wordsIn } = require("../../graph/reflect/source.cjs");
const { hasIdentity, listAt } = require("../../graph/reflect/values.cjs");

/**
 * Intervals up to this period may simply restart if they cannot be matched. The error is comparable to the pause of a
 * move.
 */
const SHORT_PERIOD_MS = 1_000;

/** @typedef {import("./tasks.cjs").Task} Task */
/**
 * The saved description of a task that `onCreate` started, whether or not it is still active.
 *
 * @typedef {object} Birth
 * @property {string} key its name in the save, which it keeps through all releases
 * @property {string} [order] its key from `keysByOrder` in this release, if that differs from `key`
 * @property {string} group only tasks of the same group can be paired
 * @property {string} callback the digest of its closure, or the name of its method
 * @property {string[]} marks hashes of its code and of the field that holds it. A hash identifies the task if no other
 *   task shares it.
 * @property {number} [ms] for a timer
 * @property {string} [fields] for a timer, the hashes of the room's fields that its code names
 */

/** @param {Task} task */
const isTimer = ({ type }) => type.endsWith("timer");

/**
 * Gives each task a key that is the same in every process running the same release of the game. Stored saves
 * have these keys, so their form must not change.
 *
 * @param {Task[]} tasks
 */
function keysByOrder(tasks) {
  /** @type {Map<string, Task[]>} */
  const namesakes = new Map();
  return tasks.map((task) => {
    const { type, settings, callback } = task;
    const name = `${type} ${String(settings[0])} ${isTimer(task) ? digestOf(typeof callback === "string" ? callback : textOf(callback)) : ""}`;
    return `${name} ${listAt(namesakes, name).push(task)}`;
  });
}

/** Returns what a task calls, with the numbers and strings that it has captured. @param {Task} task @param {import("../../graph/serialize/classes.cjs").Classes} classes */
function callOf({ callback, args }, { closures, program, identities }) {
  if (typeof callback !== "function") return { name: String(callback), values: args, holders: [] };
  const [target = callback, ...bound] = boundOf(callback) ?? [];
  if (program.names.has(target))
    return {
      name: target.name.length > 2 ? target.name : identities.contentOf(target),
      values: [...bound, ...args],
      holders: [],
    };
  const { site, home, variables } = closures.describe(target);
  const place = home && site.placeIn(home);
  const constants = variables.filter(({ isMutable }) => !isMutable).map(({ value }) => value);
  // `exact` is set if the code uses minified names. The same code may then call something else in another release.
  const name = place?.form ?? site.digest;
  const holders = (place?.holders ?? []).filter((holder) => !holder.endsWith("[]") && home?.isStable(holder));
  return { name, exact: place?.exact, values: [...constants, ...bound, ...args], holders };
}

/** @param {Task[]} tasks @param {import("../../graph/serialize/classes.cjs").Classes} classes @param {object} room @returns {Birth[]} */
function birthsOf(tasks, classes, room) {
  const keys = keysByOrder(tasks);
  /** @type {Map<string, Task[]>} */
  const equals = new Map();
  const fields = Object.entries(Object.getOwnPropertyDescriptors(room));
  return tasks.map((task, at) => {
    const { type, settings, callback, handle } = task;
    const { name, exact, values, holders } = callOf(task, classes);
    const emitter =
      type === "listener" ? String(classes.program.names.get(settings[1])).replace(/^.{1,2}$|[\d ].*/, "") : "";
    const group = type === "loop" ? type : `${type} ${String(settings[0])} ${emitter}`;
    const detailed = [
      name,
      isTimer(task) && settings[1],
      ...values.map((value) => (hasIdentity(value) ? "" : value)),
    ].join();
    const held = fields.filter(([, { value }]) => handle && value === handle).map(([field]) => field);
    const marks = [
      ...(exact && isTimer(task) ? [] : [name]),
      detailed,
      // Tasks with the same code, delay and values are interchangeable, so number them in order.
      `${detailed} ${listAt(equals, group + detailed).push(task)}`,
      ...[...held, ...(holders.length === 1 ? holders : [])].map((holder) => `in ${holder}`),
      ...(isTimer(task) ? [] : ["the only one"]),
    ];
    const birth = { key: keys[at], group, callback: name, marks: [...new Set(marks.map(hash))] };
    if (!isTimer(task)) return birth;
    const named =
      typeof callback === "function" && !boundOf(callback)
        ? [...wordsIn(textOf(callback))].filter((word) => word in room)
        : [name];
    return { ...birth, ms: Number(settings[1]), fields: named.map(hash).join(" ") };
  });
}

/**
 * Matches tasks by the hashes from `marksOf`, and returns a map from new to saved tasks. A hash counts only if exactly
 * one task on each side has it, and conflicting matches are dropped.
 *
 * @param {Birth[]} old
 * @param {Birth[]} own
 * @param {(birth: Birth) => string[]} marksOf
 */
function pairBy(old, own, marksOf) {
  /** @type {Map<string, Birth[]>[]} */
  const [before, after] = [old, own].map((births) => {
    const index = new Map();
    for (const birth of births) for (const mark of marksOf(birth)) listAt(index, `${birth.group} ${mark}`).push(birth);
    return index;
  });
  const votes = [...before].flatMap(([mark, births]) =>
    births.length === 1 && after.get(mark)?.length === 1
      ? [[births[0], /** @type {Birth} */ (after.get(mark)?.[0])]]
      : [],
  );
  const agreed = votes.filter(([a, b]) => votes.every(([c, d]) => (a === c) === (b === d)));
  return new Map(agreed.map(([a, b]) => [b, a]));
}

/**
 * Returns whether a new timer ends by itself, and is meant for the beginning of a room. It may run code or set data
 * that the older release had too, such as to start the match. Or it may end the room, unless play has cleared it.
 *
 * @param {Task} task
 * @param {import("../../graph/analyze/facts.cjs").SavedFacts} before
 * @param {import("../../graph/serialize/classes.cjs").Classes} classes
 */
function isForNewRooms({ callback, settings }, before, { program, facts }) {
  const [target = callback] = (typeof callback === "function" && boundOf(callback)) || [];
  const isClosure = typeof target === "function" && !program.names.has(target);
  const text = isClosure ? textOf(target) : "";
  const name = target.name ?? target;
  const words = isClosure ? wordsIn(text) : facts.mentionedIn([name]);
  const reached = facts.reachedFrom(isClosure ? [...words] : [name]);
  const writes = facts.writes.filter(
    (write) =>
      reached.has(write.place) ||
      (isClosure && write.home.text.includes(text) && text.includes(write.home.syntax.textOf(write.node))),
  );
  const oldWritten = new Set(before.written.map((name) => name.replace(/^this\./, "")));
  const endsByItself = settings[0] === "setTimeout" || words.has("clear") || words.has("clearInterval");
  const endsRoom = words.has("disconnect") || facts.mentionedIn(reached).has("disconnect");
  return (
    endsByItself &&
    (endsRoom || before.places.some((place) => reached.has(place)) || writes.some(({ name }) => oldWritten.has(name)))
  );
}

/**
 * Matches the tasks saved by another release to this release's. Returns `pairs` (from new to saved task), `gone` (the
 * keys of saved tasks that this release has removed) and `doubts` (a difference for each ambiguous case).
 *
 * @param {{ births: Birth[], active: Set<string>, facts: import("../../graph/analyze/facts.cjs").SavedFacts }} before
 * @param {{ births: Birth[], tasks: Task[], classes: import("../../graph/serialize/classes.cjs").Classes }} after
 */
function pairBirths(before, after) {
  const [oldCallbacks, newCallbacks] = [before.facts.callbacks, after.classes.facts.saved.callbacks];
  const pairs = pairBy(before.births, after.births, ({ marks }) => marks);
  const rest = () => [
    before.births.filter((one) => ![...pairs.values()].includes(one)),
    after.births.filter((one) => !pairs.has(one)),
  ];
  // Match the remaining timers by delay. A pending timer can pass on its remaining time even if the code differs.
  // Matching an expired timer cancels the new one, so that also requires the new code to use all the fields that the
  // old code did.
  for (const [own, old] of pairBy(rest()[0], rest()[1], ({ ms }) => (ms === undefined ? [] : [String(ms)]))) {
    const isExtended = old.fields && old.fields.split(" ").every((field) => own.fields?.includes(field));
    if (before.active.has(old.key) || isExtended) pairs.set(own, old);
  }
  const [unpaired, added] = rest();
  const isElsewhere = (/** @type {Birth} */ { callback, group }) =>
    newCallbacks.includes(callback) &&
    (group.startsWith("subscription") || !after.births.some((one) => one.callback === callback));
  // If the callback still exists outside `onCreate`, the task is restored like one that the room started later.
  const gone = unpaired.filter((one) => !isElsewhere(one));
  const hasNewCallbacks = newCallbacks.some(
    (one) =>
      /^[0-9a-f]{10}$/.test(one) &&
      !oldCallbacks.includes(one) &&
      !after.births.some(({ callback }) => callback === one),
  );
  const isHarmless = (/** @type {Birth} */ { group, ms }) =>
    ms === undefined || (group.includes("setInterval") && ms <= SHORT_PERIOD_MS);
  const taskOf = (/** @type {Birth} */ birth) => after.tasks[after.births.indexOf(birth)];
  const titleOf = (/** @type {Birth} */ birth) => {
    const { callback } = taskOf(birth);
    return typeof callback === "function" ? excerpt(callback) : `${callback}()`;
  };
  /** @type {import("../../../colyseus.js").Difference[]} */
  const doubts = [];
  const doubt = (/** @type {Birth[]} */ started, /** @type {string} */ message) =>
    doubts.push({ kind: "timer", name: "", objects: started.flatMap((one) => taskOf(one).handle ?? []), message });
  for (const old of gone) {
    const isActive = before.active.has(old.key);
    const heirs = added.filter((one) => (old.ms === undefined ? one.group === old.group : one.ms !== undefined));
    if (heirs.length > 0 && !(isActive && isHarmless(old) && heirs.every(isHarmless)))
      doubt(
        heirs,
        `onCreate no longer starts ${old.ms === undefined ? `a ${old.group.trim()}` : `a timer of ${old.ms} ms`}, and ${titleOf(heirs[0])} may or may not take its place`,
      );
    else if (isActive && heirs.length === 0 && old.ms !== undefined && hasNewCallbacks)
      doubt([], `onCreate no longer starts a timer of ${old.ms} ms, and this release may start it elsewhere`);
  }
  for (const own of added.filter(({ ms }) => ms !== undefined)) {
    if (oldCallbacks.includes(own.callback) && !before.births.some(({ callback }) => callback === own.callback))
      doubt([own], `onCreate now starts ${titleOf(own)}, which the room may have started already`);
    else if (own.group.includes("timer") && isForNewRooms(taskOf(own), before.facts, after.classes))
      doubt([own], `onCreate now starts a timer for ${titleOf(own)}, and the match may be past that point`);
  }
  return { pairs, gone: new Set(gone.map(({ key }) => key)), doubts };
}

module.exports = { birthsOf, pairBirths };
