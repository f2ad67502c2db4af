// Saves and restores one room as an object graph. The roots are its state, its fields, its clients, its tasks (timers,
// handlers and listeners), and its entries in module-level maps.
//
// The `graph` folder has the serializer, and `serializers.cjs` adds support for Colyseus' objects. A "release" here is a
// deployed version of the game.
"use strict";

const { serialize } = require("node:v8");
const { canEncode } = require("../../internals/node/v8-format.cjs");
const { birthsOf, pairBirths } = require("../tasks/initial-tasks.cjs");
const { scanObjects } = require("../../graph/serialize/baseline.cjs");
const { differences } = require("../../graph/serialize/compare.cjs");
const { comparable } = require("../../graph/serialize/package-owners.cjs");
const { Facts } = require("../../graph/analyze/facts.cjs");
const { misfits } = require("../../graph/compatibility/fit.cjs");
const { boundOf, inspectAll } = require("../../graph/serialize/functions.cjs");
const { Holdings } = require("../../graph/compatibility/value-index.cjs");
const { keepWarm } = require("../../graph/serialize/keep-warm.cjs");
const { Origin } = require("../../graph/analyze/origin.cjs");
const { Reader, isOtherRelease } = require("../../graph/serialize/reader.cjs");
const { Writer } = require("../../graph/serialize/writer.cjs");
const { Misfit, migrate, refuseMisfit } = require("./migration.cjs");
const { SchemaChanges } = require("../state/schema-changes.cjs");
const { findStale, hashesOf, withoutVarying } = require("./stale-data.cjs");
const { Task, cancelTask, taskOf } = require("../tasks/tasks.cjs");
const { warnOnce } = require("../../warnings.cjs");

/** @typedef {import("../../graph/serialize/writer.cjs").Graph} Graph */
/** @typedef {import("../tasks/initial-tasks.cjs").Birth} Birth */
/** @typedef {import("../../../colyseus.js").Difference} Difference */
/**
 * A saved graph.
 *
 * @typedef {object} SavedContents
 * @property {Graph} graph
 * @property {Birth[]} births the tasks that `onCreate` has started
 * @property {string[]} born their keys
 * @property {string[]} leftOut the `leaveOut` option of the release that wrote the save
 * @property {string[]} firsts the hashes of the data that `onCreate` has made
 */

const ENTRY = /^entry (.*?) of (.*)$/s;
const STALE_SHOWN_MAX = 8;

/** @param {any} registry @param {string} key @param {unknown} value */
const register = (registry, key, value) =>
  registry instanceof Map ? registry.set(key, value) : Reflect.set(registry, key, value);

/** Turns the difference for a lost callback into one for its timers, if nothing else holds it. @param {Difference} difference @returns {Difference} */
const asTimerIfOfTasks = (difference) =>
  difference.objects.length > 0 && difference.objects.every((one) => one instanceof Task)
    ? { ...difference, kind: "timer", objects: [] }
    : difference;

/**
 * @typedef {object} ContentsOptions
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/room-types.cjs").Plan} plan
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../../graph/serialize/classes.cjs").Classes} classes
 * @property {import("../players/seats.cjs").Seats} seats
 * @property {import("./size-guard.cjs").SizeGuard} size
 * @property {boolean} hasCacheHooks whether the room has `onCacheRoom` or `onRestoreRoom`
 * @property {() => import("../state/shape.cjs").Shape} shape returns the schema of the room's state, which `onCreate` may set
 */

