// Finds where a closure is defined and which variables it has captured, and recreates it in another process. A `Site`
// describes the closure's source text, and its `Home` is the enclosing function or class.
//
// Invariant: only this process' own source is compiled. A save identifies a closure by a digest, and never contains its
// text.
"use strict";

const { compileFunction } = require("node:vm");
const { firstScopesOf, scopeWith, scopesOf, scopesOfEach } = require("../../internals/node/inspector.cjs");
const { Site } = require("./closure-site.cjs");
const { bareWordsIn, methodsOf, textOf } = require("../reflect/source.cjs");
const { hasIdentity } = require("../reflect/values.cjs");

/** @typedef {import("../reflect/home.cjs").Home} Home */
/** @typedef {import("../../internals/node/inspector.cjs").Scope} Scope */
/**
 * The storage of one captured variable, which recreated closures can share.
 *
 * @typedef {{ value: any }} Cell
 */
/** @typedef {import("./closure-site.cjs").Declaration & { name: string, value: any, scope?: Scope, cell?: Cell }} Variable */
/** @typedef {{ site: Site, home?: Home, variables: Variable[], written?: string, self?: object }} Closure `written` is a module's variable that it assigns. */
/** @typedef {{ callbacks: Function[], ms: number }} Inspections */

/**
 * What each recreated closure has captured, by the scope object that `make` built for it.
 *
 * @type {WeakMap<object, { cells: Map<string, Cell>, home?: Home, self?: object }>}
 */
const environments = new WeakMap();
/** @type {Map<string, Function | null>} */
const factories = new Map();

/** Compiles a function that evaluates `text` in a given scope. Returns null if the text needs its class, as `super` does. @param {string} text */
function factoryOf(text) {
  for (const expression of [
    `(${text}\n)`,
    `Object.values(Object.values(Object.getOwnPropertyDescriptors({ ${text}\n }))[0]).find(Boolean)`,
  ]) {
    try {
      const body = `with (this) return function () { "use strict"; return ${expression}; };`;
      if (!factories.has(text)) factories.set(text, compileFunction(body, [], { filename: "moved-closure" }));
    } catch {
      // A method's text is not a valid expression. The second form wraps it in an object literal.
    }
  }
  if (!factories.has(text)) factories.set(text, null);
  return factories.get(text);
}

/**
 * Returns the methods of a class whose source contains `text`, or else the class or function itself.
 *
 * @param {Home} home
 * @param {string} text
 */
function partsWith({ code }, text) {
  const methods = methodsOf(code.prototype)
    .map(([, method]) => method)
    .filter((method) => textOf(method).includes(text));
  return methods.length > 0 ? methods : [code];
}

/**
 * Returns the function or class that encloses the closure at `location`. If several in its script contain the same
 * text, picks the one that starts closest before it.
 *
 * @param {Site} site
 * @param {import("../../internals/node/inspector.cjs").Location | undefined} location
 */
function nearestHome({ homes, text }, location) {
  const position = (/** @type {any} */ at) => at.lineNumber * 2 ** 26 + at.columnNumber;
  const starts = homes.flatMap((home) =>
    partsWith(home, text).map((part) => ({ home, at: firstScopesOf(part).location })),
  );
  const near = starts.filter(({ at }) => at && at.scriptId === location?.scriptId);
  if (near.length === 1) return near[0].home;
  return near.filter(({ at }) => position(at) <= position(location)).sort((a, b) => position(b.at) - position(a.at))[0]
    ?.home;
}

class Closures {
  /** @type {Map<string, Site>} */
  #sites = new Map();
  /**
   * Caches the descriptions of closures whose captured variables are never reassigned.
   *
   * @type {WeakMap<Function, Closure>}
   */
  #constant = new WeakMap();
  /**
   * Caches one description for all closures with the same source text, if they capture nothing.
   *
   * @type {Map<Site, Closure>}
   */
  #bare = new Map();
  /** Caches the descriptions of all other closures during `atOnce`. @type {Map<Function, Closure> | undefined} */
  #current;
  /** The sites of such closures. @type {Set<Site | undefined>} */
  #changing = new Set();
  /** The home of the closures at each location. @type {Map<string, Home>} */
  #homes = new Map();
  /** The functions that the current `atOnce` has inspected, and how long that took. @type {Inspections | undefined} */
  inspections;
  /**
   * The `this` of each arrow function for which it is known. The inspector does not expose it.
   *
   * @type {WeakMap<Function, object>}
   */
  selves = new WeakMap();

  /** @param {import("./program.cjs").Program} program */
  constructor(program) {
    this.program = program;
  }

