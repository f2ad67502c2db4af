// Catches the room whose code hangs, crashes, ends the process or fills its memory, while the process can still say so.
// This is the half on the game's thread. `monitor-thread.cjs` runs when this one cannot, and does the writing. In the
// next process, `verdict.cjs` judges the evidence, and `suspect.cjs` follows the room through its restore.
//
// `tasks/running.cjs` writes the number of the running room to a `SharedArrayBuffer`. Tasks, hooks and methods do that
// as they enter a room. An async hook does it for callbacks that inherit a room's context, such as the code after an
// `await`. Libraries inherit that context too, so such code counts only if its stack begins in the game.
//
// The *monitor* is a worker thread that reads this record ten times a second. It borrows the process' node from the
// addon (`src/lending.rs`), so it can write to the cluster while the game's thread hangs. It gets a stack by
// interrupting that thread through the inspector. The addon's watchdog (`src/watchdog.rs`) still decides what a hang
// is, and lets the monitor act before the process loses its claims. `src/crash.rs` gives the monitor time to report a
// crash in native code, and `heap-owners.cjs` finds a slow leak.
//
// A process that hangs in a room is ended, and not resumed. V8 can terminate the running code, but that skips the
// `finally` blocks of Node.js and Colyseus, and drops the pending microtasks of other rooms.
//
// In a loop on a busy virtual machine with Node.js 22, the record cost 0.2 µs for a call and 0.7 µs for an `await`. The
// monitor's thread took about 13 MiB, and 0.3% of a core when idle.
//
// Invariant: code that has only inherited a room's async context, such as a library's timer, is not held against it.
"use strict";

const { createHook, executionAsyncResource } = require("node:async_hooks");
const { randomUUID } = require("node:crypto");
const { constants } = require("node:os");
const { join } = require("node:path");
const { Worker, isMainThread } = require("node:worker_threads");
const { numberOfClaim } = require("../../client/claim.cjs");
const { libraryOfFile } = require("../../graph/reflect/packages.cjs");
const { interceptEvents, interceptKill } = require("../../internals/node/process.cjs");
const { closePorts } = require("../../internals/node/sockets.cjs");
const { currentFrames } = require("../../internals/node/stack.cjs");
const { IS_BUNDLED, LIB_FOLDER } = require("../../location.cjs");
const { runsTests } = require("../../internals/node/test-runner.cjs");
const { scopes } = require("../tasks/scopes.cjs");
const { SLOT, running } = require("../tasks/running.cjs");
const { isEntry } = require("../tasks/shortcuts.cjs");
const { lastUncaught } = require("../tasks/uncaught-errors.cjs");
const addon = require("../../native.cjs");
const { heapMax, memoryMax, watchHeap } = require("./heap-owners.cjs");
const { encodeMessage } = require("./set-aside.cjs");
const { messageOf, warn } = require("../../warnings.cjs");

/** How long the game's thread waits for a report to be stored. */
const WAIT_MAX_MS = 5_000;
/** One call may take a third of the heap, but no more than this, because V8 also aborts when one array is too large. */
const GREEDY_MAX = 256 * 2 ** 20;
/** The default of `hangTimeoutMs`, as in `src/options.rs`. */
const HANG_TIMEOUT_MS = 45_000;
const FRAMES_MAX = 1_000;
const FRAMES_SHOWN = 12;
const MESSAGE_LENGTH_MAX = 64 * 1024;
/** How long a listener for uncaught errors may take to exit, as when it flushes a log first. */
const UNCAUGHT_MS = 5_000;

/** @typedef {import("../tasks/activity.cjs").Activity} Activity */
/** @typedef {{ stack: string, room?: { roomId: string, name: string }, message?: string, isDebugged?: boolean }} Details */
/**
 * @typedef {object} ThreadSettings
 * @property {Int32Array} slots
 * @property {string} ticket names both the lent node and the global with the interrupts
 * @property {string} node
 * @property {number} hangMs
 * @property {boolean} exitsOnHang
 * @property {boolean} leavesAtExit
 * @property {boolean} isReplay
 * @property {number} greedyBytes a call that takes this much is suspect, but may only be loading the game's data
 * @property {number} fatalBytes a call that takes this much is the cause if the process ends during it
 * @property {number} memoryMax
 */

/** Returns the message that a room is handling, if it is small enough to keep. @param {Activity} activity */
function messageIn(activity) {
  if (running.message?.task.activity !== activity) return undefined;
  const { task, words } = running.message;
  const type = task.settings[0];
  try {
    const text = encodeMessage({ type, sessionId: words[0].sessionId, rest: words.slice(1, type === "*" ? 3 : 2) });
    return text.length <= MESSAGE_LENGTH_MAX ? text : undefined;
  } catch {
    // The handler has put something into the payload that cannot be copied.
    return undefined;
  }
}

