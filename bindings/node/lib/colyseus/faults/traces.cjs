// Fetches what the call log of a dead process says: from this machine's disk, or through a process on that one's machine.
//
// Invariant: only a machine that provably still runs is asked or waited for.
"use strict";

const { readSign } = require("../../client/life-sign.cjs");
const { readTrace } = require("./call-log.cjs");
const { until } = require("../wait.cjs");

const CHANNEL = "colyseus:traces:";
/** How long the witness may take to write. */
const WITNESS_MS = 250;
const ANSWER_MS = 500;
/** How long a supervisor may take to start the process that can answer. */
const RESTART_MS = 8_000;
const ASK_EVERY_MS = 200;

/** @typedef {import("../fleet.cjs").Fleet} Fleet */
/** @typedef {import("./call-log.cjs").Trace} Trace */

/** The questions under way by node, which all its rooms share. @type {Map<string, Promise<{ trace?: Trace } | undefined>>} */
const questions = new Map();

/** Reads a trace on this machine. @param {string} node @param {string} [roomId] the only room whose call is worth a wait */
async function readOwn(node, roomId) {
  let trace = readTrace(node);
  if (trace?.call && !trace.end && trace.call.roomId === (roomId ?? trace.call.roomId))
    await until(() => (trace = readTrace(node))?.end, WITNESS_MS);
  return trace;
}

/** Answers for the dead processes of this machine. Returns the function that stops this. @param {Fleet} fleet */
async function offerTraces({ node, peers }) {
  if (!peers.own) return () => {};
  return node.respond(CHANNEL + peers.own.host, async (dead) => JSON.stringify({ trace: await readOwn(dead) }));
}

/** Resolves to undefined if no process answers. @param {Fleet} fleet @param {import("../../client/life-sign.cjs").Sign} sign */
function ask(fleet, { host, node }) {
  const question =
    questions.get(node) ??
    fleet.node
      .request(CHANNEL + host, node, { timeoutMs: ANSWER_MS })
      .then((text) => JSON.parse(text))
      .catch(() => undefined)
      .finally(() => questions.delete(node));
  questions.set(node, question);
  return question;
}

/**
 * Returns the trace of the process that last had a room, or undefined if there is none in reach.
 *
 * @param {Fleet} fleet
 * @param {string} node
 * @param {object} about
 * @param {string} about.roomId
 * @param {import("../save/format.cjs").Saved} about.saved
 * @param {import("../../client/life-sign.cjs").Sign} [about.sign] that of the process
 * @param {boolean} about.awaitsRestart whether to wait until its machine has a process again
 */
async function findTrace(fleet, node, { roomId, saved, sign, awaitsRestart }) {
  const trace = await readOwn(node, roomId);
  if (trace || sign?.node !== node || sign.host === fleet.peers.own?.host) return trace;
  if ((await readSign(sign)) !== "gone") return undefined;
  let answer = await ask(fleet, sign);
  if (answer || !awaitsRestart) return answer?.trace;
  const endWait = fleet.listings.expectOwner(roomId, saved);
  await until(async () => fleet.isLeaving || (answer = await ask(fleet, sign)), RESTART_MS, ASK_EVERY_MS);
  endWait();
  return /** @type {{ trace?: Trace } | undefined} */ (answer)?.trace;
}

module.exports = { findTrace, offerTraces };
