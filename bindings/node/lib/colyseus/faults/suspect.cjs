// Follows one room through its restore after a crash, which it may have caused. It reads the evidence for
// `verdict.cjs`, and keeps in the cluster whether the room's code is running, as evidence for the next crash.
//
// After two ends during its probation, a room is *on trial*. It then waits for a random time before it is restored, and
// again before it plays. A process that ends meanwhile is no strike against it, and one probation that it outlives
// clears it. So kills from outside, and the faults of other rooms, rarely end it. Its output is held back during that
// probation, so that nothing outside can react to it. The leave of a player who has not come back also waits until the
// room plays, because that hook could be the fatal call.
//
// Invariant: the record would survive the machine before the room's code runs, unless the store is slow or down.
"use strict";

const { randomInt } = require("node:crypto");
const { digestOf } = require("../../graph/reflect/source.cjs");
const { GRACE_MS } = require("../players/reconnect-timeout.cjs");
const { EVIDENCE_MS, accusationKey, explanationKey } = require("./set-aside.cjs");
const { isOnTrial, judge } = require("./verdict.cjs");
const { signal, sleep, until, within } = require("../wait.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

/** Longer than all waits of `delivery/replay.cjs` together. */
const REPLAY_MS = 30_000;
const LOOK_MS = 100;
/** The longest waits of a room on trial: before its restore, and before its play. */
const RESTORE_WAIT_MAX_MS = 4_000;
const PLAY_WAIT_MAX_MS = 20_000;
/** A room reaches the moment of the crash again within its `saveEveryMs` and this margin. */
const MARGIN_MS = 1_000;
const CATCH_UP_MAX_MS = 4_000;
/** The first crash has also lost what the store did not have yet. */
const STORE_LOSS_MS = 3_000;
const STORE_EVERY_MS = 500;
/** How long a room waits for its record to be stored. A trial is worthless without that, so it waits longer. */
const STORE_MAX_MS = 2_000;
const TRIAL_STORE_MAX_MS = 10_000;

/** @typedef {import("../../../index.js").Node} Node */
/**
 * @typedef {object} Restored
 * @property {import("../tasks/activity.cjs").Activity} activity
 * @property {import("../room/status.cjs").RoomStatus} status
 * @property {import("../players/seats.cjs").Seats} seats
 * @property {number} saveEveryMs
 */
/** @typedef {import("./verdict.cjs").Suspicion} Suspicion */

/** @param {string} roomId */
const keyOf = (roomId) => `colyseus:suspect:${roomId}`;

/** @param {Restored} restored */
const catchUpMsOf = ({ saveEveryMs }) => Math.min((saveEveryMs || Infinity) + MARGIN_MS, CATCH_UP_MAX_MS);

/** Reads a key that any client of the cluster may have written. @param {Node} node @param {string} key */
async function readRecord(node, key) {
  const text = await node.get(key).catch((error) => (error.code === "WRONGTYPE" ? null : Promise.reject(error)));
  try {
    return JSON.parse(String(text)) ?? undefined;
  } catch {
    return undefined;
  }
}

/** The next upload, which all rooms on probation share. @type {Promise<unknown> | undefined} */
let storing;

/**
 * @typedef {object} SuspectOptions
 * @property {Node} node
 * @property {() => Promise<string>} nodeId
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {{ confirm(): Promise<unknown> }} durability
 * @property {string} roomId
 * @property {Map<string, Promise<void>>} starts for each room on trial, the promise that it may play
 */

class Suspect {
  /** Set if the room must be set aside. @type {import("./set-aside.cjs").Fault | undefined} */
  fault;
  /** Whether an earlier process has taken the same save, and ended before it wrote another. */
  isRetaken = false;
  /** @type {Suspicion} */
  #suspicion = {};
  #save = "";
  #start = signal();

  /** @param {SuspectOptions} options */
  constructor({ node, nodeId, lifecycle, durability, roomId, starts }) {
    this.node = node;
    this.nodeId = nodeId;
    this.lifecycle = lifecycle;
    this.durability = durability;
    this.roomId = roomId;
    this.starts = starts;
  }

  /**
   * Judges the room by what its last process has left.
   *
   * @param {Buffer} bytes
   * @param {import("../save/format.cjs").Saved} saved
   */
  async examine(bytes, saved) {
    const { roomId } = this;
    const keys = [keyOf(roomId), accusationKey(roomId)];
    const [record, accusation] = await Promise.all(keys.map((key) => readRecord(this.node, key)));
    this.#save = digestOf(bytes);
    this.isRetaken = record?.save === this.#save;
    const hasOwner = !saved.isPlanned && !saved.failedIn;
    const writer = hasOwner ? (saved.owner?.sign?.node ?? accusation?.node ?? record?.node) : accusation?.node;
    const node = this.isRetaken ? record.node : writer;
    // No process has ended if the room was released in order, or was last in this one.
    if (node ? node === (await this.nodeId()) : !hasOwner) return;
    const verdict = judge(record && record.node === node ? record : {}, {
      accusation: accusation?.node === node ? accusation : undefined,
      isExplained: Boolean(node) && (await this.node.exists(explanationKey(node))),
    });
    [this.fault, this.#suspicion] = [verdict.fault, verdict.suspicion];
  }

  /** Never rejects, because the match is worth more than the evidence. @param {Suspicion | undefined} suspicion */
  async #store(suspicion) {
    const { roomId } = this;
    const write = async () => {
      const text = JSON.stringify({ ...suspicion, node: await this.nodeId(), save: this.#save });
      await (suspicion ? this.node.set(keyOf(roomId), text, { ttlMs: EVIDENCE_MS }) : this.node.del(keyOf(roomId)));
      await this.durability.confirm();
    };
    await within(write(), isOnTrial(this.#suspicion) ? TRIAL_STORE_MAX_MS : STORE_MAX_MS).catch((error) => {
      if (this.lifecycle.isLeaving || error.code === "STOPPED") return;
      warnOnce("QUORATE_FAULT_NOT_RECORDED", `the progress of a restored room may be lost: ${messageOf(error)}`);
    });
  }

  /** @param {number} maxMs */
  #waitAtRandom(maxMs) {
    return until(() => this.lifecycle.isLeaving, randomInt(MARGIN_MS, maxMs), LOOK_MS);
  }

  /** Calls `build`, which restores the room without opening it. @param {() => Promise<void>} build */
  async restore(build) {
    if (!isOnTrial(this.#suspicion)) return this.#store(this.#suspicion).then(build);
    warnOnce(
      "QUORATE_ROOMS_TAKE_TURNS",
      "processes keep ending just after they have restored the same rooms, so those now go on at different times",
    );
    this.starts.set(this.roomId, this.#start.promise);
    await this.#store({ ...this.#suspicion, stage: "waiting" });
    await this.#waitAtRandom(RESTORE_WAIT_MAX_MS);
    await this.#store(this.#suspicion);
    await build();
    await this.#store({ ...this.#suspicion, stage: "waiting" });
  }

  /** Lets an open room go on, and ends its probation. @param {Restored} restored @param {() => void} resume */
  async play(restored, resume) {
    if (isOnTrial(this.#suspicion)) return this.#playOnTrial(restored, resume);
    resume();
    if (this.#suspicion.stage) {
      await this.#awaitPlayers(restored);
      await this.#awaitInputs(restored);
      await this.#pass(restored, catchUpMsOf(restored) + STORE_LOSS_MS);
    }
    return this.#clear(restored);
  }

  /** @param {Restored} restored @param {() => void} resume */
  async #playOnTrial(restored, resume) {
    await this.#awaitPlayers(restored);
    await this.#waitAtRandom(PLAY_WAIT_MAX_MS);
    if (this.#isHere(restored)) await this.#store(this.#suspicion);
    // Nobody may see the trial begin. A script that kills each process once its rooms answer would end the room.
    const { room, internals } = restored.activity;
    const sockets = room.clients.map((client) => internals.socketOf(client));
    for (const socket of sockets) socket?.cork();
    resume();
    this.#endWait();
    await this.#awaitInputs(restored);
    await this.#pass(restored, catchUpMsOf(restored));
    await this.#clear(restored);
    for (const socket of sockets) socket?.uncork();
  }

  #endWait() {
    if (this.starts.get(this.roomId) === this.#start.promise) this.starts.delete(this.roomId);
    this.#start.resolve();
  }

  /** A player may return and send the fatal message again, or stay away and cause the fatal leave. @param {Restored} restored */
  #awaitPlayers(restored) {
    return this.#pass(restored, GRACE_MS, () => restored.seats.absentPlayers.absent.size === 0);
  }

  /** Waits until the room runs, and has handled the inputs that reliable clients repeat. @param {Restored} restored */
  #awaitInputs(restored) {
    return until(() => !restored.activity.inbox.isHolding || !this.#isHere(restored), REPLAY_MS);
  }

  /** @param {Restored} restored */
  #isHere(restored) {
    return restored.status.stage === "playing" && !this.lifecycle.isLeaving;
  }

  /**
   * Lets time pass, and keeps the store up to date, so that a next crash would repeat itself soon. A slow store or machine
   * stretches the time, because a crash has set the room back further there.
   *
   * @param {Restored} restored
   * @param {number} ms
   */
  async #pass(restored, ms, isDone = () => false) {
    const store = async () => {
      // The node itself reports a store that fails.
      if (!this.lifecycle.isLeaving) await within(this.durability.confirm(), TRIAL_STORE_MAX_MS).catch(() => {});
      storing = undefined;
    };
    for (let leftMs = ms; leftMs > 0 && this.#isHere(restored) && !isDone(); leftMs -= STORE_EVERY_MS)
      await (storing ??= sleep(STORE_EVERY_MS, undefined, { ref: false }).then(store));
  }

  /** Ends the room's probation. @param {Restored} restored */
  async #clear(restored) {
    const { wasAccused } = this.#suspicion;
    // The record of a room that was taken away is its next owner's.
    if (!restored.status.claim?.lost.aborted) await this.#store(wasAccused ? { wasAccused } : undefined);
  }

  /** Drops the record of a room that is not restored here. */
  dismiss() {
    this.#endWait();
    return this.#store(undefined);
  }
}

/** Drops the evidence against a room, before a crash that is only imitated. @param {Node} node @param {string} roomId */
const acquit = (node, roomId) => node.del(keyOf(roomId));

exports.Suspect = Suspect;
exports.acquit = acquit;
