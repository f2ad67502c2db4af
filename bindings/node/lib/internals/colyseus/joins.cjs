// What the search of a join needs from Colyseus beyond the driver's arguments: which method has made it, with which
// options, and how Colyseus locks the creation of a room. Source: `@colyseus/core` 0.16 to 0.18, `MatchMaker.ts`.
//
// Invariant: with a Colyseus that differs from what this file expects, joins take their usual steps.
"use strict";

const { intercept } = require("../intercept.cjs");

const SEARCH_CALL = "await findOneRoomAvailable(";
/** Earlier versions of 0.16 have another lock, and 0.15 has none. */
const LOCK_TOPIC = "`concurrent:${handler.name}:${concurrencyKey}`";
/** Colyseus lets its lock expire after twice this many seconds. */
const LOCK_WAIT = Number(process.env.COLYSEUS_MAX_CONCURRENT_CREATE_ROOM_WAIT_TIME || 0.5);

/**
 * Returns the number of the line on which a function first searches for a room.
 *
 * @param {string} source that of the function's module
 * @param {Function} method
 */
function lineOfSearch(source, method) {
  const [start, offset] = [source.indexOf(String(method)), String(method).indexOf(SEARCH_CALL)];
  return start < 0 || offset < 0 ? undefined : source.slice(0, start + offset).split("\n").length;
}

/** @type {WeakMap<object, JoinInternals | undefined>} */
const known = new WeakMap();

class JoinInternals {
  /** @type {Map<number | undefined, "join" | "joinOrCreate">} */
  #methods;
  /** The last call of `getFilterOptions`. A search makes one just before it calls the driver. @type {any} */
  #filtered;

  /** @param {import("./matchmaker.cjs").Modules} modules */
  static of({ matchMaker, RegisteredHandler, source }) {
    if (known.has(matchMaker)) return known.get(matchMaker);
    const lines = [lineOfSearch(source, matchMaker.join), lineOfSearch(source, matchMaker.joinOrCreate)];
    const isKnown =
      !lines.includes(undefined) &&
      lines[0] !== lines[1] &&
      String(matchMaker.joinOrCreate).includes(LOCK_TOPIC) &&
      typeof matchMaker.getLocalRoomById === "function" &&
      typeof RegisteredHandler?.prototype.getFilterOptions === "function";
    known.set(matchMaker, isKnown ? new JoinInternals(matchMaker, RegisteredHandler.prototype, lines) : undefined);
    return known.get(matchMaker);
  }

  /** @param {any} matchMaker @param {object} handlers @param {Array<number | undefined>} lines */
  constructor(matchMaker, handlers, [ofJoin, ofJoinOrCreate]) {
    this.matchMaker = matchMaker;
    this.#methods = new Map([
      [ofJoin, "join"],
      [ofJoinOrCreate, "joinOrCreate"],
    ]);
    intercept(handlers, "getFilterOptions", (words, getFilterOptions) => {
      const filters = getFilterOptions(...words);
      this.#filtered = { options: words[0], filters };
      return filters;
    });
  }

  /**
   * Describes the join whose first search is running.
   *
   * @param {NodeJS.CallSite} site the caller of `findOneRoomAvailable`
   * @returns {{ mayCreate: boolean, options: any, filters: Record<string, unknown> } | undefined}
   */
  joinAt(site) {
    const [method, filtered] = [this.#methods.get(site.getLineNumber() ?? 0), this.#filtered];
    this.#filtered = undefined;
    return method && filtered && { mayCreate: method === "joinOrCreate", ...filtered };
  }

  /** Returns the listing of a room in this process, as it is now. @param {unknown} roomId */
  listingOf(roomId) {
    const room = this.matchMaker.getLocalRoomById(roomId);
    return room?.["_listing"] ?? room?.listing;
  }

  /** Like `listingOf`, but only if the room has a free seat. @param {unknown} roomId */
  openListingOf(roomId) {
    const listing = this.listingOf(roomId);
    return listing && !this.matchMaker.getLocalRoomById(roomId).hasReachedMaxClients() ? listing : undefined;
  }

  /** Returns what Colyseus would store about this process, if it had `change` more rooms. @param {number} change */
  statistics(change) {
    const { roomCount, ccu } = this.matchMaker.stats.local;
    return `${Math.max(0, roomCount + change)},${ccu}`;
  }

  /** Returns the names and the lifetime of the lock for a filter. @param {string} name @param {Record<string, unknown>} filters */
  lockOf(name, filters) {
    const field = Object.entries(filters)
      .map(([key, value]) => `${key}:${value}`)
      .join("-");
    return { key: `ch:${name}`, field, topic: `concurrent:${name}:${field}`, seconds: 2 * LOCK_WAIT };
  }
}

exports.JoinInternals = JoinInternals;