/** Describes the code that runs at a level of `running`. Returns null if it is not the room's own. @param {number} level @returns {Details | null} */
function examine(level) {
  const activity = running.activities[level];
  const callee = running.callees[level];
  if (!activity || (typeof callee === "object" && !activity.concerns(callee))) return null;
  const all = currentFrames(FRAMES_MAX);
  const frames = all.filter((frame) => {
    const file = frame.getFileName();
    return file && !file.startsWith("node:") && !file.startsWith(LIB_FOLDER);
  });
  // A method that was called by its shortcut has no level of its own.
  if (level === 0 && !all.some(isEntry)) {
    const file = frames.at(-1)?.getFileName();
    if (!file || scopes.getStore()?.activity !== activity) return null;
    if (!activity.owns({ library: libraryOfFile(file), frames: [...frames].reverse() })) return null;
  }
  const lines = frames.slice(0, FRAMES_SHOWN).map((frame) => `    at ${frame}`);
  const isDebugged = Boolean(process.features.inspector && require("node:inspector").url());
  const room = activity.room && { roomId: activity.room.roomId, name: activity.room.roomName };
  return { stack: lines.join("\n"), room, message: messageIn(activity), ...(isDebugged && { isDebugged }) };
}

/** Records the room of each callback that the event loop runs. Returns the function that stops this. */
function followCallbacks() {
  const before = () => {
    if (running.depth > 0) return;
    const inherited = scopes.getStore()?.activity;
    const activity = inherited && !inherited.isOver && !inherited.isStopped ? inherited : undefined;
    running.inherit(activity, activity !== undefined && executionAsyncResource() instanceof Promise);
  };
  const hook = createHook({ before }).enable();
  return () => {
    hook.disable();
    running.inherit(undefined, false);
  };
}

/**
 * @typedef {object} MonitorOptions
 * @property {import("../../handle.cjs").Handle} handle that of the presence
 * @property {import("../lifecycle.cjs").Lifecycle} lifecycle
 * @property {() => Promise<string>} nodeId
 * @property {boolean} exitsOnHang
 * @property {(roomId: string) => boolean} ownsRoom
 */

class Monitor {
  /** @type {Worker | undefined} */
  #thread;
  /** The ids of the rooms, by their numbers. @type {Map<number, { roomId: string, name: string }>} */
  #rooms = new Map();
  /** @type {Map<string, number>} */
  #claims = new Map();
  /** The room that is accused of filling the heap. @type {{ number: number, roomId: string } | undefined} */
  #heapOwner;
  #isEnding = false;

  /** @param {MonitorOptions} options */
  constructor({ handle, lifecycle, nodeId, exitsOnHang, ownsRoom }) {
    this.handle = handle;
    this.lifecycle = lifecycle;
    this.nodeId = nodeId;
    this.exitsOnHang = exitsOnHang;
    this.ownsRoom = ownsRoom;
  }

  /** Starts the monitor where this process can have one. Returns the function that stops it. */
  async start(isReplay = false) {
    const { native, options } = this.handle.shared;
    const isNode = !process.versions.bun && !process.versions.deno;
    // A test runner's process is not the game's to end.
    const isOwnProcess = isReplay || (isMainThread && !runsTests() && !process.env.QUORATE_TRIAL);
    if (IS_BUNDLED || !isNode || !isOwnProcess) return () => {};
    const node = await this.nodeId();
    const ticket = `quorate.monitor.${randomUUID()}`;
    // The monitor's thread calls these through the inspector, in the middle of the game's code.
    const interrupts = { examine, wait: this.#wait, stop: () => this.#stopForGood() };
    Object.defineProperty(globalThis, Symbol.for(ticket), { value: interrupts, configurable: true });
    native.lend(ticket);
    this.#startThread({
      slots: running.slots,
      ticket,
      node,
      hangMs: JSON.parse(options).hangTimeoutMs ?? HANG_TIMEOUT_MS,
      exitsOnHang: isReplay || this.exitsOnHang,
      leavesAtExit: native.isShared,
      isReplay,
      greedyBytes: Math.min(heapMax() / 3, GREEDY_MAX),
      fatalBytes: (heapMax() * 2) / 3,
      memoryMax: memoryMax(),
    });
    const stops = [followCallbacks(), watchHeap((...words) => this.#noteHeap(...words)), ...this.#watchEnds()];
    return () => {
      for (const stop of stops) stop();
      Reflect.deleteProperty(globalThis, Symbol.for(ticket));
      addon.releaseCrashes?.();
      this.#thread?.terminate();
      this.#thread = undefined;
    };
  }

  /** @param {ThreadSettings} workerData */
  #startThread(workerData) {
    const fail = (/** @type {unknown} */ error) => {
      addon.releaseCrashes?.();
      this.#thread = undefined;
      warn("QUORATE_NO_MONITOR", `this process cannot tell which room hangs or ends it: ${messageOf(error)}`);
    };
    // Without the game's flags and variables, the thread does not load its loaders and agents again.
    const env = { NAPI_RS_NATIVE_LIBRARY_PATH: process.env.NAPI_RS_NATIVE_LIBRARY_PATH ?? "" };
    try {
      this.#thread = new Worker(join(__dirname, "monitor-thread.cjs"), { workerData, env, execArgv: [] });
      this.#thread.on("error", fail).unref();
      addon.holdCrashes?.();
    } catch (error) {
      fail(error);
    }
    for (const pair of this.#rooms) this.#tell("setRoom", ...pair);
    for (const pair of this.#claims) this.#tell("setClaim", ...pair);
  }

  /** @param {unknown[]} words */
  #tell(...words) {
    this.#thread?.postMessage(words);
  }

  /** Blocks until the monitor's thread has given more than `answered` answers. */
  #wait(answered = Atomics.load(running.slots, SLOT.answered), ms = WAIT_MAX_MS) {
    Atomics.wait(running.slots, SLOT.answered, answered, ms);
  }

