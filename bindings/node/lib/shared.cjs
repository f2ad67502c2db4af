// The nodes of this process, each used by any number of presences and drivers.
// Owns: who uses which node, the promises of calls under way, and when a node leaves. Does not own: what calls mean (the addon)
// and what objects look like (the files beside this one). Invariants: one node for the same options, however often the package
// is loaded; a call under way or the option `redis` keeps the event loop alive, nothing else does.
"use strict";

const { EventEmitter } = require("node:events");
const { Admission } = require("./matchmaking/admission.cjs");
const { DirectAnswer, hasReadDirectly } = require("./client/direct-reads.cjs");
const { oncePerTurn } = require("./client/once-per-turn.cjs");
const { Aside } = require("./hosting/store-hand-over.cjs");
const { context, removeAtExit, testRun } = require("./process/context.cjs");
const { QuorateError } = require("./error.cjs");
const { Handle } = require("./handle.cjs");
const { Handles } = require("./handles.cjs");
const { checkNode } = require("./internals/node/check.cjs");
const { findConnection } = require("./internals/node/sockets.cjs");
const { Namespace } = require("./namespace.cjs");
const { NativeNode } = require("./native.cjs");
const { ServerReport } = require("./hosting/server-report.cjs");
const { shutdown } = require("./process/shutdown.cjs");
const { Start } = require("./hosting/start.cjs");
const { FleetVariables } = require("./process/variables.cjs");
const { warn, warnOnce } = require("./warnings.cjs");

/** The kinds of what comes from the addon, as `src/port.rs` numbers them. */
const [ANSWER, FAILURE, MESSAGE, LOST, EVENT, REQUEST, STREAM] = [0, 1, 2, 3, 4, 5, 6];

/** How long what was asked before a leave may take. */
const FLUSH_MAX_MS = 5_000;
/** How long a leave waits for a node that is still starting. A node that runs gets all the time that its hand-over needs. */
const START_MAX_MS = 5_000;
const LATE_ANSWER_MS = 1_000;
/**
 * The most calls of a node that wait for their answers. The addon limits only those that it has not begun. Answers come between turns of
 * the event loop, so one long turn could make any number of calls, each of which holds its promises.
 */
const UNANSWERED_MAX = 131_072;
/** How often an idle node looks for a change of the variables that choose a fleet. They mostly change during the start. */
const [VARIABLES_INTERVAL_MS, EARLY_LOOKS, LATER_INTERVAL_MS] = [1_000, 10, 10_000];

/** The nodes that are shared, by their options; one table for ESM and CommonJS. */
const nodes = (globalThis[Symbol.for("quorate.nodes")] ??= new Map());

/** Resolves with the promise, or without it when the time is up. */
function within(ms, promise) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    const done = () => {
      clearTimeout(timer);
      resolve();
    };
    promise.then(done, done);
  });
}

/** The callback of each native node, which lives as long as that node's object. @type {WeakMap<object, () => void>} */
const wakers = new WeakMap();

/**
 * Returns a function that calls `callback` without keeping it alive. The addon holds its callback until its own object is
 * collected, so a callback that led back to that object would keep both for ever.
 *
 * @param {() => void} callback
 */
function weakly(callback) {
  const reference = new WeakRef(callback);
  return () => reference.deref()?.();
}

/** Options as text that is the same for the same options. */
function text(options) {
  if (typeof options !== "object" || options === null || Array.isArray(options)) {
    throw new TypeError("the options of a node are an object");
  }
  // JSON would turn Infinity and NaN into null, which means the default.
  const limit = options.hangTimeoutMs ?? 0;
  if (!Number.isSafeInteger(limit) || limit < 0) {
    throw new QuorateError("CONFIG", `hangTimeoutMs must be a whole number of milliseconds, 0 or more, and not the ${typeof limit} ${limit}`);
  }
  return JSON.stringify(Object.fromEntries(Object.entries(options).sort(([a], [b]) => (a < b ? -1 : 1))));
}

/** One node and all who use it. */
class Shared {
  constructor(options, key) {
    this.key = key;
    this.options = options;
    this.calls = new Map();
    this.admission = new Admission();
    this.servers = new ServerReport(this);
    this.handles = new Handles();
    this.responders = new Map();
    this.events = new EventEmitter().setMaxListeners(0);
    this.number = 0;
    this.backlogError = undefined;
    this.tooMany = undefined;
    /** The leave of a native node that `replace` has given up. The next one starts after it. */
    this.replacing = undefined;
    /** Cancels the hand-over at the exit of the process. */
    this.endExitWatch = undefined;
    /** Cancels the flush of messages at the exit of the process. */
    this.endFlushWatch = undefined;
    this.start();
  }

