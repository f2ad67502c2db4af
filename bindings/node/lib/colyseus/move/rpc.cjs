// The RPC protocol of a room move: the current owner calls the methods of an `Arrival` in the receiving process over
// one byte stream.
//
// Each frame is a 4-byte length and a V8-serialized value. A request has the arguments of the next step in `STEPS_MS`.
// A response is an error message, or null for success.
//
// Invariant: when the stream ends, the new copy of the room resumes if it has opened, and is discarded otherwise.
"use strict";

const { deserialize, serialize } = require("node:v8");
const { Arrival, BUSY } = require("./arrival.cjs");
const { frame, readFrame } = require("../../forwarding/frames.cjs");
const { MOVES_SERVICE } = require("./process-table.cjs");
const { timeSlice, within } = require("../wait.cjs");
const { messageOf } = require("../../warnings.cjs");

const FRAME_MAX = 64 * 1024 * 1024;
/** The steps in protocol order, with their timeouts. The room is paused from `restore` on. */
const STEPS_MS = { create: 10_000, restore: 5_000, claim: 5_000, finish: 3_000 };
const IDLE_MAX_MS = 12_000;

/** @typedef {import("node:stream").Duplex} Duplex */

/** Returns whether a step runs the game's code to build the copy. @param {keyof STEPS_MS} step */
const buildsRoom = (step) => step === "create" || step === "restore";

/** The error for a room that the next process has tried to build, and could not. */
class Refusal extends Error {}

/** The error for a process that has not answered in time. It says nothing about the room. */
class Timeout extends Error {}

/** An `Arrival` in another process. */
class RemoteArrival {
  /** @type {Duplex | undefined} */
  #stream;

  /** @param {import("../fleet.cjs").Fleet} fleet @param {string} processId @param {string} node */
  constructor(fleet, processId, node) {
    this.fleet = fleet;
    this.processId = processId;
    this.node = node;
  }

  /** @param {keyof STEPS_MS} step @param {unknown[]} words */
  async ask(step, ...words) {
    const exchange = async () => {
      this.#stream ??= (await this.fleet.node.connect(this.node, MOVES_SERVICE)).on("error", () => {});
      this.#stream.write(frame(serialize(words)));
      return readFrame(this.#stream, FRAME_MAX);
    };
    const ms = Math.min(STEPS_MS[step], Math.max(STEPS_MS.finish / 2, this.fleet.deadline - performance.now()));
    const answer = await within(
      exchange().catch(() => null),
      ms,
    );
    if (answer === undefined) throw new Timeout(`the next process did not ${step} it in time`);
    const error = answer ? deserialize(answer) : BUSY;
    if (error !== null) throw error !== BUSY && buildsRoom(step) ? new Refusal(error) : new Error(error);
  }

  close() {
    this.#stream?.destroy();
  }
}

/** @param {import("../fleet.cjs").Fleet} fleet @param {Duplex} stream */
async function answer(fleet, stream) {
  const arrival = new Arrival(fleet);
  try {
    for (const step of /** @type {Array<keyof STEPS_MS>} */ (Object.keys(STEPS_MS))) {
      const bytes = await within(readFrame(stream, FRAME_MAX), arrival.isOpen ? STEPS_MS.finish : IDLE_MAX_MS);
      if (!bytes) break;
      const words = deserialize(bytes);
      // Many rooms arrive at once. Building them all in one turn of the event loop would hold up the others.
      if (buildsRoom(step)) await timeSlice();
      if (step === "create" && fleet.matches.has(words[0])) throw new Error(BUSY);
      await Reflect.apply(arrival[step], arrival, words);
      stream.write(frame(serialize(null)));
    }
  } catch (error) {
    stream.write(frame(serialize(messageOf(error))));
  }
  stream.end().resume();
  await arrival.close();
}

/** @param {import("../fleet.cjs").Fleet} fleet */
const acceptArrivals = (fleet) =>
  fleet.node.listen(MOVES_SERVICE, (stream) =>
    fleet.track(
      answer(
        fleet,
        stream.on("error", () => {}),
      ),
    ),
  );

module.exports = { Refusal, RemoteArrival, Timeout, acceptArrivals };