  /** Blocks until the process ends. Its players need not wait for that, while its node leaves. */
  #stopForGood() {
    try {
      closePorts();
    } finally {
      this.#wait(undefined, Infinity);
    }
  }

  /** @param {unknown[]} words */
  #tellAndWait(...words) {
    const answered = Atomics.load(running.slots, SLOT.answered);
    this.#tell(...words);
    if (this.#thread) this.#wait(answered);
  }

  /** Notes a room's id, which its `onCreate` may still change. @param {Activity} activity */
  noteRoom({ number, room }) {
    if (this.#rooms.get(number)?.roomId === room.roomId) return;
    this.#rooms.set(number, { roomId: room.roomId, name: room.roomName });
    this.#tell("setRoom", number, this.#rooms.get(number));
  }

  /** @param {string} roomId @param {import("../../../index.js").Claim | undefined} claim */
  noteClaim(roomId, claim) {
    if (claim) this.#claims.set(roomId, numberOfClaim(claim));
    else this.#claims.delete(roomId);
    this.#tell("setClaim", roomId, this.#claims.get(roomId));
  }

  /** @param {Activity} activity */
  forget({ number, room }) {
    if (this.#heapOwner?.number === number) this.#noteHeap(true);
    if (this.#rooms.delete(number)) this.#tell("setRoom", number);
    if (!this.ownsRoom(room.roomId)) this.noteClaim(room.roomId, undefined);
  }

  /** @param {boolean} isLow @param {import("./heap-owners.cjs").Owner} [owner] */
  #noteHeap(isLow, owner) {
    this.#tell("setHeapLow", isLow);
    if (this.#heapOwner && this.#heapOwner.number !== owner?.number) this.#tell("withdraw", this.#heapOwner.roomId);
    const room = owner && this.#rooms.get(owner.number);
    this.#heapOwner = room && { number: owner.number, roomId: room.roomId };
    if (!room) return;
    const cause = `its code has filled the heap, where it holds at least ${Math.round(owner.bytes / 2 ** 20)} MiB`;
    this.#tellAndWait("accuseOfLeak", owner.number, room.roomId, { cause });
  }

  /** Intercepts the calls that end the process. Returns the functions that stop this. */
  #watchEnds() {
    return [
      // This comes before all listeners, of which one makes the node leave.
      interceptEvents((words, emit) => {
        const [name, code] = words;
        if (name === "exit") this.#noteEnd(`process.exit(${code})`, code !== 0);
        if (name === "exit") addon.releaseCrashes?.();
        return emit(...words);
      }),
      interceptKill(([pid, signal], kill) => {
        if (pid === process.pid && (signal === "SIGKILL" || signal === constants.signals.SIGKILL))
          this.#noteEnd("process.kill() with SIGKILL", true);
        return kill(pid, signal);
      }),
    ];
  }

  /** Sets the room aside that is ending the process, if any is. @param {string} call @param {boolean} mayBeFailure */
  #noteEnd(call, mayBeFailure) {
    if (this.#isEnding || this.lifecycle.isLeaving) return;
    this.#isEnding = true;
    const details = examine(running.depth);
    const uncaught = mayBeFailure ? lastUncaught(UNCAUGHT_MS) : undefined;
    const number = running.activities[running.depth]?.number ?? 0;
    // A process that serves one match exits in its `onDispose`.
    if (details && (mayBeFailure || this.#rooms.has(number))) {
      const cause = `its code has called ${call}`;
      this.#tellAndWait("convict", number, { ...details, cause });
    } else if (uncaught && this.#rooms.has(uncaught.number)) {
      const cause = `it has thrown an error, after which the game has called ${call}`;
      const fault = { cause, stack: uncaught.stack, needsRepeat: true };
      this.#tellAndWait("accuse", uncaught.number, this.#rooms.get(uncaught.number)?.roomId, fault);
    }
  }
}

exports.Monitor = Monitor;
