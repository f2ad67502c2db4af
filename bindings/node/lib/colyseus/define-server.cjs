// `defineServer` of `quorate/colyseus`: Colyseus' own, with a presence, a driver and `attach`.
"use strict";

const { testRun } = require("../process/context.cjs");
const { ClusterDriver } = require("../driver.cjs");
const { QuorateError } = require("../error.cjs");
const { ClusterPresence } = require("../presence.cjs");
const { stepsAside } = require("./room/dev-mode.cjs");

/** The options of a node that may configure its cluster by hand, which excludes `isolateTests`. */
const BY_HAND = ["seeds", "secret", "secretFile", "dataDir", "bootstrapExpect", "config"];

/** @param {string} text */
const wrong = (text) => new QuorateError("CONFIG", `defineServer() ${text}`);

/**
 * @param {import("../internals/colyseus/core.cjs").Internals} internals
 * @param {(server: unknown, options: import("../../colyseus.js").AttachOptions) => void} attach
 * @param {any} options those of Colyseus, and `quorate`
 */
function defineServer(internals, attach, { quorate = {}, rooms = {}, ...options } = {}) {
  const { core } = internals;
  if (typeof core.defineServer !== "function")
    throw wrong(
      `needs Colyseus 0.17 or later, not ${internals.version}. Give your server a ClusterPresence and a ClusterDriver of "quorate" instead`,
    );
  internals.check();
  if (typeof quorate !== "object" || quorate === null) throw wrong("takes an object as 'quorate'");
  // Under Vite, Colyseus ignores the presence and the driver.
  if (stepsAside(core)) return core.defineServer({ ...options, rooms });
  const {
    crashEveryMs,
    drainSeconds,
    exitOnHang,
    keepPublicAddress,
    moveEveryMs,
    packages,
    passSockets,
    flyReplay,
    saveEveryMs,
    whenCutOff,
    ...ofNode
  } = quorate;
  for (const name of ["presence", "driver"])
    if (options[name] && !options[name].handle?.shared) throw wrong(`sets up its own ${name}: remove '${name}'`);
  const [unused] = options.presence ? Object.keys(ofNode) : [];
  if (unused) throw wrong(`cannot apply '${unused}' to the presence that it is given. Pass it to that presence`);
  if (testRun() && BY_HAND.every((name) => ofNode[name] === undefined)) ofNode.isolateTests ??= true;
  const presence = options.presence ?? new ClusterPresence(ofNode);
  const driver = options.driver ?? new ClusterDriver(presence);
  const server = core.defineServer({ ...options, rooms, presence, driver });
  attach(server, {
    crashEveryMs,
    drainSeconds,
    exitOnHang,
    keepPublicAddress,
    moveEveryMs,
    packages,
    passSockets,
    flyReplay,
    saveEveryMs,
    whenCutOff,
  });
  return server;
}

module.exports = { defineServer };
