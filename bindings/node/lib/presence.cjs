// The presence of Colyseus over the cluster, in the place of RedisPresence.
// Owns: the 33 calls of Colyseus 0.15 to 0.18 with the values that RedisPresence resolves them with. Does not own: the node
// (`handle`). Invariants: works through `Object.create(presence)`, which Colyseus gives each room, so nothing is private and
// nothing is assigned outside the constructor; callbacks are called on a later tick, and what they throw is not caught.
"use strict";

const { EventEmitter } = require("node:events");
const { surplusOf } = require("./client/arguments.cjs");
const { isOutage, warnOfWrite } = require("./client/bookkeeping.cjs");
const { QuorateError } = require("./error.cjs");
const { INTERNAL, PATIENT } = require("./handle.cjs");
const { Leaderboard } = require("./leaderboard.cjs");
const { hasDriver, Lobby, LOBBY } = require("./lobby.cjs");
const { LostMessages } = require("./matchmaking/lost-messages.cjs");
const { Calls } = require("./matchmaking/calls.cjs");
const { Seating } = require("./matchmaking/seating.cjs");
const { JoinInternals, warnOfOwnSteps } = require("./internals/colyseus/joins.cjs");
const { isCallListener, isJoinStep } = require("./internals/colyseus/ipc.cjs");
const { isCalledByColyseus, isChoosingProcess, lineInUse, loadColyseus, meetColyseus, throwWithStatus } = require("./internals/colyseus/matchmaker.cjs");
const { Phases } = require("./matchmaking/outage-retries.cjs");
const { Ports } = require("./client/ports.cjs");
const { checkReply } = require("./process/projects.cjs");
const { surviveOutages } = require("./matchmaking/unhandled-rejections.cjs");
const { ROOM_COUNTS, RoomCounts, writeCount } = require("./matchmaking/room-counts.cjs");
const { Unresponsive } = require("./matchmaking/unresponsive.cjs");
const { open } = require("./shared.cjs");
const { warn } = require("./warnings.cjs");

/** How the hashes begin in which Colyseus counts joins under way. */
const JOIN_COUNTS = "ch:";

/** How the topic of a process begins. Colyseus subscribes to it first when a server listens. */
const PROCESS_TOPICS = "p:";

/** The set in which Colyseus 0.15 and 0.16 list their processes, and the topic on which they announce changes. */
const [NODES, NODES_TOPIC] = ["colyseus:nodes", "colyseus:nodes:discovery"];

/** In a fleet of more processes than the first number, a new room goes to the least busy of a random sample. */
const [EXACT_CHOICE_MAX, SAMPLE_SIZE] = [100, 32];

/** How many containers of a game with one process run at a time, when one deploy overtakes another. */
const OVERLAPPING_MAX = 3;

/** The keys by which Colyseus 0.15 and early 0.16 count rooms and joins, and queue the joins that wait for a new room. */
const OLD_COUNTS = /^(roomcount$|c:|ch:|l:)/;

/** Colyseus' other keys, whose writes it expects never to reject. */
const OWN_KEYS = /^(colyseus:nodes$|swept:|roomhistory$)/;

/**
 * Does a command. If Colyseus counts with it, it waits for no store, and gives `meanwhile` during an outage. Colyseus catches no
 * error of these counts, so the process would end with all its rooms. Its next step fails too, and refuses the join.
 */
const tolerant = (handle, words, meanwhile) =>
  typeof words[1] === "string" && OLD_COUNTS.test(words[1]) && isCalledByColyseus()
    ? handle.command(words, PATIENT | INTERNAL).catch((error) => (isOutage(error) ? meanwhile : Promise.reject(error)))
    : handle.command(words);

/**
 * RedisPresence hands `resolve` to Redis as the callback, so these commands resolve with their error. An outage still rejects a
 * game's own write, because games do not check the result, and would take the write for done.
 */
