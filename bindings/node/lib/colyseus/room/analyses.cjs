// Analyzes the code of the movable room types, before the server listens if that is possible.
//
// The slow part is to parse the game's functions. `prepare` does that while the process has neither a vote nor the
// store's lease. A game may still set module variables right after `listen`, so the indexes are checked again before
// the first room, and built anew from the remembered results if anything has changed.
//
// The analysis runs inside `listen`, because the game may set its module variables until then. The price is that the
// port opens later.
//
// Invariant: room types that reach the same code and data share one analysis.
"use strict";

const { EventEmitter } = require("node:events");
const { setImmediate: nextTurn } = require("node:timers/promises");
const { types } = require("node:util");
const { getHeapStatistics } = require("node:v8");
const { AnalysisCache } = require("./analysis-cache.cjs");
const { watchEmitter } = require("../tasks/async-context.cjs");
const { receiversIn, watchReceivers } = require("../tasks/callback-this.cjs");
const { Classes, analyzeFunction } = require("../../graph/serialize/classes.cjs");
const { collectGarbage } = require("../../internals/node/inspector.cjs");
const { forgetOffered } = require("../../graph/reflect/memo.cjs");
const { Program } = require("../../graph/analyze/program.cjs");
const { roomKinds } = require("../save/serializers.cjs");
const { Shape } = require("../state/shape.cjs");
const { digestOf, methodsOf } = require("../../graph/reflect/source.cjs");
const { StartValues } = require("../../graph/reflect/start-values.cjs");
const { hasIdentity } = require("../../graph/reflect/values.cjs");
const { within } = require("../wait.cjs");
const { withoutInlining } = require("../../internals/node/v8-flags.cjs");

/** How long the analysis may block the event loop. */
const SLICE_MS = 50;
/** With fewer characters of code, a game is analyzed sooner than its results could be fetched. */
const CACHED_LENGTH_MIN = 20_000;
/** An analysis that enlarges the heap by more than this factor is followed by a collection of its garbage. */
const GROWTH_MAX = 1.5;
const COLLECTION_WAIT_MS = 5_000;

/** @typedef {{ name: string, Class: any, plan: import("./room-types.cjs").Plan, defaults: object }} Type */
/**
 * The room types whose indexes would differ only in the class that `movable` has returned.
 *
 * @typedef {object} Group
 * @property {Type} type the first of them
 * @property {unknown[]} roots
 * @property {Classes} [early] its analysis from before the server listened
 * @property {Map<Function, Classes>} classes the analyses in use, that of `type` first
 */

/** @param {any} Class */
const usesCacheHooks = ({ prototype }) => Boolean(prototype.onCacheRoom || prototype.onRestoreRoom);

/** Returns what decides the index of a type. @param {Type} type */
const rootsOf = ({ Class, plan, defaults }) => [
  Class === plan.Movable ? plan.Game : Class,
  plan.State,
  ...plan.classes,
  ...Object.entries(defaults).flatMap((option) => (hasIdentity(option[1]) ? option : [])),
];

/**
 * @typedef {object} AnalysesOptions
 * @property {import("../../internals/colyseus/core.cjs").Internals} internals
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {{ presence: any, driver: any, server: any }} services objects of the process that a save refers to by name
 * @property {unknown[]} exported the functions of `quorate/colyseus`
 * @property {ReadonlyMap<string, { seats: import("../players/seats.cjs").Seats }>} matches
 * @property {() => boolean} isListening
 * @property {() => Type[]} all
 */

class Analyses {
  /** @type {Group[]} */
  #groups = [];
  /** What the early analyses have read, until the start is over. @type {StartValues | undefined} */
  #startValues;
  /** Whether `#startValues` were compared with the game's variables after the server began to listen. */
  #areChecked = false;
  /** @type {AnalysisCache | undefined} */
  #cache;
  #analyzing = Promise.resolve();
  #sliceEnd = 0;

  /** @param {AnalysesOptions} options */
  constructor({ internals, lifecycle, services, exported, matches, isListening, all }) {
    this.internals = internals;
    this.lifecycle = lifecycle;
    this.services = services;
    this.exported = exported;
    this.matches = matches;
    this.isListening = isListening;
    this.all = all;
  }

