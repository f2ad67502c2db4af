// Serializes an object graph into a table of plain data, with one row per object, and reports what cannot be
// serialized. `reader.cjs` restores it.
//
// Primitives are stored as they are. A reference is `[row]`, or `[where, name]` for something that the restoring
// process has itself, such as a class.
//
// A save has the format of `v8.serialize`, and not a new format with tables, so that the previous release can read
// each save, also after a crash. For speed, `internals/node/v8-format.cjs` writes those bytes itself, and leaves a save to
// V8 only if it has unusual data. The price is knowledge of that format, which a check before the first save confirms,
// and some constant bytes for each object. These files also make a save faster:
//
// - `row-table.cjs` turns each row into bytes at once, and keeps an object in the same row from save to save.
// - `runs.cjs` reads consecutive objects with the same class and fields into a table, which one template then writes.
// - `internals/node/hidden-classes.cjs` spares the listing of an object's keys and attributes, if this save has checked
//   another object with the same hidden class.
// - `keep-warm.cjs` keeps the writer's optimized code alive through the garbage collections between saves.
// - `colyseus/save/read-ahead.cjs` inspects the closures of new timers before a periodic save.
//
// The writer keeps a rough count of its bytes. Before that exceeds both 256 KiB and twice the last save, `size.cjs`
// measures the room without copying it (see `colyseus/save/size-guard.cjs`).
//
// Invariant: the traversal is not recursive, and calls none of the game's getters.
"use strict";

const { types } = require("node:util");
const { canInspect, lackOfInspector } = require("../../internals/node/inspector.cjs");
const { inspectAll } = require("./functions.cjs");
const { OBJECT, ownKeys } = require("./kinds.cjs");
const { labelOf } = require("../analyze/origin.cjs");
const { PrivateFields } = require("./private-fields.cjs");
const { INHERITED } = require("./prototypes.cjs");
const { RowTable, Shared } = require("./row-table.cjs");
const { Run, nextModelAfter } = require("./runs.cjs");
const { isLogger, isService, isSingleton } = require("../reflect/services.cjs");
const { dataOf, hasIdentity, isRawJson, isStartOf } = require("../reflect/values.cjs");

const OBJECTS_MAX = 500_000;
/** The fewest bytes that V8 writes for a row and the first reference to it. */
const ROW_BYTES = 16;
/**
 * A new room that is too large may shrink, and then needs the labels of its other objects. So its first write goes on
 * for this many values, and skips the lists that are longer than `SPARE_LIST_MAX`.
 */
const SPARE_VALUES = 50_000;
const SPARE_LIST_MAX = 500;
const PATH_MAX = 12;
const OBSTACLES_MAX = 10;
/** The number of elements in a `Row` before the field values. */
const HEAD = 4;
const LEAVE_OUT =
  "If onCreate makes it anew, name its field in 'leaveOut'; else carry it with onCacheRoom and onRestoreRoom";

/**
 * The interface through which the writer and reader access the room. `Contents` implements it.
 *
 * @typedef {object} Host
 * @property {any} self the room
 * @property {Map<string, any>} anchors objects of which each copy of the room has its own, by name
 * @property {Set<string>} leaveOut fields of the room, and others as `Class.field`
 * @property {(handle: any) => Function | undefined} [callbackOf] returns the callback of a timer
 * @property {(value: any) => string | undefined} [titleOf] returns a readable name for an object, with which paths in
 *   messages start
 * @property {(value: any) => any} [currentOf] returns the object that has replaced `value`, such as a player's client
 *   after a reconnection
 * @property {(value: any) => boolean} [isService]
 * @property {boolean} [hasMigrate]
 * @property {(callback: Function) => boolean} [isPaired] returns whether a function belongs to a timer, handler or
 *   listener that was matched to a saved one
 * @property {(Class: Function) => number | undefined} [numberOfClass]
 * @property {(number: number, losses: import("./missing-code.cjs").Losses) => { Class: Function, added: string[] } | undefined} [classOfNumber]
 */
