// Warns when different games meet under one name of a cluster.
// One sign is that Colyseus asks a process for a type of room that it lacks. The other is a process of another folder on this
// machine, which `src/project.rs` reports.
// Invariant: a process warns once.
"use strict";

const { readFileSync } = require("node:fs");
const { isAbsolute, join } = require("node:path");

/** Source: `@colyseus/core` 0.15 to 0.18, `getHandler` in `MatchMaker.ts`. */
const NO_HANDLER = /provided room name \\?"(.{1,100}?)\\?" not defined/;
const OWN_NAME = 'Give each game its own name, as in { cluster: "chess" }';

let hasWarned = false;

/** @param {string} sign @param {string} otherwise */
function warn(sign, otherwise) {
  if (hasWarned) return;
  hasWarned = true;
  process.emitWarning(
    `another project seems to share the cluster with this one: ${sign}. ${OWN_NAME}. If they belong together, ${otherwise}`,
    "QuorateWarning",
  );
}

/** @param {string} folder @returns {unknown} */
function packageName(folder) {
  try {
    return JSON.parse(readFileSync(join(folder, "package.json"), "utf8")).name;
  } catch {
    // The folder of an old release may be gone.
    return undefined;
  }
}

/**
 * Returns whether two folders look like two releases of one game. A package's name alone does not show that during development,
 * because all projects from one template have the same.
 *
 * @param {string} own
 * @param {string} other
 */
function areReleases(own, other) {
  const names = [own, other].map(packageName);
  if (!isAbsolute(own) || !isAbsolute(other) || (names[0] && names[1] && names[0] !== names[1])) return false;
  const unnumbered = (/** @type {string} */ folder) => folder.replace(/[a-z]*\d[a-z\d]*/gi, "0");
  return process.env.NODE_ENV === "production" || unnumbered(own) === unnumbered(other);
}

/**
 * Looks at the project of another process of this machine. Each is a folder, or what the option `project` says.
 *
 * @param {string} own
 * @param {string} other
 * @param {boolean} hasDefaultName
 */
function checkProject(own, other, hasDefaultName) {
  if (!hasDefaultName && areReleases(own, other)) return;
  warn(isAbsolute(other) ? `it runs in ${other}` : `it is "${other}"`, 'give both the same { project: "NAME" }');
}

/**
 * Looks at a message that a presence sends or receives.
 *
 * @param {unknown} topic
 * @param {unknown} data
 */
function checkReply(topic, data) {
  if (!Array.isArray(data) || data[0] !== 1 || typeof topic !== "string" || !topic.startsWith("ipc:")) return;
  const room = typeof data[1] === "string" && NO_HANDLER.exec(data[1])?.[1];
  if (room) warn(`only some of its processes define the room "${room}"`, "define it in all of them");
}

module.exports = { checkProject, checkReply };