const settled = (handle, words) =>
  handle.command(words).then(
    () => null,
    (error) => (isOutage(error) && ![OLD_COUNTS, OWN_KEYS].some((keys) => keys.test(String(words[1]))) ? Promise.reject(error) : error),
  );

/**
 * Returns a rejection if a write has arguments that RedisPresence would silently drop, as in `set(key, value, "EX", 60)`.
 * Each method calls this itself, because a wrapper would hide its caller from `isCalledByColyseus`.
 */
function refusal(call, given, count) {
  const error = surplusOf(call, given, count);
  return error && Promise.reject(error);
}

/** A flat list of fields and values as an object. A field may be named as something that all objects have. */
function record(list) {
  const fields = {};
  for (let at = 0; at < list.length; at += 2) {
    const value = list[at + 1];
    if (list[at] in fields) {
      Object.defineProperty(fields, list[at], { value, configurable: true, enumerable: true, writable: true });
    } else {
      fields[list[at]] = value;
    }
  }
  return fields;
}

const isOwnProcess = (presence, processId) => presence.subscriptions.listenerCount(PROCESS_TOPICS + processId) > 0;

/** Whether the presence replaces one of Colyseus 0.15, some of whose calls have other results. */
const isOfLine15 = (presence) => (presence.colyseus.line ?? lineInUse()) === "0.15";

function moveListeners(topic, from, to) {
  for (const listener of from.rawListeners(topic)) to.addListener(topic, listener);
  from.removeAllListeners(topic);
}

/** Opens the links to the other processes of a server that begins to listen, and shortens its joins where that is possible. */
function startMatchmaking(presence, processId, modules) {
  const { driver, presence: inUse } = modules?.matchMaker ?? {};
  const isOurs = inUse?.handle === presence.handle && driver?.handle?.shared === presence.handle.shared;
  const internals = isOurs && JoinInternals.of(modules);
  const seating = internals ? new Seating(internals, presence, driver) : undefined;
  presence.calls.start(processId, seating);
  if (!presence.calls.isActive) return;
  if (seating) driver.handle.seating = seating;
  if (isOurs || !hasDriver(presence.handle) || isOfLine15(presence)) return;
  warnOfOwnSteps("joins", inUse ? "the game has wrapped its presence or its driver" : "a bundler or a loader has hidden the code of Colyseus. Mark it as external, and under tsx write the game as ESM");
}

/** Calls the listeners of a topic. */
function deliver(presence, topic, data) {
  presence.handle.shared.admission.end(topic, true);
  checkReply(topic, data);
  if (topic !== LOBBY) return void presence.subscriptions.emit(topic, data);
  presence.lobby.hear(data, (message) => presence.phases.tellLobbies(() => presence.subscriptions.emit(topic, message)));
}

/** A method that only passes a command on is not `async`, which would hold one more promise for each call. */
class ClusterPresence extends Leaderboard {
  constructor(options) {
    super();
    this.subscriptions = new EventEmitter();
    /** The subscriptions that `shutdown` has ended. A server that listens again, as in a game's tests, gets them back. */
    this.suspended = new EventEmitter().setMaxListeners(0);
    this.handle = open(options);
    this.phases = Phases.of(this.handle.shared);
    this.lobby = new Lobby(this);
    this.roomCounts = new RoomCounts();
    this.calls = new Calls(this, (topic, data) => deliver(this, topic, data));
    this.colyseus = { line: undefined };
    this.handle.onMessage = (topic, message) => this.handleSubscription(topic, message);
    this.handle.topics = () => this.subscriptions.eventNames();
    const lost = new LostMessages(this.handle, () => this.lobby.catchUpSoon());
    this.handle.onLost = (cause, count, publisher) => lost.report(cause, count, publisher);
  }

