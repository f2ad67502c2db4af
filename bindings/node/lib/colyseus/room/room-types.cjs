// The movable room types that this process defines, and the saves that they can restore.
"use strict";

const { usesCacheHooks } = require("./analyses.cjs");
const { digestOf } = require("../../graph/reflect/source.cjs");
const { refuseMisfit } = require("../save/migration.cjs");
const { familyFor, kindFor } = require("../save/format.cjs");
const { Shape } = require("../state/shape.cjs");

/** The static property under which a movable class stores its `Plan`. */
const PLAN = Symbol("quorate.plan");

/**
 * The arguments of `movable`.
 *
 * @typedef {object} Plan
 * @property {any} Game
 * @property {any} [Movable] the class that `movable` has returned
 * @property {any} State
 * @property {number | undefined} saveEveryMs undefined for the server's default
 * @property {number} reconnectSeconds
 * @property {number} maxOptionsBytes
 * @property {string} version
 * @property {boolean} holdsSeats
 * @property {boolean | undefined} holdsOutput undefined if that depends on whether the room has a game loop
 * @property {boolean} sleepsDeeply
 * @property {boolean} asksToHold whether the game has set `holdSeats` or `reconnectSeconds` itself
 * @property {boolean} isSingleton
 * @property {Set<string>} leaveOut
 * @property {Function[]} classes
 * @property {import("../../../colyseus.js").MovableOptions["migrate"]} migrate
 * @property {(server: unknown) => void} attach the `attach` from the same module instance as `movable`. ESM and
 *   CommonJS each have their own.
 */

/**
 * @typedef {object} RoomTypesOptions
 * @property {import("../../internals/colyseus/core.cjs").Internals} internals
 * @property {import("../../namespace.cjs").Namespace} namespace
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {import("./analyses.cjs").Analyses} analyses
 * @property {(event: string, room: any) => boolean} passes whether an event of a type's handler should reach the game
 */

class RoomTypes {
  /** @param {RoomTypesOptions} options */
  constructor({ internals, namespace, lifecycle, analyses, passes }) {
    this.internals = internals;
    this.namespace = namespace;
    this.lifecycle = lifecycle;
    this.analyses = analyses;
    this.passes = passes;
  }

  /** @returns {Array<{ name: string, Class: any, plan: Plan, defaults: object }>} */
  all() {
    return this.internals
      .definitions()
      .filter(([, Class]) => Class[PLAN])
      .map(([name, Class, defaults]) => ({ name, Class, plan: Class[PLAN], defaults }));
  }

  /** @param {string | undefined} name */
  isMovable(name) {
    return this.all().some((type) => type.name === name);
  }

  /** @param {string} name */
  isDefined(name) {
    return this.internals.definitions().some(([other]) => other === name);
  }

  /**
   * Returns the two digests that identify a room type in saves: with its schema (kind) and without it (family).
   *
   * @param {{ name: string, plan: Plan }} type
   */
  #marksOf({ name, plan }) {
    const { trees } = this.internals;
    const line = this.internals.line + this.namespace.tag;
    return [kindFor(line, name, plan.version, Shape.of(trees, plan.State)), familyFor(line, name, plan.version)];
  }

  /** Returns the digests of all movable room types. This process can restore saves that start with one of them. */
  marks() {
    return this.all().flatMap((type) => this.#marksOf(type));
  }

  /** Returns a digest of all that decides whether a saved room fits this process: its code, and the options for it. */
  release() {
    const parts = this.all().map((type) => {
      this.internals.filterEvents(type.name, this.#onEvent);
      const { build, program } = this.analyses.firstLike(type);
      return [build, program.digest, String(type.plan.migrate), [...type.plan.leaveOut]];
    });
    return digestOf(JSON.stringify([parts, this.marks()]));
  }

  /**
   * Returns the name of a saved room's type, if the summary at the end of its save shows that this process can restore
   * it.
   *
   * @param {import("../save/format.cjs").Summary} summary
   */
  nameFor(summary) {
    return this.all().find((type) => {
      const [kind, family] = this.#marksOf(type);
      return family === summary.family && (kind === summary.kind || !type.plan.State);
    })?.name;
  }

  /** Throws if this process cannot take a room, as far as that is known without creating one. @param {Partial<import("../save/format.cjs").Saved>} saved */
  check({ name, family, shape }) {
    const type = this.all().find((one) => one.name === name);
    if (!type) throw new Error(`the next process has no movable room '${name}'`);
    if (!this.#marksOf(type).includes(String(family)))
      throw new Error("the next process has another 'version' or line of Colyseus, or another db or keyPrefix");
    if (type.plan.State) this.checkSchema(type.name, shape, Shape.of(this.internals.trees, type.plan.State));
  }

  /**
   * Throws if a saved schema differs from `own` in a way that this release cannot migrate.
   *
   * @param {string} name the room type
   * @param {string | undefined} description
   * @param {Shape} own
   */
  checkSchema(name, description, own) {
    const { Class, plan } = /** @type {ReturnType<RoomTypes["all"]>[number]} */ (
      this.all().find((one) => one.name === name)
    );
    const hasCacheHooks = usesCacheHooks(Class);
    // A rehearsal goes on to the restore, which lists these differences together with all others.
    if (this.lifecycle.isRehearsing && !hasCacheHooks) return;
    // Without hooks, the restore decides about a removed field, unless its own class has gained one.
    const changes = own
      .changesSince(description)
      .filter(({ kind, added }) => hasCacheHooks || kind !== "removed" || added.length > 0);
    refuseMisfit(changes, plan, hasCacheHooks);
  }

  /** @param {import("../save/format.cjs").Saved} saved */
  accepts(saved) {
    try {
      this.check(saved);
      return true;
    } catch {
      return false;
    }
  }

  /** Returns whether an event of a type's handler reaches the game. @type {(event: string, room: any) => boolean} */
  #onEvent = (event, room) => {
    if (event === "create") this.internals.beginWaitForFirstPlayer(room);
    return this.passes(event, room);
  };

  /** Returns the analysis of the code that a room type can reach. @param {string} name */
  classesOf(name) {
    // A type that is defined again has a new handler, even with the same class.
    this.internals.filterEvents(name, this.#onEvent);
    const type = /** @type {ReturnType<RoomTypes["all"]>[number]} */ (this.all().find((one) => one.name === name));
    return this.analyses.classesOf(type);
  }
}

exports.PLAN = PLAN;
exports.RoomTypes = RoomTypes;
