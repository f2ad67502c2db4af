// What the search of a join needs from Colyseus beyond the driver's arguments: which method has made it, with which
// options, and how Colyseus locks the creation of a room. Source: `@colyseus/core` 0.16 to 0.18, `MatchMaker.ts`.
//
// Invariant: the short steps replace only code that is recognized as a whole, and use only arguments that Colyseus has
// passed for this very search. Otherwise joins take Colyseus' own steps, and a warning says so once.
"use strict";

const { createHash } = require("node:crypto");
const { warnOnce } = require("../../warnings.cjs");

const SEARCH_CALL = "await findOneRoomAvailable(";
/**
 * The functions that the short steps skip or rely on, with the digests of their published texts in both module formats,
 * from 0.16.20 to 0.18.33. Add a digest only after comparing the new text with the steps in `seating.cjs`.
 */
const DIGESTS = {
  joinOrCreate: ["e1649fb32d", "9589b76441", "c111e50a0d"],
  join: ["85ec8ecf3d", "b93965332e", "72b385b0f6", "60b4bc520a", "5df712a7a9"],
  findOneRoomAvailable: ["03e5300d23"],
  getHandler: ["24bd9acd22", "69f83668c7", "678b4e61fc"],
  concurrentJoinOrCreateRoomLock: ["4a50b50b4c", "a8d961022b"],
  getConcurrencyHashKey: ["4bb78da9d1"],
  reserveSeatFor: ["a1d508ea0b", "5ffddc5716", "3246d3edc9", "725964481b", "28b4e95591", "32764cdee7"],
  remoteRoomCall: ["c06230be86", "b7e2834e06", "6aa0ffabe5", "cfbd79fc2d", "e7f6685da0", "e07852d2a3", "aa609027f0"],
};
/** Where `handleCreateRoom` gives a room its listing, in the private field that `listingOf` reads. */
const LISTING_FIELD = /\broom(\["_listing"\]|\.listing) = /;

/** Returns the text of a function at the top level of a module. @param {string} source @param {string} name */
const textOf = (source, name) => source.match(new RegExp(`^(async )?function ${name}\\([^]*?^}`, "m"))?.[0] ?? "";

/** @param {string} text */
const digestOf = (text) => createHash("sha256").update(text.replace(/\s+/g, " ")).digest("hex").slice(0, 10);

/**
 * Returns the name of a part of Colyseus that is not as the short steps need it, if there is one.
 *
 * @param {import("./matchmaker.cjs").Modules} modules
 */
function unknownPart({ matchMaker, RegisteredHandler, Room, getLockId, lockWait, source }) {
  for (const [name, digests] of Object.entries(DIGESTS)) {
    const text = textOf(source, name);
    // A loader may have compiled other code than the file has.
    const isLoaded = String(matchMaker[name] ?? text) === text;
    if (!isLoaded || !digests.includes(digestOf(text))) return `${name} (digest ${digestOf(text)})`;
  }
  if (!LISTING_FIELD.test(textOf(source, "handleCreateRoom"))) return "the field of a room's listing";
  if (!(Number(lockWait) > 0 && Number.isFinite(lockWait))) return "COLYSEUS_MAX_CONCURRENT_CREATE_ROOM_WAIT_TIME";
  const functions = {
    getLockId,
    getHandler: matchMaker.getHandler,
    getLocalRoomById: matchMaker.getLocalRoomById,
    getFilterOptions: RegisteredHandler?.prototype.getFilterOptions,
    hasReachedMaxClients: Room?.prototype.hasReachedMaxClients,
  };
  return Object.entries(functions).find(([, value]) => typeof value !== "function")?.[0];
}

/** @param {string} joins @param {string} reason */
const warnOfOwnSteps = (joins, reason) =>
  warnOnce("QUORATE_SLOWER_JOINS", `${joins} take Colyseus' own steps, which need more round trips, because ${reason}`);