  start() {
    const { options } = this;
    const given = JSON.parse(options);
    const found = context(given);
    // Test runners replace timers and `process`.
    if (!found.testRun) checkNode();
    // A trial of a release must never join the real cluster, whatever its code and its variables say.
    const settings = process.env.QUORATE_TRIAL ? JSON.stringify({ alone: true }) : options;
    let native;
    const wake = oncePerTurn(() => (native === this.native ? this.pump() : this.onReplaced?.(native)));
    try {
      native = new NativeNode(settings, weakly(wake), JSON.stringify(found));
      wakers.set(native, wake);
    } catch (error) {
      throw refusal(error);
    }
    this.native = native;
    /** The values with which the node has begun. `undefined` until then. */
    this.variables = undefined;
    this.isUsed = false;
    this.starting = new Start(this);
    // ES modules run their imports first, so `dotenv.config()` often runs after this line, but in the same tick.
    Promise.resolve(this.replacing).then(() => this.begin(given));
    this.privateRedis = undefined;
    /** The singletons of all handles. */
    this.singletons = new Set();
    /** The port of the option `redis`, while the node runs. */
    this.redisPort = native.redisPort ?? undefined;
    /** The client for whose end a leave waits. */
    this.awaitedClient = undefined;
    /** The call queue that collects saves now. See `Handle.batchWithSaves`. */
    this.batchQueue = undefined;
    this.left = undefined;
    /** The drain that a shutdown has begun: the number of its call, and what to call at its end. */
    this.drain = undefined;
    /** Whether the program itself has asked for a drain. */
    this.isDrainExplicit = false;
    /** The id that Colyseus has for this process, while it shuts down or is excluded from new rooms. */
    this.endingProcessId = undefined;
    /** Whether Colyseus has waited for this node and seen it ready. `undefined` until it begins to wait. */
    this.hasBooted = undefined;
    this.isGone = false;
    /** This timer also keeps the event loop alive while a call is under way. */
    this.hold = setInterval(() => this.lookAtVariables(), VARIABLES_INTERVAL_MS).unref();
    this.looks = 0;
    shutdown.add(this);
  }

  lookAtVariables() {
    if (++this.looks === EARLY_LOOKS) {
      clearInterval(this.hold);
      this.hold = setInterval(() => this.followVariables(), LATER_INTERVAL_MS);
      this.updateHold();
    }
    this.followVariables();
  }

  /**
   * Keeps the event loop alive while a call is under way, or a node in use has a Redis port. A script that defines a
   * server and never listens must end.
   */
  updateHold() {
    const isNeeded = this.calls.size > 0 || (this.redisPort !== undefined && !this.left && this.hasUsers);
    if (isNeeded && (this.left || !this.starting.isUnwanted)) this.hold.ref();
    else this.hold.unref();
  }

  /** Starts the prepared node with the variables as they are now. */
  begin(given) {
    const isStarting = this.starting.decide();
    this.servers.restart();
    this.variables = new FleetVariables();
    this.native.begin(JSON.stringify({ ...context(given), isStarting }));
    // A replaced node has left by now.
    this.unwatchExit();
    this.endExitWatch = this.native.isShared ? shutdown.leaveAtExit(this.native) : undefined;
    if (!this.native.isShared && !given.alone) this.endFlushWatch = shutdown.flushAtExit?.(this.native);
    this.updateHold();
    removeAtExit(this.native.testFolder);
    Aside.of(this).reset();
  }

  unwatchExit() {
    this.endExitWatch?.();
    this.endFlushWatch?.();
  }

  /** Notes that the program relies on the node's cluster from now on. Call it before reading `native`. */
  use() {
    if (!this.isUsed) this.followVariables();
    this.isUsed = true;
    this.servers.noteCall();
  }

  /**
   * Reacts if a variable that chooses a fleet now leads elsewhere. An unused node is replaced. A used one may have
   * data and players in the wrong cluster, so the process gets an uncaught exception.
   *
   * @returns {Error | undefined} that exception
   */
  followVariables() {
    const name = this.left || this.drain ? undefined : this.variables?.takeChange();
    if (!name) return undefined;
    const given = JSON.parse(this.options);
    const found = context(given);
    if (!this.native.isMisplaced(JSON.stringify(found))) return undefined;
    const text = `${name} was set or changed after this process had begun to use its node, which cannot follow it. Set it before the node is created: for example, make \`import "dotenv/config"\` the first import`;
    let error = new QuorateError("CONFIG", text);
    try {
      if (!this.isUsed) return void this.replace();
    } catch (refused) {
      error = refused;
    }
    // A test may set the variable for another node, or for its child processes.
    if (found.testRun) return void warn("QUORATE_LATE_VARIABLE", error.message);
    process.nextTick(() => {
      throw error;
    });
    return error;
  }

