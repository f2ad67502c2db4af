// The movable room types that this process defines. Checks which saves they can restore, and caches the analysis of
// their code.
"use strict";

const { EventEmitter } = require("node:events");
const { types } = require("node:util");
const { watchEmitter } = require("../tasks/async-context.cjs");
const { Classes } = require("../../graph/serialize/classes.cjs");
const { editionsOf } = require("../../graph/serialize/package-owners.cjs");
const { Program } = require("../../graph/analyze/program.cjs");
const { digestOf, methodsOf } = require("../../graph/reflect/source.cjs");
const { isDeployed } = require("../../process/context.cjs");
const { reliesOnMessages } = require("../delivery/turn-based.cjs");
const { refuseMisfit } = require("../save/migration.cjs");
const { watchReceivers } = require("../tasks/callback-this.cjs");
const { roomKinds } = require("../save/serializers.cjs");
const { familyFor, kindFor } = require("../save/format.cjs");
const { Shape } = require("../state/shape.cjs");
const { wallClockSteps } = require("../../graph/analyze/time-steps.cjs");
const { warnOnce } = require("../../warnings.cjs");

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
 * @property {boolean} holdsOutput
 * @property {boolean} choosesOutput whether the game has set `holdOutput` itself, even to false
 * @property {boolean} sleepsDeeply
 * @property {boolean} asksToHold whether the game has set `holdSeats` or `reconnectSeconds` itself
 * @property {boolean} isSingleton
 * @property {Set<string>} leaveOut
 * @property {Function[]} classes
 * @property {import("../../../colyseus.js").MovableOptions["migrate"]} migrate
 * @property {(server: unknown) => void} attach the `attach` from the same module instance as `movable`. ESM and
 *   CommonJS each have their own.
 */

/** @param {any} Class */
const usesHooks = ({ prototype }) => Boolean(prototype.onCacheRoom || prototype.onRestoreRoom);

