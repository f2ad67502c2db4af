// Detects changes to the game's module-level data, which stays in the process and would be lost in a move.
//
// Three things do move with a room: a map entry under the id of the room or a player, a constant that the room holds
// and has modified, and an id counter in a field. Any other change blocks the move, unless `variable-uses.cjs` classifies the
// data's purpose as "log", "cache" or "scratch". The purpose "match" means game state.
//
// Invariant: no game code runs here, and `VALUES_MAX` bounds the objects that one scan visits.
"use strict";

const { types } = require("node:util");
const { GameCode } = require("./game-code.cjs");
const { libraryOf } = require("../reflect/home.cjs");
const { scopeWith, scopesOf } = require("../../internals/node/inspector.cjs");
const { ID_FIELD } = require("./program.cjs");
const { isLogger, isService } = require("../reflect/services.cjs");
const { textOf } = require("../reflect/source.cjs");
const { ModuleVariables } = require("./module-variables.cjs");
const { entriesOf, hasIdentity, isRecord, kindOf } = require("../reflect/values.cjs");

const VALUES_MAX = 200_000;
const REGISTRY_DEPTH = 3;
const INERT_DEPTH = 4;
/** The pause between scans, as a multiple of the last scan's duration. A room that is about to move always scans. */
const REST_FACTOR = 100;
/** Matches the names of id counters. Such a variable causes a warning at startup, but does not block moves. */
const ID_NAME = /^_*((next|last|global|unique)\w*id|u?id|\w*id_?counter|\w*seq)$/i;
/** Matches the names that mark data as a cache, which is safe to lose. */
const CACHE_NAME = /cache|memo(?!r)/i;
/** Matches the names that mark a variable as metrics, but not words such as "isometrics". */
const METRICS_NAME = /(?<![a-z])metrics|Metrics|(?<![A-Z])METRICS|[tT]elemetry/;
const LOG_METHODS = ["log", "debug", "info", "warn", "error"];

/** @typedef {import("./module-variables.cjs").Mention} Use */
/** @typedef {ReturnType<ModuleVariables["purposeOf"]>} Purpose */
/** @typedef {import("./module-variables.cjs").Variable & { purpose: Purpose }} Root */
/**
 * An object that a scan has reached from a module variable.
 *
 * @typedef {object} Visit
 * @property {any} value
 * @property {string} path
 * @property {Purpose} purpose
 * @property {boolean} isInLibrary whether it is inside a library's object, where only added entries count as changes
 */

/**
 * The containers known to be keyed by room or session id. Scans skip them, because each room saves its own entries.
 *
 * @type {WeakSet<object>}
 */
const keyedByIds = new WeakSet();

/** @param {ArrayBufferView} view */
const bytesOf = (view) => Buffer.from(view.buffer, view.byteOffset, view.byteLength);

/**
 * Returns the entries of `now` that were added or changed since `first`, plus `[key, undefined]` for each removed one.
 *
 * @param {Array<[any, any]>} first
 * @param {Array<[any, any]>} now
 */
function changesBetween(first, now) {
  if (
    first.length === now.length &&
    now.every(([key, value], at) => first[at][0] === key && Object.is(first[at][1], value))
  )
    return [];
  const old = new Map(first);
  const keys = new Set(now.map(([key]) => key));
  const gone = first.filter(([key]) => !keys.has(key)).map(([key]) => /** @type {[any, any]} */ ([key, undefined]));
  return [...now.filter(([key, value]) => !old.has(key) || !Object.is(old.get(key), value)), ...gone];
}

