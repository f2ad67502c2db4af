// Serializes an object graph into a table of plain data, with one row per object, and reports what cannot be
// serialized. `reader.cjs` restores it.
//
// Primitives are stored as they are. A reference is `[row]`, or `[where, name]` for something that the restoring
// process has itself, such as a class.
//
// Invariant: the traversal is not recursive, and calls none of the game's getters.
"use strict";

const { types } = require("node:util");
const { editionsOf } = require("./package-owners.cjs");
const { canInspect } = require("../../internals/node/inspector.cjs");
const { OBJECT, ownKeys } = require("./kinds.cjs");
const { labelOf } = require("../analyze/origin.cjs");
const { PrivateFields } = require("./private-fields.cjs");
const { INHERITED } = require("./prototypes.cjs");
const { isLogger, isService, isSingleton } = require("../reflect/services.cjs");
const { dataOf, hasIdentity } = require("../reflect/values.cjs");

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
 * A serialized object graph. quorate 0.4 neither writes nor reads `code`.
 *
 * @typedef {object} Graph
 * @property {string} release the digest of the game's functions
 * @property {import("./package-owners.cjs").Edition & { whole?: object }} [code]
 *   what another build needs to check the save. `whole` has the second edition, or is empty; it is missing up to
 *   quorate 0.6.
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

