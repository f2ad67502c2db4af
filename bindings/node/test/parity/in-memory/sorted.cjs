// Sorted sets of a process without an addon.
// Owns: members and scores, and their order. Does not own: keys. Invariant: members of one score are in the order of their bytes.
"use strict";

class Sorted {
  constructor() {
    this.scores = new Map();
    this.order = undefined;
  }

  get size() {
    return this.scores.size;
  }

  /** Gives a member a score; tells whether the member is new. */
  set(member, score) {
    const isNew = !this.scores.has(member);
    this.scores.set(member, score);
    this.order = undefined;
    return isNew;
  }

  delete(member) {
    this.order = undefined;
    return this.scores.delete(member);
  }

  /** All members and scores, the highest first. */
  ranked() {
    this.order ??= [...this.scores].sort(([a, x], [b, y]) => (x === y ? (a < b ? 1 : -1) : y - x));
    return this.order;
  }
}

exports.Sorted = Sorted;
