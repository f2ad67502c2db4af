// The game's module-level data, which stays in its process when a room moves.
//
// There is one rule: if play has changed such data and the room's code reads it, the room does not move, unless
// `leaveOut` names the data. `module-changes.cjs` looks for that. This file knows the parts that a save carries.
//
// No data is exempt because of its name or its pattern of use, since a cache and the state of a match look alike in the
// code. The price is the memory for a copy to compare with, and that a game must name its caches in `leaveOut`.
"use strict";

const { types } = require("node:util");
const { partsOfBound } = require("../../internals/node/inspector.cjs");
const { GameCode } = require("./game-code.cjs");
const { ModuleChanges, ownerOf } = require("./module-changes.cjs");
const { USE, variablesOf } = require("./module-variables.cjs");
const { changesBetween } = require("./shallow-copy.cjs");
const { isNative, textOf } = require("../reflect/source.cjs");
const { entriesOf, hasIdentity, kindOf } = require("../reflect/values.cjs");

const REGISTRY_DEPTH = 3;
/** An object with more fields is a table of constants, and is not searched for registries. */
const MANAGER_FIELDS_MAX = 100;
const CONSTANT_DEPTH = 4;

/**
 * For each registry, the ids of rooms and players that it has entries for. A room that has ended may have left some.
 *
 * @type {WeakMap<object, Set<unknown>>}
 */
const idsIn = new WeakMap();

/** @param {any} registry @param {any} key */
const hasEntry = (registry, key) => (registry instanceof Map ? registry.has(key) : Object.hasOwn(registry, key));

class Outside {
  /**
   * The maps and plain objects that may get an entry per room or player, each with the keys that it had at startup.
   *
   * @type {Map<any, Set<unknown>>}
   */
  registries = new Map();
  /** Returns whether a key is the id of a room in this process, or of a player of a movable one. @type {(key: any) => boolean} */
  isOwnId = () => false;
  /** By the names in `leaveOut`, in which room types with the same code may differ. @type {Map<string, ModuleChanges>} */
  #changes = new Map();

  /** @param {import("../serialize/classes.cjs").Classes} classes */
  constructor(classes) {
    this.classes = classes;
    this.program = classes.program;
    this.variables = variablesOf(GameCode.of(this.program));
    for (const [first, [{ role = "", variable, user }]] of this.program.routes) {
      if (role.startsWith("option ") && typeof first === "object")
        this.variables.push({
          name: role.slice("option ".length),
          first,
          uses: USE.READS | USE.READS_AT_ONCE,
          path: [],
        });
      // A bound function stands for the object that it is bound to.
      if (variable && !user?.library && typeof first === "function" && !types.isProxy(first) && isNative(textOf(first)))
        this.variables.push({ name: variable, first: partsOfBound(first)?.[1], uses: USE.READS, path: [] });
    }
    for (const { first } of this.variables) this.#findRegistries(first, 0);
  }

  /** @param {any} value @param {number} depth */
  #findRegistries(value, depth) {
    const entries = this.program.firstEntries.get(value);
    const isOfGame = entries && ownerOf(value, this.program) === "game";
    if (!entries || (depth > 0 && !isOfGame)) return;
    if (["Map", "record"].includes(kindOf(value)) && (depth === 0 || entries.length === 0))
      this.registries.set(value, new Set(entries.map(([key]) => key)));
    if (depth < REGISTRY_DEPTH && !Array.isArray(value) && isOfGame && entries.length <= MANAGER_FIELDS_MAX)
      for (const [, part] of entries) this.#findRegistries(part, depth + 1);
  }

  /** Returns the search for lost data. The first call copies the data. @param {Set<string>} leaveOut */
  changesFor(leaveOut) {
    const key = [...leaveOut].join();
    if (!this.#changes.has(key)) this.#changes.set(key, new ModuleChanges(this, leaveOut));
    return /** @type {ModuleChanges} */ (this.#changes.get(key));
  }

  /** Notes that a registry has an entry for a room or a player. @param {any} registry @param {unknown} id */
  noteEntry(registry, id) {
    const ids = idsIn.get(registry) ?? new Set();
    if (ids.has(id)) return;
    if (Number.isInteger(Math.log2(ids.size))) for (const old of ids) if (!hasEntry(registry, old)) ids.delete(old);
    idsIn.set(registry, ids.add(id));
  }

  /** Returns whether an entry moves with its room, if that moves at all. @param {any} registry @param {unknown} key */
  isEntryOfRoom(registry, key) {
    if (this.registries.get(registry)?.has(key) !== false) return false;
    if (idsIn.get(registry)?.has(key)) return true;
    const isOwn = this.isOwnId(key);
    if (isOwn) this.noteEntry(registry, key);
    return isOwn;
  }

  /** Returns whether a restore raises a field to its saved value. @param {unknown} holder @param {unknown} key */
  isIdCounter(holder, key) {
    return this.program.idFields.has(`${this.program.names.get(holder)}.${String(key)}`);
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
    if (!first || depth > CONSTANT_DEPTH || idsIn.has(value) || first.some(([, part]) => typeof part === "function"))
      return false;
    const { parent, key: step, user, role } = routes.get(value)?.[0] ?? {};
    const isElement = parent && step === undefined;
    const isData = ["record", "array"].includes(kindOf(value)) || isElement || depth > 0;
    if (!isData || role || user?.library || ownerOf(value, this.program) !== "game") return false;
    if (depth === 0 && !this.#isOfConstant(parent)) return false;
    const { written } = this.classes.facts;
    const isByGame = (/** @type {{ key: any }} */ { key: name }) =>
      written.has(name) ||
      written.has(`this.${name}`) ||
      written.has(`${String(key)}[]`) ||
      (typeof name === "number" && first.length > 0);
    const now = entriesOf(value);
    return (
      changesBetween(first, now).some(isByGame) ||
      now.some(([name, part]) => hasIdentity(part) && this.isChangedConstant(part, name, depth + 1))
    );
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

exports.Outside = Outside;
