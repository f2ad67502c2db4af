// Writes the messages that turn a returning client's copy of the state into the current one, with as few callbacks as
// the stock decoder allows. `client-copies.cjs` says what the client is known to have.
//
// An object whose old entries are known gets the exact difference. Any other gets operations that are right whatever
// the client has. Those rely on these properties of the JavaScript decoder:
// - It fires nothing for writing the value that is already there, or for deleting an unused index.
// - It copies a collection whenever the field is sent, so that fires the field's listeners.
// - It forgets a removed object and its listeners only at the end of a message. An element that must be removed and
//   added again therefore takes two messages.
//
// `docs/rooms/special-cases.md` says what a game must tolerate. An object of unknown contents causes these extra
// callbacks, where 0.17 and 0.18 are versions of Colyseus. To *refill* a collection fires `onRemove` and `onAdd` for
// every element. The objects of a refilled set are new instances, and so are any others that hold collections.
// - A schema object with collections fires `onChange`, and `listen` on each field that may hold another collection.
// - A map fires `onRemove` and `onAdd` for a changed primitive. 0.17 refills it beyond `SWEEP_MAX` or `BUDGET`.
// - In an array of up to `MATCHED_MAX` objects, or one that a view filters, a callback may get another element's index.
//   0.17 also fires `onStateChange` and the owner's callbacks once for each element, and may replace the elements on
//   one side of a stale one. Beyond `ROTATION_BUDGET`, it treats the array like any other, or refills a filtered one.
// - Any other array fires `onRemove` and `onAdd` for each position that differs, so an object that has moved gets a
//   second `onAdd`. If the room has reordered it meanwhile, 0.17 refills it, and 0.18 treats it like a short one.
// - 0.17 refills a set or a `CollectionSchema`, also a known one that has both gained and lost an element.
//
// Between the messages of a repair, `onStateChange` may see a collection with stale or missing elements. Colyseus fires
// no `onRemove` for the objects of a collection that is replaced or hidden as a whole, and drops its listeners, also
// when a crash undoes such a change. A repair has taken 5 to 13 times the CPU time of a full state, and with 0.17 up to
// 29 times the bytes.
"use strict";

const {
  ADD,
  ADD_BY_ID,
  CLEAR,
  DELETE,
  DELETE_BY_ID,
  REPLACE,
  REVERSE,
  SWITCH_TO_STRUCTURE,
  Patch,
} = require("../../internals/colyseus/patches.cjs");
const { UNORDERED, areEqual, withId } = require("./client-view.cjs");
const { UNSEEN_MAX } = require("../../internals/colyseus/schema.cjs");

/** Replaces a value with `onRemove` and `onAdd`, unless it is the same. */
const EXCHANGE = DELETE | ADD;
/** Writes to an array with `onAdd`. Unlike `ADD`, it never shifts the other elements. */
const OVERWRITE = 160;
/** Deletes an element of an array, and fires nothing if it has the given value. */
const RELEASE = DELETE | 1;
/** The longest unknown array whose objects are matched by identity. Longer ones are usually compared by position. */
const MATCHED_MAX = 16;
/** How many operations one client may be sent for rotations. */
const ROTATION_BUDGET = 20_000;
/** A 0.17 map of unknown contents is cleared if it has this many unused indexes. */
const SWEEP_MAX = 65_536;
/** How many operations one client may be sent for the unused indexes of 0.17 maps and sets. */
const BUDGET = 200_000;
/** The least result of `#unseenOf`. */
const UNSEEN_MIN = 64;
/** The highest id of the temporary objects of `#renumber`. */
const SCRATCH_ID = 2 ** 31 - 1;
/** What `#putDuplicates` adds to each id. */
const DUPLICATE_OFFSET = 2 ** 31;

/** @typedef {import("./client-view.cjs").Entry} Entry */
/** @typedef {import("./client-view.cjs").Picture} Picture */
/**
 * What a client had when its connection ended.
 *
 * @typedef {object} Known
 * @property {Picture} picture what it has if it received every patch
 * @property {Set<number>} unsure the objects that changed in patches which it may have missed
 * @property {Set<number>} unsettled the objects that got a place, or changed in a view, in those patches
 * @property {Set<number>} revealed the objects that its view may have shown since. A full state may have listed them as
 *   empty before, but patches have not, so it may lack them.
 * @property {Map<number, number[]>} confined for each unsure array, objects that it has either there or nowhere
 * @property {number} nextId it has seen no object with this id or a higher one
 * @property {Map<number, number>} counters the next index of each set
 */
