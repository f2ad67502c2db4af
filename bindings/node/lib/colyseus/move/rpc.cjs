// The RPC protocol of a room move: the current owner calls the methods of an `Arrival` in the receiving process over
// one byte stream.
//
// Each frame is a 4-byte length and a V8-serialized value. A request has the arguments of the next step in `STEPS_MS`.
// A response is null for success, or an error message. A second frame then has the error's kind.
//
// Invariant: when the stream ends, the new copy of the room resumes if it has opened, and is discarded otherwise.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { Busy } = require("./arrival.cjs");
const { frame, readFrame } = require("../../forwarding/frames.cjs");
const { MOVES_SERVICE } = require("./process-table.cjs");
const { Misfit } = require("../save/migration.cjs");
const { timeSlice, within } = require("../wait.cjs");
const { messageOf } = require("../../warnings.cjs");

const FRAME_MAX = 64 * 1024 * 1024;
/** The steps in protocol order, with their timeouts. The room is paused from `restore` on. */
const STEPS_MS = { create: 10_000, restore: 5_000, claim: 5_000, finish: 3_000 };
const IDLE_MAX_MS = 12_000;

/** @typedef {import("node:stream").Duplex} Duplex */
/** @typedef {import("./arrival.cjs").Arrival} Arrival */
/** Why a step has failed. A passing misfit may end when a timer fires. @typedef {"busy" | "misfit" | "passing-misfit" | "other"} Kind */

/** Returns whether a step runs the game's code to build the copy. @param {keyof typeof STEPS_MS} step */
const buildsRoom = (step) => step === "create" || step === "restore";

/** The error for a room that the next process has tried to build, and could not. */
class Refusal extends Error {
  /** @param {string} message @param {Kind} kind */
  constructor(message, kind) {
    super(message);
    this.kind = kind;
  }
}

/** @param {unknown} error @returns {Kind} */
function kindOf(error) {
  if (error instanceof Busy) return "busy";
  if (!(error instanceof Misfit)) return "other";
  return error.mayPass ? "passing-misfit" : "misfit";
}

/** The error for a process that has not answered in time. It says nothing about the room. */
class Timeout extends Error {}

/** An `Arrival` in another process. */
class RemoteArrival {
  /** @type {Duplex | undefined} */
  #stream;

  /**
   * @param {import("../../../index.js").Node} node this process' node
   * @param {import("../lifecycle.cjs").Lifecycle} lifecycle
   * @param {string} processId the process that takes the room
   * @param {string} peer the id of that process' node
   */
  constructor(node, lifecycle, processId, peer) {
    this.node = node;
    this.lifecycle = lifecycle;
    this.processId = processId;
    this.peer = peer;
  }

  /** @param {keyof typeof STEPS_MS} step @param {unknown[]} words */
  async ask(step, ...words) {
    const exchange = async () => {
      this.#stream ??= (await this.node.connect(this.peer, MOVES_SERVICE)).on("error", () => {});
      this.#stream.write(frame(serialize(words)));
      const response = await readFrame(this.#stream, FRAME_MAX);
      if (!response) return null;
      const message = deserialize(response);
      if (message === null) return {};
      const kind = await readFrame(this.#stream, FRAME_MAX);
      return kind ? { message, kind: deserialize(kind) } : null;
    };
    const ms = Math.min(STEPS_MS[step], Math.max(STEPS_MS.finish / 2, this.lifecycle.deadline - performance.now()));
    const answer = await within(
      exchange().catch(() => null),
      ms,
    );
    if (answer === undefined) throw new Timeout(`the next process did not ${step} it in time`);
    if (answer === null || answer.kind === "busy") throw new Busy();
    if (answer.kind) throw buildsRoom(step) ? new Refusal(answer.message, answer.kind) : new Error(answer.message);
  }

  close() {
    this.#stream?.destroy();
  }
}

/** @param {Duplex} stream @param {Arrival} arrival @param {(roomId: string) => boolean} ownsRoom */
async function answer(stream, arrival, ownsRoom) {
  try {
    for (const step of /** @type {Array<keyof typeof STEPS_MS>} */ (Object.keys(STEPS_MS))) {
      const bytes = await within(readFrame(stream, FRAME_MAX), arrival.isOpen ? STEPS_MS.finish : IDLE_MAX_MS);
      if (!bytes) break;
      const words = deserialize(bytes);
      // Many rooms arrive at once. Building them all in one turn of the event loop would hold up the others.
      if (buildsRoom(step)) await timeSlice();
      if (step === "create" && ownsRoom(words[0])) throw new Busy();
      await Reflect.apply(arrival[step], arrival, words);
      stream.write(frame(serialize(null)));
    }
  } catch (error) {
    stream.write(Buffer.concat([messageOf(error), kindOf(error)].map((part) => frame(serialize(part)))));
  }
  stream.end().resume();
  await arrival.close();
}

/**
 * @param {import("../../../index.js").Node} node
 * @param {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @param {() => Arrival} newArrival
 * @param {(roomId: string) => boolean} ownsRoom
 */
const acceptArrivals = (node, lifecycle, newArrival, ownsRoom) =>
  node.listen(MOVES_SERVICE, (stream) => {
    stream.on("error", () => {});
    return lifecycle.track(answer(stream, newArrival(), ownsRoom));
  });

exports.Refusal = Refusal;
exports.RemoteArrival = RemoteArrival;
exports.Timeout = Timeout;
exports.acceptArrivals = acceptArrivals;
