// Finds the changes to a game's module-level data that a move would lose, by comparing it with a copy from before play.
//
// A change is lost if the room's code reads the data, or if it has given the process a way to call the room. Three kinds
// of change reach the next process, and so are no loss: an entry under the id of a room or a player, an id counter in a
// field that has only risen, and a room or callback that `onCreate` has registered, because it does so again.
//
// Invariant: no game code runs here.
"use strict";

const { EventEmitter } = require("node:events");
const { types } = require("node:util");
const { hiddenOf, scopeWith, scopesOf } = require("../../internals/node/inspector.cjs");
const { libraryOf } = require("../reflect/home.cjs");
const { isService } = require("../reflect/services.cjs");
const { textOf } = require("../reflect/source.cjs");
const { dataOf, entriesOf, isCollection, isRecord, kindOf } = require("../reflect/values.cjs");
const { isExportOfLibrary } = require("./library-exports.cjs");
const { USE } = require("./module-variables.cjs");
const { Registrations } = require("./registrations.cjs");
const { ShallowCopy, isBinary } = require("./shallow-copy.cjs");

const OBJECTS_MAX = 300_000;
/** The pause between two comparisons, as a multiple of their duration. No room moves without a comparison. */
const REST_FACTOR = 100;
/** A comparison whose pause is longer than this is too slow to repeat for each attempt to move a refused room. */
const LONG_REST_MS = 5_000;
/** Variables with more values than this have their own pauses, so that they do not delay the others. */
const SMALL_VALUES_MAX = 2_000;
const OF_EMITTER = Object.keys(new EventEmitter());
/** In `leaveOut`, this tells a module's variable from a field of the room with the same name. */
const PREFIX = "module.";
const STATIC_PRIVATE = /(?<=\bstatic\s+)#[\w$]+/g;

/** @typedef {import("./module-variables.cjs").Variable} Variable */
/** @typedef {{ variable: string, path: string, remedy: keyof typeof REMEDIES }} Loss */
/**
 * An object under a module variable.
 *
 * @typedef {object} Place
 * @property {ShallowCopy} copy
 * @property {string} variable
 * @property {unknown} root the value of that variable
 * @property {string} path
 * @property {boolean} isRead
 * @property {boolean} isInLibrary
 * @property {Set<unknown>} [firstIds] the keys in the copy that belong to rooms of other types
 */
/** What is compared at one time. @typedef {{ variables: Variable[], places: Place[], losses: Loss[], nextAt: number }} Batch */

const REMEDIES = {
  number: "Keep such a number in a field of the room",
  collection: "Keep such entries in a field of the room, or in a map under the id of the room or of a player",
  object: "Give each room its own object, as with structuredClone, or set it up before the server listens",
  link: "Register only the room or its callback there, and do so in onCreate. Or use the room's clock",
  library: "A library holds that data, so keep what a match needs in plain fields of the room",
  unknown: "If play changes it, keep it in the room",
};

/** @param {string} path @param {object} holder @param {unknown} key */
const pathTo = (path, holder, key) =>
  typeof key !== "string" || types.isMap(holder) || /^\d/.test(key) ? `${path}[…]` : `${path}.${key}`;

/**
 * Returns whose data a value is, or undefined if it is none. Connections, loggers and the objects of Node.js are not.
 *
 * @param {any} value
 * @param {import("./program.cjs").Program} program
 */
function ownerOf(value, program) {
  if (typeof value !== "object" || value === null || types.isProxy(value)) return undefined;
  if (program.isClosed(value) || program.isRoomData(value) || types.isModuleNamespaceObject(value)) return undefined;
  if (kindOf(value) !== "class instance" || isBinary(value)) return "game";
  const Class = Object.getPrototypeOf(value).constructor;
  const library = typeof Class === "function" ? libraryOf(Class) : undefined;
  if (library?.name === "node" || isService(value, () => true)) return undefined;
  return library ? "library" : "game";
}

/** Returns the present value of each variable. One call of the inspector serves a whole module. @param {Variable[]} variables */
function valuesOf(variables) {
  /** @type {Map<unknown, any>} */
  const scopes = new Map();
  return variables.map(({ home, path: [name, ...keys], first }) => {
    if (!home) return first;
    const scope = scopeWith(home.scopes, name);
    if (scope && keys.length === 0 && !scopes.has(scope))
      scopes.set(scope, scopeWith(scopesOf(home.code).scopes, name));
    try {
      const root = scope ? (scopes.get(scope) ?? scope).object[name] : name[0] === "=" ? home.code : globalThis;
      return keys.reduce((holder, key) => holder?.[key], root);
    } catch {
      // The declaration has not run yet.
      return undefined;
    }
  });
}