/**
 * What a visit may assume about an object and its children: what `Known` says, that the client lacks them, or nothing.
 *
 * @typedef {"known" | "absent" | "nothing"} Assumption
 */

class CatchUp {
  /** Known removals go first, so that an object that has changed its place fires `onRemove` before `onAdd`. */
  #removals;
  #patch;
  /** The objects that the current message has visited. @type {Set<number>} */
  #visited = new Set();
  /** The objects that any message has visited. @type {Set<number>} */
  #seen = new Set();
  /** How many more messages each rotating array needs. @type {Map<number, number>} */
  #rotating = new Map();
  /** The collections that get their real elements in the last patch. @type {Set<number>} */
  #cleared = new Set();
  /** Whether a 0.18 client is to remove stale elements itself. */
  #needsPruning = false;
  /** The object and field that hold each collection. @type {Map<number, [number, Entry]>} */
  #holders = new Map();
  /** The 0.18 arrays that are pruned by identity, and sorted afterwards. @type {Set<number>} */
  #unsorted = new Set();
  /** How many objects of each class the client is to have. @type {Map<unknown, number>} */
  #instances = new Map();
  #budget = BUDGET;
  #rotationBudget = ROTATION_BUDGET;
  #scratchId = SCRATCH_ID;

  /**
   * @param {import("../../internals/colyseus/schema.cjs").Trees} trees
   * @param {any} state
   * @param {Picture} picture what the client is to have
   * @param {Known | undefined} known undefined if it may even be ahead of the room, as after a crash
   * @param {(ref: any) => number[]} optionalFields returns the fields to unset in the client if `picture` lacks them
   */
  constructor(trees, state, picture, known, optionalFields) {
    this.trees = trees;
    this.objects = trees.all(state);
    this.picture = picture;
    this.known = known;
    this.optionalFields = optionalFields;
    this.#removals = new Patch(trees);
    this.#patch = new Patch(trees);
    for (const id of picture.keys()) {
      const Class = this.objects[id]?.ref.constructor;
      this.#instances.set(Class, (this.#instances.get(Class) ?? 0) + 1);
    }
  }