class Outside {
  /**
   * The maps and plain objects that may get an entry per room or player, each with the keys that it had at startup.
   *
   * @type {Map<any, Set<unknown>>}
   */
  registries = new Map();
  /**
   * The names of the module variables that are used as id counters.
   *
   * @type {Set<string>}
   */
  counters = new Set();
  /** Returns whether a key is the id of a movable room in this process, or of one of its players. @type {(key: any) => boolean} */
  isOwnId = () => false;
  /** The variables that the room's code may change, or whose objects it may change. @type {Root[]} */
  #roots = [];
  /** What each object held when it was first seen. @type {WeakMap<object, Array<[any, any]> | Buffer>} */
  #first = new WeakMap();
  /**
   * The callbacks found in module-level data right after an `onCreate`. They are no loss, because `onCreate` registers
   * them again in the next process.
   *
   * @type {WeakSet<Function>}
   */
  #born = new WeakSet();
  /**
   * The modified constants whose contents have been saved with a room (see `isChangedConstant`).
   *
   * @type {WeakSet<object>}
   */
  #carried = new WeakSet();
  /** @type {Map<string, Purpose>} */
  #purposes = new Map();
  /** @type {Map<unknown, boolean>} */
  #areCollectors = new Map();
  /** @type {WeakMap<object, "ignored" | "library" | "game">} */
  #owners = new WeakMap();
  /** @type {Array<{ variable: string, path: string }>} */
  #changes = [];
  /**
   * The path of each variable that has ever blocked a move. A map may be empty again for a while, but the remedy must
   * still name it.
   *
   * @type {Map<string, string>}
   */
  #blockers = new Map();
  #nextLookAt = 0;