/** @typedef {import("../analyze/fields.cjs").SavedFields & { kind: string, where?: any[], tables?: number }} SavedClass */
/** @typedef {{ special?: any[][], hidden?: any[][], lock?: "freeze" | "seal" | "preventExtensions", isRecord?: boolean }} Extras */
/**
 * One saved object. `layout` indexes `Graph.layouts`, which has its class and field names. `label` is the hash of its
 * path after `onCreate`, or 0 if it was created later. `data` is the result of `Kind.write`.
 *
 * @typedef {[layout: number, label: number, data: any, extras: Extras | undefined, ...fields: any[]]} Row
 */
/**
 * A serialized object graph.
 *
 * @typedef {object} Graph
 * @property {string} release the digest of the game's functions
 * @property {import("./package-owners.cjs").Edition & { whole?: object }} [code]
 *   what another build needs to check the save. `whole` says that it covers the game's own packages too. Saves of
 *   quorate 0.4 have no `code`.
 * @property {Array<[string, number]>} ids
 * @property {SavedClass[]} classes
 * @property {Array<[number, string[]]>} layouts
 * @property {Row[]} rows
 * @property {Array<[string, any]>} roots
 */
/** @typedef {import("./classes.cjs").Info} Info */
/**
 * A trie from a sequence of field names to its index in `Graph.layouts`.
 *
 * @typedef {{ layout?: number, next: Map<string, Layouts> }} Layouts
 */
/** @typedef {Layouts & { info: Info, number: number, last?: number }} Seen A class in the save. `last` is the layout of its last row. */

const nothing = () => false;

/** @param {object} object @param {string[] | undefined} keys */
const hasAll = (object, keys) => keys?.every((key) => Object.hasOwn(object, key));

/** Returns what has closed an object. V8 overlooks the length of an array, and the elements of a view. @param {object} object */
function lockOf(object) {
  if (ArrayBuffer.isView(object) || !Object.isSealed(object)) return "preventExtensions";
  return Object.isFrozen(object) && !Object.getOwnPropertyDescriptor(object, "length")?.writable ? "freeze" : "seal";
}

/** @param {Host} host @param {any} object @param {Info} info @returns {(key: string | symbol) => boolean} */
function leftOutOf({ leaveOut, self }, object, { chain }) {
  if (leaveOut.size === 0 || (object !== self && chain.length === 0)) return nothing;
  return (key) =>
    typeof key === "string" &&
    ((object === self && leaveOut.has(key)) || chain.some(({ name }) => leaveOut.has(`${name}.${key}`)));
}

/**
 * Returns an object's `id`, `name` and `key` fields as a string. The reader uses it to check that `onCreate` has picked
 * the same shared object, such as a cached level.
 *
 * @param {object} value
 */
const identityOf = (value) =>
  String(dataOf(value).filter(([key, field]) => ["id", "name", "key"].includes(key) && !hasIdentity(field)));