  async subscribe(topic, callback) {
    this.subscriptions.addListener(topic, callback);
    if (this.calls.takeSubscription(topic, callback)) return this;
    if (String(topic).startsWith(PROCESS_TOPICS)) {
      this.colyseus.line ??= meetColyseus();
      const colyseus = isCallListener(callback) && loadColyseus();
      if (this.handle.shared.isGone || this.handle.isMarked) await this.handle.rejoin();
      surviveOutages();
      this.phases.isStarting = true;
      this.suspended.removeAllListeners(topic);
      const topics = [topic, ...this.suspended.eventNames()];
      for (const one of topics) moveListeners(one, this.suspended, this.subscriptions);
      await this.phases.patiently(() => Promise.all(topics.map((one) => this.handle.subscribe(one))));
      const modules = await colyseus;
      if (colyseus && this.subscriptions.listenerCount(topic) > 0) startMatchmaking(this, topic.slice(PROCESS_TOPICS.length), modules);
      return this;
    }
    if (topic === LOBBY) this.lobby.begin();
    const isOfRoom = this.calls.isActive && isCallListener(callback);
    // The join for which a room was created calls it over a link, and need not wait until messages reach it.
    if (isOfRoom && this.calls.joins?.newRooms.isOrdered(topic.slice(1)) && this.handle.trySetSubscribed(topic, true)) return this;
    await this.handle.subscribe(topic);
    return this;
  }

  async unsubscribe(topic, callback) {
    this.calls.collectAnswer(topic);
    this.handle.shared.admission.end(topic, false);
    const isOfRoom = this.calls.isActive && String(topic).startsWith("$") && this.subscriptions.listeners(topic).some(isCallListener);
    for (const listeners of [this.subscriptions, this.suspended]) {
      if (callback) listeners.removeListener(topic, callback);
      else listeners.removeAllListeners(topic);
    }
    if (this.subscriptions.listenerCount(topic) > 0 || this.calls.takeUnsubscription(topic)) return this;
    if (!(isOfRoom && this.handle.trySetSubscribed(topic, false))) await this.handle.unsubscribe(topic);
    return this;
  }

  /** The page for the game's own server, and options for Redis clients. */
  get ports() {
    return new Ports(this.handle.shared, this.handle.namespace);
  }

  async channels(pattern = "*") {
    return this.phases.patiently(() => this.handle.channels(pattern));
  }

  async publish(topic, data) {
    const refused = refusal("publish", arguments, 2);
    if (refused) return refused;
    if (topic === LOBBY) return this.lobby.publish(data);
    if (topic === NODES_TOPIC && this.handle.shared.isAbandoned) return undefined;
    // The step lasts until its reply comes, or until Colyseus stops listening for it.
    if (isJoinStep(data) && this.subscriptions.listenerCount(`ipc:${data[1]}`) > 0) this.handle.shared.admission.begin(`ipc:${data[1]}`, data[0] === undefined);
    checkReply(topic, data);
    if (this.calls.takePublication(topic, data)) return undefined;
    return this.handle.publishInOrder(topic, JSON.stringify(data === undefined ? false : data), this.calls.followsListings(topic, data)).then(() => {});
  }

  async exists(key) {
    // The presences of Colyseus 0.15 say whether a topic has a subscriber.
    if (isOfLine15(this)) return (await this.channels(key)).length > 0;
    return (await this.handle.command(["EXISTS", key])) === 1;
  }

  set(key, value) {
    return refusal("set", arguments, 2) ?? settled(this.handle, ["SET", key, value]);
  }

  setex(key, value, seconds) {
    return refusal("setex", arguments, 3) ?? settled(this.handle, ["SETEX", key, seconds, value]);
  }

  expire(key, seconds) {
    return refusal("expire", arguments, 2) ?? settled(this.handle, ["EXPIRE", key, seconds]);
  }

  get(key) {
    return this.handle.command(["GET", key]);
  }

  del(key) {
    const refused = refusal("del", arguments, 1);
    if (refused) return refused;
    if (key === ROOM_COUNTS) this.roomCounts.forget();
    // Colyseus 0.15 resets a count in each `define`, and does not wait for that. The server may be far from listening.
    const firstCall = this.handle.shared.servers.firstCall;
    if (firstCall && String(key).startsWith("c:") && isCalledByColyseus()) return firstCall.then(() => this.del(key));
    return settled(this.handle, ["DEL", key]);
  }

