// A player of either game, who sends numbered inputs at a steady rate and notes what it sees.

export const INPUT_INTERVAL_MS = 200;

export class Player {
  /** Set when the client has given up, to the reason. */
  endedBy;
  /** The longest time from an input until the answer to it, or to a later input. */
  waitMs = 0;
  /** The score in the last answer, and in the room's state. */
  score = 0;
  shownScore = 0;
  /** How many of its inputs the room has handled once and in order, by the last answer. */
  handled = 0;
  #falls = { answers: 0, state: 0 };
  #sentAt = [];
  /** The number of the first input that is newer than all answered ones. */
  #firstOpen = 0;
  #answered = new Set();
  #timer;

  constructor(send) {
    this.#timer = setInterval(() => send(this.#sentAt.push(performance.now()) - 1), INPUT_INTERVAL_MS);
  }

  /** The sum of the falls of the score. */
  get undone() {
    return Math.max(this.#falls.answers, this.#falls.state);
  }

  /** How many inputs have no answer, although a later one has. */
  get lostInputs() {
    return this.#firstOpen - this.#answered.size;
  }

  get sent() {
    return this.#sentAt.length;
  }

  see({ score }) {
    this.#falls.state += Math.max(0, this.shownScore - score);
    this.shownScore = score;
  }

  hear({ input, score, handled }) {
    this.handled = handled;
    this.#answered.add(input);
    if (input >= this.#firstOpen) {
      this.waitMs = Math.max(this.waitMs, performance.now() - this.#sentAt[this.#firstOpen]);
      this.#firstOpen = input + 1;
    }
    if (score === undefined) return;
    // Each input adds one, so even the same score again means that an input was undone.
    this.#falls.answers += Math.max(0, this.score + 1 - score);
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
