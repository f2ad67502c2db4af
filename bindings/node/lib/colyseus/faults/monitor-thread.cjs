// The monitor's worker thread. It reads which room is running, and acts when one call hangs, crashes or fills the
// memory. `monitor.cjs` is its other half.
//
// Invariant: it interrupts the game's thread only during such a call.
"use strict";

const { constants } = require("node:os");
const { parentPort, receiveMessageOnPort, workerData } = require("node:worker_threads");
const addon = require("../../native.cjs");
const { SLOT } = require("../tasks/running.cjs");
const { Reporter, warn } = require("./reporter.cjs");
const { within } = require("../wait.cjs");

const CHECK_MS = 100;
/** The interval while the memory grows during a call, because a heap can fill within a few checks. */
const CLOSE_CHECK_MS = 10;
const GROWING_BYTES = 4 * 2 ** 20;
/** A call this long is reported. A liveness probe may kill the process before `hangTimeoutMs`. */
const BLOCKED_MS = 10_000;
/** The same in a replay, where it ends the process. */
const REPLAY_BLOCKED_MS = 5_000;
/** How long the game's thread may take to react to an interrupt. In native code it does not. */
const INTERRUPT_MS = 2_000;
/** An interrupt can fall between two steps of an async function, where the stack shows no owner. */
const INTERRUPTS_MAX = 20;
const REPORT_MAX_MS = 8_000;
const MEMORY_LOW = 0.9;

/** @typedef {import("./set-aside.cjs").Fault} Fault */

/** @type {import("./monitor.cjs").ThreadSettings} */
const settings = workerData;
const { slots } = settings;
const reporter = new Reporter(settings.ticket, settings.node);
/** The rooms by their numbers. @type {Map<number, { roomId: string, name: string }>} */
const rooms = new Map();
let isHeapLow = false;
/** The room that is accused of filling the heap. @type {{ number: number, roomId: string, fault: Fault } | undefined} */
let leak;

/**
 * A call that the checks have seen.
 *
 * @typedef {object} Seen
 * @property {number} level
 * @property {number} serial
 * @property {number} room
 * @property {number} ms how long it has lasted, without the time in which the whole process was stopped
 * @property {number} memory that of the process before the call
 * @property {Set<string>} handled
 * @property {string} [accused] the id of the room, if an accusation stands
 */
/** @type {Seen[]} */
let calls = [];

/** @param {Seen} call */
const isRunning = ({ level, serial }) =>
  level <= Atomics.load(slots, SLOT.depth) && Atomics.load(slots, SLOT.serials + level) === serial;

/** Returns whether a call cannot be a library's callback that has only inherited the room's context. @param {Seen} call */
const isOwn = ({ level }) => level > 0 || Atomics.load(slots, SLOT.isPromise) === 1;

/** Interrupts the game's thread, and calls a function of `Monitor.interrupts` there. @param {string} call @returns {Promise<any>} */
function interrupt(call) {
  if (!process.features.inspector) return Promise.resolve();
  const session = new (require("node:inspector").Session)();
  session.connectToMainThread();
  const expression = `globalThis[Symbol.for(${JSON.stringify(settings.ticket)})].${call}`;
  const answer = new Promise((resolve) =>
    session.post("Runtime.evaluate", { expression, returnByValue: true }, (_, reply) => resolve(reply?.result.value)),
  );
  return within(answer, INTERRUPT_MS).finally(() => session.disconnect());
}

/** Returns the details of a call, or undefined if it has ended or is not the room's. @param {Seen} call */
async function examine(call) {
  for (let tries = 0; tries < INTERRUPTS_MAX && isRunning(call); tries++) {
    /** @type {import("./monitor.cjs").Details | null | undefined} */
    const details = await interrupt(`examine(${call.level})`);
    if (details === null) continue;
    return (details || isOwn(call)) && isRunning(call) ? (details ?? { stack: "    in native code" }) : undefined;
  }
  return undefined;
}

