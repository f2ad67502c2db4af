// Collects the rooms that `quorate rehearse` tries: those of a running fleet, or those of a backup.
//
// Invariant: the node that reads a fleet writes no key, and leaves in order.
"use strict";

const { spawnSync } = require("node:child_process");
const { mkdtempSync, rmSync } = require("node:fs");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { Node: UntypedNode } = require("../../node.cjs");
const { PROCESSES } = require("../move/process-table.cjs");
const { PREFIX, unpack } = require("../save/format.cjs");
const { within } = require("../wait.cjs");
const { sampleSetAside } = require("./replay.cjs");
const { fetchSamples } = require("./samples.cjs");

const JOIN_MAX_MS = 15_000;
/** The hash in which Colyseus' driver lists the rooms. */
const LISTINGS = "roomcaches";
const BACKUP_CLUSTER = "rehearsal";

/** @typedef {import("./samples.cjs").Sample} Sample */
/** @typedef {import("../../../index.js").Node} Node */
/** @typedef {import("../../../index.js").NodeOptions} NodeOptions */

/** Runs a command of `quorate`. Returns its error, or undefined if it succeeds. @param {string[]} words */
function errorOf(...words) {
  const program = require.resolve("../../../bin/quorate.cjs");
  const { status, stderr } = spawnSync(process.execPath, [program, ...words], { encoding: "utf8" });
  return status === 0 ? undefined : stderr.trim().replace(/^quorate: /, "");
}

/** Returns a room's last save in the cluster, or nothing if it has none. @param {Node} node @param {string} roomId @returns {Promise<Sample[]>} */
async function storedSample(node, roomId) {
  const bytes = await node.saved(PREFIX + roomId);
  const saved = unpack(bytes);
  if (!bytes || !saved) return [];
  return [{ roomId, name: saved.name, ...(saved.lacks ? { obstacle: saved.lacks } : { bytes }) }];
}

/** Returns the ids of the rooms that have a save but no owner. @param {Node} node */
async function vacantRooms(node) {
  /** @type {Set<string>} */
  const roomIds = new Set();
  const stop = await node.vacant(PREFIX, (name) => roomIds.add(name.slice(PREFIX.length)), { delay: false });
  // The node is now reading which rooms are vacant. A later read takes at least as long.
  for (let known = -1; known < roomIds.size; await node.saved(PREFIX)) known = roomIds.size;
  stop();
  return [...roomIds];
}

/** @param {Node} node @returns {Promise<Sample[]>} */
async function samplesIn(node) {
  const samples = [];
  const stored = await vacantRooms(node);
  const listings = Object.values(await node.hgetall(LISTINGS)).map((text) => JSON.parse(text));
  for (const [processId, row] of Object.entries(await node.hgetall(PROCESSES))) {
    const fresh = await fetchSamples(node, JSON.parse(row).node);
    if (fresh) samples.push(...fresh);
    else stored.push(...listings.filter((one) => one.processId === processId).map(({ roomId }) => roomId));
  }
  for (const roomId of stored) samples.push(...(await storedSample(node, roomId)));
  return [...new Map(samples.map((sample) => [sample.roomId, sample])).values()];
}

/** @param {NodeOptions} options @param {string} missing the error if the node does not get ready @param {string} [roomId] */
async function readWith(options, missing, roomId) {
  /** @type {Node} */
  const node = /** @type {any} */ (new UntypedNode(options));
  try {
    const isReady = node.ready().then(() => true);
    if (!(await within(isReady, JOIN_MAX_MS))) throw new Error(missing);
    return await (roomId === undefined ? samplesIn(node) : sampleSetAside(node, roomId));
  } finally {
    await node.leave();
  }
}

/**
 * Returns the rooms of the fleet that the game would join.
 *
 * @param {import("./trial.cjs").Whereabouts} whereabouts
 * @param {string} [roomId] selects one room that is set aside instead
 */
function samplesOfFleet({ options, variables }, roomId) {
  for (const [name, value] of Object.entries(variables)) process.env[name] ||= value;
  const { url = process.env.QUORATE_URL, cluster = "quorate", seeds, secret, secretFile, listen } = options;
  const [address, query] = url?.split("?") ?? [];
  // Without a copy of the state, the fleet need not transfer it.
  const settings = [...(query?.split("&") ?? []).filter((one) => !/^(copy|vote)=/.test(one)), "copy=never"];
  delete process.env.QUORATE_DATA_DIR;
  const missing =
    "no running fleet has answered. Run this as the game's user and with its QUORATE_URL or QUORATE_SECRET, or give --backup";
  // A node that meets others by the cluster's name alone cannot be told to only join, or to take no vote.
  const isLocal = !url && !seeds && !process.env.QUORATE_SECRET;
  if (!url && process.env.QUORATE_SECRET) process.env.QUORATE_COPY = "never";
  if (isLocal && errorOf("status", "--cluster", cluster) !== undefined) throw new Error(missing);
  const place = { url: address ? `${address}?${settings.join("&")}` : undefined, listen: listen?.replace(/\d+$/, "0") };
  return readWith({ ...place, cluster, seeds, secret, secretFile, joinOnly: !isLocal, vote: isLocal }, missing, roomId);
}

/** Returns the rooms in a backup. It is opened as a cluster of its own, in a temporary folder. @param {string} file @param {string} [roomId] */
async function samplesOfBackup(file, roomId) {
  const folder = mkdtempSync(join(tmpdir(), "quorate-rehearsal-"));
  try {
    for (const name of ["QUORATE_URL", "QUORATE_SECRET", "QUORATE_STORE", "QUORATE_DATA_DIR", "QUORATE_TEST_FLEET"])
      delete process.env[name];
    process.env.QUORATE_RENDEZVOUS = folder;
    const error = errorOf("restore", "--cluster", BACKUP_CLUSTER, "--", file);
    if (error !== undefined) throw new Error(`the backup cannot be opened: ${error}`);
    const samples = await readWith(
      { cluster: BACKUP_CLUSTER, isolateTests: false },
      `the backup has not opened within ${JOIN_MAX_MS / 1000} s`,
      roomId,
    );
    if (samples.length === 0) throw new Error(`${file} has no saved room. Take a backup while matches are running`);
    return samples;
  } finally {
    rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
  }
}

module.exports = { samplesOfBackup, samplesOfFleet };