class Writer {
  /** The object of each row. @type {any[]} */
  values = [];
  /** The functions among `values`. @type {Function[]} */
  functions = [];
  /** The unmodified module-level data that is saved by name, each with the key that holds it. @type {Array<[any, unknown]>} */
  constants = [];
  /** What cannot move, each with its path and a remedy. Like things have one entry. @type {Map<string, string>} */
  obstacles = new Map();
  /** Whether the first obstacle is a promise that may still be fulfilled. */
  isObstaclePending = false;
  /** Whether the check of `checkAbove` has refused the graph. */
  isTooLarge = false;
  /** @type {Array<[string, any]>} */
  roots = [];
  /** Roughly how many more bytes may be written before `#check` runs. */
  #bytesLeft = Infinity;
  /** @type {() => string | undefined} */
  #check = () => undefined;
  #spareValues = SPARE_VALUES;
  /** The references, except for those that `#table` has. @type {Map<any, any>} */
  #references = new Map();
  /** Takes the rows instead of the graph during `encode`. @type {RowTable | undefined} */
  #table;
  /** The cache of `Kind.keys` during `encode`. @type {Map<unknown, any> | undefined} */
  #listed;
  /** The rows that `#table` gets last, because `later` completes them. @type {Array<[number, Row]>} */
  #unfinished = [];
  /** How many of `functions` have been inspected. */
  #inspected = 0;
  /**
   * How the objects were first reached: the index of each in `values`, that of its holder or -1 for a root, and its key.
   * An object without an entry is the next element of the same list as the one before it.
   *
   * @type {Array<{ at: number, holder: number, key: any }>}
   */
  #routes = [];
  #at = -1;
  #isAtRoom = false;
  /** @type {Shared | undefined} */
  #lastShared;
  /** The class of the last row. @type {Seen | undefined} */
  #lastSeen;
  /** The index in `values` from which to look for a `Run`. */
  #nextModel = 0;
  #privateFields = new PrivateFields(this.values);
  /** @type {Map<Info, Seen>} */
  #seen = new Map();
  /** @type {Array<[number, () => void]>} */
  #later = [];
  /** @type {Map<unknown, any>} */
  #memos = new Map();
  /** @type {Map<unknown, number>} */
  #numbers = new Map();
  #isFirst = false;
  /** @type {string[]} */
  #refusedPaths = [];
  /**
   * A scratch array for the current row's field names, as `#parts` is for its values. Growing new arrays for each row
   * would double the garbage.
   *
   * @type {string[]}
   */
  #names = [];
  /** @type {any[]} */
  #parts = [0, 0, undefined, undefined];
  /** @type {Graph} */
  #graph;
  /** @type {import("./package-owners.cjs").Edition["known"]} */
  #known = new Map();

