// `quorate rehearse --room`: plays the save of a room that is set aside, and says whether its fault comes again.
"use strict";

const { KEEP_HOURS, readSetAside } = require("../faults/set-aside.cjs");
const { unpack } = require("../save/format.cjs");

/** @typedef {import("./samples.cjs").Sample} Sample */

/** @param {import("../../../index.js").Node} node @param {string} roomId @returns {Promise<Sample[]>} */
async function sampleSetAside(node, roomId) {
  const kept = await readSetAside(node, roomId);
  const saved = kept && unpack(kept.bytes);
  if (!saved)
    throw new Error(`no room ${roomId} is set aside. \`quorate status\` lists those of the last ${KEEP_HOURS} hours`);
  const save = saved.lacks ? { obstacle: saved.lacks } : { bytes: kept.bytes };
  return [{ roomId, name: saved.name, fault: kept.fault, ...save }];
}

/**
 * Returns the report, and whether the room has played without a fault.
 *
 * @param {import("./trial.cjs").SecondProcess} second
 * @param {Sample} sample
 * @param {number} playMs
 */
async function replay(second, sample, playMs) {
  const { roomId, name, fault } = sample;
  const { child } = second;
  child.stderr?.pipe(process.stderr);
  const { error, outcomes = [] } = await second.ask({ step: "rehearse", samples: [sample], playMs }, playMs);
  const end = child.signalCode ?? child.exitCode;
  child.kill("SIGKILL");
  const { refusal, exception } = outcomes[0] ?? {};
  let result = `the replay has played for ${playMs / 1000} s without a fault`;
  if (error) result = end === null ? error : `the replay has ended its process too, with ${end}`;
  else if (refusal) result = `the room cannot be replayed: ${refusal}`;
  else if (exception) result = `the replay has thrown ${exception}`;
  const lines = [`the room ${roomId} ('${name}') was set aside, because ${fault?.cause}`, fault?.stack, result];
  return { text: lines.filter(Boolean).join("\n"), isGood: !(error || refusal || exception) };
}

module.exports = { replay, sampleSetAside };
