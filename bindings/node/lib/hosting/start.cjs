// Holds the node back while the game's server starts: it then takes no vote, and asks for no lease. The crate's
// `src/node/hosting/start.rs` gives the reasons.
//
// Invariant: a node is held back only by a server that is sure to release it when it listens.
"use strict";

class Start {
  /** Whether a server has asked to hold the node back. */
  isHeld = false;
  /** Whether `attach` decides when the start ends, because the server has more to do than Colyseus knows of. */
  #isManaged = false;
  #shared;
  #hasCalled = false;
  /** @type {Promise<void> | undefined} */
  #finishing;
  #hasFinished = false;

  /** @param {any} shared */
  constructor(shared) {
    this.#shared = shared;
  }

  /** Whether the node has yet to begin, and could meet others. */
  get canHold() {
    const { variables, left, native } = this.#shared;
    return variables === undefined && !left && "finishStart" in native;
  }

  /** Whether the node is held back, and nothing but Colyseus' own boot waits for it. That wait may never end. */
  get isUnwanted() {
    return this.isHeld && !this.#hasCalled && !this.#finishing;
  }

  hold() {
    this.isHeld ||= this.canHold;
    this.#shared.updateHold();
  }

  manage() {
    this.hold();
    this.#isManaged = true;
  }

  /** Notes a call that needs the cluster. A managed server reports that itself, once it is prepared. */
  noteCall() {
    if (!this.isHeld || this.#hasCalled) return;
    this.#hasCalled = true;
    this.#shared.updateHold();
    if (!this.#isManaged) this.#shared.native.needCluster();
  }

  /** Notes that a server without `attach` is about to listen. */
  noteListen() {
    return this.#isManaged ? undefined : this.finish();
  }

  /** Releases the node. Returns a promise for as long as the port must stay closed. It never rejects. */
  finish() {
    if (!this.isHeld || this.#hasFinished) return undefined;
    const end = () => void (this.#hasFinished = true);
    const { native } = this.#shared;
    this.#finishing ??= this.#shared.ask((/** @type {number} */ call) => native.finishStart(call)).then(end, end);
    this.#shared.updateHold();
    return this.#finishing;
  }
}

module.exports = { Start };