  /** @param {string} text */
  siteOf(text) {
    if (!this.#sites.has(text)) this.#sites.set(text, new Site(text, this.program));
    return /** @type {Site} */ (this.#sites.get(text));
  }

  /** Returns where a closure is from, and the present values of its variables. @param {Function} callback @returns {Closure} */
  describe(callback) {
    return this.cached(callback) ?? this.describeEach([callback])[0];
  }

  /** Like `describe`, but returns undefined if that would need the inspector. @param {Function} callback */
  cached(callback) {
    const known = this.#constant.get(callback) ?? this.#current?.get(callback);
    if (known) return known;
    const bare = this.#bare.get(this.siteOf(textOf(callback)));
    if (bare) this.#constant.set(callback, bare);
    return bare;
  }

  /** Inspects closures in one batch, and caches the results. @param {Function[]} callbacks */
  describeEach(callbacks) {
    return scopesOfEach(callbacks).map((found, at) => {
      const closure = this.#interpret(found, this.siteOf(textOf(callbacks[at])));
      const isConstant = closure.variables.every(({ isMutable, value }) => !isMutable && value !== undefined);
      (isConstant ? this.#constant : this.#current)?.set(callbacks[at], closure);
      if (!isConstant) this.#changing.add(closure.site);
      return closure;
    });
  }

  /** Returns whether closures with this text have had to be inspected again for each save. @param {Function} callback */
  mayChange(callback) {
    return this.#changing.size > 0 && this.#changing.has(this.#sites.get(textOf(callback)));
  }

  /**
   * Runs `work`, and inspects each closure at most once for it.
   *
   * @template T
   * @param {(inspections: Inspections) => T} work must not run the game's code
   */
  atOnce(work) {
    if (this.inspections) return work(this.inspections);
    this.#current = new Map();
    try {
      return work((this.inspections = { callbacks: [], ms: 0 }));
    } finally {
      this.#current = this.inspections = undefined;
    }
  }

  /** @param {Site} site @param {import("../../internals/node/inspector.cjs").Location | undefined} location */
  #homeAt(site, location) {
    const key = `${site.digest} ${location?.scriptId} ${location?.lineNumber} ${location?.columnNumber}`;
    const home = this.#homes.get(key) ?? nearestHome(site, location);
    if (home) this.#homes.set(key, home);
    return home;
  }

  /** @param {ReturnType<typeof scopesOf>} found @param {Site} site @returns {Closure} */
  #interpret({ scopes, location }, site) {
    const made = scopes.map(({ object }) => environments.get(object)).find(Boolean);
    const home = made ? made.home : this.#homeAt(site, location);
    const outer = made || !home ? 1 : firstScopesOf(home.code).scopes.length;
    /** @type {Closure} */
    const closure = { site, home, variables: [], self: made?.self };
    for (const name of site.names) {
      const scope = scopeWith(scopes, name);
      if (!scope) continue;
      const cell = environments.get(scope.object)?.cells.get(name);
      if (cell || scopes.indexOf(scope) < scopes.length - outer) {
        const value = scope.object[name];
        // If the enclosing code is unknown, assume that it may reassign any variable that holds a primitive.
        const { isMutable, id, position } = (home && site.placeIn(home)?.variables.get(name)) ?? {
          isMutable: site.assigned.has(name) || (!home && !hasIdentity(value)),
          id: "",
          position: 0,
        };
        closure.variables.push({ isMutable, id, position, name, value, scope, cell });
      } else if (site.assigned.has(name)) {
        closure.written = name;
      }
    }
    if (made || closure.variables.length > 0) return closure;
    const isOnlyOne =
      home && site.homes.length === 1 && home.text.indexOf(site.text) === home.text.lastIndexOf(site.text);
    if (isOnlyOne) this.#bare.set(site, closure);
    return closure;
  }

  /**
   * Returns the reason why a closure cannot be recreated from its source text, or undefined if it can.
   *
   * @param {{ site: Site, written?: string }} closure
   */
  faultOf({ site, written }) {
    if (written) return `assigns the module's variable '${written}'`;
    if (site.error) return `cannot be read: ${site.error}`;
    return site.needsOuter || !factoryOf(site.text)
      ? "uses a private name, `super`, `import` or `arguments`, or is a class"
      : undefined;
  }

  /**
   * Evaluates a function or expression from this process' source in a rebuilt scope. Captured variables resolve to
   * `captured.cells`, and module variables are read through `neighbour`. This is needed because the variables of an
   * existing closure cannot be set from outside.
   *
   * @param {string} text
   * @param {Function} neighbour a function that sees the same variables of modules
   * @param {{ cells: Map<string, Cell>, home?: Home, self?: object }} captured
   */
  make(text, neighbour, captured) {
    const environment = Object.create(null);
    /** @type {Scope[] | undefined} */
    let copy;
    // The inspector returns only snapshots of a module's variables, and is slow. Reuse one snapshot until the current
    // synchronous code has finished.
    const read = (/** @type {string} */ name) => {
      if (!copy) Promise.resolve().then(() => (copy = undefined));
      return scopeWith((copy ??= scopesOf(neighbour).scopes), name)?.object[name];
    };
    for (const name of bareWordsIn(text)) {
      const cell = captured.cells.get(name);
      const scope = cell ? undefined : scopeWith(firstScopesOf(neighbour).scopes, name);
      if (cell)
        Object.defineProperty(environment, name, {
          get: () => cell.value,
          set(value) {
            cell.value = value;
          },
        });
      if (!scope) continue;
      const isConstant = typeof scope.object[name] === "function" || /^[A-Z]|^import_|_\d$/.test(name);
      Object.defineProperty(environment, name, isConstant ? { value: read(name) } : { get: () => read(name) });
    }
    environments.set(environment, captured);
    const made = /** @type {Function} */ (factoryOf(text)).call(environment).call(captured.self);
    if (typeof made === "function" && captured.self) this.selves.set(made, captured.self);
    if (typeof made === "function" && captured.cells.size === 0)
      this.#constant.set(made, { site: this.siteOf(text), variables: [], home: captured.home, self: captured.self });
    return made;
  }
}

exports.Closures = Closures;
