// The second process of `testMove` and `quorate rehearse`: `node trial-process.cjs MODULE`. It loads a module of the
// game, and restores the saves that `trial.cjs` sends it. For `testMove`, it never opens their rooms.
// Other releases start this file by its path, so it must not move.
// Invariant: whatever the game configures, this process joins no cluster, and listens only on free ports of the loopback address.
"use strict";

const { createRequire } = require("node:module");
const { pathToFileURL } = require("node:url");

/** How long a module that exports no room may take to call `attach`. */
const ATTACH_MAX_MS = 10_000;
const LISTEN_MAX_MS = 5_000;

require("../internals/node/sockets.cjs").listenOnlyOnLoopback();

const { optionsInUse } = require("../shared.cjs");
const { Arrival } = require("./move/arrival.cjs");
const { rehearse } = require("./rehearse/play-copies.cjs");
const { Fleet } = require("./fleet.cjs");
const { PLAN } = require("./room/room-types.cjs");
const { unpack } = require("./save/format.cjs");
const { VARIABLE } = require("./rehearse/trial.cjs");
const { until } = require("./wait.cjs");
const { messageOf } = require("../warnings.cjs");

/** @type {string[]} */
const warnings = [];
process.on("warning", ({ name, message }) => name === "QuorateWarning" && warnings.push(message));

const target = process.argv[2];
process.argv.splice(1, 2, target);
const loaded = import(pathToFileURL(target).href);
loaded.catch(() => {});

/**
 * Loads Colyseus and this package in the same module format, ESM or CommonJS, that the room class `Game` uses.
 *
 * @param {any} Game
 */
async function librariesFor(Game) {
  const load = createRequire(target);
  const core = load("@colyseus/core");
  if (Game.prototype instanceof core.Room) return { core, moving: require("../../colyseus.cjs") };
  // @ts-ignore: the game installs it
  return { core: await import("@colyseus/core"), moving: await import("../../colyseus.mjs") };
}

/**
 * Defines the requested room type with a class that the game's module exports. Returns false if no single class
 * matches.
 *
 * @param {import("./rehearse/trial.cjs").Move} request
 */
async function defineExported({ name, className, options, packages, namespace }) {
  const exported = await loaded;
  const isRoom = (/** @type {any} */ value) => typeof value?.prototype?.allowReconnection === "function";
  const all = [...new Set([exported, exported.default].flatMap((one) => Object.values(one ?? {})).filter(isRoom))];
  const named = all.filter((one) => one.name === className);
  const [Game] = [named.filter((one) => one[PLAN]), named, all].find((found) => found.length === 1) ?? [];
  if (!Game) return false;
  const { core, moving } = await librariesFor(Game);
  let server = Fleet.latest?.server;
  if (!server) {
    const { ClusterDriver, ClusterPresence } = require("../../index.cjs");
    const presence = new ClusterPresence(namespace);
    server = new core.Server({ greet: false, presence, driver: new ClusterDriver(presence) });
    (Game[PLAN] ?? moving).attach(server, { packages });
  }
  server.define(name, Game[PLAN] ? Game : moving.movable(Game, options));
  return true;
}

/**
 * Waits until the game has defined the requested room type, and returns this process' `Fleet`.
 *
 * @param {import("./rehearse/trial.cjs").Move} request
 */
async function fleetFor(request) {
  const isDefined = () => Fleet.latest?.machinery?.types.all().some(({ name }) => name === request.name);
  await loaded;
  if (!isDefined() && !(await defineExported(request)) && !(await until(isDefined, ATTACH_MAX_MS)))
    throw new Error(`${target} neither defines the movable room '${request.name}' nor exports its class`);
  return startedFleet();
}

/** Returns the `Fleet` of the server that the game has attached. */
async function startedFleet() {
  const fleet = /** @type {InstanceType<typeof Fleet>} */ (Fleet.latest);
  // The module may export its server without calling `listen`, which is what sets up the matchmaker.
  if (!fleet.matchMaker.processId) await fleet.server.listen(0);
  return fleet;
}

/** @returns {Promise<import("./rehearse/trial.cjs").Answer>} */
async function locate() {
  await loaded;
  if (!(await until(optionsInUse, ATTACH_MAX_MS))) throw new Error(`${target} creates no node of quorate`);
  const names = ["QUORATE_URL", "QUORATE_SECRET", "QUORATE_STORE", "QUORATE_RENDEZVOUS"].filter(
    (name) => process.env[name],
  );
  const variables = Object.fromEntries(names.map((name) => [name, String(process.env[name])]));
  return { whereabouts: { options: optionsInUse(), variables } };
}

/** @param {import("./rehearse/trial.cjs").Rehearsal} request @returns {Promise<import("./rehearse/trial.cjs").Answer>} */
async function play({ samples, playMs }) {
  await loaded;
  // The game may start its server a moment after its module has loaded. One that never does is started here.
  await until(() => Fleet.latest, ATTACH_MAX_MS);
  await until(() => Fleet.latest?.router.http?.listening, LISTEN_MAX_MS);
  if (!Fleet.latest) {
    const refusal = `${target} does not call attach()`;
    return { outcomes: samples.map(({ roomId, name }) => ({ roomId, name, refusal })) };
  }
  const fleet = await startedFleet();
  await fleet.lifecycle.starting;
  return { outcomes: await rehearse(fleet, samples, playMs), warnings };
}

/** @param {import("./rehearse/trial.cjs").Request} request @returns {Promise<import("./rehearse/trial.cjs").Answer>} */
async function answer(request) {
  if (request.step === "locate") return locate();
  if (request.step === "rehearse") return play(request);
  const fleet = await fleetFor(request);
  const release = fleet.types.classesOf(request.name).program.digest;
  if (!request.save) return { release };
  const arrival = new Arrival(fleet);
  try {
    await arrival.create(request.save.roomId, unpack(request.save.bytes) ?? {});
    await arrival.restore(request.save.bytes, true);
  } finally {
    await arrival.close();
  }
  return { release };
}

process.on("disconnect", () => process.kill(process.pid, "SIGKILL"));
process.on("message", async (/** @type {any} */ message) => {
  const result = await answer(message[VARIABLE]).catch((error) => ({ error: messageOf(error) }));
  process.send?.({ [VARIABLE]: result });
});