  /** @param {Type} type */
  #groupOf(type) {
    const roots = rootsOf(type);
    const isAlike = (/** @type {Group} */ one) =>
      one.roots.length === roots.length && one.roots.every((root, at) => root === roots[at]);
    const known = this.#groups.find(isAlike);
    return known ?? this.#groups[this.#groups.push({ type, roots, classes: new Map() }) - 1];
  }

  async #pause() {
    if (performance.now() < this.#sliceEnd) return;
    await nextTurn();
    this.#sliceEnd = performance.now() + SLICE_MS;
  }

  /** Drops the early analyses if the game has changed what they have read. Once the server listens, one look is enough. */
  #reread() {
    if (this.#startValues && this.#areChecked) return this.#startValues;
    this.#areChecked = this.isListening();
    const current = this.#startValues?.reread() ?? new StartValues();
    if (current !== this.#startValues) for (const group of this.#groups) group.early = undefined;
    return (this.#startValues = current);
  }

  /** Analyzes the types that are defined by now, while no player waits. It changes nothing of the game's. */
  async prepare() {
    const before = getHeapStatistics().used_heap_size;
    await withoutInlining(() => this.#analyze());
    // V8 would keep the enlarged heap for as long as the process is busy, and the first rooms would add to it.
    if (getHeapStatistics().used_heap_size > before * GROWTH_MAX) await within(collectGarbage(), COLLECTION_WAIT_MS);
  }

  #analyze() {
    return (this.#analyzing = this.#analyzing.catch(() => {}).then(() => this.#analyzeAll()));
  }

  async #analyzeAll() {
    // The game may be about to define more types.
    await nextTurn();
    const startValues = this.#reread();
    /** @type {Map<Group, Program>} */
    const programs = new Map();
    for (const group of new Set(this.all().map((type) => this.#groupOf(type)))) {
      if (!group.early && group.classes.size === 0) programs.set(group, this.#index(group.type, startValues));
      await this.#pause();
    }
    await this.#loadCache([...programs.values()]);
    for (const [group, program] of programs) {
      const hasCacheHooks = usesCacheHooks(group.type.Class);
      for (const home of program.gameHomes) {
        analyzeFunction(home, program, hasCacheHooks);
        if (performance.now() >= this.#sliceEnd) await this.#pause();
        if (this.lifecycle.isLeaving) return;
      }
      const classes = new Classes(program, roomKinds(this.internals));
      // Both fill the remembered results.
      if (!hasCacheHooks && classes.outside) receiversIn(program, this.internals.core.Room);
      if (startValues === this.#startValues) group.early = classes;
    }
    if (programs.size > 0) this.#cache?.saveToFile();
  }

  /** @param {Program[]} programs */
  async #loadCache(programs) {
    const homes = new Map(programs.flatMap(({ gameHomes }) => gameHomes.map(({ code, text }) => [code, text.length])));
    if (this.#cache || [...homes.values()].reduce((sum, length) => sum + length, 0) < CACHED_LENGTH_MIN) return;
    const names = [...new Set(this.all().map(({ name }) => name))].sort();
    this.#cache = new AnalysisCache(this.services.presence.handle.shared, digestOf(names.join()));
    await this.#cache.load();
  }

  /** Completes the analysis once the server listens. A room that arrives would otherwise be paused for it. */
  async complete() {
    await this.#analyze();
    this.#areChecked = true;
    try {
      for (const type of this.lifecycle.isLeaving ? [] : this.all()) {
        this.firstLike(type);
        await this.#pause();
      }
    } finally {
      [this.#startValues, this.#areChecked] = [undefined, false];
    }
    const cache = this.#cache;
    this.#cache = undefined;
    (cache?.saveToStore() ?? Promise.resolve()).then(forgetOffered);
  }

  /**
   * Returns the analysis of the first type that is like `type`. The first call notes the module data that rooms start
   * with, and wraps the emitters and methods that the index has.
   *
   * @param {Type} type
   * @returns {Classes}
   */
  firstLike(type) {
    const group = this.#groupOf(type);
    const known = group.classes.get(group.type.Class);
    if (known) return known;
    const startValues = this.#startValues && this.#reread();
    const { early } = group;
    const classes = early ?? new Classes(this.#index(group.type, startValues), roomKinds(this.internals));
    for (const value of classes.program.names.keys())
      if (value !== process && !types.isProxy(value) && value instanceof EventEmitter) watchEmitter(value);
    if (!usesCacheHooks(type.Class)) this.#watchModules(type, classes);
    group.early = undefined;
    group.classes.set(group.type.Class, classes);
    return classes;
  }

  /** Returns the analysis of the code that a room type can reach. @param {Type} type */
  classesOf(type) {
    const first = this.firstLike(type);
    const { classes } = this.#groupOf(type);
    if (!classes.has(type.Class)) {
      const own = new Classes(this.#index(type, first.program.startValues), roomKinds(this.internals), first);
      if (!usesCacheHooks(type.Class)) watchReceivers(own.program, this.internals.core.Room);
      classes.set(type.Class, own);
    }
    return /** @type {Classes} */ (classes.get(type.Class));
  }

  /** @param {Type} type @param {Classes} classes */
  #watchModules({ plan }, { program, outside }) {
    const { internals, matches } = this;
    watchReceivers(program, internals.core.Room);
    outside.isOwnId = (key) =>
      typeof key === "string" &&
      (matches.has(key) ||
        internals.core.matchMaker.getLocalRoomById(key) instanceof internals.core.Room ||
        [...matches.values()].some(({ seats }) => seats.all.has(key)));
    outside.changesFor(plan.leaveOut);
  }

  /** @param {Type} type @param {StartValues | undefined} startValues */
  #index({ Class, plan, defaults }, startValues) {
    const { core, schema, trees } = this.internals;
    const wrappers = methodsOf(plan.Movable.prototype).map(([name, method]) => [`method ${name}`, method]);
    const shared = Object.entries({
      matchMaker: core.matchMaker,
      presence: this.services.presence,
      driver: this.services.driver,
      logger: core.logger,
      server: this.services.server,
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
      ...this.exported,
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
      startValues,
    );
  }
}

exports.Analyses = Analyses;
exports.usesCacheHooks = usesCacheHooks;