  /** @param {import("./classes.cjs").Classes} classes @param {import("../analyze/origin.cjs").Origin} origin @param {Host} host */
  constructor(classes, origin, host) {
    /** @type {import("./classes.cjs").Classes} */
    this.classes = classes;
    this.origin = origin;
    this.host = host;
    const { program, build, facts } = classes;
    /** @type {Graph["ids"]} */
    const ids = Array.from(program.idFields, ([name, [holder, key]]) => [name, holder[key]]);
    for (const [holder] of program.idFields.values()) this.nameOf(holder);
    const code = { build, digest: facts.digest, facts: facts.bytes, known: this.#known, whole: {} };
    this.#graph = { release: program.digest, code, ids, classes: [], layouts: [], rows: [], roots: [] };
    if (program.unreadable)
      this.obstacles.set("code", `the room ${program.unreadable}. Give it onCacheRoom and onRestoreRoom`);
    for (const [name, value] of host.anchors) if (hasIdentity(value)) this.#references.set(value, ["anchor", name]);
  }

  /**
   * Like `write`, for a room whose `onCreate` has just run. Also records each object's path in `origin`, by which it is
   * matched on restore.
   *
   * @param {Array<[string, any]>} roots
   */
  writeFirst(roots) {
    this.#isFirst = true;
    this.classes.program.addLateValues();
    return this.write(roots);
  }

  /**
   * Calls `check` once, before the graph grows beyond about `bytes`.
   *
   * @param {number} bytes
   * @param {() => string | undefined} check returns an obstacle if the graph is too large
   */
  checkAbove(bytes, check) {
    this.#bytesLeft = bytes;
    this.#check = check;
  }

  /** Returns whether `count` values of the current object are to be written. @param {number} count */
  admits(count) {
    if (2 * count > this.#bytesLeft) {
      this.#bytesLeft = Infinity;
      const obstacle = this.#check();
      this.isTooLarge = obstacle !== undefined;
      if (obstacle) this.obstacles.set("size", obstacle);
    }
    return !this.isTooLarge || (this.#isFirst && count <= SPARE_LIST_MAX && (this.#spareValues -= count) > 0);
  }

  /** Returns the graph, which is incomplete if there is an `obstacle`. @param {Array<[string, any]>} roots */
  write(roots) {
    const { values } = this;
    let done = 0;
    this.roots = roots;
    this.#graph.roots = roots.map(([name, value]) => [name, this.put(value, name)]);
    do {
      while (done < values.length) {
        this.#goTo(done++);
        if (!this.#writeRow()) return this.#graph;
        if (this.#table && this.#at >= this.#nextModel) done = this.#writeRun(this.#table, done);
      }
      for (const [at, work] of this.#later.splice(0)) {
        this.#goTo(at);
        work();
      }
    } while (done < values.length);
    return this.#graph;
  }

  /**
   * Like `write`, but much faster than serializing its result. The returned graph has no rows. `bytes` has the whole of
   * `{ graph, ...others }`, and is undefined if there is an `obstacle`, or data that only V8 can write.
   *
   * @param {Array<[string, any]>} roots
   * @param {object} others
   */
  encode(roots, others) {
    const table = (this.#table = new RowTable(this.origin, this.classes.program.names.size));
    this.#listed = new Map();
    for (const [value, anchor] of this.#references) this.#remember(value, anchor);
    const graph = this.write(roots);
    if (this.obstacle) return { graph };
    for (const [at, row] of this.#unfinished) table.set(at, row, row.length);
    return { graph, bytes: table.serialize(graph, others) };
  }

  /** @param {number} at */
  #goTo(at) {
    this.#at = at;
    this.#isAtRoom = this.values[at] === this.host.self;
  }

  /** Writes the row of the current object, and returns whether to go on. */
  #writeRow() {
    const waiting = this.#later.length;
    let length = 0;
    try {
      length = this.#fillParts(this.values[this.#at]);
    } catch (error) {
      this.#refuseUnreadable(error);
    }
    const goesOn = this.admits(1) && !(this.#table && this.obstacles.size > 0);
    if (this.#table && this.#later.length === waiting) {
      if (goesOn) this.#table.set(this.#at, this.#parts, length);
    } else {
      const row = /** @type {Row} */ (length > 0 ? this.#parts.slice(0, length) : [0, 0, undefined, undefined]);
      if (this.#table) this.#unfinished.push([this.#at, row]);
      else this.#graph.rows.push(row);
    }
    return goesOn;
  }

  /** Writes the objects that are like the current one, and returns the index after them. @param {RowTable} table @param {number} from */
  #writeRun(table, from) {
    const layout = this.#parts[0];
    const fields = this.#graph.layouts[layout][1];
    const { info } = /** @type {Seen} */ (this.#lastSeen);
    const run = this.#parts[3] || this.#isAtRoom ? undefined : Run.from(this.values, from - 1, info, fields);
    if (!run) return from;
    const end = run.write(this, table, layout, from);
    this.#nextModel = nextModelAfter(from, end);
    return end;
  }

  /**
   * Applies `put` to one object's cells of a run, and returns whether to go on.
   *
   * @param {number} index that of the object in `values`
   * @param {Run} run
   * @param {number} cell the object's first
   */
  putCells(index, { numbers, others, keys }, cell) {
    this.#at = index;
    this.#bytesLeft -= 2 * keys.length;
    try {
      for (let at = 1; others.length > 0 && at < keys.length; at++)
        if (Number.isNaN(numbers[cell + at])) others[cell + at] = this.put(others[cell + at], keys[at]);
    } catch (error) {
      this.#refuseUnreadable(error);
    }
    return this.admits(1) && this.obstacles.size === 0;
  }

  /** @param {any} error */
  #refuseUnreadable(error) {
    this.refuse(`holds something that cannot be read: ${error?.message}`);
  }

  /**
   * Returns the serialized form of a value that the current object holds under `key`: a primitive itself, or else a
   * reference. An object that needs a row is queued when first seen.
   *
   * @param {any} value
   * @param {unknown} key
   * @returns {any}
   */
  put(value, key, isCaptured = false) {
    this.#bytesLeft -= typeof value === "string" ? value.length : 2;
    return hasIdentity(value) ? this.#putObject(value, key, isCaptured) : value;
  }

  /** Replaces each element of a new list by the result of `put`, with its index as the key. @param {any[]} list */
  putEach(list) {
    const { values } = this;
    const table = values.length + list.length <= OBJECTS_MAX ? this.#table : undefined;
    for (let at = 0; at < list.length; at++) {
      const first = values.length;
      list[at] = this.put(list[at], at);
      if (!table || values.length !== first + 1) continue;
      at = table.addExpected(list, at + 1, values) - 1;
      this.#bytesLeft -= (values.length - first - 1) * ROW_BYTES;
    }
    return list;
  }

  /** @param {any} value @param {unknown} key @param {boolean} isCaptured */
  #putObject(value, key, isCaptured) {
    const table = this.#table;
    const row = table ? table.rowOf(value) : -1;
    if (table?.has(row)) return table.referTo(row);
    // An object in a field of the room may have become shared with other rooms.
    if (table?.isCertain(row) && !this.#isAtRoom && this.values.length < OBJECTS_MAX)
      return this.#queue(value, key, row);
    if (isCaptured && this.#isFirst && typeof value === "object") this.origin.captured.add(value);
    const known = this.#references.get(value);
    if (known) return known;
    const reference = this.#refer(value, key, row) ?? [];
    if (Array.isArray(reference)) return this.#remember(value, reference);
    if (this.classes.program.names.has(value)) table?.doubt(value);
    return reference;
  }

  /** Records a reference that `#table` does not have. @param {unknown} value @param {unknown[]} reference */
  #remember(value, reference) {
    const held = this.#table && !reference.some(hasIdentity) ? new Shared(reference) : reference;
    this.#table?.doubt(value);
    this.#references.set(value, held);
    return held;
  }

  /** Like `put`, for a list of primitives that many rows have, and that is saved as it is. @param {unknown[]} list @returns {any} */
  putShared(list) {
    if (!this.#table) return list;
    if (this.#lastShared?.list === list) return this.#lastShared;
    if (!this.#memos.has(list)) this.#memos.set(list, new Shared(list, 0));
    return (this.#lastShared = this.#memos.get(list));
  }

  /** Like `put`, for bytes that are saved as they are. @param {Uint8Array} bytes */
  putBytes(bytes) {
    this.#bytesLeft -= bytes.length;
    return bytes;
  }

  /**
   * Returns the name of a module-level class, function or constant, and adds the description by which another build
   * finds it to the save.
   *
   * @param {any} value
   * @returns {string}
   */
  nameOf(value) {
    const { program, identities } = this.classes;
    const name = String(program.names.get(value));
    for (let next = name; !this.#known.has(next);) {
      const known = identities.describe(program.values.get(next));
      this.#known.set(next, known);
      next = known[3] ?? next;
    }
    return name;
  }

  /**
   * Returns whether `put` would save the contents of an object, and not only its name. It records nothing.
   *
   * @param {any} value
   * @param {unknown} key
   * @param {unknown} holder
   */
  needsRow(value, key, holder) {
    const { origin, classes, host } = this;
    if (this.#table?.has(this.#table.rowOf(value))) return true;
    const known = this.#references.get(value);
    if (known) return this.values[known[0]] === value;
    if (classes.program.names.has(value)) return classes.outside.isChangedConstant(value, key);
    if (host.currentOf?.(value) || INHERITED.has(value)) return false;
    if (holder === host.self && ![Object, Array].includes(value.constructor) && origin.isOfOthers(value)) return false;
    if (this.#isFirst) return !this.#isService(value, classes.infoOf(value));
    return !origin.services.has(value) && !this.#isChildLogger(value);
  }

  /** @param {any} value @param {unknown} key @param {number} row its row in the last save, or -1 */
  #refer(value, key, row) {
    const { origin, classes } = this;
    const current = this.host.currentOf?.(value) ?? value;
    if (current !== value) return this.put(current, key);
    if (classes.program.names.has(value) && !classes.outside.isChangedConstant(value, key)) {
      if (typeof value === "object") this.constants.push([value, key]);
      return ["program", this.nameOf(value)];
    }
    if (INHERITED.has(value)) return ["inherited", INHERITED.get(value)];
    if (typeof value === "symbol")
      return Symbol.keyFor(value) === undefined
        ? this.refuse(`holds ${String(value)}`, "Use Symbol.for, or a constant of a module")
        : ["symbol", Symbol.keyFor(value)];
    if (!this.#isFirst && this.#isChildLogger(value))
      return ["logger", this.put(Object.getPrototypeOf(value), key), JSON.stringify(value.bindings?.() ?? {})];
    if (this.values.length >= OBJECTS_MAX) {
      this.admits(Infinity);
      return this.refuse(`leads to more than ${OBJECTS_MAX} objects`);
    }
    if (this.#isFirst) this.#note(value, key);
    const isShared = this.#isAtRoom && origin.isCommon(value) && ![Object, Array].includes(value.constructor);
    if (origin.services.has(value) || (isShared && origin.labels.has(value)))
      return [
        "twin",
        origin.labels.get(value),
        `${this.#path()}.${String(key)}`,
        origin.services.has(value) ? undefined : identityOf(value),
      ];
    return this.#queue(value, key, row);
  }

  /** Gives an object a row, and returns the reference to it. @param {any} value @param {unknown} key @param {number} row */
  #queue(value, key, row) {
    this.#bytesLeft -= ROW_BYTES;
    this.#routes.push({ at: this.values.length, holder: this.#at, key });
    this.values.push(value);
    if (typeof value === "function") this.functions.push(value);
    return this.#table ? this.#table.add(value, row) : [this.values.length - 1];
  }

  /**
   * Returns whether a value is a child of a process-wide logger. In pino and winston, the parent logger is the child's
   * prototype.
   *
   * @param {any} value
   */
  #isChildLogger(value) {
    const parent = types.isProxy(value) ? undefined : Object.getPrototypeOf(value);
    if (!parent?.child || this.origin.labels.has(value) || !isLogger(value)) return false;
    return this.classes.program.names.has(parent) || this.origin.services.has(parent);
  }

  /** @param {any} value @param {unknown} key */
  #note(value, key) {
    const { origin, classes } = this;
    const info = classes.infoOf(value);
    const parent = this.values[this.#at];
    origin.add(value, labelOf(origin.labels.get(parent) ?? 0, key), info);
    if (typeof key === "number" || origin.positional.has(parent)) origin.positional.add(value);
    if (this.#isService(value, info)) origin.services.add(value);
    else if (typeof key === "string" && info.kind === OBJECT && info.Class === Object && !info.isOpaque)
      origin.records.set(value, Object.keys(value));
  }

  /** @param {any} value an object that `onCreate` has made @param {Info} info */
  #isService(value, { kind, Class, isOpaque }) {
    if (kind === OBJECT ? Class === Object && !isOpaque : kind.plain !== OBJECT) return false;
    return (
      this.host.isService?.(value) ||
      isSingleton(value) ||
      isService(value, (inner) => !this.classes.infoOf(inner).kind.isFinal)
    );
  }

  /** Puts an object's row into `#parts`, and returns its length, or 0 if it cannot be read. @param {any} value */
  #fillParts(value) {
    const { origin, classes } = this;
    if (typeof value === "function" && this.#inspected < this.functions.length) {
      inspectAll(this.functions.slice(this.#inspected), classes);
      this.#inspected = this.functions.length;
    }
    const info = classes.infoOf(value);
    const { kind } = info;
    const isProxy = !kind.Base && types.isProxy(value);
    if (info.isOpaque || isProxy) {
      this.refuse(`is a ${isProxy ? "Proxy" : info.Class?.name || "native object"}, whose contents cannot be read`);
      return 0;
    }
    // Such an object may be a client, which a reconnection replaces, or a function, which `#queue` has to see.
    if (kind.isFinal) this.#table?.doubt(value);
    const data = kind.write?.(value, this);
    const isLeftOut = leftOutOf(this.host, value, info);
    const names = this.#names;
    const row = this.#parts;
    /** @type {Extras | undefined} */
    let extras;
    let count = 0;
    const keys = kind.keys?.(value, data, this.#listed) ?? ownKeys(value);
    for (let at = 0, end = this.admits(keys.length) ? keys.length : 0; at < end; at++) {
      const key = keys[at];
      if (isLeftOut(key)) continue;
      const field = /** @type {PropertyDescriptor} */ (Object.getOwnPropertyDescriptor(value, key));
      if (field.writable && field.enumerable && typeof key === "string") {
        row[HEAD + count] = this.put(field.value, key);
        names[count++] = key;
      } else {
        ((extras ??= {}).special ??= []).push(this.#special(key, field, count));
      }
    }
    if (info.privates.length + info.tables.length > 0) (extras ??= {}).hidden = this.#hidden(value, info, isLeftOut);
    if (!Object.isExtensible(value)) {
      // Its prototype does not tell it from a record, but `JSON.stringify` treats it differently.
      if (isRawJson(value)) this.refuse("is the result of JSON.rawJSON", "Keep its text");
      (extras ??= {}).lock = lockOf(value);
    }
    const label = this.#table ? this.#table.labelOf(this.#at) : (origin.labels.get(value) ?? 0);
    if (label && !kind.Base && hasAll(value, origin.records.get(value))) (extras ??= {}).isRecord = true;
    row[0] = this.#layout(info, count);
    row[1] = label;
    row[2] = data;
    row[3] = extras;
    return HEAD + count;
  }

  /** Returns an entry of `Extras.special`. @param {string | symbol} key @param {PropertyDescriptor} field @param {number} position */
  #special(key, field, position) {
    const parts = Object.entries(field).map(([part, held]) => [
      part,
      this.put(held, part === "value" ? key : `${part} ${String(key)}`),
    ]);
    return [this.put(key, key), parts, position];
  }

  /** @param {object} value @param {Info} info @param {(key: string) => boolean} isLeftOut */
  #hidden(value, info, isLeftOut) {
    const { privates, Class } = info;
    if (privates.length > 0 && !canInspect()) {
      this.refuseWithoutInspector("has private members");
    } else if (
      privates.length > 0 &&
      (new Set(privates).size < privates.length || (Class.length > 0 && !this.origin.labels.has(value)))
    ) {
      this.refuse(
        `is a ${Class.name} with the private member${privates.length > 1 ? "s" : ""} ${privates.join(", ")}`,
        "Use ordinary fields and methods, or give the arguments of its constructor defaults",
      );
    }
    return this.classes
      .hiddenFields(value, info, this.#privateFields.read(this.#at, info.privateFields))
      .filter(([name]) => !isLeftOut(name))
      .map(([name, field]) => [
        name[0] === "#" ? name : this.nameOf(this.classes.program.values.get(name)),
        this.put(field, name),
      ]);
  }

  /**
   * Returns the index in `Graph.layouts` for the current row's class and its `count` field names, and adds the layout
   * if it is new.
   *
   * @param {Info} info
   * @param {number} count
   */
  #layout(info, count) {
    const { classes, layouts } = this.#graph;
    let seen = this.#lastSeen?.info === info ? this.#lastSeen : this.#seen.get(info);
    if (!seen) {
      const number = classes.push({ kind: info.kind.name, where: this.#whereIs(info), ...info.saved }) - 1;
      this.#seen.set(info, (seen = { info, number, last: undefined, layout: undefined, next: new Map() }));
    }
    this.#lastSeen = seen;
    if (seen.last !== undefined && isStartOf(layouts[seen.last][1], this.#names, count)) return seen.last;
    /** @type {Layouts} */
    let step = seen;
    for (let at = 0; at < count; at++) {
      const name = this.#names[at];
      let next = step.next.get(name);
      if (!next) {
        step.next.set(name, (next = { next: new Map() }));
        this.#bytesLeft -= name.length;
      }
      step = next;
    }
    return (seen.last = step.layout ??= layouts.push([seen.number, this.#names.slice(0, count)]) - 1);
  }

  /**
   * Returns the reference by which the restoring process finds a class, or undefined if it needs none.
   *
   * @param {Info} info
   */
  #whereIs({ kind, Class, isBuiltIn }) {
    if (kind.isFinal || !Class || Class === kind.Base) return undefined;
    const { program } = this.classes;
    const number = this.host.numberOfClass?.(Class);
    if (number !== undefined) return ["host", number];
    // Look built-in classes up by name, because Jest runs tests in a realm with its own copies.
    if (isBuiltIn && program.values.has(`global ${Class.name}`))
      return ["program", this.nameOf(program.values.get(`global ${Class.name}`))];
    if (program.names.has(Class)) return ["program", this.nameOf(Class)];
    if (this.origin.classes.get(Class.name) === Class)
      return ["origin", Class.name, this.classes.identities.contentOf(Class)];
    return this.refuse(
      `is a ${Class.name || "nameless class"}, which the room's code does not name`,
      "If it is a service, name the field in 'leaveOut'. If it is the room's data, add the class to 'classes'",
    );
  }

  #path() {
    const steps = [];
    for (let at = this.#at, index = this.#routes.length - 1; at >= 0;) {
      const title = this.host.titleOf?.(this.values[at]);
      index = Math.min(at, index);
      while (this.#routes[index].at > at) index--;
      const route = this.#routes[index];
      const key = route.at === at ? route.key : route.key + at - route.at;
      at = route.holder;
      steps.push(
        title ?? (at < 0 ? key : typeof key === "number" ? `[${key}]` : key && `.${String(key).slice(0, 40)}`),
      );
      if (title) break;
    }
    steps.reverse();
    return steps.length > PATH_MAX ? `${steps.slice(0, PATH_MAX).join("")}…` : steps.join("");
  }

  /** Notes that the current object cannot move. @param {string} why @returns {undefined} */
  refuse(why, remedy = LEAVE_OUT) {
    if (this.obstacles.size >= OBSTACLES_MAX || (this.isTooLarge && this.obstacles.size > 0)) return;
    const path = this.#path();
    // The parts of a refused object would crowd out the other causes.
    if (this.#refusedPaths.some((holder) => path.startsWith(`${holder}.`))) return;
    const text = `${path} ${why}. ${remedy}`;
    const kind = text.replace(/\d+/g, "");
    if (this.obstacles.has(kind)) return;
    this.obstacles.set(kind, text);
    if (this.values[this.#at] !== this.host.self) this.#refusedPaths.push(path);
  }

  /** Like `refuse`, for what only the inspector can read. One such object stands for all. @param {string} what @returns {undefined} */
  refuseWithoutInspector(what) {
    const [cause, remedy] = lackOfInspector();
    if (!this.obstacles.has(cause)) this.obstacles.set(cause, `${this.#path()} ${what}, and ${cause}. ${remedy}`);
  }

  /** The first of `obstacles`. @returns {string | undefined} */
  get obstacle() {
    return this.obstacles.values().next().value;
  }

  /** Returns the number of an object's row after `encode`. @param {object} value */
  rowOf(value) {
    return this.#table?.rowOf(value);
  }

  /** Returns whether a part of a row refers to another row. @param {unknown} part */
  isReference(part) {
    return Array.isArray(part) && this.#references.get(this.values[part[0]]) === part;
  }

  /** Runs `work` for the current object when all objects are known. @param {() => void} work */
  later(work) {
    this.#later.push([this.#at, work]);
  }

  /** Computes something once for each save. @template T @param {unknown} key @param {() => T} compute @returns {T} */
  memo(key, compute) {
    if (!this.#memos.has(key)) this.#memos.set(key, compute());
    return this.#memos.get(key);
  }

  /**
   * Returns an id for a value, unique within this save.
   *
   * @param {unknown} value
   */
  numberOf(value) {
    if (!this.#numbers.has(value)) this.#numbers.set(value, this.#numbers.size);
    return this.#numbers.get(value);
  }
}

exports.OBJECTS_MAX = OBJECTS_MAX;
exports.ROW_BYTES = ROW_BYTES;
exports.Writer = Writer;
exports.identityOf = identityOf;
exports.leftOutOf = leftOutOf;
