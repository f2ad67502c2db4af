// The program's part in a hand-over through the store, which `src/cluster/store/hand_over.rs` of the workspace
// specifies. A process is *aside* from when its node announces that the lease goes to an unreachable successor, until
// the node serves again.
//
// Invariant: the node hears that the program is ready only for the hand-over that is still under way.
"use strict";

/**
 * A server on this node.
 *
 * @typedef {object} Participant
 * @property {(cancelled: AbortSignal) => Promise<unknown>} prepare saves its data and sends its players away
 * @property {() => unknown} [resume]
 */

class Aside {
  /** @type {Set<Participant>} */
  #participants = new Set();
  /** @type {AbortController | undefined} */
  #handOver;
  /** The signal of the last hand-over for which the program has got ready. @type {AbortSignal | undefined} */
  #prepared;
  #shared;
  /** @type {unknown} */
  #accepted;

  /** @param {any} shared @returns {Aside} */
  static of(shared) {
    return (shared.aside ??= new Aside(shared));
  }

  /** @param {any} shared */
  constructor(shared) {
    this.#shared = shared;
  }

  get isAside() {
    return this.#handOver !== undefined;
  }

  /** Whether the node was told to go on with the current hand-over, after which it answers no call. */
  get isPrepared() {
    return this.#prepared?.aborted === false;
  }

  /** Makes each hand-over wait for `participant`. Returns the function that ends this. @param {Participant} participant */
  join(participant) {
    this.#participants.add(participant);
    this.#accept();
    return () => void this.#participants.delete(participant);
  }

  /** Called when the process has begun a new native node. */
  reset() {
    this.#handOver?.abort();
    this.#handOver = undefined;
    if (this.#participants.size > 0) this.#accept();
  }

  /** Asks the native node for its events, but only once, or it would send each of them twice. */
  #accept() {
    const { native } = this.#shared;
    if (native !== this.#accepted) native.acceptHandOvers();
    this.#accepted = native;
  }

  /** Handles the node's event `handingOver`. */
  async begin() {
    this.#handOver?.abort();
    const { signal } = (this.#handOver = new AbortController());
    await Promise.allSettled([...this.#participants].map((participant) => participant.prepare(signal)));
    if (signal.aborted) return;
    this.#prepared = signal;
    this.#shared.native.handOverReady();
  }

  /** Handles the node's event `serving`. */
  end() {
    if (!this.#handOver) return;
    this.#handOver.abort();
    this.#handOver = undefined;
    for (const participant of this.#participants) participant.resume?.();
  }
}

exports.Aside = Aside;