/**
 * Returns the number of the line on which a function first searches for a room.
 *
 * @param {string} source that of the function's module
 * @param {string} name
 */
function lineOfSearch(source, name) {
  const text = textOf(source, name);
  return source.slice(0, source.indexOf(text) + text.indexOf(SEARCH_CALL)).split("\n").length;
}

/** @type {WeakMap<object, JoinInternals | undefined>} */
const known = new WeakMap();

class JoinInternals {
  /** @type {Map<number | null, string>} */
  #methods;
  #modules;
  /** What this class has put in the place of `getFilterOptions`. */
  #hook;
  /** Its last call. @type {{ handler: unknown, options: unknown, filters: Record<string, unknown> } | undefined} */
  #filtered;

  /** @param {import("./matchmaker.cjs").Modules} modules */
  static of(modules) {
    const { matchMaker, line } = modules;
    // Colyseus 0.15 has no lock, and so never has the short steps.
    if (known.has(matchMaker) || line === "0.15") return known.get(matchMaker);
    const part = unknownPart(modules);
    if (part) warnOfOwnSteps("joins", `this release of quorate does not recognize ${part} in your Colyseus`);
    known.set(matchMaker, part ? undefined : new JoinInternals(modules));
    return known.get(matchMaker);
  }

  /** @param {import("./matchmaker.cjs").Modules} modules */
  constructor(modules) {
    this.#modules = modules;
    this.matchMaker = modules.matchMaker;
    this.#methods = new Map(["join", "joinOrCreate"].map((name) => [lineOfSearch(modules.source, name), name]));
    const { prototype } = modules.RegisteredHandler;
    const { getFilterOptions } = prototype;
    const internals = this;
    this.#hook = prototype.getFilterOptions = function (/** @type {unknown[]} */ ...words) {
      const filters = getFilterOptions.apply(this, words);
      internals.#filtered = { handler: this, options: words[0], filters };
      return filters;
    };
  }

  /**
   * Describes the join whose first search is running.
   *
   * `findOneRoomAvailable` passes the client's options to `getFilterOptions` of the room type, and the result straight
   * to the driver. So the hook's last call is that of this join if the room type still has the hook as its method, and
   * the driver has got that result.
   *
   * @param {NodeJS.CallSite} site the caller of `findOneRoomAvailable`
   * @param {Record<string, any>} conditions what the driver has got
   * @returns {{ mayCreate: boolean, options: any, filters: Record<string, unknown> } | undefined}
   */
  joinAt(site, conditions) {
    const [method, filtered] = [this.#methods.get(site.getLineNumber()), this.#filtered];
    this.#filtered = undefined;
    const { name } = conditions;
    const handler = method && this.#handlerOf(name);
    if (!handler) return undefined;
    if (handler.getFilterOptions !== this.#hook)
      return void warnOfOwnSteps(`joins of "${name}"`, "the game has replaced getFilterOptions");
    if (!filtered || filtered.handler !== handler) return undefined;
    const { options, filters } = filtered;
    const expected = Object.entries({ locked: false, name, private: false, ...filters });
    const isSame = expected.every(([key, value]) => Object.is(conditions[key], value));
    if (!isSame || expected.length !== Object.keys(conditions).length)
      return void warnOfOwnSteps(`joins of "${name}"`, "the game changes the conditions of their search");
    return { mayCreate: method === "joinOrCreate", options, filters };
  }

  /** Returns a room type, if it exists. The game's filter may have put any name into a search. @param {unknown} name */
  #handlerOf(name) {
    try {
      return this.matchMaker.getHandler(name);
    } catch {
      return undefined;
    }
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
    const { getLockId, lockWait } = this.#modules;
    const field = getLockId(filters);
    return { key: `ch:${name}`, field, topic: `concurrent:${name}:${field}`, seconds: 2 * lockWait };
  }
}

exports.JoinInternals = JoinInternals;
exports.warnOfOwnSteps = warnOfOwnSteps;
