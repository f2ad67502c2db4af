// Follows one room through its restore after a crash, which it may have caused. It reads the evidence for `verdict.cjs`,
// and keeps in the cluster what the room is doing, as evidence for the next crash.
//
// Invariant: that record would survive the machine before the room's code runs, unless the store is slow or down.
"use strict";

const { digestOf } = require("../../graph/reflect/source.cjs");
const { GRACE_MS } = require("../players/reconnect-timeout.cjs");
const { running } = require("../tasks/running.cjs");
const { EVIDENCE_MS, accusationKey, explanationKey } = require("./set-aside.cjs");
const { findTrace } = require("./traces.cjs");
const { judge } = require("./verdict.cjs");
const { signal, sleep, until, within } = require("../wait.cjs");
const { messageOf, warnOnce } = require("../../warnings.cjs");

/** How long all calls of a restored room are logged, and how long if the process has ended during one of them. */
const WATCH_MS = 60_000;
const WATCH_RUNNING_MS = 600_000;
/** Longer than all waits of `delivery/replay.cjs` together. */
const REPLAY_MS = 30_000;
/** A stock client tries to reconnect for 56 s. After an outage this long, it might not outlast a second one. */
const LONG_OUTAGE_MS = 15_000;
/** It tries at least every 5 s. */
const RETURN_MS = 6_000;
/** How long a room waits for the players of other rooms, whose restores may be slow. */
const ALL_RETURN_MAX_MS = 30_000;
const LOOK_MS = 100;
/** A turn lasts for the room's `saveEveryMs` and this margin, in which the room reaches the moment of the crash again. */
const MARGIN_MS = 1_000;
const TURN_MAX_MS = 4_000;
/** The probation is longer, because the first crash has also lost what the store did not have yet. */
const STORE_LOSS_MS = 3_000;
const STORE_EVERY_MS = 500;
/** How long a room waits for its record to be stored. A turn is worthless without that, so it waits longer. */
const STORE_MAX_MS = 2_000;
const TURN_STORE_MAX_MS = 10_000;

/** @typedef {import("../fleet.cjs").Fleet} Fleet */
/** @typedef {import("../room/match.cjs").Match} Match */
/** @typedef {import("./verdict.cjs").Suspicion} Suspicion */

/** @param {string} roomId */
const keyOf = (roomId) => `colyseus:suspect:${roomId}`;

/** @param {Match} match */
const turnMsOf = ({ saveEveryMs }) => Math.min((saveEveryMs || Infinity) + MARGIN_MS, TURN_MAX_MS);

/** Reads a key that any client of the cluster may have written. @param {Fleet} fleet @param {string} key */
async function readRecord({ node }, key) {
  const text = await node.get(key).catch((error) => (error.code === "WRONGTYPE" ? null : Promise.reject(error)));
  try {
    return JSON.parse(String(text)) ?? undefined;
  } catch {
    return undefined;
  }
}

/** The next upload, which all rooms on probation share. @type {Promise<unknown> | undefined} */
let storing;

class Suspect {
  /** Set if the room must be set aside. @type {import("./set-aside.cjs").Fault | undefined} */
  fault;
  /** Whether an earlier process has taken the same save, and ended before it wrote another. */
  isRetaken = false;
  /** @type {Suspicion} */
  #suspicion = {};
  #save = "";
  #watchMs = WATCH_MS;
  /** The Unix time at which the room is last known to have run. */
  #ranAt = Infinity;
  #isUnsettled = false;
  #start = signal();

  /** @param {Fleet} fleet @param {import("./turns.cjs").Turns} turns @param {string} roomId */
  constructor(fleet, turns, roomId) {
    this.fleet = fleet;
    this.turns = turns;
    this.roomId = roomId;
  }