/** @param {number} number @param {Fault} fault @param {string} effect */
function log(number, { cause, stack, room = rooms.get(number) }, effect) {
  const which = room ? `the room ${room.roomId} ('${room.name}')` : "a room that is starting or has ended";
  warn("QUORATE_ROOM_FAULT", `${which} ${effect}: ${cause}${stack ? `\n${stack}` : ""}`);
}

/** @param {number} number @param {Fault} fault */
async function convict(number, fault) {
  log(number, fault, "ends this process, which must be started again");
  const room = rooms.get(number);
  if (room) await within(reporter.convict(room.roomId, fault), REPORT_MAX_MS);
}

/** @param {Seen} call @param {Fault} fault */
async function accuse(call, fault) {
  call.accused = rooms.get(call.room)?.roomId;
  if (call.accused) await within(reporter.accuse(call.accused, fault), REPORT_MAX_MS);
}

/** Lets the game's thread go on from `Monitor.#wait`. */
function answer() {
  Atomics.add(slots, SLOT.answered, 1);
  Atomics.notify(slots, SLOT.answered);
}

/** @param {Seen} call @param {boolean} isHung */
async function handleBlock(call, isHung) {
  const details = await examine(call);
  if (!details || details.isDebugged) return;
  const fault = { ...details, cause: `its code has not returned for ${Math.round(call.ms / 1000)} s` };
  if (!isHung || !settings.exitsOnHang) {
    log(call.room, fault, "blocks this process");
    if (!call.handled.has("fatal")) await accuse(call, { ...fault, needsRepeat: !isHung });
    return;
  }
  // The call must not go on after all, once its room is set aside.
  interrupt("stop()");
  await convict(call.room, fault);
  if (settings.leavesAtExit) reporter.native.leaveNow(true);
  addon.closeLog(true);
  process.kill(process.pid, "SIGKILL");
  addon.exitAsKilled?.();
}

/** Reports the cause of a crash of the game's thread, which waits for that in the addon. @param {number} signal @param {number} memory */
async function handleCrash(signal, memory) {
  addon.closeLog(true);
  for (let next; parentPort && (next = receiveMessageOnPort(parentPort));) serve(next.message);
  const [call] = calls;
  const name = Object.entries(constants.signals).find(([, number]) => number === signal)?.[0];
  // When memory runs out, V8 and the allocator abort in whichever call asks for more.
  const mayLackMemory = name !== "SIGSEGV" && (isHeapLow || memory > settings.memoryMax * MEMORY_LOW);
  if (mayLackMemory && leak) return convict(leak.number, leak.fault);
  // A call that has filled the memory is accused already, with its stack.
  if (!call || mayLackMemory || call.accused) return;
  const fault = { cause: `its code has crashed the process with ${name}` };
  // After an `await`, the code may be that of a library which serves all rooms.
  if (call.level > 0) return convict(call.room, fault);
  log(call.room, fault, "may have ended this process");
  return accuse(call, { ...fault, needsRepeat: true });
}

/** @param {Seen} call @param {number} bytes @param {boolean} isFatal */
async function handleGrowth(call, bytes, isFatal) {
  const cause = `one call of its code has taken ${Math.round(bytes / 2 ** 20)} MiB of memory without returning`;
  const examined = examine(call);
  // The game's thread waits meanwhile, or the process might end before the accusation is stored.
  interrupt(`wait(${Atomics.load(slots, SLOT.answered)})`);
  const details = await examined;
  if (details) {
    log(call.room, { ...details, cause }, "may end this process");
    await accuse(call, { ...details, cause, needsRepeat: !isFatal });
  }
  answer();
}

/** Brings `calls` up to date. @param {number} ms since the last check @param {number} memory at the last check */
function follow(ms, memory) {
  const lasting = calls.filter(isRunning);
  for (const call of calls) if (call.accused && !lasting.includes(call)) reporter.withdraw(call.accused);
  for (const call of lasting) call.ms += ms;
  calls = [];
  for (let level = Atomics.load(slots, SLOT.depth); level >= 0; level--) {
    const serial = Atomics.load(slots, SLOT.serials + level);
    const room = Atomics.load(slots, SLOT.rooms + level);
    const known = lasting.find((call) => call.level === level);
    if (room) calls.push(known ?? { level, serial, room, ms: 0, memory, handled: new Set() });
  }
}