  sadd(key, value) {
    return refusal("sadd", arguments, 2) ?? settled(this.handle, ["SADD", key, value]);
  }

  smembers(key) {
    return this.handle.command(["SMEMBERS", key]);
  }

  sismember(key, field) {
    return this.handle.command(["SISMEMBER", key, field]);
  }

  srem(key, value) {
    const refused = refusal("srem", arguments, 2);
    if (refused) return refused;
    // Colyseus begins its shutdown with this call, and never exits if it fails. A process that has not booted is not listed.
    if (key === NODES) this.handle.shared.abandonBoot();
    if (key === NODES && this.handle.shared.isAbandoned) return Promise.resolve(0);
    return this.handle.command(["SREM", key, value]);
  }

  scard(key) {
    return this.handle.command(["SCARD", key]);
  }

  sinter(...keys) {
    return this.handle.command(["SINTER", ...keys]);
  }

  hset(key, field, value) {
    const refused = refusal("hset", arguments, 3);
    if (refused) return refused;
    if (arguments.length === 2 && Object(field) === field && !Array.isArray(field)) return Promise.reject(new TypeError("hset takes one field and its value"));
    // An `await` here would keep the value in memory until the answer comes.
    if (key !== ROOM_COUNTS) return this.handle.command(["HSET", key, field, value]).then(isOfLine15(this) ? Number : Boolean);
    if (!isOwnProcess(this, field)) return writeCount(this.handle, field, value, PATIENT);
    this.phases.isStarting = false;
    this.handle.shared.offerRooms();
    return this.roomCounts.write(this.handle, field, value);
  }

  hincrby(key, field, value) {
    return refusal("hincrby", arguments, 3) ?? tolerant(this.handle, ["HINCRBY", key, field, value], 0);
  }

  async hincrbyex(key, field, value, expireInSeconds) {
    const refused = refusal("hincrbyex", arguments, 4);
    if (refused) return refused;
    this.roomCounts.flush();
    const commands = [
      ["HINCRBY", key, field, value],
      ["EXPIRE", key, expireInSeconds],
    ];
    // An array among the arguments is spread. Redis runs neither command if one then has a wrong number of them.
    if (commands[0].flat().length !== 4 || commands[1].flat().length < 3) throw new QuorateError("EXECABORT", "EXECABORT Transaction discarded because of previous errors.");
    // The node knows Colyseus' count by its short life, unless a variable has lengthened that.
    const isLongCount = expireInSeconds > 10 && String(key).startsWith(JOIN_COUNTS) && isCalledByColyseus();
    const written = this.handle.transaction(commands, isLongCount ? PATIENT | INTERNAL : PATIENT);
    if (String(key).startsWith(JOIN_COUNTS)) this.handle.shared.admission.track(written);
    // Colyseus would not catch the error. Its next step fails too, and refuses the join.
    const [sum] = await written.catch((error) => (isOutage(error) && String(key).startsWith(JOIN_COUNTS) ? [] : Promise.reject(error)));
    // An increment that failed is told by no value, as with Redis.
    return typeof sum === "number" ? sum : undefined;
  }

  hget(key, field) {
    return this.handle.command(["HGET", key, field]);
  }

  async hgetall(key) {
    if (key !== ROOM_COUNTS) return record(await this.handle.command(["HGETALL", key]));
    // Colyseus reads the counts for each new room.
    try {
      const { isLarge, createsOwnRooms, known } = this.roomCounts;
      const isChoosing = (isLarge || createsOwnRooms) && isChoosingProcess();
      if (isLarge && isChoosing && !known) {
        const [count, sample] = await Promise.all([this.hlen(key), this.handle.command(["HRANDFIELD", key, SAMPLE_SIZE, "WITHVALUES"])]);
        if (count > EXACT_CHOICE_MAX) return record(sample.flat());
      }
      const list = known ?? (await this.phases.patiently(() => this.handle.command(["HGETALL", key])));
      this.roomCounts.isLarge = list.length / 2 > EXACT_CHOICE_MAX;
      // Without any counts, Colyseus chooses its own process.
      const mayBeInDeploy = isChoosing && list.length / 2 > 1 && list.length / 2 <= OVERLAPPING_MAX;
      return record(mayBeInDeploy && (await createsOwnRooms?.()) ? [] : list);
    } catch (error) {
      return throwWithStatus(error);
    }
  }

