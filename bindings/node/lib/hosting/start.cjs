// Holds the node back while the game's server starts: it then takes no vote, and asks for no lease. The crate's
// `src/node/hosting/start.rs` gives the reasons.
//
// Most servers tell when they are about to listen. Colyseus 0.15 and 0.16 do not, nor does a later one under a loader
// such as tsx. But their first call comes from `listen`, so a node with a driver is held back until its first call.
//
// Invariant: a node is never held back once the program waits for it, or has opened its port.
"use strict";

const PORT_CHECK_INTERVAL_MS = 250;
/** A program that has made no call and opened no port by then is taken for one without a server, such as a spare voter. */
const IDLE_MAX_MS = 120_000;

const hasOpenPort = () => process.getActiveResourcesInfo?.().includes("TCPServerWrap") ?? true;

class Start {
  /** Whether a server has asked to hold the node back. */
  isHeld = false;
  /** Whether the first call ends the start, because no server tells when it listens. */
  endsWithCall = false;
  /** Whether `attach` decides when the start ends, because the server has more to do than Colyseus knows of. */
  #isManaged = false;
  #shared;
  #hasDriver = false;
  #hasCalled = false;
  /** @type {Promise<void> | undefined} */
  #finishing;
  #hasFinished = false;

  /** @param {any} shared */
  constructor(shared) {
    this.#shared = shared;
  }

  /** Whether the node has yet to begin. */
  get canHold() {
    const { variables, left } = this.#shared;
    return variables === undefined && !left;
  }

  /** Whether the node is held back, and nothing but Colyseus' own boot waits for it. That wait may never end. */
  get isUnwanted() {
    return this.isHeld && !this.#hasCalled && !this.#finishing;
  }

  hold() {
    this.isHeld ||= this.canHold;
    if (this.isHeld && this.#hasCalled && !this.#isManaged) this.#shared.native.needCluster();
    this.#shared.updateHold();
  }

  /** Notes a matchmaking driver, which a server is likely to get. A node that replaces another begins too late for that. */
  noteDriver() {
    this.#hasDriver = !this.#shared.replacing;
  }

  /** Called just before the node begins. Returns whether it is held back. */
  decide() {
    if (this.isHeld || !this.#hasDriver || this.#hasCalled || !this.canHold) return this.isHeld;
    this.hold();
    this.endsWithCall = true;
    // A signal must end the process at once, as it does while Colyseus waits for the node.
    this.#shared.hasBooted ??= false;
    // A game may open its port without Colyseus' `listen`, and then makes no call until a player comes.
    const end = performance.now() + IDLE_MAX_MS;
    const timer = setInterval(() => {
      const isOver = this.#finishing || !this.endsWithCall || this.#shared.left || this.#shared.starting !== this;
      if (isOver) clearInterval(timer);
      else if (hasOpenPort() || performance.now() >= end) this.finish();
    }, PORT_CHECK_INTERVAL_MS).unref();
    return true;
  }

  manage() {
    this.#isManaged = true;
    this.endsWithCall = false;
    this.hold();
  }

  /** Notes a call that needs the cluster. A managed server reports that itself, once it is prepared. */
  noteCall() {
    if (this.#hasCalled) return;
    this.#hasCalled = true;
    if (!this.isHeld) return;
    this.#shared.updateHold();
    if (this.endsWithCall) this.finish();
    else if (!this.#isManaged) this.#shared.native.needCluster();
  }

  /** Notes that a server without `attach` is about to listen. */
  noteListen() {
    return this.#isManaged ? undefined : this.finish();
  }

  /** Releases the node. Returns a promise for as long as the port must stay closed. It never rejects. */
  finish() {
    if (!this.isHeld || this.#hasFinished) return undefined;
    const end = () => {
      this.#hasFinished = true;
      if (this.endsWithCall && !this.#shared.left) this.#shared.hasBooted = true;
    };
    const { native } = this.#shared;
    this.#finishing ??= this.#shared.ask((/** @type {number} */ call) => native.finishStart(call)).then(end, end);
    this.#shared.updateHold();
    return this.#finishing;
  }
}

exports.Start = Start;