  /** Exchanges the unused node for one that has the current variables. */
  replace() {
    const { native, hold } = this;
    const { promise: left, resolve: hasLeft } = Promise.withResolvers();
    // The next node may need the same ports and folders.
    this.replacing = within(START_MAX_MS, left);
    // This function also keeps the old node's object, and so its callback.
    this.onReplaced = (old) => old === native && old.take().some((kind, at) => at % 3 === 0 && kind <= FAILURE) && hasLeft();
    this.restart();
    clearInterval(hold);
    native.cancelStart();
    native.leave(this.next(), false);
  }

  /** Begins to offer the lead and the vote. Nothing waits for the answer, so this does not keep the event loop alive. */
  beginDrain(processId) {
    this.endingProcessId = processId ?? this.endingProcessId;
    if (this.left || this.drain) return;
    this.drain = { number: this.next(), end: shutdown.beginHandOver() };
    this.native.drain(this.drain.number);
  }

  /** Makes the node a full member again, unless it has begun to leave. */
  cancelDrain() {
    if (this.left) return;
    this.drain?.end();
    this.drain = this.endingProcessId = undefined;
    this.isDrainExplicit = false;
    this.native.cancelDrain(this.next());
  }

  /** Notes that Colyseus offers this process for new rooms. That undoes its exclusion, but not a shutdown. */
  offerRooms() {
    const isEnding = this.isDrainExplicit || shutdown.hasSignal || shutdown.hasCrashed;
    if (this.endingProcessId !== undefined && !isEnding) this.cancelDrain();
  }

  /** Whether the process is ending before Colyseus has booted, and so has no rooms and no count of them. */
  get isAbandoned() {
    return Boolean((shutdown.hasSignal || shutdown.hasCrashed) && this.left && this.hasBooted === false);
  }

  /** Tracks Colyseus' wait for the node at its start. @param {Promise<void>} ready */
  async awaitBoot(ready) {
    this.hasBooted ??= false;
    await ready;
    // The wait also ends when `abandonBoot` stops the node. If the game never waited, nobody would catch an error.
    if (this.isAbandoned && this.starting.isUnwanted) await new Promise(() => {});
    if (this.isAbandoned) throw stopped();
    this.hasBooted = true;
  }

  /**
   * Leaves if a signal or an exception stops Colyseus while it still waits for the node. Such a process has no rooms.
   * Each call of its shutdown would otherwise wait for its full timeout, and its node might ask for a store's lease.
   */
  abandonBoot() {
    if ((shutdown.hasSignal || shutdown.hasCrashed) && this.hasBooted === false) this.leave();
  }

  /** After a signal, lets the jobs of singletons end and save. Colyseus exits without a leave of their `Node`. */
  async endJobsBeforeExit() {
    if (shutdown.hasSignal) await Promise.all([...this.singletons].map((singleton) => singleton.stop()));
  }

  /** After a signal, waits until the process can exit without a leave and lose nothing. The node keeps serving. */
  async handOverBeforeExit() {
    await this.endJobsBeforeExit();
    // A hand-over closes the Redis ports.
    if (!shutdown.hasSignal || this.left || this.stayForClients()) return;
    const end = shutdown.beginHandOver();
    await this.ask((call) => this.native.handOver(call)).then(end, end);
  }

  /** Starts another node for the same handles, after this shared one has left. */
  restart() {
    this.start();
    if (this.key && !nodes.has(this.key)) nodes.set(this.key, this);
    for (const handle of this.handles) handle.connect();
  }

  /** Makes a promise of what `begin` asks the addon under the number that it is given. */
  ask(begin, unanswered) {
    if (this.isGone) return Promise.reject(stopped());
    // Reading `process.env` is slow, so a burst of calls does it once.
    const misplaced = this.calls.size === 0 && !hasReadDirectly() && this.followVariables();
    this.isUsed = true;
    if (misplaced) return Promise.reject(misplaced);
    if (!this.left && !this.drain) this.servers.noteCall();
    return new Promise((resolve, reject) => {
      const number = this.next();
      try {
        const result = begin(number);
        if (result instanceof DirectAnswer) return resolve(result.value);
      } catch (error) {
        return reject(this.failureOf(error));
      }
      this.calls.set(number, { resolve, reject, unanswered });
      if (this.calls.size === 1 || this.left) this.updateHold();
    });
  }