const nothing = () => false;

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
  /** The unmodified module-level data that is saved by name, each with the key that holds it. @type {Array<[any, unknown]>} */
  constants = [];
  /** The first thing that cannot move, with its path and a remedy. @type {string | undefined} */
  obstacle;
  /** Whether the check of `checkAbove` has refused the graph. */
  isTooLarge = false;
  /** @type {Array<[string, any]>} */
  roots = [];
  /** Roughly how many more bytes may be written before `#check` runs. */
  #bytesLeft = Infinity;
  /** @type {() => string | undefined} */
  #check = () => undefined;
  #spareValues = SPARE_VALUES;
  /** @type {Map<any, any[]>} */
  #references = new Map();
  /**
   * For each row, the row through which it was first reached, or -1 for a root.
   *
   * @type {number[]}
   */
  #parents = [];
  /** @type {any[]} */
  #keys = [];
  #at = -1;
  #privateFields = new PrivateFields(this.values);
  /** @type {Map<Info, Layouts & { number: number }>} */
  #seen = new Map();
  /** @type {Array<[number, () => void]>} */
  #later = [];
  /** @type {Map<unknown, any>} */
  #memos = new Map();
  /** @type {Map<unknown, number>} */
  #numbers = new Map();
  #isFirst = false;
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
  #editions;

  /** @param {import("./classes.cjs").Classes} classes @param {import("../analyze/origin.cjs").Origin} origin @param {Host} host */
  constructor(classes, origin, host) {
    /** @type {import("./classes.cjs").Classes} */
    this.classes = classes;
    this.origin = origin;
    this.host = host;
    this.#editions = editionsOf(classes);
    const { program } = classes;
    /** @type {Graph["ids"]} */
    const ids = Array.from(program.idFields, ([name, [holder, key]]) => [name, holder[key]]);
    for (const [holder] of program.idFields.values()) this.nameOf(holder);
    const code = { ...this.#editions[0].edition, whole: this.#editions[1]?.edition ?? {} };
    this.#graph = { release: program.digest, code, ids, classes: [], layouts: [], rows: [], roots: [] };
    if (program.unreadable) this.obstacle = `the room ${program.unreadable}. Give it onCacheRoom and onRestoreRoom`;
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
      this.obstacle ??= obstacle;
    }
    return !this.isTooLarge || (this.#isFirst && count <= SPARE_LIST_MAX && (this.#spareValues -= count) > 0);
  }

  /** Returns the graph, which is incomplete if there is an `obstacle`. @param {Array<[string, any]>} roots */
  write(roots) {
    const { rows } = this.#graph;
    this.roots = roots;
    this.#graph.roots = roots.map(([name, value]) => [name, this.put(value, name)]);
    do {
      while (rows.length < this.values.length) {
        rows.push(this.#tryRow(this.values[(this.#at = rows.length)]));
        if (!this.admits(1) || (this.obstacle && !this.#isFirst)) return this.#graph;
      }
      for (const [at, work] of this.#later.splice(0)) {
        this.#at = at;
        work();
      }
    } while (rows.length < this.values.length);
    return this.#graph;
  }

  /**
   * Moves each object of the written graph to the row that it had in the last save, and leaves null in unused rows. Otherwise
   * one new object would change all later references, and the difference between two saves would be large.
   */
  keepRows() {
    if (this.obstacle) return;
    const { values, origin } = this;
    const written = this.#graph.rows;
    // Limit the table to twice the number of objects, so that it does not stay sparse after the room shrinks.
    const rows = new Array(2 * written.length).fill(null);
    let free = 0;
    let length = 0;
    const place = (/** @type {number} */ from, /** @type {number} */ to) => {
      rows[to] = written[from];
      // All references to an object share one array, so this updates them all.
      /** @type {any[]} */ (this.#references.get(values[from]))[0] = to;
      length = Math.max(length, to + 1);
    };
    const added = [];
    for (let at = 0; at < values.length; at++) {
      const last = origin.rows.get(values[at]);
      if (last !== undefined && rows[last] === null) place(at, last);
      else added.push(at);
    }
    for (const at of added) {
      free = rows.indexOf(null, free);
      origin.rows.set(values[at], free);
      place(at, free);
    }
    // Build the array with `push`, because V8 serializes packed arrays more compactly than holey ones.
    this.#graph.rows = [];
    for (let at = 0; at < length; at++) this.#graph.rows.push(rows[at]);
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
    if (!hasIdentity(value)) return value;
    if (isCaptured && this.#isFirst && typeof value === "object") this.origin.captured.add(value);
    let reference = this.#references.get(value);
    if (!reference) this.#references.set(value, (reference = this.#refer(value, key) ?? []));
    return reference;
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
    const { program } = this.classes;
    const name = String(program.names.get(value));
    for (const { edition, identities } of this.#editions) {
      for (let next = name; !edition.known.has(next); ) {
        const known = identities.describe(program.values.get(next));
        edition.known.set(next, known);
        next = known[3] ?? next;
      }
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
    const known = this.#references.get(value);
    if (known) return this.values[known[0]] === value;
    if (classes.program.names.has(value)) return classes.outside.isChangedConstant(value, key);
    if (host.currentOf?.(value) || INHERITED.has(value)) return false;
    if (holder === host.self && ![Object, Array].includes(value.constructor) && origin.isOfOthers(value)) return false;
    if (this.#isFirst) return !this.#isService(value, classes.infoOf(value));
    return !origin.services.has(value) && !this.#isChildLogger(value);
  }

  /** @param {any} value @param {unknown} key */
  #refer(value, key) {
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
    const isShared =
      this.values[this.#at] === this.host.self &&
      origin.isCommon(value) &&
      ![Object, Array].includes(value.constructor);
    if (origin.services.has(value) || (isShared && origin.labels.has(value)))
      return [
        "twin",
        origin.labels.get(value),
        `${this.#path()}.${String(key)}`,
        origin.services.has(value) ? undefined : identityOf(value),
      ];
    this.#bytesLeft -= ROW_BYTES;
    this.#parents.push(this.#at);
    this.#keys.push(key);
    return [this.values.push(value) - 1];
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

  /** @param {any} value @returns {Row} */
  #tryRow(value) {
    try {
      return this.#row(value);
    } catch (error) {
      this.refuse(`holds something that cannot be read: ${/** @type {Error} */ (error)?.message}`);
      return [0, 0, undefined, undefined];
    }
  }

  /** @param {any} value @returns {Row} */
  #row(value) {
    const { origin, classes } = this;
    const info = classes.infoOf(value);
    const { kind } = info;
    const isProxy = !kind.Base && types.isProxy(value);
    if (info.isOpaque || isProxy) {
      this.refuse(`is a ${isProxy ? "Proxy" : info.Class?.name || "native object"}, whose contents cannot be read`);
      return [0, 0, undefined, undefined];
    }
    const data = kind.write?.(value, this);
    const isLeftOut = leftOutOf(this.host, value, info);
    const names = this.#names;
    const row = this.#parts;
    /** @type {Extras | undefined} */
    let extras;
    let count = 0;
    const keys = kind.keys?.(value, data) ?? ownKeys(value);
    for (const key of this.admits(keys.length) ? keys : []) {
      if (isLeftOut(key)) continue;
      const field = /** @type {PropertyDescriptor} */ (Object.getOwnPropertyDescriptor(value, key));
      if (field.writable && field.enumerable && typeof key === "string") {
        row[HEAD + count] = this.put(field.value, key);
        names[count++] = key;
      } else {
        const parts = Object.entries(field).map(([part, held]) => [
          part,
          this.put(held, part === "value" ? key : `${part} ${String(key)}`),
        ]);
        ((extras ??= {}).special ??= []).push([this.put(key, key), parts, count]);
      }
    }
    if (info.privates.length + info.tables.length > 0) (extras ??= {}).hidden = this.#hidden(value, info, isLeftOut);
    if (!Object.isExtensible(value))
      (extras ??= {}).lock = Object.isFrozen(value) ? "freeze" : Object.isSealed(value) ? "seal" : "preventExtensions";
    const label = origin.labels.get(value) ?? 0;
    if (label && origin.records.get(value)?.every((key) => Object.hasOwn(value, key))) (extras ??= {}).isRecord = true;
    row[0] = this.#layout(info, count);
    row[1] = label;
    row[2] = data;
    row[3] = extras;
    return /** @type {Row} */ (row.slice(0, HEAD + count));
  }

  /** @param {object} value @param {Info} info @param {(key: string) => boolean} isLeftOut */
  #hidden(value, info, isLeftOut) {
    const { privates, Class } = info;
    if (
      privates.length > 0 &&
      (!canInspect() ||
        new Set(privates).size < privates.length ||
        (Class.length > 0 && !this.origin.labels.has(value)))
    ) {
      this.refuse(
        `is a ${Class.name} with the private field ${privates[0]}`,
        "Use ordinary fields, or give the arguments of its constructor defaults",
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
    let seen = this.#seen.get(info);
    if (!seen) {
      const number = classes.push({ kind: info.kind.name, where: this.#whereIs(info), ...info.saved }) - 1;
      this.#seen.set(info, (seen = { number, next: new Map() }));
    }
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
    return (step.layout ??= layouts.push([seen.number, this.#names.slice(0, count)]) - 1);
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
      "Add the class to 'classes', or name the field in 'leaveOut'",
    );
  }

  #path() {
    const steps = [];
    for (let at = this.#at; at >= 0; at = this.#parents[at]) {
      const title = this.host.titleOf?.(this.values[at]);
      const key = this.#keys[at];
      steps.push(
        title ??
          (this.#parents[at] < 0 ? key : typeof key === "number" ? `[${key}]` : key && `.${String(key).slice(0, 40)}`),
      );
      if (title) break;
    }
    steps.reverse();
    return steps.length > PATH_MAX ? `${steps.slice(0, PATH_MAX).join("")}…` : steps.join("");
  }

  /** Notes that the current object cannot move. @param {string} why @returns {undefined} */
  refuse(why, remedy = LEAVE_OUT) {
    this.obstacle ??= `${this.#path()} ${why}. ${remedy}`;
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

module.exports = { OBJECTS_MAX, ROW_BYTES, Writer, identityOf, leftOutOf };
