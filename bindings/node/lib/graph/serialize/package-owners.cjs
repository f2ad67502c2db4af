// Lets two processes compare their code although one of them takes a package of the game for a library, as a release
// from before an entry in the option `packages` does. All code of that package would otherwise look added or removed,
// and rooms would be refused.
//
// Invariant: a save is checked against an analysis that leaves out the same packages as its writer did.
"use strict";

const { Classes } = require("./classes.cjs");
const { Facts } = require("../analyze/facts.cjs");
const { Home } = require("../reflect/home.cjs");

/**
 * What a save says of its game's code.
 *
 * @typedef {{ build: string, digest: string, facts: Uint8Array, known: Map<string, import("../analyze/identity.cjs").Known> }} Edition
 */

/** @type {WeakMap<Classes, { copies: string[], narrowed: Map<string, Classes> }>} */
const cache = new WeakMap();

/** Returns the names of the game's packages in `node_modules`, and the analyses without them. @param {Classes} classes */
function cachedFor(classes) {
  let cached = cache.get(classes);
  if (cached) return cached;
  const copies = [...new Set(classes.program.gameHomes.flatMap((home) => home.package?.name ?? []))];
  cache.set(classes, (cached = { copies, narrowed: new Map([["", classes]]) }));
  return cached;
}

/** Returns the analysis in which the packages `names` are libraries. @param {Classes} classes @param {string[]} names */
function narrow(classes, names) {
  const { narrowed } = cachedFor(classes);
  const known = narrowed.get(String(names));
  if (known) return known;
  const { program, closures, kinds } = classes;
  const homes = new Map(program.homes);
  for (const { code, name, Class, package: library } of program.gameHomes)
    if (library && names.includes(library.name))
      homes.set(code, Object.assign(new Home(code, name, Class), { library }));
  const gameHomes = program.gameHomes.filter((home) => homes.get(home.code) === home);
  const routes = new Map();
  const view = Object.assign(Object.create(program), { homes, gameHomes });
  Object.defineProperty(view, "routes", {
    get() {
      // The index grows when module variables are initialized late.
      for (const [value, all] of routes.size < program.routes.size ? program.routes : [])
        routes.set(
          value,
          all.map((route) => ({ ...route, user: route.user && homes.get(route.user.code) })),
        );
      return routes;
    },
  });
  const made = Object.assign(new Classes(view), { closures, kinds });
  narrowed.set(String(names), made);
  return made;
}

/**
 * Returns this process' analysis and a saved graph, in the editions that can be compared.
 *
 * @param {Classes} classes
 * @param {import("./writer.cjs").Graph} graph
 * @returns {[Classes, import("./writer.cjs").Graph]}
 */
function comparable(classes, graph) {
  // Saves of quorate 0.7 and 0.8 have the edition for the whole game in `whole`, if that differs from the first. Earlier
  // ones lack `whole`, and take every copy in `node_modules` for a library.
  const code = graph.code && { ...graph.code, ...graph.code.whole };
  const { copies } = cachedFor(classes);
  if (copies.length === 0 || code?.digest === classes.facts.digest) return [classes, { ...graph, code }];
  const libraries = code?.whole && new Map(Facts.unpack(code.facts).libraries);
  return [narrow(classes, libraries ? copies.filter((name) => libraries.has(name)) : copies), { ...graph, code }];
}

module.exports = { comparable };