  /**
   * Returns the patches for a JavaScript client that has kept its state. `pruning` must follow them as a full state,
   * unless it is empty. It lists the elements of all collections, and a 0.18 client then removes any others.
   * `sorting` is a last patch, which may be empty too.
   */
  messages() {
    const patches = [this.#message([0], "known")];
    while (this.#rotating.size > 0) patches.push(this.#message([...this.#rotating.keys()], "nothing"));
    const cleared = [...this.#cleared];
    this.#cleared.clear();
    for (const id of cleared) {
      this.#seen.delete(id);
      this.#removals.mark(id, CLEAR);
    }
    if (cleared.length > 0) patches.push(this.#message(cleared, "absent"));
    if (this.#needsPruning)
      for (const id of this.#seen) if (!(this.objects[id].ref instanceof this.trees.schema.Schema)) this.#list(id);
    const pruning = this.#patch.take();
    for (const id of this.#unsorted) this.#order(this.#patch, id, this.#entriesOf(id));
    return { patches, pruning, sorting: this.#patch.take() };
  }

  /** Returns one full state, for a client that may be empty or have the decoder of another language. */
  fullState() {
    const { Schema, CollectionSchema } = this.trees.schema;
    for (const [id, entries] of this.picture) {
      const ref = this.objects[id]?.ref;
      const old = this.#oldOf(id);
      if (ref instanceof Schema) {
        this.#unset(id, old);
        for (const { index, value } of entries) this.#patch.field(id, ADD, index, value);
        continue;
      }
      const isSame = old && areEqual(old, entries) && !(ref instanceof CollectionSchema);
      if (!isSame && this.trees.line === "0.17") this.#patch.mark(id, CLEAR);
      this.#list(id);
    }
    return this.#patch.take();
  }

  /** @param {number[]} ids @param {Assumption} assumption */
  #message(ids, assumption) {
    this.#visited.clear();
    for (const id of ids) this.#visit(id, assumption);
    return Buffer.concat([this.#removals.take(), this.#patch.take()]);
  }

  /** @param {number} id */
  #entriesOf(id) {
    return /** @type {Entry[]} */ (this.picture.get(id));
  }

  /** Returns the entries that the client has in an object, if they are certain. @param {number} id */
  #oldOf(id) {
    const { known } = this;
    if (!known || known.unsure.has(id)) return undefined;
    return known.picture.get(id) ?? (id >= known.nextId || known.unsure.size === 0 ? [] : undefined);
  }

  /** Takes operations from the budget, and returns whether it had enough. @param {number} count */
  #afford(count) {
    if (count > this.#budget) return false;
    this.#budget -= count;
    return true;
  }

  /** @param {number} id @param {Assumption} assumption */
  #visit(id, assumption) {
    const ref = this.objects[id]?.ref;
    const isFirst = !this.#seen.has(id);
    if (!ref || this.trees.isStream(ref)) return;
    if (this.#visited.has(id) || this.#cleared.has(id) || (assumption === "absent" && !isFirst)) return;
    this.#visited.add(id);
    this.#seen.add(id);
    const { Schema, ArraySchema, MapSchema } = this.trees.schema;
    const old = assumption === "known" ? this.#oldOf(id) : assumption === "absent" ? [] : undefined;
    if (ref instanceof Schema) this.#updateFields(id, old, assumption, isFirst);
    else if (ref instanceof ArraySchema) old ? this.#diffArray(id, old) : this.#forceArray(id, isFirst);
    else if (ref instanceof MapSchema) old ? this.#diffMap(id, old) : this.#forceMap(id, isFirst);
    else this.#updateSet(id, old, assumption, isFirst);
    if (this.#rotating.has(id)) this.#rotate(id, isFirst);
    else if (!this.#cleared.has(id)) this.#visitChildren(id, assumption);
  }

  /** @param {number} id @param {Assumption} assumption */
  #visitChildren(id, assumption) {
    for (const { child } of this.#entriesOf(id)) if (child !== undefined) this.#visit(child, assumption);
  }

  /** Writes every element of a collection. @param {number} id @param {number} code */
  #putAll(id, code) {
    const isArray = this.objects[id]?.ref instanceof this.trees.schema.ArraySchema;
    for (const [at, { index, key, value }] of this.#entriesOf(id).entries())
      this.#patch.element(id, code, isArray ? at : index, key + value);
  }

  /** Writes a collection as a full state does. @param {number} id */
  #list(id) {
    if (this.#unsorted.has(id) || this.#entriesOf(id)[0]?.index === UNORDERED) this.#addMissing(id);
    else this.#putAll(id, ADD);
  }

  /** Clears and refills a collection in one message, so that the client keeps its objects. @param {number} id */
  #refill(id) {
    this.#patch.mark(id, CLEAR);
    this.#putAll(id, ADD);
  }

  /**
   * The last resort for a 0.17 map or array. Objects with collections cannot be kept: the listeners that the game
   * attaches to those in the second `onAdd` would never hear of their elements.
   *
   * @param {number} id
   */
  #resend(id) {
    const [, ...descendants] = this.#subtreeOf(id);
    if (descendants.every((one) => this.objects[one]?.ref instanceof this.trees.schema.Schema)) this.#refill(id);
    else this.#rebuild(id);
  }

  /**
   * Gives a 0.17 collection new objects. Those that the client may have return only in the last patch. Duplicates take
   * their places until then, because the game's `onStateChange` sees each message, and may rely on its elements.
   *
   * @param {number} id
   */
  #rebuild(id) {
    const nextId = this.known?.nextId ?? Infinity;
    this.#patch.mark(id, CLEAR);
    if (this.#entriesOf(id).some(({ child }) => child !== undefined && child < nextId)) {
      this.#cleared.add(id);
      this.#putDuplicates(id);
    } else if (this.trees.isSet(this.objects[id].ref)) {
      this.#renumber(id);
    } else {
      this.#putAll(id, ADD);
    }
  }

  /** Fills a collection with deep copies of its elements, which have ids of their own. @param {number} collection */
  #putDuplicates(collection) {
    const ids = new Set([collection]);
    for (const id of ids) {
      const target = id === collection ? id : id + DUPLICATE_OFFSET;
      const isSchema = this.objects[id]?.ref instanceof this.trees.schema.Schema;
      for (const [at, { index, key, value, child }] of this.#entriesOf(id).entries()) {
        const copy = child === undefined ? value : withId(this.trees, value, child + DUPLICATE_OFFSET);
        if (isSchema) this.#patch.field(target, ADD, index, copy);
        else this.#patch.element(target, ADD, index === UNORDERED ? at : index, key + copy);
        if (child !== undefined) ids.add(child);
      }
    }
  }

  /** @param {number} id @param {Entry[] | undefined} old */
  #unset(id, old) {
    const stale = new Set(old ? [] : this.optionalFields(this.objects[id].ref));
    for (const { index } of old ?? this.known?.picture.get(id) ?? []) stale.add(index);
    for (const { index } of this.#entriesOf(id)) stale.delete(index);
    for (const index of stale) this.#patch.field(id, DELETE, index);
  }

  /** @param {number} id @param {Entry[] | undefined} old @param {Assumption} assumption @param {boolean} isFirst */
  #updateFields(id, old, assumption, isFirst) {
    this.#unset(id, old);
    const pictured = this.known?.picture;
    for (const entry of this.#entriesOf(id)) {
      const { index, value, child } = entry;
      const before = (old ?? pictured?.get(id))?.find((other) => other.index === index);
      const isCollection = child !== undefined && !(this.objects[child]?.ref instanceof this.trees.schema.Schema);
      if (isCollection) this.#holders.set(child, [id, entry]);
      const isSettled =
        isCollection && assumption === "known" && ![id, child].some((one) => this.known?.unsettled.has(one));
      if ((old || isSettled) && before?.value === value && !this.known?.revealed.has(Number(child))) continue;
      // The decoder would give a collection that it already has the elements of the one that it replaces.
      if (isCollection && isFirst && before && before.child !== child && pictured?.has(child))
        this.#patch.field(id, DELETE, index);
      const canExchange = child !== undefined && (EXCHANGE | index) !== SWITCH_TO_STRUCTURE;
      this.#patch.field(id, canExchange ? EXCHANGE : ADD, index, value);
    }
  }

  /** @param {number} id @param {Entry[]} old */
  #diffMap(id, old) {
    const entries = new Map(this.#entriesOf(id).map((entry) => [entry.key, entry]));
    for (const { index, key, value, child } of old) {
      const now = entries.get(key);
      // With 0.17, a key has another index only if the game has deleted it. `#forceMap` relies on the old one being gone.
      if (!now || (now.index !== index && this.trees.line === "0.17")) this.#removals.element(id, DELETE, index);
      else if (now.value !== value && child === undefined) this.#patch.element(id, REPLACE, index, now.value);
      if (now?.index === index && (now.value === value || child === undefined)) entries.delete(key);
    }
    for (const { index, key, value } of entries.values()) this.#patch.element(id, EXCHANGE, index, key + value);
  }

  /**
   * Makes a map of unknown contents right. With 0.17, an index never gets another key (see `Trees.keepMapIndexes`), so
   * the stale elements are those at the unused indexes.
   *
   * @param {number} id @param {boolean} isFirst
   */
  #forceMap(id, isFirst) {
    const entries = this.#entriesOf(id);
    if (entries.length === 0) return this.#refill(id);
    if (isFirst && this.trees.line === "0.17") {
      const unseen = this.#unseenOf(id);
      const ranges = this.trees.indexRanges(this.objects[id].ref, unseen, UNSEEN_MIN);
      const unused = ranges.reduce((sum, [from, to]) => sum + to - from, -entries.length);
      if (unused >= SWEEP_MAX || !this.#afford(Math.max(0, unused - unseen))) return this.#resend(id);
      const used = new Set(entries.map(({ index }) => index));
      for (const [from, to] of ranges)
        for (let index = from; index < to; index++) if (!used.has(index)) this.#patch.element(id, DELETE, index);
    } else if (isFirst) {
      this.#needsPruning = true;
    }
    this.#putAll(id, EXCHANGE);
  }

  /** @param {number} id @param {Entry[]} old */
  #diffArray(id, old) {
    const entries = this.#entriesOf(id);
    if (areEqual(old, entries)) return;
    if ((old[0] ?? entries[0]).child === undefined) return this.#diffPrimitives(id, old);
    if (old[0]?.index === UNORDERED) this.#order(this.#removals, id, old);
    const wanted = new Tally(entries);
    const kept = old.filter((entry, at) => wanted.take(entry) || void this.#removals.element(id, DELETE, at));
    const moved = new Tally(kept.filter(({ child }, at) => child !== entries[at].child));
    for (const [at, entry] of entries.entries()) {
      if (entry.child === kept[at]?.child) continue;
      if (moved.take(entry)) this.#patch.element(id, REPLACE, at, Number(entry.child));
      else this.#patch.element(id, OVERWRITE, at, entry.value);
    }
  }

  /**
   * Primitives have no identity, so this takes the shorter of two explanations: elements were removed and others
   * appended, or they were changed in place.
   *
   * @param {number} id @param {Entry[]} old
   */
  #diffPrimitives(id, old) {
    const entries = this.#entriesOf(id);
    const longer = old.length > entries.length ? old : entries;
    const changed = [...longer.keys()].filter((at) => old[at]?.value !== entries[at]?.value);
    /** @type {number[]} */
    const removed = [];
    for (const [at, { value }] of old.entries()) if (value !== entries[at - removed.length]?.value) removed.push(at);
    const appended = [...entries.keys()].slice(old.length - removed.length);
    const isShifted = removed.length + appended.length <= changed.length;
    for (const at of isShifted ? removed : changed.filter((at) => !entries[at])) this.#removals.element(id, DELETE, at);
    for (const at of isShifted ? appended : changed.filter((at) => entries[at]))
      this.#patch.element(id, EXCHANGE, at, entries[at].value);
  }

  /** Makes an array of unknown contents right, or starts its rotation. @param {number} id @param {boolean} isFirst */
  #forceArray(id, isFirst) {
    const entries = this.#entriesOf(id);
    const { length } = entries;
    if (!isFirst) return this.#rotating.has(id) ? undefined : this.#putAll(id, EXCHANGE);
    if (entries.every(({ child = 0 }) => child >= (this.known?.nextId ?? Infinity))) return this.#refill(id);
    const canPrune = this.trees.line !== "0.17";
    this.#needsPruning ||= canPrune;
    if (entries[0].child === undefined) {
      if (!canPrune) this.#trim(id, this.#surplusOf(id));
      return this.#putAll(id, EXCHANGE);
    }
    const isFiltered = entries[0].index === UNORDERED;
    const isDistinct = new Set(entries.map(({ child }) => child)).size === length;
    const isShort = length <= MATCHED_MAX;
    // Rising ids show that elements were only removed and appended, so closing the gaps puts the others in place.
    const isList = this.known && entries.every(({ child = 0 }, at) => child > (entries[at - 1]?.child ?? 0));
    const isOutOfPlace = isFiltered || (isDistinct && !isList && this.#hasShifted(id));
    if (canPrune && isDistinct && (isShort || isOutOfPlace)) {
      this.#deleteGone(id);
      if (!isFiltered) this.#unsorted.add(id);
      return this.#addMissing(id);
    }
    const cost = isFiltered || (isDistinct && isShort) ? length * this.#sizeOf(id) : Infinity;
    if (cost <= this.#rotationBudget) {
      this.#rotationBudget -= cost;
      this.#deleteGone(id);
      this.#rotating.set(id, length + 1);
    } else if (isOutOfPlace) {
      this.#resend(id);
    } else {
      if (isList) this.#deleteGone(id);
      this.#overwrite(id);
    }
  }

  /** Whether an object has changed its position in an array since the client left, or since a crash. @param {number} id */
  #hasShifted(id) {
    const before = this.known
      ? this.known.picture.get(id)?.map(({ child }) => child)
      : this.trees.recoveredIds(this.objects[id].ref);
    const positions = new Map(before?.map((child, at) => [child, at]));
    return this.#entriesOf(id).some(({ child }, at) => (positions.get(child) ?? at) !== at);
  }

  /**
   * Writes each position of an unknown array of objects. An element that a removal has shifted must lose its old position
   * before it gets its new one. So this goes backwards for a client that is behind, and otherwise forwards.
   *
   * @param {number} id
   */
  #overwrite(id) {
    const positions = [...this.#entriesOf(id).entries()];
    if (this.known || this.trees.line === "0.17") this.#trim(id, this.#surplusOf(id));
    if (this.known) positions.reverse();
    for (const [at, { value }] of positions) this.#patch.element(id, EXCHANGE, at, value);
  }

  /**
   * Returns how many elements a collection is assumed to have gained unseen, at most. Each costs an operation, so the
   * instances of a class share one allowance for each field.
   *
   * @param {number} id
   */
  #unseenOf(id) {
    const [holder] = this.#holders.get(id) ?? [0];
    const instances = Number(this.#instances.get(this.objects[holder].ref.constructor));
    return Math.max(UNSEEN_MIN, Math.ceil(UNSEEN_MAX / instances));
  }

  /** Returns by how many elements the client's array is assumed to be longer, at most. @param {number} id */
  #surplusOf(id) {
    return this.#unseenOf(id) + (this.known?.picture.get(id) ?? this.#entriesOf(id)).length;
  }

  /** Returns an object, followed by its descendants. @param {number} id */
  #subtreeOf(id) {
    const ids = new Set([id]);
    for (const one of ids) for (const { child } of this.#entriesOf(one)) if (child !== undefined) ids.add(child);
    return [...ids];
  }

  /** Counts the entries of an object and its descendants. @param {number} id */
  #sizeOf(id) {
    return this.#subtreeOf(id).reduce((size, one) => size + this.#entriesOf(one).length, 0);
  }

