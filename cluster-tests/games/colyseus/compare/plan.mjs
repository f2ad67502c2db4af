// Turns a seed into the calls of a presence, a driver and a matchmaker, for two processes.
// Invariant: a plan depends only on its seed and the line of Colyseus, and no result of it depends on time.
import { BUILT_IN_NAMES, NUMBERS, TEXTS, drawPool, drawValue, randomSource, survives } from "./values.mjs";

/** The options that presences and drivers get. Two prefixes match each other if they are mistaken for patterns. */
export const NAMESPACES = [
  {},
  { db: 2 },
  { keyPrefix: "p:" },
  { db: 2, keyPrefix: "p:" },
  { db: "15", keyPrefix: "[p]*\\ä" },
];

/** Keeps the orders of a hash few enough for `reference.mjs` to try them all. */
const ROOMS_MAX = 5;
const FIELDS = ["mode", "level", "handle", "removed", "maxClients"];
const LISTING_FIELDS = ["clients", "maxClients", "locked", "private", "unlisted", "createdAt", "metadata", "roomId"];
const DIRECTIONS = [1, -1, "asc", "desc", "ascending", "descending"];
/** The methods that the presences of Colyseus 0.15 lack. */
const SINCE_16 = ["channels", "expire", "hincrbyex", "llen", "rpush", "lpush", "rpop", "lpop", "brpop"];
const READS = /^(get|exists|smembers|sismember|scard|sinter|hget|hgetall|hlen|llen|channels)$/;

/**
 * A step has `on`, the process that makes the call; `target` and `method`, which `actions.mjs` looks up; and `args`.
 * `isRead` says that it changes nothing. `namespace` is an index into `NAMESPACES`.
 */
export function drawPlan(seed, line) {
  const random = randomSource(seed);
  const { below, chance, oneOf, pick, several } = random;
  const game = chance(0.5) ? 0 : below(NAMESPACES.length);
  const namespaces = chance(0.3) ? [game, (game + 1 + below(NAMESPACES.length - 1)) % NAMESPACES.length] : [game];
  const pool = drawPool(random);
  const fields = several(2, 3, () =>
    oneOf([12, () => pick(FIELDS)], [3, () => pick(TEXTS)], [1, () => pick(BUILT_IN_NAMES)]),
  );
  const value = () => (chance(0.9) ? pick(pool) : drawValue(random));
  const record = (least, most, name, draw) => Object.fromEntries(several(least, most, () => [name(), draw()]));
  const anyField = () => (chance(0.75) ? pick(fields) : pick(LISTING_FIELDS));
  const draw = {
    ...random,
    line,
    fields,
    value,
    namespace: () => pick(namespaces),
    name: chance(0.93) ? "quiz" : pick(TEXTS.filter((text) => text.isWellFormed())),
    properties: (ofValue = value) => Object.fromEntries(fields.filter(() => chance(0.8)).map((it) => [it, ofValue()])),
    metadata: () => (chance(0.93) ? draw.properties() : drawValue(random)),
    conditions: () => record(0, 2, anyField, value),
    sort: () => record(1, 2, anyField, () => (chance(0.9) ? pick(DIRECTIONS) : value())),
  };
  const { next, ...setup } = oneOf([3, () => presence(draw)], [3, () => driver(draw)], [4, () => matchmaker(draw)]);
  const steps = several(12, 24, (index) => ({ on: below(2), namespace: game, ...next(index) }));
  return { namespaces, steps, ...setup };
}

function presence({ chance, line, namespace, oneOf, pick, several, value }) {
  const keys = ["k", "p:k", value()];
  // For an empty array, ioredis would end all subscriptions, including the one that the test itself needs.
  const topics = ["news", value()].filter((one) => !Array.isArray(one) || one.length > 0);
  const [key, topic] = [() => pick(keys), () => pick(topics)];
  const amount = () => (chance(0.5) ? pick([1, -1, 7]) : value());
  // A key that expires during the seed would make its results depend on time.
  const isShort = (time) => survives(String, time) && Number(String(time)) > 0 && Number(String(time)) < 600;
  const seconds = () => [chance(0.5) ? value() : 3_600, 3_600].find((time) => !isShort(time));
  const elements = () => several(1, line >= "0.18" ? 3 : 1, value);
  const calls = Object.entries({
    ...Object.fromEntries(
      "get del exists incr decr smembers scard hgetall hlen llen rpop lpop".split(" ").map((it) => [it, () => [key()]]),
    ),
    ...Object.fromEntries("set sadd sismember srem hget hdel".split(" ").map((it) => [it, () => [key(), value()]])),
    setex: () => [key(), value(), seconds()],
    expire: () => [key(), seconds()],
    sinter: () => several(1, 3, key),
    hset: () => [key(), value(), value()],
    hincrby: () => [key(), value(), amount()],
    // ioredis never ends a transaction in which an argument has no text, so its connection would be lost.
    hincrbyex: () => [key(), value(), amount(), seconds()].map((word) => (survives(String, word) ? word : "k")),
    rpush: () => [key(), ...elements()],
    lpush: () => [key(), ...elements()],
    brpop: () => [...several(1, 2, key), pick([0.001, -1, "soon", NaN, null])],
  });
  const messages = Object.entries({
    subscribe: () => [topic()],
    publish: () => [topic(), value()],
    unsubscribe: () => [topic(), chance(0.5)],
    channels: () => [chance(0.5) ? "*" : value()],
  });
  const isTalkative = chance(0.35);
  const next = () => {
    const message = () => oneOf([3, () => messages[0]], [4, () => messages[1]], [2, () => pick(messages.slice(2))]);
    const [method, args] = isTalkative ? message() : pick(calls);
    if (line === "0.15" && SINCE_16.includes(method)) return next();
    return { target: "presence", method, args: args(), namespace: namespace(), isRead: READS.test(method) };
  };
  return { next };
}

