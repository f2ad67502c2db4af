// The room listings of the in-memory node. `src/api/presence/driver` of the crate answers the same calls.
"use strict";

/** The hash that has the rows, by the id of their room. */
const KEY = "roomcaches";

/** What a row has that does not say. `metadata` and `createdAt` then equal nothing. */
const DEFAULTS = {
  clients: 0,
  maxClients: Infinity,
  locked: false,
  private: false,
  unlisted: false,
  metadata: {},
  createdAt: {},
};

/** A field of a row, or else of its metadata. */
function field(row, name) {
  for (const object of [row, DEFAULTS, row.metadata]) {
    if (typeof object === "object" && object !== null && Object.hasOwn(object, name)) return object[name];
  }
  return undefined;
}

/** The rows that meet all conditions, sorted by `[field, 1 | -1]`, as text. */
function wanted(texts, conditions, sort) {
  const [asked, order] = [Object.entries(JSON.parse(conditions)), JSON.parse(sort)];
  const rows = texts.map((text) => ({ text, row: JSON.parse(text) }));
  const found = rows.filter(({ row }) => asked.every(([name, value]) => field(row, name) === value));
  found.sort((one, other) => {
    for (const [name, direction] of order) {
      const [a, b] = [field(one.row, name), field(other.row, name)];
      if (a > b) return direction;
      if (a < b) return -direction;
    }
    return 0;
  });
  return found.map(({ text }) => text);
}

const list = (texts) => `[${texts.map((text) => text ?? "null").join()}]`;

/** What the driver calls, by the names of `lib/handle.cjs`; `ask` does a command and gives its reply as text. */
const CALLS = {
  has: (ask, room) => ask("HGET", KEY, room) !== null,
  query: (ask, conditions, sort) => list(wanted(all(ask), conditions, sort)),
  findOne: (ask, conditions, sort) => wanted(all(ask), conditions, sort)[0] ?? null,
  findByIds: (ask, ...rooms) => list(rooms.map((room) => ask("HGET", KEY, room))),
  locate: (...words) => CALLS.findOne(...words),
  locateByIds: (...words) => CALLS.findByIds(...words),
  insert: (ask, row) => ask("HGET", KEY, String(JSON.parse(row).roomId)) === null && CALLS.persist(ask, row),
  persist: (ask, row) => {
    ask("HSET", KEY, String(JSON.parse(row).roomId), row);
    return true;
  },
  remove: (ask, room) => ask("HDEL", KEY, room) === 1,
  removeOf: (ask, room, process) =>
    JSON.parse(ask("HGET", KEY, room))?.processId === process && CALLS.remove(ask, room),
  cleanup: (ask, process) => {
    const rows = all(ask).map((text) => JSON.parse(text));
    return rows.filter(({ processId, roomId }) => processId === process && CALLS.remove(ask, String(roomId))).length;
  },
  clear: (ask) => {
    ask("DEL", KEY);
    return null;
  },
};

const all = (ask) => ask("HGETALL", KEY).filter((_, at) => at % 2 === 1);

module.exports = { CALLS };