/** Returns whether `call` meets this condition for the first time. @param {Seen} call @param {string} condition */
const isFirst = ({ handled }, condition) => !handled.has(condition) && Boolean(handled.add(condition));

/** Acts on the innermost call that explains a hang, or a growth of the memory. @param {number} memory */
async function check(memory) {
  const greedy = calls.find((call) => call.ms > 0 && memory - call.memory >= settings.greedyBytes);
  if (greedy && !greedy.handled.has("fatal")) {
    const bytes = memory - greedy.memory;
    const isFatal = bytes >= settings.fatalBytes;
    if (isFirst(greedy, isFatal ? "fatal" : "greedy")) await handleGrowth(greedy, bytes, isFatal);
  }
  const blocked = calls.find(({ ms }) => ms >= (settings.isReplay ? REPLAY_BLOCKED_MS : BLOCKED_MS));
  if (blocked && isFirst(blocked, "blocked")) await handleBlock(blocked, settings.isReplay);
  const hung = settings.hangMs > 0 ? calls.find(({ ms }) => ms >= settings.hangMs / 2) : undefined;
  reporter.native.deferStall(hung !== undefined && !hung.handled.has("hung"));
  if (hung && reporter.native.isLenderHung() && isFirst(hung, "hung")) await handleBlock(hung, true);
}

/** Returns the memory of the process, or `last` while it has no file descriptor to spare. @param {number} last */
function readMemory(last) {
  try {
    return process.memoryUsage.rss();
  } catch {
    return last;
  }
}

/** Checks for as long as the thread lives. Most checks find no call, and need neither a promise nor a new timer. */
function run() {
  let last = { at: performance.now(), memory: readMemory(Infinity) };
  const timer = setTimeout(look, CHECK_MS);
  function look() {
    const at = performance.now();
    const memory = readMemory(last.memory);
    const signal = addon.heldCrash?.();
    const hadCalls = calls.length > 0;
    follow(Math.min(at - last.at, INTERRUPT_MS), last.memory);
    last = { at, memory };
    if (signal) return void handleCrash(signal, memory).finally(addon.releaseCrashes);
    if (!hadCalls && calls.length === 0) return void timer.refresh();
    check(memory).then(() => {
      if (calls.some((call) => memory - call.memory > GROWING_BYTES)) setTimeout(look, CLOSE_CHECK_MS);
      else timer.refresh();
    });
  }
}

/** What `Monitor` can ask for. */
const requests = {
  /** @param {number} number @param {{ roomId: string, name: string }} [room] */
  setRoom: (number, room) => (room ? rooms.set(number, room) : rooms.delete(number)),
  /** @param {string} roomId @param {number} [claim] */
  setClaim: (roomId, claim) => (claim ? reporter.claims.set(roomId, claim) : reporter.claims.delete(roomId)),
  /** @param {boolean} isLow */
  setHeapLow: (isLow) => (isHeapLow = isLow),
  /** @param {number} number @param {Fault} fault */
  convict: (number, fault) => convict(number, fault).finally(answer),
  /** @param {number} number @param {string} roomId @param {Fault} fault */
  accuse(number, roomId, fault) {
    log(number, fault, "may end this process");
    reporter.accuse(roomId, fault).finally(answer);
  },
  /** A kill may have another cause, so only a crash makes this count at once. @param {number} number @param {string} roomId @param {Fault} fault */
  accuseOfLeak(number, roomId, fault) {
    leak = { number, roomId, fault };
    requests.accuse(number, roomId, { ...fault, needsRepeat: true });
  },
  /** @param {string} roomId */
  withdraw(roomId) {
    if (leak?.roomId === roomId) leak = undefined;
    reporter.withdraw(roomId);
  },
};

/** @param {[string, ...unknown[]]} request */
const serve = ([name, ...words]) => Reflect.get(requests, name)(...words);

parentPort?.on("message", serve);
run();