  /**
   * As `ask`, for a call of which a program may make any number. Those beyond the limit share one promise.
   *
   * @param {(number: number) => unknown} begin may return a `DirectAnswer`
   * @param {Set<number>} [unanswered] a set from which the answer removes the call's number
   * @returns {Promise<any>}
   */
  askWithinLimit(begin, unanswered) {
    if (this.calls.size < UNANSWERED_MAX) return this.ask(begin, unanswered);
    if (!this.tooMany) {
      const text = `TRYAGAIN ${UNANSWERED_MAX} calls have no answer yet; it had no effect; await earlier calls first`;
      this.tooMany = Promise.reject(new QuorateError("TRYAGAIN", text));
      Promise.resolve().then(() => (this.tooMany = undefined));
    }
    return this.tooMany;
  }

  /**
   * What the addon has thrown, as the error of a call. Calls that find the queue full share one error: each has a stack.
   *
   * @param {Error} error
   * @returns {Error}
   */
  failureOf(error) {
    if (!error?.message?.startsWith("TRYAGAIN ")) return error;
    if (!this.backlogError) {
      this.backlogError = new QuorateError("TRYAGAIN", error.message);
      Promise.resolve().then(() => (this.backlogError = undefined));
    }
    return this.backlogError;
  }

  next() {
    this.number = (this.number + 1) >>> 0;
    return this.number;
  }

  take(number) {
    const call = this.calls.get(number);
    this.calls.delete(number);
    call?.unanswered?.delete(number);
    if (this.calls.size === 0) this.updateHold();
    return call;
  }

  /** Takes what waits in the addon and gives it to whom it is for. */
  pump() {
    const items = this.native.take();
    for (let at = 0; at < items.length; at += 3) {
      const [kind, number, value] = [items[at], items[at + 1], items[at + 2]];
      if ((kind === ANSWER || kind === FAILURE) && number === this.drain?.number) this.drain.end();
      else if (kind === ANSWER) this.take(number)?.resolve(value);
      else if (kind === FAILURE) this.take(number)?.reject(new QuorateError(value.code, value.message));
      else this.tell(kind, number, value);
    }
  }

  /** Calls the program. What it throws is uncaught, as from any event, and holds up nothing that is behind. */
  tell(kind, number, value) {
    try {
      if (kind === MESSAGE) this.handles.get(number)?.onMessage(...value);
      else if (kind === LOST) this.handles.get(number)?.onLost(...value);
      else if (kind === EVENT) this.happened(...value);
      else if (kind === REQUEST) this.responders.get(number)?.(...value);
      else if (kind === STREAM) (this.responders.get(number) ?? ((stream) => this.native.closeStream(stream)))(...value);
    } catch (error) {
      process.nextTick(() => {
        throw error;
      });
    }
  }

  /** Tells programs what has happened to the node. One that has stopped, or could not start, is not shared with anybody new. */
  happened(name, ...details) {
    if (name === "handingOver") return void Aside.of(this).begin();
    if (name === "serving") return Aside.of(this).end();
    if (name === "stopped") {
      this.forget();
      this.unwatchExit();
      this.redisPort = undefined;
      this.updateHold();
      if (details[1]) warn("QUORATE_NODE_STOPPED", `the node of this process has stopped: ${details[0]}`);
    }
    this.events.emit("event", name, ...details);
    for (const handle of [...this.handles]) handle.onEvent(name, ...details);
  }

  forget() {
    shutdown.delete(this);
    if (nodes.get(this.key) === this) nodes.delete(this.key);
  }

  get hasUsers() {
    return [...this.handles].some((handle) => !handle.isMarked);
  }

  /** Leaves the cluster once nobody uses the node any more. */
  leaveUnused() {
    this.updateHold();
    return this.hasUsers || this.stayForClients() ? this.left : this.leave();
  }

  /**
   * Returns whether the node must stay for the Redis clients of this process, and arranges its later leave if so. While
   * the process shuts down, a hook may still connect one, so the node stays until the exit. A `Node` with options of its
   * own leaves when it is told to.
   */
  stayForClients() {
    const ports = [this.redisPort, this.privateRedis?.port].filter((port) => port !== undefined);
    if (ports.length === 0 || !this.key || this.left || Aside.of(this).isPrepared) return false;
    if (!shutdown.hasSignal && !shutdown.hasCrashed) {
      const client = findConnection(ports);
      if (!client) return false;
      if (client !== this.awaitedClient) this.awaitedClient = client.once("close", () => this.leaveUnused());
    }
    this.endExitWatch?.();
    this.endExitWatch = shutdown.leaveAtExit({ leaveNow: (hasCrashed) => this.leaveLate(hasCrashed) });
    return true;
  }

