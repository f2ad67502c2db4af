// A player of either game, who sends numbered inputs at a steady rate and notes what it sees.

export const INPUT_INTERVAL_MS = 200;

export class Player {
  /** Set when the client has given up, to the reason. */
  endedBy;
  /** The sum of the falls of the score. */
  undone = 0;
  /** The longest time from an input until the answer to it, or to a later input. */
  waitMs = 0;
  score = 0;
  #sentAt = [];
  /** The number of the first input that is newer than all answered ones. */
  #firstOpen = 0;
  #answered = new Set();
  #timer;

  constructor(send) {
    this.#timer = setInterval(() => send(this.#sentAt.push(performance.now()) - 1), INPUT_INTERVAL_MS);
  }

  /** How many inputs have no answer, although a later one has. */
  get lostInputs() {
    return this.#firstOpen - this.#answered.size;
  }

  get sent() {
    return this.#sentAt.length;
  }

  /** Whether the latest input has its answer. */
  get isAnswered() {
    return this.#firstOpen === this.sent;
  }

  hear({ input, score }) {
    this.#answered.add(input);
    if (input >= this.#firstOpen) {
      this.waitMs = Math.max(this.waitMs, performance.now() - this.#sentAt[this.#firstOpen]);
      this.#firstOpen = input + 1;
    }
    if (score === undefined) return;
    // Each input adds one, so even the same score again means that an input was undone.
    this.undone += Math.max(0, this.score + 1 - score);
    this.score = score;
  }

  /** Returns whether an input that was sent after `time` has been answered. */
  hasPlayedSince(time) {
    return this.#sentAt[this.#firstOpen - 1] > time;
  }

  stop() {
    clearInterval(this.#timer);
  }

  end(reason) {
    this.endedBy ??= reason;
    this.stop();
  }
}
