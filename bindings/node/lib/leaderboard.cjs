// Leaderboards: members with scores, in their order.
// Owns: the calls that are Redis commands on sorted sets, for a presence and for a node. Does not own: the node (`handle`).
// Invariant: ranks count from 0 at the highest score.
"use strict";

const { limitArguments } = require("./client/arguments.cjs");

/** How often the members around one are asked for while it moves. */
const TRIES = 4;

/** Members and scores in turn as rows. */
function rows(list) {
  const all = [];
  for (let at = 0; at < list.length; at += 2) all.push({ member: list[at], score: list[at + 1] });
  return all;
}

/** Refuses a member and a score in the order of Redis, which would store each as the other. */
function checkScore(call, member, score) {
  if ((typeof member === "string" || member instanceof Uint8Array) && typeof score === "number") return;
  const given = `not ${typeof member} and ${typeof score}`;
  throw new TypeError(`${call} takes the member as a string or bytes, and then a number, unlike Redis; ${given}`);
}

class Leaderboard {
  /** Gives a member a score, whatever it had; gives whether the member is new. */
  async zadd(key, member, score) {
    checkScore("zadd", member, score);
    return (await this.handle.command(["ZADD", key, score, member], this.manner)) === 1;
  }

  /** Adds to the score of a member, which counts as 0 when it is missing; gives the sum. */
  async zincrby(key, member, by = 1) {
    checkScore("zincrby", member, by);
    return this.handle.command(["ZINCRBY", key, by, member], this.manner);
  }

  /** Gives the score of a member, or null. */
  async zscore(key, member) {
    return this.handle.command(["ZSCORE", key, member], this.manner);
  }

  /** Gives the rank of a member, 0 for the highest score, or null. */
  async zrevrank(key, member) {
    return this.handle.command(["ZREVRANK", key, member], this.manner);
  }

  /** Gives the members from one rank to another, both included, the highest first: the best ten with 0 and 9. */
  async zrevrange(key, start = 0, stop = -1) {
    return rows(await this.handle.command(["ZREVRANGE", key, start, stop, "WITHSCORES"], this.manner));
  }

  /** Gives a member with those around it, up to `reach` on each side, the highest first; none if it is not there. */
  async zaround(key, member, reach = 5) {
    if (!(Number.isInteger(reach) && reach >= 0)) throw new RangeError(`reach must be a whole number from 0, not the ${typeof reach} ${reach}`);
    let rank = await this.zrevrank(key, member);
    for (let attempt = 1; rank !== null; attempt += 1) {
      const first = Math.max(0, rank - reach);
      const [now, list] = await this.handle.transaction(
        [
          ["ZREVRANK", key, member],
          ["ZREVRANGE", key, first, rank + reach, "WITHSCORES"],
        ],
        this.manner,
      );
      if (now === rank || (now !== null && attempt === TRIES)) {
        return rows(list).map((row, at) => ({ rank: first + at, ...row }));
      }
      rank = now;
    }
    return [];
  }

  /** Removes members; gives how many were there. */
  async zrem(key, ...members) {
    return this.handle.command(["ZREM", key, ...members], this.manner);
  }

  /** Gives how many members there are. */
  async zcard(key) {
    return this.handle.command(["ZCARD", key], this.manner);
  }
}

limitArguments(Leaderboard.prototype, { zadd: 3, zincrby: 3, zscore: 2, zrevrank: 2, zrevrange: 3, zaround: 3, zrem: Infinity, zcard: 1 });

exports.Leaderboard = Leaderboard;