  /** Leaves during the exit of the process. A leave that was put off gets all the time that it needs, as it would have. */
  leaveLate(hasCrashed) {
    const isPatient = shutdown.hasSignal || !this.hasUsers;
    if (isPatient) shutdown.endAtNextSignal?.();
    if (this.native.leaveNow(hasCrashed, isPatient)) process.exitCode ||= 1;
  }

  /** Resolves when what handles have asked has ended, or takes too long. */
  settle(handles) {
    if (Aside.of(this).isPrepared || this.starting.isUnwanted) return Promise.resolve();
    return within(FLUSH_MAX_MS, Promise.allSettled(handles.map((handle) => handle.flush())));
  }

  /** Ends what is under way, hands over, leaves. */
  leave() {
    this.left ??= (async () => {
      // `left` is not set yet, and the calls of a leave must not replace the node.
      this.variables = undefined;
      this.forget();
      this.native.cancelStart();
      await this.servers.inBackground(() => this.settle([...this.handles]));
      const endHandOver = shutdown.beginHandOver();
      let hasStarted = false;
      const started = this.ask((call) => this.native.status(call, false)).then(() => (hasStarted = true));
      const left = this.ask((call) => this.native.leave(call, shutdown.hasCrashed)).then(
        // The exit code is set last, because Colyseus ends with `process.exit(0)`.
        (isUnsaved) => isUnsaved && process.once("exit", () => (process.exitCode ||= 1)),
        () => {},
      );
      await within(START_MAX_MS, started);
      // After a blocked event loop, the timer fires before the answer is read.
      if (!hasStarted) await within(LATE_ANSWER_MS, started);
      if (hasStarted) await left;
      endHandOver();
      this.unwatchExit();
      this.isGone = true;
      // What was asked while it left may have had its effect or not; nobody will say.
      for (const number of [...this.calls.keys()]) this.take(number).reject(stopped());
      clearInterval(this.hold);
    })();
    return this.left;
  }
}

const stopped = () => new QuorateError("STOPPED", "this node has left its cluster");

/** An option that the addon refused, as an error with its code. */
function refusal(error) {
  const [code, ...words] = error.message.split(" ");
  return code === "CONFIG" ? new QuorateError(code, words.join(" ")) : error;
}

/**
 * Uses the node with these options; without options the one that this process shares. It is started when it is not there yet.
 * `db` and `keyPrefix` belong to the handle, and do not choose the node.
 *
 * @returns {Handle}
 */
function open(given) {
  const [namespace, options] = Namespace.split(given);
  if (options === undefined) {
    const [first] = nodes.values();
    if (first) return new Handle(first, false, namespace);
  }
  const settings = text(options ?? {});
  // `isolateTests` has no effect outside tests, so it must not choose the node there.
  const key = testRun() || typeof options?.isolateTests !== "boolean" ? settings : text({ ...options, isolateTests: undefined });
  let shared = nodes.get(key);
  if (!shared) {
    shared = new Shared(settings, key);
    if (!testRun()) warnOfSecondNode(JSON.parse(key));
    nodes.set(key, shared);
  }
  return new Handle(shared, false, namespace);
}

/** Warns if this process already shares a node of the same cluster. An own address shows that two are intended. @param {any} options */
function warnOfSecondNode(options) {
  if (options.alone) return;
  for (const other of nodes.keys().map((key) => JSON.parse(key))) {
    const names = Object.keys({ ...other, ...options }).filter((name) => JSON.stringify(other[name]) !== JSON.stringify(options[name]));
    if (names.some((name) => ["alone", "cluster", "url", "listen", "config"].includes(name))) continue;
    const remedy = "Give both the same options, or create one presence and pass it on";
    warnOnce("QUORATE_SECOND_NODE", `this process starts a second node for one cluster, because the options differ in ${names.join(", ")}. ${remedy}`);
  }
}

/** Starts a node that nobody else in this process uses. */
function openAlone(options = {}) {
  return new Handle(new Shared(text(options), undefined), true);
}

/** Returns the options of the node that this process shares, or undefined if it has none yet. @returns {any} */
function optionsInUse() {
  const [first] = nodes.values();
  return first && JSON.parse(first.options);
}

module.exports = { open, openAlone, optionsInUse };