  /** @param {import("../serialize/classes.cjs").Classes} classes */
  constructor(classes) {
    this.classes = classes;
    this.program = classes.program;
    const code = (this.code = new ModuleVariables(GameCode.of(this.program)));
    const variables = code.all();
    for (const [first, [{ role = "" }]] of this.program.routes)
      if (role.startsWith("option ") && typeof first === "object")
        variables.push({
          name: role.slice("option ".length),
          first,
          home: this.program.gameHomes[0],
          path: [],
          uses: code.field(role.slice("option ".length)) ?? [],
        });
    for (const variable of variables) {
      const { first, name } = variable;
      // If a room stores the value in a field, uses of that field count too. Plain data is exempt, because it is saved
      // with the room once it changes.
      const isShared =
        !["record", "array"].includes(kindOf(first)) || entriesOf(first).some(([, part]) => typeof part === "function");
      const uses = variable.uses.flatMap((use) => [use, ...((isShared && use.field && code.field(use.field)) || [])]);
      // A restore advances counters in fields (`Program.idFields`). It cannot do so for a variable, which only its own
      // module can assign.
      const isIdField = ID_FIELD.test(name.split(".")[1] ?? "");
      const handsOut = (/** @type {Use} */ { isCounted, isWrite }) => isCounted || (isWrite && ID_NAME.test(name));
      const isCounter = typeof first === "number" && !isIdField && uses.some(handsOut);
      if (isCounter) this.counters.add(name);
      const mayChange = uses.some((use) => use.isWrite || (hasIdentity(first) && (use.isPassed || use.isMethodCall)));
      if (mayChange && !isCounter && !isIdField)
        this.#roots.push({
          ...variable,
          uses,
          purpose: CACHE_NAME.test(name) || METRICS_NAME.test(name) ? "log" : code.purposeOf(uses),
        });
      this.#findRegistries(first, 0, mayChange);
    }
    this.#look();
  }

  /** Takes the data as it is now for what the game has started with. */
  restart() {
    this.#first = new WeakMap();
    this.#look();
  }

  /** @param {any} value @param {number} depth @param {boolean} mayChange */
  #findRegistries(value, depth, mayChange) {
    const entries = this.program.firstEntries.get(value);
    if (!entries || (depth > 0 && this.#ownerOf(value) !== "game")) return;
    if (["Map", "record"].includes(kindOf(value)) && (depth === 0 || entries.length === 0))
      this.registries.set(value, new Set(entries.map(([key]) => key)));
    if (mayChange && depth < REGISTRY_DEPTH && !Array.isArray(value) && this.#ownerOf(value) === "game")
      for (const [, part] of entries) this.#findRegistries(part, depth + 1, true);
  }

  /** Notes that a container has an entry for a room or a player. @param {object} registry */
  noteRegistry(registry) {
    if (!keyedByIds.has(registry)) this.#nextLookAt = 0;
    keyedByIds.add(registry);
  }

  /**
   * Classifies an object as the game's, a library's, or ignored by scans. Connections, loggers and libraries' caches
   * are among the ignored.
   *
   * @param {any} value
   */
  #ownerOf(value) {
    let owner = this.#owners.get(value);
    if (owner) return owner;
    const has = (/** @type {string} */ method) => method in value;
    const isOfLibrary = (/** @type {any} */ code) =>
      typeof code === "function" && (this.program.homes.get(code)?.library ?? libraryOf(code));
    const Class = Object.getPrototypeOf(value)?.constructor;
    const isPlain = kindOf(value) !== "class instance" || ArrayBuffer.isView(value);
    owner = !isPlain && isOfLibrary(Class) ? "library" : "game";
    if (
      this.program.isClosed(value) ||
      types.isModuleNamespaceObject(value) ||
      LOG_METHODS.filter(
        (name) => typeof Object.getOwnPropertyDescriptor(isPlain ? value : Class.prototype, name)?.value === "function",
      ).length > 1 ||
      (isRecord(value) && entriesOf(value).some(([, part]) => this.program.homes.get(part)?.library)) ||
      (!isPlain && isService(value, () => true)) ||
      (owner === "library" && ["get", "set"].every(has) && ["has", "del", "delete"].some(has) && !has("add"))
    )
      owner = "ignored";
    this.#owners.set(value, owner);
    return owner;
  }

  /**
   * Returns whether a variable holds a singleton that other code only writes to, and that holds no part of a room. A
   * collector of statistics is an example.
   *
   * @param {Root} root
   * @param {any} value
   */
  #isCollector({ uses }, value) {
    const isHandedOut = (/** @type {Use} */ { isRead, isChecked, isReplacement, isReturned }) =>
      !isRead || isChecked || isReplacement || isReturned;
    if (kindOf(value) !== "class instance" || Symbol.iterator in value || !uses.every(isHandedOut)) return false;
    const { Class, chain } = this.classes.infoOf(value);
    if (!this.#areCollectors.has(Class)) {
      const home = chain.length === 1 ? this.program.gameHomes.find(({ code }) => code === Class) : undefined;
      const members = [...Object.keys(value), ...Object.getOwnPropertyNames(Class?.prototype ?? {})];
      const named = members.filter((name) => name !== "constructor");
      this.#areCollectors.set(Class, home !== undefined && this.code.isWriteOnly(home, named));
    }
    const isOfRoom = (/** @type {[any, any]} */ [, part]) =>
      this.#leadsToRoom(part) || (hasIdentity(part) && typeof part === "object" && this.program.isRoomData(part));
    return this.#areCollectors.get(Class) && !entriesOf(value).some(isOfRoom);
  }

  /**
   * Returns whether a value is safe to lose because it holds only rooms and callbacks that `onCreate` registers again.
   * A list of listeners is an example.
   *
   * @param {any} value
   * @returns {boolean}
   */
  #isInert(value, depth = 0) {
    if (typeof value === "function") return this.#born.has(value) || this.program.names.has(value);
    if (!hasIdentity(value) || typeof value === "symbol") return depth > 0 && typeof value !== "number";
    if (this.program.isRoom(value)) return true;
    const parts = depth < INERT_DEPTH && !types.isProxy(value) ? entriesOf(value).map(([, part]) => part) : [];
    return parts.some(hasIdentity) && parts.every((part) => this.#isInert(part, depth + 1));
  }

  /**
   * Returns whether a value could be used to modify a room: it is, or contains, a room or a function from the game's
   * code.
   *
   * @param {any} value
   * @returns {boolean}
   */
  #leadsToRoom(value, depth = 0) {
    if (typeof value === "function")
      return this.classes.closures.siteOf(textOf(value)).homes.some(({ library }) => !library);
    if (typeof value !== "object" || !value || types.isProxy(value) || this.program.names.has(value)) return false;
    return (
      this.program.isRoom(value) ||
      (depth < INERT_DEPTH && entriesOf(value).some(([, part]) => this.#leadsToRoom(part, depth + 1)))
    );
  }

  /**
   * Returns the purpose of the field `key`. It inherits its object's purpose, unless its own uses show it to be a log,
   * a cache or scratch space.
   *
   * @param {Visit} visit
   * @param {Root} root
   * @param {unknown} key
   */
  #purposeOf({ value, purpose }, root, key) {
    const uses = typeof key === "string" && !types.isMap(value) ? this.code.field(key) : undefined;
    // A library may read the fields of a record that is passed to it.
    if (
      purpose === "log" ||
      !uses ||
      (isRecord(value) && root.uses.some(({ isPassed, isWhole }) => isPassed && isWhole))
    )
      return purpose;
    if (!this.#purposes.has(String(key)))
      this.#purposes.set(String(key), CACHE_NAME.test(String(key)) ? "log" : this.code.purposeOf(uses));
    const own = /** @type {Visit["purpose"]} */ (this.#purposes.get(String(key)));
    return own === "match" ? purpose : own;
  }

  /** Returns whether a move would lose a changed entry. @param {Visit} visit @param {Root} root @param {any} key @param {any} part */
  #isLoss(visit, root, key, part) {
    const purpose = this.#purposeOf(visit, root, key);
    if (this.#isInert(part) || (typeof part === "number" && ID_FIELD.test(String(key)))) return false;
    // Ignore flags and promises next to a network client. They usually track its connection state.
    const isClient = (/** @type {[any, any]} */ [, field]) =>
      kindOf(field) === "class instance" && !types.isProxy(field) && !isLogger(field) && isService(field, () => true);
    if ((typeof part === "boolean" || types.isPromise(part)) && entriesOf(visit.value).some(isClient)) return false;
    if (visit.isInLibrary) {
      const isOfGame = (/** @type {any} */ Class) =>
        this.program.routes.get(Class)?.some(({ user }) => user && !user.library);
      const isAdded =
        ["array", "Map", "Set"].includes(kindOf(visit.value)) && (isRecord(part) || isOfGame(part?.constructor));
      return purpose === "match" && isAdded;
    }
    return purpose === "match" || this.#leadsToRoom(part);
  }

  /**
   * Returns an object's entries, including the private fields of the game's classes and the symbol-keyed properties of
   * plain objects.
   *
   * @param {any} object
   * @param {Visit} visit
   * @returns {Array<[any, any]>}
   */
  #contentsOf(object, { isInLibrary }) {
    const isOfGame = !isInLibrary && kindOf(object) === "class instance";
    const symbols = isRecord(object) ? Object.getOwnPropertySymbols(object) : [];
    const hidden = isOfGame
      ? this.classes.hiddenFields(object, this.classes.infoOf(object))
      : symbols.map(
          (key) => /** @type {[any, any]} */ ([String(key), Object.getOwnPropertyDescriptor(object, key)?.value]),
        );
    return hidden.length > 0 ? [...entriesOf(object), ...hidden] : entriesOf(object);
  }

  /** Returns the path of the first change under a variable that a move would lose. @param {Root} root @param {any} value its present value @param {Set<unknown>} seen @param {boolean} isBirth */
  #changeUnder(root, value, seen, isBirth) {
    const isReplaced = !Object.is(value, root.first) && !this.#isInert(value);
    // A lazily created service, such as a database client, is not game state.
    const isObject = typeof value === "object" && value && !types.isProxy(value);
    const isCollector = isObject && root.purpose !== "log" && this.#isCollector(root, value);
    const isIgnored = isCollector || (isObject && this.#ownerOf(value) === "ignored");
    if (isReplaced && root.purpose === "match" && !isIgnored) return root.name;
    // A lazily created manager looks like a cache in the code. Treat later changes inside it as game state.
    const isMadeLate = isReplaced && root.purpose === "cache" && kindOf(value) === "class instance";
    /** @type {string | undefined} */
    let found;
    /** @type {Visit[]} */
    const queue = [{ value, path: root.name, purpose: isMadeLate ? "match" : root.purpose, isInLibrary: false }];
    if (isCollector) queue[0].purpose = "log";
    for (const visit of queue) {
      const { value: object, path } = visit;
      if (isBirth && typeof object === "function") this.#born.add(object);
      if (typeof object !== "object" || !object || seen.has(object) || seen.size > VALUES_MAX || types.isProxy(object))
        continue;
      seen.add(object);
      if (keyedByIds.has(object) || this.program.isRoomData(object) || this.#ownerOf(object) === "ignored") continue;
      visit.isInLibrary ||= this.#ownerOf(object) === "library";
      const now = ArrayBuffer.isView(object) ? bytesOf(object) : this.#contentsOf(object, visit);
      if (!this.#first.has(object)) this.#first.set(object, Buffer.isBuffer(now) ? Buffer.from(now) : now);
      const first = /** @type {any} */ (this.#first.get(object));
      if (Buffer.isBuffer(now)) {
        if (visit.purpose === "match" && !visit.isInLibrary && !now.equals(first)) found ??= path;
        continue;
      }
      const isList = Array.isArray(object) || types.isSet(object);
      const stepTo = (/** @type {any} */ key) =>
        isList || types.isMap(object) || /^\d/.test(key) ? `${path}[…]` : `${path}.${key}`;
      const lost = !isBirth && changesBetween(first, now).find(([key, part]) => this.#isLoss(visit, root, key, part));
      // The room with that id may not have been saved since it got its entry.
      if (lost && this.registries.has(object) && this.isOwnId(lost[0])) {
        keyedByIds.add(object);
        continue;
      }
      if (lost) found ??= stepTo(lost[0]);
      for (const [key, part] of now) {
        // Skip a modified element of a constant list if a room holds it, because it is saved with that room.
        if (!hasIdentity(part) || (isList && this.#carried.has(part) && !root.uses.some(({ isWrite }) => isWrite)))
          continue;
        const purpose = this.#purposeOf(visit, root, key);
        // Real cache entries do not change once added. An entry that does is treated as lazily created game state.
        const isEntry = purpose === "cache" && !visit.isInLibrary && (types.isMap(object) || !this.code.hasField(key));
        queue.push({
          value: part,
          path: stepTo(key),
          purpose: isEntry ? "match" : purpose,
          isInLibrary: visit.isInLibrary,
        });
      }
    }
    return found;
  }

  /**
   * Scans the watched module variables, and updates `#changes`.
   *
   * @param {boolean} [isBirth] whether an `onCreate` has just run
   */
  #look(isBirth = false) {
    const begin = performance.now();
    const seen = new Set();
    /** @type {Map<unknown, import("../../internals/node/inspector.cjs").Scope[]>} */
    const scopes = new Map();
    this.#changes = this.#roots.flatMap((root) => {
      const { home, path, uses, first, name } = root;
      let value = first;
      if (path.length > 0 && uses.some(({ isReplacement }) => isReplacement)) {
        if (!scopes.has(home)) scopes.set(home, scopesOf(home.code).scopes);
        const holder = scopeWith(scopes.get(home) ?? [], path[0])?.object ?? { [path[0]]: home.code };
        value = path.reduce((outer, key) => outer?.[key], holder);
      }
      const changed = this.#changeUnder(root, value, seen, isBirth);
      return changed ? [{ variable: name, path: changed }] : [];
    });
    const end = performance.now();
    this.#nextLookAt = isBirth ? 0 : end + REST_FACTOR * (end - begin);
  }

  /** Records the callbacks that `onCreate` has just stored in module-level data, so that they do not block a move. */
  noteBirth() {
    this.#look(true);
  }

  /**
   * Returns a warning message if a move would lose module-level data that `leaveOut` does not name.
   *
   * @param {Set<string>} leaveOut
   * @param {any[]} objects all objects in the room's save
   * @param {boolean} isFinal whether the room is about to move
   */
  obstacle(leaveOut, objects, isFinal) {
    if (isFinal || performance.now() >= this.#nextLookAt) this.#look();
    const isKey = (/** @type {any} */ table) => (/** @type {any} */ one) =>
      table.has(one) && !this.classes.infoOf(one).tables.includes(table);
    const weak = this.#roots.filter(
      ({ first, purpose }) =>
        purpose === "match" && (types.isWeakMap(first) || types.isWeakSet(first)) && objects.some(isKey(first)),
    );
    const blocks = (/** @type {{ variable: string, path: string }} */ { variable, path }) =>
      !leaveOut.has(variable) && !leaveOut.has(path.replace(/\[….*/, ""));
    const changes = [...this.#changes, ...weak.map(({ name }) => ({ variable: name, path: name }))].filter(blocks);
    if (changes.length === 0) return undefined;
    for (const { variable, path } of changes) this.#blockers.set(variable, path);
    const all = Array.from(this.#blockers, ([variable, path]) => ({ variable, path })).filter(blocks);
    const names = [...new Set([changes[0], ...all].map(({ variable }) => `'${variable}'`))];
    const others = names.length > 1 ? ` The same goes for ${names.slice(1).join(", ")}.` : "";
    return `${changes[0].path} has changed, and belongs to a module, so the next process would not have it.${others} Keep that data in a field of the room, or name ${names.join(", ")} in 'leaveOut' to accept the loss`;
  }

  /**
   * Returns whether the game has modified a module-level constant, such as a card after `this.deck = [...CARDS]`.
   * Constants are normally saved by name. A modified one must be saved by value, or the next process would substitute
   * its unmodified copy.
   *
   * @param {any} value
   * @param {unknown} key the name under which the room holds it
   * @returns {boolean}
   */
  isChangedConstant(value, key, depth = 0) {
    const { firstEntries, routes } = this.program;
    const first = firstEntries.get(value);
    if (!first || depth > INERT_DEPTH || keyedByIds.has(value) || first.some(([, part]) => typeof part === "function"))
      return false;
    const { parent, key: step, user, role } = routes.get(value)?.[0] ?? {};
    const isElement = parent && step === undefined;
    const isData =
      ["record", "array"].includes(kindOf(value)) || (isElement && this.#ownerOf(value) === "game") || depth > 0;
    if (
      !isData ||
      role ||
      user?.library ||
      this.#ownerOf(value) !== "game" ||
      (depth === 0 && !this.#isOfConstant(parent))
    )
      return false;
    const { written } = this.classes.facts;
    const isByGame = (/** @type {[any, any]} */ [name]) =>
      written.has(name) ||
      written.has(`this.${name}`) ||
      written.has(`${String(key)}[]`) ||
      (typeof name === "number" && first.length > 0);
    const now = entriesOf(value);
    const isChanged =
      changesBetween(first, now).some(isByGame) ||
      now.some(([name, part]) => hasIdentity(part) && this.isChangedConstant(part, name, depth + 1));
    if (isChanged && depth === 0 && !this.#carried.has(value)) {
      this.#carried.add(value);
      this.#nextLookAt = 0;
    }
    return isChanged;
  }

  /**
   * Returns whether `parent` and its ancestors are constant data of the game, as opposed to a service or a library's
   * data.
   *
   * @param {any} parent
   * @returns {boolean}
   */
  #isOfConstant(parent) {
    if (parent === undefined || typeof parent === "function") return true;
    const [route] = this.program.routes.get(parent) ?? [];
    const isElement = route?.parent && route.key === undefined;
    return (
      (kindOf(parent) !== "class instance" || isElement) && !route?.user?.library && this.#isOfConstant(route?.parent)
    );
  }
}

module.exports = { Outside };