/** Returns the object behind a proxy or a fulfilled promise, and any other value as it is. @param {any} value @returns {any} */
function unwrap(value) {
  const slot = types.isProxy(value) ? "[[Target]]" : types.isPromise(value) ? "[[PromiseResult]]" : undefined;
  return slot ? unwrap(hiddenOf(value, [slot])[slot]) : value;
}

/** Returns whether an object has a position that nothing can read without advancing it. @param {object} object */
const isIterator = (object) =>
  types.isGeneratorObject(object) || types.isMapIterator(object) || types.isSetIterator(object);

/** The searches whose data the game may still be loading. @type {Set<ModuleChanges>} */
const starting = new Set();

class ModuleChanges {
  /** The value of each variable before play. @type {Map<Variable, any>} */
  #before = new Map();
  /** @type {Batch[]} */
  #batches = [];
  /** The places in which `onCreate` may register something. @type {ShallowCopy[]} */
  #lists = [];
  /** @type {Loss[]} */
  #incomparable = [];
  /** Every loss so far by its path. A map may be empty again for a while, but a refusal must still name it. @type {Map<string, Loss>} */
  #known = new Map();
  /** The weak collections that the code reads. @type {Array<{ table: WeakMap<object, unknown>, loss: Loss }>} */
  #weak = [];

  /** @param {import("./module-data.cjs").Outside} outside @param {Set<string>} leaveOut */
  constructor(outside, leaveOut) {
    this.outside = outside;
    this.classes = outside.classes;
    this.program = outside.program;
    this.leaveOut = [...leaveOut].map((name) => (name.startsWith(PREFIX) ? name.slice(PREFIX.length) : name));
    this.registrations = new Registrations(outside.classes);
    this.#attempt(() => this.#copyAll());
    starting.add(this);
  }

  /** Must be called before any room is created. The data as the first room finds it is what the game starts with. */
  static beginPlay() {
    for (const one of starting)
      one.#attempt(() => one.#batches.some((batch) => one.#compare(batch).length > 0) && one.#copyAll());
    starting.clear();
  }

