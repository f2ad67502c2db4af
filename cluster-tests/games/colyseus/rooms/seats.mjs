// The game of `seats.mjs`. Its rooms note each seat that they should not have given.
import { setTimeout as sleep } from "node:timers/promises";
import { LobbyRoom, matchMaker, Room, updateLobby } from "@colyseus/core";
import Redis from "ioredis";
import { newServer, serve } from "../server.mjs";

const faults = [];
/** What the rooms of this process have been called with, and the messages that it has got, in order. */
const events = [];
/** How often `onAuth` has run for each player. */
const authorized = {};
/** How many calls of `onCreate` are under way, and the most so far. */
let [creations, mostCreations] = [0, 0];

class Table extends Room {
  maxClients = 4;

  static onAuth(...words) {
    const player = words.find((word) => word?.player)?.player;
    if (player) authorized[player] = (authorized[player] ?? 0) + 1;
    return true;
  }

  async onCreate({ seats = 4, player, delayMs, fails, isPrivate, code, hasOddCode, tellsLobby }) {
    this.tellsLobby = tellsLobby;
    mostCreations = Math.max(mostCreations, ++creations);
    if (delayMs) await sleep(delayMs);
    creations--;
    if (fails) throw new Error("no table for this player");
    Object.assign(this, { maxClients: seats, creator: player, autoDispose: Boolean(tellsLobby) });
    if (hasOddCode) Object.assign(this._listing?.metadata ?? this.listing, { code: { toJSON: () => code } });
    if (isPrivate) await this.setPrivate(true);
  }

  _reserveSeat(sessionId, options, ...rest) {
    const isSearch = options?.code !== undefined && options.player !== this.creator;
    if (isSearch && (this.isClosed || (this._listing ?? this.listing).private))
      faults.push(`${options.player} has got a seat in the closed room ${this.roomId}`);
    return super._reserveSeat(sessionId, options, ...rest);
  }

  onJoin() {
    if (this.clients.length > this.maxClients) faults.push(`${this.roomId} is overfilled`);
    if (this.tellsLobby) updateLobby(this);
  }

  onLeave() {
    if (this.tellsLobby) updateLobby(this);
  }

  async close(how) {
    this.isClosed = true;
    await (how === "lock" ? this.lock() : this.setPrivate(true));
  }

  async note(event, delayMs) {
    events.push(event);
    if (delayMs) await sleep(delayMs);
    return event;
  }

  read(key) {
    return this.presence.get(key);
  }

  answerAfter(topic, message) {
    this.presence.publish(topic, message);
    return message;
  }

  echo(length) {
    return "x".repeat(length);
  }
}

const call = (roomId, method, ...args) => matchMaker.remoteRoomCall(roomId, method, args, 30_000);

const server = await newServer({ isPublic: true });
server.define("table", Table).filterBy(["code"]);
server.define("shown", Table).filterBy(["code"]).enableRealtimeListing();
server.define("fullest", Table).filterBy(["code"]).sortBy({ clients: -1 });
server.define("lobby", LobbyRoom);

await serve(server, {
  faults: () => faults.splice(0),
  events: () => events.splice(0),
  authorized: () => authorized,
  mostCreations: () => mostCreations,
  call,
  joinAndQuery: (options, filter) =>
    matchMaker
      .join("table", options, {})
      .then(() => matchMaker.query(filter))
      .then((rows) => rows.map((row) => ({ ...row }))),
  listen: (topic) => matchMaker.presence.subscribe(topic, (message) => events.push(message)).then(() => {}),
  hasLinks: (ids) => ids.every((id) => id === matchMaker.processId || matchMaker.presence.calls.checksSeats(id)),
  async listenToAll() {
    const client = new Redis(await matchMaker.presence.ports.ioredis());
    client.on("pmessage", (_, topic) => events.push(topic));
    await client.psubscribe("*");
  },
  // Makes calls, writes and messages without awaiting any, and returns what each call has seen.
  async burst(roomId, steps) {
    const results = [];
    for (const [kind, value] of steps) {
      if (kind === "publish") results.push(matchMaker.presence.publish("news", value));
      else if (kind === "set") results.push(matchMaker.presence.set("key", value));
      else results.push(kind === "read" ? call(roomId, "read", "key") : call(roomId, "note", value));
      // Colyseus passes a call to the presence only after it has awaited the subscription for the reply.
      await new Promise((resolve) => process.nextTick(resolve));
    }
    return Promise.all(results);
  },
  async hearsBeforeAnswer(roomId, message) {
    await call(roomId, "answerAfter", "news", message);
    return events.splice(0).includes(message);
  },
});
