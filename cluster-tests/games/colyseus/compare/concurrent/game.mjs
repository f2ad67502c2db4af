// One process of the concurrent comparison. It defines the room types that the seeds have drawn, and reports what
// their rooms have seen. Invariant: it uses nothing of quorate's, so it runs on Redis and on earlier releases too.
import { setTimeout as sleep } from "node:timers/promises";
import { LobbyRoom, matchMaker, Room } from "@colyseus/core";
import { range } from "../../../../rig/figures.mjs";
import { block, newServer, place, serve } from "../../server.mjs";

/** Most players of the comparison never connect, so their seats must last. */
const SEAT_SECONDS = 300;

/** What this process knows of each game, by its name. */
const games = new Map();

function roomClassOf(game) {
  return class extends Room {
    autoDispose = false;
    seatReservationTimeout = SEAT_SECONDS;
    seatReservationTime = SEAT_SECONDS;
    /** The names of the players for whom a seat was reserved. */
    seated = [];

    static async onAuth() {
      if (game.authMs) await sleep(game.authMs);
      return true;
    }

    async onCreate(options) {
      this.options = options;
      this.maxClients = options.seats ?? game.seats;
      this.patchRate = 60_000;
      if (options.roomId) this.roomId = options.roomId;
      const createMs = options.createMs ?? game.createMs;
      if (createMs) await sleep(createMs);
      if (options.isLoading) await game.loaded.promise;
      if (options.fails) throw new Error("the database has timed out");
      this.describe(Object.fromEntries(range(game.metadataKeys).map((at) => [`key${at}`, at])));
      this.createdAt = performance.now();
      game.rooms.push(this);
    }

    /** Changes the metadata without awaiting that, as games often do. */
    describe(fields) {
      this.setMetadata({ ...this.metadata, ...fields });
    }

    hasReachedMaxClients() {
      game.checks++;
      return super.hasReachedMaxClients();
    }

    async _reserveSeat(sessionId, options, ...rest) {
      this.emptyMs ??= performance.now() - this.createdAt;
      const isReserved = await super._reserveSeat(sessionId, options, ...rest);
      if (isReserved) this.seated.push(options.player);
      return isReserved;
    }

    echo(id, length) {
      game.calls.push(id);
      return id.padEnd(length, ".");
    }

    reopen(turn, changes) {
      for (let left = changes; left > 0; left--) this.describe({ turn: turn - left + 1 });
      this.unlock();
    }
  };
}

async function selectProcessIdToCreateRoom(_name, { staysHere }) {
  const others = staysHere ? [] : await matchMaker.stats.fetchAll();
  return others[Math.floor(Math.random() * others.length)]?.processId ?? matchMaker.processId;
}

const server = await newServer({ isPublic: true, ...(place.choosesProcess && { selectProcessIdToCreateRoom }) });
server.define("lobby", LobbyRoom);

const failure = (error) => ({ error: String(error.message) });

await serve(server, {
  define(drawn) {
    const game = { ...drawn, rooms: [], calls: [], checks: 0, loaded: Promise.withResolvers() };
    games.set(game.name, game);
    const handler = server.define(game.name, roomClassOf(game));
    if (game.filter === "filterBy") handler.filterBy(["code"]);
    if (game.filter === "own") handler.getFilterOptions = ({ code }) => ({ code });
    if (game.sort) handler.sortBy(game.sort);
    if (game.isListed) handler.enableRealtimeListing();
  },
  open: (name, all) =>
    Promise.all(all.map(async (options) => (await matchMaker.handleCreateRoom(name, options)).roomId)),
  close: (roomId) => matchMaker.getLocalRoomById(roomId).disconnect(),
  /** Returns the room of each player, or the error. */
  enter: (name, method, players) =>
    Promise.all(
      players.map((options) =>
        matchMaker[method](name, options, {}).then((seat) => ({ roomId: (seat.room ?? seat).roomId }), failure),
      ),
    ),
  endLoading: (name) => games.get(name).loaded.resolve(),
  /** Calls a room, one call after the other, and returns what has gone wrong. */
  async echo(roomId, calls) {
    const faults = [];
    for (const { id, length, pauseMs } of calls) {
      const result = await matchMaker.remoteRoomCall(roomId, "echo", [id, length]).catch(failure);
      if (result !== id.padEnd(length, ".")) faults.push(result.error ?? `call ${id} has a wrong result`);
      if (result.error) break;
      await sleep(pauseMs);
    }
    return faults;
  },
  /** Lets a room lock and unlock itself, and returns how the listing has lagged behind its reply, if it has. */
  async reopen(roomId, turns, changes) {
    for (const turn of range(turns)) {
      await matchMaker.remoteRoomCall(roomId, "lock", []);
      await matchMaker.remoteRoomCall(roomId, "reopen", [turn, changes]);
      const { locked, metadata } = await matchMaker.getRoomById(roomId);
      if (locked || (changes > 0 && metadata.turn !== turn))
        return `after turn ${turn}, the listing has turn ${metadata?.turn} and is ${locked ? "locked" : "open"}`;
    }
    return undefined;
  },
  report(name) {
    const { rooms = [], calls = [], checks = 0 } = games.get(name) ?? {};
    const open = rooms.filter((room) => matchMaker.getLocalRoomById(room.roomId) === room);
    const describe = ({ roomId, options, seated, maxClients, emptyMs }) => ({
      roomId,
      options,
      seated,
      maxClients,
      emptyMs,
    });
    return { rooms: open.map(describe), calls, checks };
  },
  block: (ms) => void block(ms),
  /** Ends all rooms, and brings back this process' statistics, which Colyseus removes after a timeout. */
  async clear() {
    const rooms = [...games.values()].flatMap((game) => game.rooms);
    games.clear();
    await Promise.allSettled(rooms.map(async (room) => room.disconnect()));
    await matchMaker.stats.persist(true);
  },
});