/** Returns a call that searches the listings, by the driver or the matchmaker. */
function search(draw, target, roomId) {
  const { chance, conditions, line, name, oneOf, several, sort, value } = draw;
  const filter = () => ({
    ...(chance(0.4) && { name: chance(0.9) ? name : value() }),
    ...conditions(),
    ...(chance(0.1) && { roomId: roomId() }),
  });
  const order = () => (chance(0.6) ? sort() : undefined);
  const [method, ...args] = oneOf(
    [4, () => ["query", filter(), order()]],
    [4, () => ["findOne", filter(), order()]],
    [1, () => ["has", roomId()]],
    [line >= "0.18" ? 1 : 0, () => ["findByIds", several(0, 3, roomId)]],
  );
  return { target: method === "query" ? target : "driver", method, args, isRead: true };
}

function driver(draw) {
  const { chance, line, metadata, name, namespace, oneOf, pick, properties, several, value } = draw;
  const drawId = (at) => oneOf([10, () => `room${at}`], [3, () => pick(NUMBERS)], [3, () => pick(TEXTS)], [1, value]);
  const owners = ["one", "two", chance(0.2) ? value() : "one"];
  const rooms = several(3, ROOMS_MAX, (at) => ({ roomId: drawId(at), processId: pick(owners) }));
  const roomId = () => (chance(0.85) ? pick(rooms).roomId : value());
  const row = (index) => ({
    clients: pick([0, 1, 2]),
    maxClients: pick([2, Infinity]),
    createdAt: new Date(index * 1_000),
    name: chance(0.85) ? name : "other",
    metadata: metadata(),
    ...(chance(0.7) && { locked: chance(0.3), private: chance(0.2) }),
    ...(chance(line < "0.17" ? 0.8 : 0.2) && properties()),
    ...(rooms[index] ?? pick(rooms)),
    ...(chance(0.01) && { processId: "intruder" }),
  });
  const changes = () => ({ $set: chance(0.8) ? properties() : null, $inc: pick([{ clients: 1 }, undefined, null]) });
  const write = (method, ...args) => ({ target: "driver", method, args });
  const next = (index) => ({
    namespace: namespace(),
    ...oneOf(
      [index < rooms.length ? 200 : 2, () => write("persist", row(index))],
      [2, () => write("update", row(index), changes())],
      [14, () => search(draw, "driver", roomId)],
      [1, () => write("remove", roomId())],
      [1, () => (chance(0.8) ? write("cleanup", pick(owners)) : write("clear"))],
      [1, () => ({ target: "presence", method: pick(["hdel", "hlen"]), args: ["roomcaches", roomId()] })],
    ),
  });
  return { next };
}

function matchmaker(draw) {
  const { below, chance, fields, metadata, name, oneOf, pick, properties, sort, value } = draw;
  // Colyseus sends the options of a player to the room's process, and waits in vain if JSON refuses them.
  const sendable = () => [value(), "a"].find((one) => survives(JSON.stringify, one));
  // No call reaches a room whose channel has a lone surrogate, with Redis too.
  const isReachable = (id) => !survives(String, id) || String(id).isWellFormed();
  const drawId = (at) => oneOf([9, () => `room${at}`], [4, () => pick(NUMBERS)], [3, () => pick(TEXTS)], [1, value]);
  const rooms = [];
  const create = (method) => {
    const roomId = [drawId(rooms.length), rooms.length + 1].find(isReachable);
    const on = below(2);
    const host = typeof roomId === "string" || Number.isFinite(roomId) ? below(2) : on;
    const room = { roomId, host, maxClients: pick([1, 2, 3, Infinity]), isPrivate: chance(0.1) };
    rooms.push(chance(0.3) ? { ...room, metadata: metadata() } : room);
    return { on, target: "matchmaker", method, args: [name, properties(sendable)], creates: rooms.at(-1) };
  };
  const roomId = () => oneOf([4, () => pick(rooms).roomId], [3, () => textOf(pick(rooms).roomId)], [1, value]);
  const call = (method, ...args) => ({ target: "matchmaker", method, args });
  const change = (method, ...args) => {
    const room = pick(rooms);
    return { on: room.host, target: "room", method, args, room };
  };
  const next = () => {
    if (rooms.length === 0) return create("create");
    const mayCreate = rooms.length < ROOMS_MAX ? 1 : 0;
    const sortAlso = () => (chance(0.3) ? sort() : undefined);
    return oneOf(
      [3 * mayCreate, () => create(pick(["create", "createRoom"]))],
      [4 * mayCreate, () => create("joinOrCreate")],
      [3, () => call("join", name, properties(sendable))],
      [2, () => call("joinById", roomId(), properties(sendable))],
      [2, () => ({ ...call("findOneRoomAvailable", name, properties(), sortAlso()), isRead: true })],
      [3, () => search(draw, "matchmaker", roomId)],
      [2, () => ({ ...call("remoteRoomCall", pick(rooms).roomId, value(), value()) })],
      [2, () => change("setMetadata", metadata())],
      [2, () => oneOf([2, () => change(pick(["lock", "unlock"]))], [1, () => change("setPrivate", chance(0.5))])],
      [1, () => change("disconnect")],
    );
  };
  const type = { name, filterBy: fields.filter(() => chance(0.5)), sortBy: chance(0.6) ? sort() : undefined };
  return { next, type, lobbyOn: chance(0.5) ? below(2) : undefined };
}

const textOf = (value) => (survives(String, value) ? String(value) : value);