  /** Lets an error keep the rooms from moving, but not from being created. @param {() => void} work */
  #attempt(work) {
    try {
      work();
    } catch (error) {
      this.program.unreadable ??= `uses module-level data that cannot be read: ${error}`;
    }
  }

  /** @param {string} path */
  #isLeftOut(path) {
    for (const name of this.leaveOut)
      if (path.startsWith(name) && /^($|[.[])/.test(path.slice(name.length))) return true;
    return false;
  }

  #copyAll() {
    const { variables } = this.outside;
    this.#before = new Map(valuesOf(variables).map((value, at) => [variables[at], value]));
    const kept = variables.filter(({ name, home }) => home && !this.#isLeftOut(name));
    const [small, large] = [kept, []].map(
      (own) => /** @type {Batch} */ ({ variables: own, places: [], losses: [], nextAt: 0 }),
    );
    [this.#batches, this.#lists, this.#incomparable, this.#weak] = [[small, large], [], [], []];
    const seen = new Set();
    // An object that several variables lead to counts for the one that the code uses most.
    for (const variable of [...variables].sort((one, other) => other.uses - one.uses)) {
      const places = this.#copy(variable, seen, OBJECTS_MAX - small.places.length - large.places.length);
      const size = places.reduce((sum, { copy }) => sum + 1 + copy.values.length, 0);
      for (const place of places) (size > SMALL_VALUES_MAX ? large : small).places.push(place);
    }
  }

  /** Copies the objects under a variable. @param {Variable} variable @param {Set<unknown>} seen @param {number} countMax */
  #copy(variable, seen, countMax) {
    const { name, uses } = variable;
    /** @type {Place[]} */
    const places = [];
    const queue = [
      { value: this.#before.get(variable), path: name, isRead: Boolean(uses & USE.READS), isInLibrary: false },
    ];
    for (const { value, path, ...holder } of queue) {
      // A proxy that the code only awaits is the client of a service.
      const object = types.isProxy(value) && !(uses & USE.READS_AT_ONCE) ? undefined : unwrap(value);
      const isClass = variable.path.length === 0 && typeof object === "function";
      const owner = !seen.has(object) && (isClass ? "game" : ownerOf(object, this.program));
      if (!owner) continue;
      seen.add(object);
      const isInLibrary = holder.isInLibrary || owner === "library";
      if (isInLibrary && !(uses & USE.READS_AT_ONCE)) continue;
      if (holder.isRead && !isInLibrary && !this.#isLeftOut(path)) {
        if (isIterator(object)) this.#incomparable.push({ variable: name, path, remedy: "unknown" });
        if (types.isWeakMap(object) || types.isWeakSet(object))
          this.#weak.push({ table: /** @type {any} */ (object), loss: { variable: name, path, remedy: "collection" } });
      }
      const copy = new ShallowCopy(object, isClass ? this.#staticsOf(object, variable.named) : this.#readerOf(object));
      const hasMethods = kindOf(object) === "class instance" || copy.values.some((part) => typeof part === "function");
      const isRead = holder.isRead || Boolean(uses & USE.CALLS && hasMethods);
      /** @type {Place} */
      const place = { copy, variable: name, root: queue[0].value, path, isRead, isInLibrary };
      if (!this.#isLeftOut(path) && places.push(place) > countMax) {
        this.#incomparable.push({ variable: name, path: name, remedy: "unknown" });
        return [];
      }
      if (places.at(-1) === place && (path === name || copy.values.length === 0)) this.#lists.push(copy);
      copy.values.forEach((part, at) => {
        const key = copy.keyAt(at);
        if (this.outside.isEntryOfRoom(object, key)) return void (place.firstIds ??= new Set()).add(key);
        for (const one of typeof key === "object" ? [key, part] : [part])
          if (typeof one === "object" && one !== null)
            queue.push({ value: one, path: pathTo(path, object, key), isRead, isInLibrary });
      });
    }
    return places;
  }

  /** Returns the function that lists an object's data, if that is more than its entries. @param {any} object */
  #readerOf(object) {
    if (types.isDate(object))
      return () => /** @type {Array<[any, any]>} */ ([[0, Date.prototype.getTime.call(object)]]);
    if (isBinary(object)) return undefined;
    if (isCollection(object)) {
      const fields = Object.keys(object);
      if (Array.isArray(object)) return /^\D/.test(fields.at(-1) ?? "") ? dataOf : undefined;
      return fields.length > 0 ? () => [...entriesOf(object), ...dataOf(object)] : undefined;
    }
    const info = isRecord(object) ? undefined : this.classes.infoOf(object);
    const isEmitter = object instanceof EventEmitter;
    const symbols = isEmitter ? [] : Object.getOwnPropertySymbols(object);
    if (!isEmitter && symbols.length === 0 && !info?.privateFields.length && !info?.tables.length) return undefined;
    return () =>
      /** @type {Array<[any, any]>} */ ([
        // The listeners of an emitter move as tasks of their rooms.
        ...entriesOf(object).filter(([key]) => !(isEmitter && OF_EMITTER.includes(key))),
        ...symbols.map((key) => [String(key), Object.getOwnPropertyDescriptor(object, key)?.value]),
        ...(info ? this.classes.hiddenFields(object, info) : []),
      ]);
  }

  /**
   * Returns the function that lists the static fields of a class, also the private ones.
   *
   * @param {Function} Class
   * @param {Set<string>} [skipped]
   * @returns {() => Array<[any, any]>}
   */
  #staticsOf(Class, skipped) {
    const names = textOf(Class).match(STATIC_PRIVATE);
    // A compiler keeps private fields in weak maps.
    const tables = this.program.homes.get(Class)?.tables.filter(types.isWeakMap) ?? [];
    return () => [
      ...entriesOf(Class).filter(([key]) => !skipped?.has(key) && key[0] !== "~"),
      ...Object.entries(names ? hiddenOf(Class, names) : {}),
      ...tables.map((table) => /** @type {[any, any]} */ ([this.program.names.get(table), table.get(Class)])),
    ];
  }

  /** Must be called before a room's `onCreate`. Returns the function to call after it. @param {object} [room] */
  beginCreation(room) {
    ModuleChanges.beginPlay();
    let end = () => {};
    this.#attempt(() => (end = this.registrations.watch(room, this.#lists)));
    return () => this.#attempt(end);
  }

  /** Returns the remedy if a move would lose a change. @param {boolean} isRead @param {{ before: any, after: any }} change @returns {Loss["remedy"] | undefined} */
  #judge(isRead, { before, after }) {
    const { registrations } = this;
    if (registrations.isByOnCreate(after) || (after === undefined && registrations.isLink(before))) return undefined;
    // The process opens its own connections when it needs them.
    if (kindOf(after) === "class instance" && !types.isProxy(after) && isService(after, () => true)) return undefined;
    if (registrations.leadsToRoom(after)) return "link";
    if (!isRead) return undefined;
    return typeof after === "number" ? "number" : "object";
  }

  /** @param {Place} place @returns {Loss | undefined} */
  #lossIn(place) {
    const { copy, variable, path: holderPath, isRead, isInLibrary, firstIds } = place;
    const { object } = copy;
    const changes = copy.changes();
    if (changes.length > 0 && [place.root, object].some(isExportOfLibrary)) return undefined;
    // A list that the code only writes may grow for good, so its harmless entries are looked at once.
    if (!isRead && changes.length > 0 && !changes.some(({ after }) => this.registrations.leadsToRoom(after)))
      return void copy.renew();
    for (const change of changes) {
      if (firstIds?.has(change.key) || this.outside.isEntryOfRoom(object, change.key)) continue;
      if (this.outside.isIdCounter(object, change.key) && change.after > change.before) {
        // From here on, a lower id counts as a change.
        copy.set(change.key, change.after);
        continue;
      }
      // A library fills fields when it first needs them, and does so again in the next process.
      if (isInLibrary && !isCollection(object) && typeof change.before !== "number") continue;
      const path = pathTo(holderPath, object, change.key);
      const remedy = this.#isLeftOut(path) ? undefined : this.#judge(isRead, change);
      if (remedy && isInLibrary && remedy !== "link") return { variable, path: variable, remedy: "library" };
      if (remedy) return { variable, path, remedy: remedy !== "link" && isCollection(object) ? "collection" : remedy };
    }
    return undefined;
  }

  /** @param {Batch} batch @returns {Loss[]} */
  #compare({ variables, places }) {
    /** @type {Loss[]} */
    const losses = [];
    for (const [at, after] of valuesOf(variables).entries()) {
      const { name, uses, path, home } = variables[at];
      const before = this.#before.get(variables[at]);
      if (Object.is(before, after)) continue;
      const holder = path.length > 1 && home?.lookUp(path.slice(0, -1).join("\n"))?.value;
      if (this.outside.isIdCounter(holder, path.at(-1)) && after > before) {
        this.#before.set(variables[at], after);
        continue;
      }
      const remedy = this.#judge(Boolean(uses & (USE.READS | USE.CALLS)), { before, after });
      if (remedy) losses.push({ variable: name, path: name, remedy });
    }
    for (const place of places) {
      try {
        const loss = this.#lossIn(place);
        if (loss) losses.push(loss);
      } catch {
        // It could be read before, so its memory has been detached or a proxy revoked.
        losses.push({ variable: place.variable, path: place.path, remedy: "object" });
      }
    }
    return losses;
  }

  /**
   * Returns the text of a refusal if a move would lose data. It names all the causes.
   *
   * @param {any[]} objects all objects in the room's save
   * @param {object} room
   * @param {boolean} isFinal whether the room is about to move
   */
  obstacle(objects, room, isFinal) {
    for (const batch of this.#batches) {
      const begin = performance.now();
      const isHopeless = batch.losses.length > 0 && batch.nextAt - begin > LONG_REST_MS;
      if (isFinal ? isHopeless : begin < batch.nextAt) continue;
      this.#attempt(() => this.registrations.update());
      batch.losses = this.#compare(batch);
      batch.nextAt = begin + (REST_FACTOR + 1) * (performance.now() - begin);
    }
    const losses = [...this.#batches.flatMap((batch) => batch.losses), ...this.#incomparable];
    for (const { table, loss } of this.#weak)
      if (objects.some((one) => table.has(one) && !this.classes.infoOf(one).tables.includes(table))) losses.push(loss);
    if (losses.length === 0) return undefined;
    for (const loss of losses) if (!this.#known.has(loss.variable)) this.#known.set(loss.variable, loss);
    return describe([...this.#known.values()], this.#yetUnchanged(), room);
  }

  /** Returns the variables that the room's code assigns and reads, but has not changed so far. */
  #yetUnchanged() {
    const isNamed = (/** @type {Variable} */ { name, uses }) =>
      uses & USE.ASSIGNS &&
      uses & USE.READS &&
      !this.#known.has(name) &&
      !this.#isLeftOut(name) &&
      !this.program.idFields.has(name);
    return [...new Set(this.outside.variables.filter(isNamed).map(({ name }) => name))];
  }
}

/** @param {Loss[]} losses @param {string[]} unchanged @param {object} room */
function describe(losses, unchanged, room) {
  const groups = Object.entries(REMEDIES)
    .map(([kind, text]) => ({ text, paths: losses.filter(({ remedy }) => remedy === kind).map(({ path }) => path) }))
    .filter(({ paths }) => paths.length > 0);
  const causes = groups.map(({ text, paths: [path, ...others] }, at) => {
    if (text === REMEDIES.unknown)
      return `${[path, ...others].join(", ")} is an iterator, or more data than quorate compares. ${text}`;
    const rest = others.length > 0 ? ` The same goes for ${others.join(", ")}.` : "";
    const reason = at === 0 ? ", and belongs to a module, so the next process would not have it" : " too";
    return `${path} has changed${reason}.${rest} ${text}`;
  });
  if (unchanged.length > 0) causes.push(`Later in a match, the room's code may also change ${unchanged.join(", ")}`);
  const names = losses.map(({ variable }) => `'${variable in room ? PREFIX : ""}${variable}'`).join(", ");
  return `${causes.join(". ")}. Only if a match is right without such changes, as with a cache, name ${names} in 'leaveOut'`;
}

exports.ModuleChanges = ModuleChanges;
exports.ownerOf = ownerOf;