class Contents {
  /**
   * How many element indexes a restored schema set skips, because clients may have seen indexes assigned after the
   * save.
   */
  gap = 0;
  /** During a restore: for how long the room had waited since its save. */
  idleMs = 0;
  /**
   * The objects that are saved by name only, because each instance of the room has its own, such as its clock.
   *
   * @type {Map<string, any>}
   */
  anchors = new Map();
  /** The objects of the state by their ids, as of the current save or scan. @type {Record<number, { ref: unknown }>} */
  attached = {};
  /** The keys of the saved tasks that this release's `onCreate` no longer starts. @type {Set<string>} */
  gone = new Set();
  /** Whether the save was written by a different release of the game. */
  isOtherRelease = false;
  /** Whether the last look has found changes to module-level data. Earlier saves may depend on them too. */
  hasChangedModules = false;
  /** Set during a restore. @type {SchemaChanges | undefined} */
  schemaChanges;
  #origin = new Origin();
  /** @type {Birth[]} */
  #births = [];
  /**
   * A difference for each task that could not be matched unambiguously across releases.
   *
   * @type {Difference[]}
   */
  #doubts = [];
  /** The callbacks of the tasks that were paired with saved ones. @type {Set<unknown>} */
  #paired = new Set();
  /** @type {Map<string, Task>} */
  #born = new Map();
  /** @type {Array<{ work: () => void, isLast: boolean }>} */
  #whenAttached = [];
  #rewound = 0;
  /** The last `rewoundCount`. @type {number | undefined} */
  #lastRewound;
  /** The hashes of the data that `onCreate` has made, by path, until the room is restored. @type {Map<string, string>} */
  #hashes = new Map();
  /** @type {string[]} */
  #firsts = [];
  /** @type {(() => void) | undefined} */
  #endCreation;

  /** @param {ContentsOptions} options */
  constructor({ activity, plan, status, classes, seats, size, hasCacheHooks, shape }) {
    this.activity = activity;
    this.plan = plan;
    this.status = status;
    this.classes = classes;
    this.seats = seats;
    this.size = size;
    this.hasCacheHooks = hasCacheHooks;
    this.shape = shape;
    this.self = activity.room;
    this.internals = activity.internals;
    this.leaveOut = plan.leaveOut;
    this.hasMigrate = plan.migrate !== undefined;
    /** @type {import("../../graph/analyze/module-changes.cjs").ModuleChanges | undefined} */
    this.moduleChanges = hasCacheHooks ? undefined : classes.outside.changesFor(this.leaveOut);
    this.#endCreation = this.moduleChanges?.beginCreation(this.self);
  }

  /** Must be called when `onCreate` has ended, also if it has failed. */
  endCreation() {
    this.#endCreation?.();
    this.#endCreation = undefined;
  }

  /** @param {Function} callback */
  isPaired(callback) {
    return this.#paired.has(callback);
  }

  /** @param {any} handle */
  callbackOf(handle) {
    return taskOf.get(handle)?.callback;
  }

  /** @param {unknown} value */
  titleOf(value) {
    return value instanceof Task ? value.title : undefined;
  }

  /** @param {any} value */
  isService(value) {
    const { Rewind } = this.internals.core;
    return (
      (Rewind && value instanceof Rewind) ||
      Object.getOwnPropertyDescriptor(value, "handle")?.value?.shared?.native !== undefined
    );
  }

  /**
   * Returns a player's current client if `value` is its client from before a reconnection, which the game may still
   * hold.
   *
   * @param {any} value
   */
  currentOf(value) {
    return this.seats.currentOf(value);
  }

  /** @param {Function} Class */
  numberOfClass(Class) {
    return this.shape().numbers.get(Class);
  }

  /** @param {number} old @param {import("../../graph/serialize/missing-code.cjs").Losses} losses */
  classOfNumber(old, losses) {
    return this.schemaChanges?.classOf(old, losses);
  }

  /**
   * Defers `work` until the restored state is assigned to the room. `restore` may read the save twice; with `isLast`,
   * `work` runs only in the final pass.
   *
   * @param {() => void} work
   */
  whenAttached(work, isLast = false) {
    this.#whenAttached.push({ work, isLast });
  }

  /**
   * Returns the task to restore a saved task into: the matching one from `onCreate`, or else a new one. `needsTwin`
   * marks a handler with a validator, which is not saved and so must come from `onCreate`.
   *
   * @param {string} type
   * @param {string | undefined} key
   * @param {any[]} settings
   * @param {boolean} needsTwin
   */
  taskFor(type, key, settings, needsTwin) {
    const twin = this.#born.get(key ?? "");
    // Within one release, a different period may be random, so the saved one wins. Across releases, the change is taken
    // as intended.
    const isSame =
      !["timer", "loop"].includes(type) || this.isOtherRelease || String(twin?.settings) === String(settings);
    if (twin?.isActive && isSame && (type !== "listener" || twin.settings[1] === settings[1])) return twin;
    if (needsTwin && !this.gone.has(key ?? "")) throw new Error(`onCreate sets no handler for '${settings[0]}' here`);
    return Object.assign(this.activity.start(type, settings, undefined), { key });
  }

