// Counts the joins of this process that look for the same kind of room, and spreads those that a room has refused.
//
// If 100 joins are looking, a refused one draws one of the first 50 free seats. The others will take the rest of those,
// so a crowd fills the rooms that it enters, as single players would. The price is that the crowds of several processes
// draw the same seats, so the attempts of a join grow with the number of processes.
"use strict";

/** @typedef {import("./seating.cjs").Join} Join */
/** How many seats a join leaves to others, and how many a room has. @typedef {{ ahead: number, seats: number }} Place */

/** @type {Place} */
const FIRST = { ahead: 0, seats: 0 };
/** A join is still counted while the reply with its seat travels, so only this share of a crowd is relied on. */
const SHARE = 0.5;
/** The addon takes a count as 32 bits. */
const SEATS_MAX = 2 ** 32 - 1;

class Crowds {
  /** The joins that are looking, by their conditions. @type {Map<string, Set<Join>>} */
  #looking = new Map();

  /** Counts `join` until `look` has ended. @template T @param {Join} join @param {() => Promise<T>} look */
  async during(join, look) {
    const [key] = join.search.words;
    const crowd = this.#looking.get(key) ?? new Set();
    this.#looking.set(key, crowd.add(join));
    try {
      return await look();
    } finally {
      if (crowd.delete(join) && crowd.size === 0) this.#looking.delete(key);
    }
  }

  /** @param {Join} join @returns {Place} */
  placeOf({ search, refused, seatsOfRefusal, listedSeats }) {
    const seats = seatsOfRefusal ?? listedSeats ?? 0;
    if (refused.length === 0 || !(seats >= 1)) return FIRST;
    const size = this.#looking.get(search.words[0])?.size ?? 0;
    return {
      ahead: Math.floor(Math.random() * Math.ceil(size * SHARE)),
      seats: Math.min(Math.ceil(seats), SEATS_MAX),
    };
  }
}

exports.Crowds = Crowds;