class RoomTypes {
  /** @type {Map<string, { Class: any, classes: Classes }>} */
  #indexes = new Map();

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
    this.internals = fleet.internals;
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
    const line = this.internals.line + this.fleet.namespace.tag;
    return [kindFor(line, name, plan.version, Shape.of(trees, plan.State)), familyFor(line, name, plan.version)];
  }

  /** Returns the digests of all movable room types. This process can restore saves that start with one of them. */
  marks() {
    return this.all().flatMap((type) => this.#marksOf(type));
  }

  /** Returns a digest of all that decides whether a saved room fits this process: its code, and the options for it. */
  release() {
    const parts = this.all().map(({ name, plan }) => {
      const { build, program } = this.classesOf(name);
      return [build, program.digest, String(plan.migrate), [...plan.leaveOut]];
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
  check({ name, kind, family, shape }) {
    const type = this.all().find((one) => one.name === name);
    if (!type) throw new Error(`the next process has no movable room '${name}'`);
    if (!this.#marksOf(type).includes(String(family ?? kind)))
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
    const hasHooks = usesHooks(Class);
    // A rehearsal goes on to the restore, which lists these differences together with all others.
    if (this.fleet.isRehearsing && !hasHooks) return;
    // Without hooks, the restore decides about a removed field, unless its own class has gained one.
    const changes = own
      .changesSince(description)
      .filter(({ kind, added }) => hasHooks || kind !== "removed" || added.length > 0);
    refuseMisfit(changes, plan, hasHooks);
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
    return Boolean(this.fleet.machinery?.passes(event, room));
  };

  /**
   * Returns the analysis of the code that a room type can reach. The first call builds it, and wraps the emitters and
   * methods that it finds.
   *
   * @param {string} name
   */
  classesOf(name) {
    const type = /** @type {ReturnType<RoomTypes["all"]>[number]} */ (this.all().find((one) => one.name === name));
    // A type that is defined again has a new handler, even with the same class.
    this.internals.filterEvents(name, this.#onEvent);
    const known = this.#indexes.get(name);
    if (known && known.Class === type.Class) return known.classes;
    const program = this.#search(type);
    for (const value of program.names.keys())
      if (value !== process && !types.isProxy(value) && value instanceof EventEmitter) watchEmitter(value);
    const hasHooks = usesHooks(type.Class);
    if (!hasHooks) watchReceivers(program, this.internals.core.Room);
    const classes = new Classes(program, roomKinds(this.internals));
    if (!hasHooks) classes.outside.isOwnId = (key) => this.#isOwnId(key);
    for (const counter of hasHooks ? [] : classes.outside.counters) {
      if (!type.plan.leaveOut.has(counter))
        warnOnce(
          "QUORATE_MODULE_COUNTER",
          `the room '${name}' takes numbers from '${counter}', a variable of a module. Each process counts for itself, so they can repeat after a move. Count in a field of the room, or name the variable in 'leaveOut'`,
        );
    }
    for (const step of hasHooks ? [] : wallClockSteps(program.gameHomes))
      warnOnce(
        "QUORATE_WALL_CLOCK_STEP",
        `the room '${name}' takes the time step \`${step}\` from Date, so it would play the whole pause of a move or a crash at once. Limit the step with Math.min, or use the one that setSimulationInterval passes`,
      );
    if (!hasHooks && !type.plan.choosesOutput && isDeployed() && reliesOnMessages(classes))
      warnOnce(
        "QUORATE_TURNS_NOT_HELD",
        `the room '${name}' seems turn-based, and sends messages. A crash would undo its last moves, but not a hand or a prompt that a message has shown, so its match could hang. Give movable the option { holdOutput: true }, and wrap the client's room in reliable() of quorate/client. If it is a real-time game, or its state has all that players need, set { holdOutput: false }`,
      );
    this.#indexes.set(name, { Class: type.Class, classes });
    return classes;
  }

  /** Returns whether a key is the id of a room that saves its entries in module-level maps, or of a player there. @param {any} key */
  #isOwnId(key) {
    const matches = [...this.fleet.matches.values()];
    return matches.some(({ hasHooks, room, seats }) => !hasHooks && (room.roomId === key || seats.all.has(key)));
  }

  /** Does all the analysis that a room type needs. A room that arrives would otherwise be paused for it. @param {string} name */
  prepare(name) {
    const classes = this.classesOf(name);
    const type = this.all().find((one) => one.name === name);
    if (!type || usesHooks(type.Class)) return;
    // Both are built at their first use.
    editionsOf(classes);
    classes.identities.describe(type.plan.Game);
  }

  /** @param {{ Class: any, plan: Plan, defaults: object }} type */
  #search({ Class, plan, defaults }) {
    const { core, schema, trees } = this.internals;
    const wrappers = methodsOf(plan.Movable.prototype).map(([name, method]) => [`method ${name}`, method]);
    const shared = Object.entries({
      matchMaker: core.matchMaker,
      presence: this.fleet.presence,
      driver: this.fleet.driver,
      logger: core.logger,
      server: this.fleet.server,
    });
    // Identify `plan.Game` and `Class` by role and not by name, because another release of the game may rename them.
    const roles = ["the class of the room", "the movable class"];
    const named = [plan.Game, Class, ...Shape.of(trees, plan.State).classes.map(([one]) => one), ...plan.classes].map(
      (one, at) => [one.name || "nameless", one, roles[at] ?? ""],
    );
    const options = Object.entries(defaults).map(([key, value]) => [`option ${key}`, value]);
    const library = [
      core,
      schema,
      ...Object.values(core),
      ...Object.values(schema),
      ...Object.values(require("../../../index.cjs")),
      ...this.fleet.exported,
    ];
    const closed = [
      ...library.filter((one) => !(one?.prototype instanceof core.Room)),
      ...this.all().map((type) => type.plan.Movable),
      ...[...wrappers, ...shared].map(([, value]) => value),
    ];
    const isRoomData = (/** @type {any} */ value) => value instanceof core.Room || schema.$changes in value;
    return new Program(
      /** @type {Array<[string, unknown, string?]>} */ ([...shared, ...wrappers, ...named, ...options]),
      closed,
      isRoomData,
      (value) => value instanceof core.Room,
    );
  }
}

module.exports = { PLAN, RoomTypes };