  #tasks() {
    const { activity } = this;
    const tasks = activity.active().filter((task) => !task.isFixed);
    // Whether a timer of Node.js is saved depends on what it has captured.
    const timers = tasks.filter(({ type }) => type === "timer").map(({ callback }) => callback);
    if (timers.length > 1) inspectAll(timers, this.classes);
    return tasks.filter((task) => task.sleepMs === undefined && activity.concerns(task));
  }

  /**
   * Returns the entries of module-level maps and objects whose key is this room's id or a player's session id.
   *
   * @returns {Array<{ name: string, registry: any, key: string, value: unknown }>}
   */
  #entries() {
    const { program, outside } = this.classes;
    if (outside.registries.size === 0) return [];
    const keys = [this.self.roomId, ...this.seats.all.keys()];
    return [...outside.registries].flatMap(([registry, first]) => {
      const name = String(program.names.get(registry));
      const found = keys.filter(
        (key) => !first.has(key) && (registry instanceof Map ? registry.has(key) : Object.hasOwn(registry, key)),
      );
      for (const key of found) outside.noteEntry(registry, key);
      if (this.leaveOut.has(name) || this.leaveOut.has(name.split(".")[0])) return [];
      return found.map((key) => ({
        name: `entry ${key} of ${name}`,
        registry,
        key,
        value: registry instanceof Map ? registry.get(key) : registry[key],
      }));
    });
  }

  #updateAnchors() {
    const { self } = this;
    const left = [...this.leaveOut]
      .filter((name) => !this.classes.program.names.has(Reflect.get(self, name)))
      .map((name) => /** @type {[string, any]} */ ([`this.${name}`, Reflect.get(self, name)]));
    this.anchors = new Map([...left, ...this.internals.belongingsOf(self), ["cancel", cancelTask]]);
  }

  /** @returns {Array<[string, any]>} */
  #roots(tasks = this.#tasks()) {
    const { self } = this;
    this.#updateAnchors();
    this.attached = this.internals.trees.all(self.state);
    let count = 0;
    return /** @type {Array<[string, any]>} */ ([
      ["this.state", self.state],
      ["this", self],
      ...tasks.map((task) => [task.key ?? `${task.type} ${count++}`, task]),
      ...[...this.seats.all].map(([sessionId, { client }]) => [`clients.get(${sessionId})`, client]),
      ...this.#entries().map(({ name, value }) => [name, value]),
    ]);
  }

  /**
   * Records the objects and tasks that `onCreate` has created, so that saved ones can be matched to them.
   *
   * @param {SavedContents} [saved] the save that will be restored
   */
  noteOrigin(saved) {
    const { classes } = this;
    const tasks = this.#tasks();
    this.isOtherRelease = saved !== undefined && isOtherRelease(...comparable(classes, saved.graph));
    this.#births = birthsOf(tasks, classes, this.self);
    const pairs = saved ? this.#pair(tasks, saved) : new Map();
    this.#births.forEach((birth, at) => {
      const { key } = birth;
      // Objects are matched by their path, which starts with the task's key. So a matched task takes the saved key, and
      // an unmatched one must not collide with any saved key.
      birth.key = pairs.get(birth)?.key ?? (saved?.born.includes(key) ? `${key} of ${classes.program.digest}` : key);
      if (birth.key !== key) birth.order = key;
      tasks[at].key = birth.key;
      if (pairs.has(birth)) this.#paired.add(tasks[at].callback);
    });
    this.#born = new Map(tasks.map((task) => [String(task.key), task]));
    this.#rewound = this.internals.rewoundCount(this.self) ?? 0;
    this.size.begin(true);
    const first = this.#writeFirst();
    if (saved?.leftOut.length) {
      // Until `restore` ends, also leave out what the save did. Those fields would otherwise look deleted.
      this.leaveOut = new Set([...this.leaveOut, ...saved.leftOut]);
      this.#updateAnchors();
    }
    this.endCreation();
    const hashes = first.isTooLarge ? new Map() : withoutVarying(this.#hashData(), classes);
    this.#firsts = [...hashes.values()];
    // The restore replaces what was measured.
    if (saved) this.size.reset();
    if (saved) this.#hashes = hashes;
    else this.#origin.twins.clear();
  }

  /** Returns the hashes of the room's fields, and of the variables that its handlers and timers have captured. */
  #hashData() {
    const { self, classes } = this;
    const variables = this.#tasks()
      .filter(({ key, callback }) => key && typeof callback === "function" && !boundOf(callback))
      .flatMap(({ callback }) =>
        classes.program.names.has(callback) ? [] : classes.closures.describe(callback).variables,
      )
      .filter(({ value }) => value !== self && value !== self.state)
      .map(({ name, value }) => /** @type {[string, any]} */ ([name, value]));
    const roots = [["this", self], ["this.state", self.state], ...new Map(variables)];
    try {
      return hashesOf({ classes, host: this, origin: this.#origin }, /** @type {Array<[string, any]>} */ (roots));
    } catch {
      // The room holds something that cannot be read, which its save reports.
      return new Map();
    }
  }

  /** Warns of saved data that hides what `onCreate` makes now. @param {string[]} firsts those of the save */
  #reportStale(firsts) {
    const { paths, unchanged } = findStale(firsts, this.#hashes, () => this.#hashData());
    this.#firsts = unchanged;
    this.#hashes = new Map();
    // The same release makes other data mostly by chance, but a singleton would keep old data for good.
    if (paths.length === 0 || !(this.isOtherRelease || this.plan.isSingleton)) return;
    const more = paths.length > STALE_SHOWN_MAX ? ` and ${paths.length - STALE_SHOWN_MAX} more` : "";
    warnOnce(
      "QUORATE_STALE_ROOM_DATA",
      `a room '${this.self.roomName}' keeps its saved ${paths.slice(0, STALE_SHOWN_MAX).join(", ")}${more}, although play has not changed that, and onCreate now makes it differently. If it is random, or the match relies on it, do nothing. To get the new value of loaded data, name the room's field that holds it in 'leaveOut'`,
    );
  }

  /**
   * Returns a map from this process' `onCreate` tasks to the matching saved ones.
   *
   * @param {Task[]} tasks
   * @param {SavedContents} saved
   * @returns {Map<Birth, Birth | undefined>}
   */
  #pair(tasks, saved) {
    const { births } = saved;
    const [classes, graph] = comparable(this.classes, saved.graph);
    if (!this.isOtherRelease || !graph.code) {
      const byOrder = new Map(births.map((birth) => [birth.order ?? birth.key, birth]));
      return new Map(
        this.#births.filter(({ key }) => byOrder.has(key)).map((birth) => [birth, byOrder.get(birth.key)]),
      );
    }
    const active = new Set(graph.roots.map(([name]) => name));
    const { pairs, gone, doubts } = pairBirths(
      { births, active, facts: Facts.unpack(graph.code.facts) },
      { births: this.#births, tasks, classes },
    );
    this.gone = gone;
    this.#doubts = doubts;
    return pairs;
  }

  #beginWrite() {
    const roots = this.#roots();
    const writer = new Writer(this.classes, this.#origin, this);
    this.size.watch(writer);
    for (const { registry } of this.#entries()) writer.nameOf(registry);
    return { roots, writer };
  }

  /** Writes the room as `onCreate` has made it, which records the origin of its objects. Returns the writer. */
  #writeFirst() {
    return this.classes.closures.atOnce(() => {
      const { roots, writer } = this.#beginWrite();
      writer.writeFirst(roots);
      return writer;
    });
  }

  /**
   * Serializes the room as `SavedContents`. There are no bytes if the writer has an obstacle.
   *
   * @param {boolean} isDirect whether to write the bytes without V8's serializer, if the room's data allows that
   * @returns {{ bytes?: Buffer, graph: Graph, writer: Writer }}
   */
  save(isDirect = canEncode()) {
    const { roots, writer } = this.#beginWrite();
    const born = [...this.#born.keys()];
    const others = { born, births: this.#births, leftOut: [...this.leaveOut], firsts: this.#firsts };
    if (isDirect) {
      keepWarm(this.classes);
      const { graph, bytes } = writer.encode(roots, others);
      // The general writer goes on after an obstacle, and so finds all of them.
      return bytes || writer.isTooLarge || writer.isObstaclePending ? { bytes, graph, writer } : this.save(false);
    }
    const graph = writer.write(roots);
    return { bytes: writer.obstacle ? undefined : serialize({ graph, ...others }), graph, writer };
  }

  /**
   * Notes all that `save` has read.
   *
   * @param {import("../../graph/serialize/baseline.cjs").Baseline} baseline
   * @param {import("../../graph/serialize/baseline.cjs").Written} written
   */
  scan(baseline, written) {
    const { state } = this.self;
    this.attached = this.internals.trees.all(state);
    baseline.note(state);
    for (const task of this.#tasks()) {
      baseline.note(task.key);
      baseline.note(task);
    }
    for (const { client } of this.seats.all.values()) baseline.note(client);
    for (const { name, value } of this.#entries()) {
      baseline.note(name);
      baseline.note(value);
    }
    scanObjects(baseline, written);
  }

  /**
   * Returns a message for each way in which a move would lose something outside the graph: a rewind attachment, a
   * library's or service's timer, module-level data, or a seat.
   *
   * @param {any[]} objects all objects in the save
   * @param {boolean} isUnchanged whether a scan has found the saved fields as they were
   */
  obstaclesBeside(objects, isUnchanged = false) {
    const { activity, internals } = this;
    if (!isUnchanged || this.#lastRewound !== undefined || this.leaveOut.size > 0)
      this.#lastRewound = internals.rewoundCount(this.self);
    const ofServices = activity
      .active()
      .filter((task) => task.type === "timer" && task.sleepMs === undefined && !activity.concerns(task));
    // The values through which a timer could act on the room. Most plain objects are left out, because a service may
    // keep one for its own purposes, such as a row to write.
    const partsOf = () =>
      new Set([
        this.self.roomId,
        ...this.#entries().map(({ value }) => value),
        ...objects.filter(
          (value) => this.classes.program.isRoomData(value) || this.classes.infoOf(value).kind.name === "client",
        ),
      ]);
    const ofModules = this.moduleChanges?.obstacle(objects, this.self, this.status.isAboutToMove);
    this.hasChangedModules = ofModules !== undefined;
    return [
      (this.#lastRewound ?? 0) > this.#rewound &&
        "its rewind was attached to something after onCreate. Call attachAll there",
      activity.foreignTimers.obstacle(this, ofServices, partsOf),
      ofModules,
      this.seats.obstacle,
    ].filter((text) => typeof text === "string");
  }

  /**
   * Restores a save into the room.
   *
   * @param {SavedContents} saved
   * @param {{ shape: string, nextId: number, gap: number, idleMs: number }} state
   * @param {(() => Promise<void>) | undefined} replay runs hooks again, whose effects on the room are then undone
   */
  async restore({ graph, born, firsts }, { shape, nextId, gap, idleMs }, replay) {
    const { self } = this;
    const [{ facts }, { code }] = comparable(this.classes, graph);
    const schemaChanges = new SchemaChanges(this.shape(), shape, facts, code?.facts);
    [this.gap, this.idleMs, this.schemaChanges] = [gap, idleMs, schemaChanges];
    const reader = new Reader(this.classes, this.#origin, this, {
      ...graph,
      roots: graph.roots.filter(([name]) => !this.gone.has(name)),
    });
    const read = (/** @type {boolean} */ isFinal) => {
      const roots = reader.read();
      const kept = new Set(roots.values());
      for (const task of this.#tasks().filter((one) => !kept.has(one))) {
        // A save has no tasks of a package that its writer took for a library.
        const isAdded =
          (this.isOtherRelease || reader.classes !== this.classes) && task.key && !born.includes(task.key);
        if (isAdded)
          [task.callback, ...task.args] = [task.callback, ...task.args].map((part) =>
            reader.additions.substitute(part),
          );
        else task.cancel();
      }
      reader.finish();
      if (roots.get("this.state")) self.state = roots.get("this.state");
      if (self.state instanceof this.internals.schema.Schema) this.internals.trees.setNextId(self.state, nextId + gap);
      for (const { work, isLast } of this.#whenAttached.splice(0)) if (isFinal || !isLast) work();
      for (const [name, value] of roots) {
        const [, key, registry] = ENTRY.exec(name) ?? [];
        if (!registry) continue;
        const container = /** @type {object} */ (reader.require(registry));
        register(container, key, value);
        // Until this room opens, the save of another would take the entry for data that no room carries.
        this.classes.outside.noteEntry(container, key);
      }
      return roots;
    };
    let roots;
    try {
      roots = read(!replay);
    } catch (cause) {
      // A placeholder may have caused the error.
      if (reader.losses.all.length === 0) throw cause;
      const known = [...reader.losses.all, ...schemaChanges.differences, ...this.#doubts];
      throw new Misfit(known, "Keep that in the release, or let its match finish", { cause });
    }
    // A room with hooks leaves out what they carry, but they have no part in this save.
    if (this.hasCacheHooks && reader.skippedFields.length > 0)
      throw new Error(
        `it was saved without onCacheRoom, and the next release would lose its field '${reader.skippedFields[0].name}'. Add the hooks in one release, and 'leaveOut' in the next`,
      );
    if (schemaChanges.differences.length > 0) schemaChanges.dropObsolete(this.holdings);
    const ofData = misfits(reader, roots, this.seats.all.size > 0).map(asTimerIfOfTasks);
    const found = [...schemaChanges.differences, ...ofData, ...this.#doubts];
    refuseMisfit(found, this.plan);
    if (replay) await replay().then(() => read(true));
    if (found.length > 0) await this.#migrate(reader, schemaChanges, found);
    this.schemaChanges = undefined;
    this.#reportStale(firsts);
    this.leaveOut = this.plan.leaveOut;
    this.#paired.clear();
    this.#origin.twins.clear();
  }

  /**
   * Has the game's `migrate` fix the room. Throws if it leaves a placeholder, or cannot have noticed what the restore
   * drops.
   *
   * @param {Reader} reader
   * @param {SchemaChanges} schemaChanges
   * @param {Difference[]} found
   */
  async #migrate(reader, schemaChanges, found) {
    // A task whose callback is lost cannot go on, so `migrate` starts it again if the game needs it.
    const lost = this.#tasks().filter(({ callback }) => reader.losses.has(callback));
    for (const task of lost) task.cancel();
    schemaChanges.watch();
    await migrate(this.activity, this.plan, reader, found);
    // It may have been written for an earlier release.
    const isBlind = Number(this.plan.migrate?.length) < 3;
    if (isBlind && (lost.length > 0 || (schemaChanges.differences.length > 0 && !schemaChanges.isRead)))
      throw new Misfit(found, "'migrate' must take its third parameter, 'differences', and handle these");
    schemaChanges.finish((ref, key) => this.classes.infoOf(ref).written.has(key));
    const left = reader.losses.heldIn(this.holdings);
    if (left.length > 0) throw new Misfit(left, "'migrate' has not replaced that");
  }

  /** An index of all values that the room holds now. */
  get holdings() {
    return new Holdings({ classes: this.classes, host: this, origin: this.#origin }, new Map(this.#roots()));
  }

  /** Returns a function that puts the room's present entries back into the module-level maps. */
  keepEntries() {
    const entries = this.#entries();
    return () => entries.forEach(({ registry, key, value }) => register(registry, key, value));
  }

  /** Removes this room's entries from module-level maps, as its `onLeave` and `onDispose` would have done. */
  unregister() {
    for (const { registry, key } of this.#entries()) {
      if (registry instanceof Map) registry.delete(key);
      else Reflect.deleteProperty(registry, key);
    }
  }

  /** Returns the paths at which a restored copy differs. @param {Contents} copy */
  differences(copy) {
    // A room with `onCacheRoom` or `onRestoreRoom` restarts its timers itself, so they are not compared.
    const [before, after] = [this, copy].map((host) => ({
      roots: host.#roots(this.hasCacheHooks ? [] : undefined),
      host,
    }));
    const isSkipped = (/** @type {any} */ value) =>
      this.#origin.services.has(value) || (this.hasCacheHooks && taskOf.has(value));
    return differences(this.classes, before, after, isSkipped);
  }
}

exports.Contents = Contents;