  async hdel(key, field) {
    const refused = refusal("hdel", arguments, 2);
    if (refused) return refused;
    // Colyseus begins its shutdown by removing the count of its own process.
    const isEnding = key === ROOM_COUNTS && isOwnProcess(this, field);
    if (isEnding) {
      this.roomCounts.withdraw(() => this.hdel(key, field).catch(warnOfWrite));
      this.handle.shared.beginDrain(field);
    }
    if (key === ROOM_COUNTS) this.handle.shared.abandonBoot();
    if (key === ROOM_COUNTS && this.handle.shared.isAbandoned) return false;
    const written = this.handle.command(["HDEL", key, field]).then((count) => count > 0);
    if (key !== ROOM_COUNTS) return written;
    const kept = this.handle.books.keep(`count ${field}`, written, false, () => this.hdel(key, field));
    if (isEnding) return this.phases.unlessHalted(kept, false);
    const followsTimeout = isCalledByColyseus();
    const isRemoved = await kept;
    // If the count was already gone, Colyseus 0.16 does not tell the driver of the failed health check.
    if (followsTimeout && !isRemoved) Unresponsive.of(this.handle.shared).add(field);
    return isRemoved;
  }

  hlen(key) {
    return this.handle.command(["HLEN", key]);
  }

  incr(key) {
    return refusal("incr", arguments, 1) ?? tolerant(this.handle, ["INCR", key], 1);
  }

  decr(key) {
    return refusal("decr", arguments, 1) ?? tolerant(this.handle, ["DECR", key], 0);
  }

  llen(key) {
    return this.handle.command(["LLEN", key]);
  }

  rpush(key, ...values) {
    return this.handle.command(["RPUSH", key, ...values]);
  }

  lpush(key, ...values) {
    return tolerant(this.handle, ["LPUSH", key, ...values], 0);
  }

  rpop(key) {
    return refusal("rpop", arguments, 1) ?? this.handle.command(["RPOP", key]);
  }

  lpop(key) {
    return refusal("lpop", arguments, 1) ?? this.handle.command(["LPOP", key]);
  }

  brpop(...args) {
    return tolerant(this.handle, ["BRPOP", ...args], null);
  }

  setMaxListeners(number) {
    this.subscriptions.setMaxListeners(number);
  }

  /** Ends the subscriptions, and uses the node no more. The driver's `shutdown`, which Colyseus awaits, is what leaves the cluster. */
  shutdown() {
    this.roomCounts.flush();
    this.calls.stop();
    // A remote call that is under way still gets its reply, and then unsubscribes by itself.
    for (const topic of this.subscriptions.eventNames().filter((one) => !String(one).startsWith("ipc:"))) {
      moveListeners(topic, this.subscriptions, this.suspended);
      // A node that has stopped has no subscriptions either.
      this.handle.unsubscribe(topic).catch(() => {});
    }
    this.handle.mark();
  }

  /** Calls who has subscribed to the topic; text that is not JSON is passed over. */
  handleSubscription(topic, message) {
    let data;
    try {
      data = JSON.parse(message);
    } catch {
      warn("QUORATE_INVALID_MESSAGE", `a message to ${JSON.stringify(topic)} is no JSON`);
      return;
    }
    if (!this.calls.takeMessage(topic, data)) deliver(this, topic, data);
  }
}

exports.ClusterPresence = ClusterPresence;