  /**
   * Judges the room by what its last process has left.
   *
   * @param {Buffer} bytes
   * @param {import("../save/format.cjs").Saved} saved
   * @param {number} idleMs for how long the room went on unchanged after the save
   */
  async examine(bytes, saved, idleMs) {
    const { fleet, roomId } = this;
    const keys = [keyOf(roomId), accusationKey(roomId)];
    const [record, accusation] = await Promise.all(keys.map((key) => readRecord(fleet, key)));
    this.#save = digestOf(bytes);
    this.#ranAt = (saved.clocks?.at ?? Infinity) + idleMs;
    this.isRetaken = record?.save === this.#save;
    const hasOwner = !saved.isPlanned && !saved.failedIn;
    const writer = hasOwner ? (saved.owner?.sign?.node ?? accusation?.node ?? record?.node) : accusation?.node;
    const node = this.isRetaken ? record.node : writer;
    // No process has ended if the room was released in order, or was last in this one.
    if (node ? node === (await fleet.id) : !hasOwner) return;
    const before = record && record.node === node ? record : {};
    const isExplained = Boolean(node) && (await fleet.node.exists(explanationKey(node)));
    // Without a trace, a second crash leads to turns, which take longer than a restart.
    const awaitsRestart = before.stage === "probation";
    const about = { roomId, saved, sign: before.sign ?? saved.owner?.sign, awaitsRestart };
    const trace = node && !isExplained ? await findTrace(fleet, node, about) : undefined;
    const verdict = judge(before, {
      accusation: accusation?.node === node ? accusation : undefined,
      isExplained,
      call: trace && (trace.call?.roomId === roomId ? trace.call : null),
      end: trace?.end,
    });
    [this.fault, this.#suspicion] = [verdict.fault, verdict.suspicion];
    if (verdict.suspicion.wasRunning) this.#watchMs = WATCH_RUNNING_MS;
    // This crash has no culprit yet, and may take long to come again.
    if (trace?.end?.crash && !trace.call) this.#watchMs = EVIDENCE_MS;
  }

  /** Never rejects, because the match is worth more than the evidence. @param {Suspicion | undefined} suspicion */
  async #store(suspicion) {
    const { fleet, roomId } = this;
    const isTurn = [suspicion?.stage, this.#suspicion.stage].some((stage) => stage === "turn" || stage === "alone");
    this.#suspicion = suspicion ?? {};
    const write = async () => {
      const text = JSON.stringify({ ...suspicion, node: await fleet.id, sign: fleet.peers.own, save: this.#save });
      await (suspicion ? fleet.node.set(keyOf(roomId), text, { ttlMs: EVIDENCE_MS }) : fleet.node.del(keyOf(roomId)));
      await fleet.node.durable();
    };
    await within(write(), isTurn ? TURN_STORE_MAX_MS : STORE_MAX_MS).catch((error) => {
      if (fleet.isLeaving || error.code === "STOPPED") return;
      warnOnce("QUORATE_FAULT_NOT_RECORDED", `the progress of a restored room may be lost: ${messageOf(error)}`);
    });
  }

  /** @param {import("./verdict.cjs").Stage} stage */
  #enter(stage) {
    return this.#store({ ...this.#suspicion, stage });
  }

  /** @param {boolean} isUnsettled */
  #setUnsettled(isUnsettled) {
    this.turns.unsettled += Number(isUnsettled) - Number(this.#isUnsettled);
    this.#isUnsettled = isUnsettled;
  }

  /** @param {boolean} isBrief @param {(isAlone: boolean) => Promise<void>} play */
  #inTurn(isBrief, play) {
    warnOnce(
      "QUORATE_ROOMS_TAKE_TURNS",
      "processes have crashed soon after they restored the same rooms. Those go on in turns now, to find the cause",
    );
    this.#setUnsettled(false);
    return this.turns.take({ isBrief, needsControl: Boolean(this.#suspicion.strikesAlone), play });
  }

  /** Calls `build`, which restores the room without opening it. @param {() => Promise<void>} build */
  async restore(build) {
    const { stage, hit, wasRunning, restoresInTurn } = this.#suspicion;
    if (stage) running.log?.watch(this.roomId, this.#watchMs);
    if (stage === "restoring" || stage === "waiting") this.turns.starts.set(this.roomId, this.#start);
    if (stage && !restoresInTurn) this.turns.returning.add(this);
    this.#setUnsettled(true);
    await this.#store(this.#suspicion);
    if (!restoresInTurn) {
      await build();
      return stage === "restoring" ? this.#enter("waiting") : undefined;
    }
    return this.#inTurn(true, async (isAlone) => {
      await this.#enter(isAlone ? "alone" : "turn");
      await build().finally(() => this.#store({ stage: "waiting", hit, wasRunning }));
    });
  }

  /** Lets an open room go on, at once or in its turn. @param {Match} match @param {() => void} resume */
  async play(match, resume) {
    const { stage } = this.#suspicion;
    this.#setUnsettled(true);
    until(() => !match.seats.standIns.isAwaiting, RETURN_MS, LOOK_MS).then(() => this.turns.returning.delete(this));
    const isAfterSlowRestart = this.#ranAt < performance.timeOrigin && Date.now() - this.#ranAt > LONG_OUTAGE_MS;
    if (stage === "probation" && isAfterSlowRestart) await this.#awaitAllPlayers(match);
    if (stage !== "waiting") resume();
    // A player may return and send the fatal message again, or stay away and cause the fatal leave.
    if (stage) await this.#pass(match, GRACE_MS, () => match.seats.standIns.absent.size === 0);
    if (stage === "waiting") return this.#inTurn(false, (isAlone) => this.#playTurn(match, resume, isAlone));
    if (stage) await this.#awaitInputs(match);
    if (stage) await this.#pass(match, turnMsOf(match) + STORE_LOSS_MS);
    return this.#clear(match);
  }

  /**
   * Keeps the room from crashing this process before the players of all rooms are back. Only a reconnection gives a client
   * its attempts again.
   *
   * @param {Match} match
   */
  async #awaitAllPlayers(match) {
    this.turns.starts.set(this.roomId, this.#start);
    await until(() => this.turns.returning.size === 0 || !this.#isHere(match), ALL_RETURN_MAX_MS, LOOK_MS);
    this.#endWait();
  }

  /** @param {Match} match @param {() => void} resume @param {boolean} isAlone */
  async #playTurn(match, resume, isAlone) {
    if (this.#isHere(match)) await this.#enter(isAlone ? "alone" : "turn");
    // Nobody may see a deciding turn begin. A script that kills each process once its rooms answer would frame the room.
    const clients = this.#suspicion.strikesAlone ? match.room.clients : [];
    const sockets = clients.map((client) => match.internals.socketOf(client));
    for (const socket of sockets) socket?.cork();
    resume();
    this.#endWait();
    await this.#awaitInputs(match);
    await this.#pass(match, turnMsOf(match));
    await this.#clear(match);
    for (const socket of sockets) socket?.uncork();
  }

  #endWait() {
    if (this.turns.starts.get(this.roomId) === this.#start) this.turns.starts.delete(this.roomId);
    this.#start.resolve();
  }

  /** Waits until the room runs, and has handled the inputs that reliable clients repeat. @param {Match} match */
  #awaitInputs(match) {
    return until(() => !match.activity.inbox.isHolding || !this.#isHere(match), REPLAY_MS);
  }

  /** @param {Match} match */
  #isHere(match) {
    return match.stage === "playing" && !this.fleet.isLeaving;
  }

  /**
   * Lets time pass, and keeps the store up to date, so that a next crash would repeat itself soon. A slow store or machine
   * stretches the time, because a crash has set the room back further there.
   *
   * @param {Match} match
   * @param {number} ms
   */
  async #pass(match, ms, isDone = () => false) {
    const store = async () => {
      // The node itself reports a store that fails.
      if (!this.fleet.isLeaving) await this.fleet.node.durable().catch(() => {});
      storing = undefined;
    };
    for (let leftMs = ms; leftMs > 0 && this.#isHere(match) && !isDone(); leftMs -= STORE_EVERY_MS)
      await (storing ??= sleep(STORE_EVERY_MS, undefined, { ref: false }).then(store));
  }

  /** Ends the room's probation or turn. @param {Match} match */
  async #clear(match) {
    const { hit, wasAccused } = this.#suspicion;
    // The record of a room that was taken away is its next owner's.
    if (!match.claim?.lost.aborted) await this.#store(hit || wasAccused ? { hit, wasAccused } : undefined);
    this.#setUnsettled(false);
  }

  /** Drops the record of a room that is not restored here. */
  dismiss() {
    this.turns.returning.delete(this);
    this.#endWait();
    this.#setUnsettled(false);
    return this.#store(undefined);
  }
}

/** Drops the evidence against a room, before a crash that is only imitated. @param {Fleet} fleet @param {string} roomId */
const acquit = ({ node }, roomId) => node.del(keyOf(roomId));

module.exports = { Suspect, acquit };