  /** Deletes up to `count` elements past the right length of an array. @param {number} id @param {number} count */
  #trim(id, count) {
    const { length } = this.#entriesOf(id);
    for (let at = length; at < length + count; at++) this.#patch.element(id, DELETE, at);
    this.#patch.endSection();
  }

  /** Appends the elements that the client's array lacks. @param {number} id */
  #addMissing(id) {
    for (const { child, value } of this.#entriesOf(id)) this.#patch.element(id, ADD_BY_ID, Number(child), value);
    this.#patch.endSection();
  }

  /** Sorts an array that has just these elements. @param {Patch} patch @param {number} id @param {Entry[]} entries */
  #order(patch, id, entries) {
    for (const [at, { child }] of entries.entries()) patch.element(id, REPLACE, at, Number(child));
    patch.endSection();
  }

  /** Deletes the elements that have left the state from an array, if the client has them. @param {number} id */
  #deleteGone(id) {
    // A 0.17 client does not forget an object that is deleted by its id, as those of a filtered array always are.
    const leaks = this.trees.line === "0.17";
    if (leaks && this.#entriesOf(id)[0].index === UNORDERED) return;
    const spare = UNSEEN_MAX + this.#surplusOf(id);
    for (const child of this.known?.confined.get(id) ?? []) {
      if (this.objects[child]) continue;
      if (leaks) for (const code of [REPLACE, RELEASE]) this.#patch.element(id, code, spare, child);
      this.#patch.element(id, DELETE_BY_ID, child);
      this.#patch.endSection();
    }
  }

  /**
   * Takes one step towards making an unknown 0.17 array right. No operation removes an element on the condition
   * that it is stale. So each step adds the missing elements at one end, and cuts the array to its length at the other.
   * That does nothing to an array without stale elements, and pushes any stale one out within one step per element.
   * The cut is where stale elements usually are: at the front if the client is behind, and otherwise at the back.
   *
   * @param {number} id @param {boolean} isFirst
   */
  #rotate(id, isFirst) {
    const entries = this.#entriesOf(id);
    if (!this.known) this.#patch.mark(id, REVERSE);
    this.#addMissing(id);
    this.#visitChildren(id, "nothing");
    this.#patch.mark(id, REVERSE);
    this.#trim(id, isFirst ? this.#surplusOf(id) + entries.length : entries.length);
    if (this.known) this.#patch.mark(id, REVERSE);
    const left = Number(this.#rotating.get(id)) - 1;
    if (left > 0) return void this.#rotating.set(id, left);
    this.#rotating.delete(id);
    this.#order(this.#patch, id, entries);
  }

  /** @param {number} id @param {Entry[] | undefined} old @param {Assumption} assumption @param {boolean} isFirst */
  #updateSet(id, old, assumption, isFirst) {
    const entries = this.#entriesOf(id);
    const isCounted = this.trees.line === "0.17";
    if (!old && !isCounted) {
      if (entries.length === 0) return this.#refill(id);
      if (isFirst) this.#needsPruning = true;
      return this.#putAll(id, ADD);
    }
    const [had, has] = [old ?? [], entries].map((all) => new Set(all.map(({ index }) => index)));
    const added = entries.filter(({ index }) => !had.has(index));
    const counter = (assumption === "known" && this.known?.counters.get(id)) || 0;
    const isInStep = !isCounted || counter + added.length === this.trees.nextIndex(this.objects[id].ref);
    if (isCounted && assumption === "absent") return this.#renumber(id);
    if (!old || !isInStep) return this.#rebuild(id);
    if (had.size > 0 && added.length === entries.length) this.#removals.mark(id, CLEAR);
    else for (const index of had) if (!has.has(index)) this.#removals.element(id, DELETE, index);
    for (const { index, value } of added) this.#patch.element(id, ADD, index, value);
  }

  /**
   * Fills an empty set of a 0.17 client. That decoder ignores the index of a new element and counts for itself, but
   * deletes by the server's index. So this builds the set under an id without listeners, where it can use up the unused
   * indexes unnoticed, and then gives it the real id.
   *
   * @param {number} id
   */
  #renumber(id) {
    const entries = this.#entriesOf(id);
    const { ref } = this.objects[id];
    const next = this.trees.nextIndex(ref);
    const [holder, field] = /** @type {[number, Entry]} */ (this.#holders.get(id));
    const values = new Map(entries.map(({ index, value }) => [index, value]));
    const filler = this.#fillerFor(this.trees.elementTypeOf(ref), new Set(values.values()));
    if (filler === undefined || !this.#afford(2 * next)) return this.#putAll(id, ADD);
    const scratch = this.#scratchId--;
    this.#patch.field(holder, EXCHANGE, field.index, scratch);
    // The old set fires `onAdd`, and is then discarded. No element is at the index `scratch`.
    for (const { value } of entries) this.#patch.element(id, ADD, scratch, value);
    for (let index = 0; index < next; index++) {
      this.#patch.element(scratch, ADD, index, values.get(index) ?? filler);
      if (!values.has(index)) this.#patch.element(scratch, DELETE, index);
    }
    this.#patch.field(holder, EXCHANGE, field.index, id);
  }

  /** Returns a value of a type that is not among `taken`, if any. @param {any} type @param {Set<string>} taken */
  #fillerFor(type, taken) {
    if (typeof type !== "string") return this.#scratchId--;
    for (let number = 0; number <= taken.size; number++) {
      /** @type {number[]} */
      const bytes = [];
      const value = type === "string" ? String(number) : type.startsWith("big") ? BigInt(number) : number;
      this.trees.schema.encode[type](bytes, value, { offset: 0 });
      const filler = Buffer.from(bytes).toString("latin1");
      if (!taken.has(filler)) return filler;
    }
    return undefined;
  }
}

/** Counts how often each object is in an array. */
class Tally {
  /** @type {Map<unknown, number>} */
  #counts = new Map();

  /** @param {Entry[]} entries */
  constructor(entries) {
    for (const { child } of entries) this.#counts.set(child, (this.#counts.get(child) ?? 0) + 1);
  }

  /** Removes one occurrence, and returns whether there was one. @param {Entry} entry */
  take({ child }) {
    const count = this.#counts.get(child) ?? 0;
    this.#counts.set(child, count - 1);
    return count > 0;
  }
}

exports.CatchUp = CatchUp;
