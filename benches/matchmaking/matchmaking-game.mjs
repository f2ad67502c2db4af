// One Colyseus process with plain rooms, which matchmaking-fleet.mjs and rush.mjs start.
import "../../cluster-tests/rig/answer.mjs";

// Otherwise Colyseus may take the parent for PM2. The module above has kept the function.
process.send = undefined;
const { newServer, place, serve } = await import("../../cluster-tests/games/colyseus/server.mjs");
const { LobbyRoom, matchMaker, Room } = await import("@colyseus/core");
const { at, count } = place;

/** The ticks of rooms would drown what is measured. */
const PATCH_RATE = 3_600_000;

/** How many seats this process has given, and the most CPU time that one turn of its event loop has taken. */
const seen = { reserved: 0, turnMs: 0 };

class Table extends Room {
  maxClients = 1000;

  async _reserveSeat(...words) {
    const isReserved = await super._reserveSeat(...words);
    if (isReserved) seen.reserved++;
    return isReserved;
  }

  onCreate({ stays }) {
    this.autoDispose = !stays;
    this.patchRate = PATCH_RATE;
  }
}

/** Begins when it has four players, and then takes no more. */
class Match extends Table {
  maxClients = 4;

  onJoin() {
    if (this.clients.length === this.maxClients) this.lock();
  }
}

class Lobby extends LobbyRoom {
  onCreate(options) {
    this.patchRate = PATCH_RATE;
    return super.onCreate(options);
  }
}

const server = await newServer({ isPublic: true, transport: { pingInterval: 0 } });
server.define("table", Table).filterBy(["map"]);
server.define("match", Match).filterBy(["map"]);
server.define("listed", Table).filterBy(["map"]).enableRealtimeListing();
server.define("lobby", Lobby);

/** The listings of this process that have no room. */
const listed = [];

await serve(server, {
  async open() {
    for (const name of ["table", "listed"]) await matchMaker.handleCreateRoom(name, { map: `m${at}`, stays: true });
  },
  async openMany(name, rooms) {
    for (let left = rooms; left > 0; left--) await matchMaker.handleCreateRoom(name, { map: "rush", stays: true });
  },
  watchTurns() {
    let last = process.threadCpuUsage();
    setInterval(() => {
      const { user, system } = process.threadCpuUsage(last);
      seen.turnMs = Math.max(seen.turnMs, (user + system) / 1000);
      last = process.threadCpuUsage();
    }, 1);
  },
  report: () => seen,
  /** Lists this process' share of so many further rooms, which no search finds. */
  async list(total) {
    const { driver } = matchMaker;
    const writes = listed.splice(Math.ceil(total / count)).map((roomId) => driver.remove(roomId));
    while (listed.length < total / count) {
      const roomId = `r${at}-${listed.length}`;
      const row = { clients: 2, locked: false, private: false, maxClients: 4, createdAt: new Date(), name: "table" };
      listed.push(roomId);
      writes.push(driver.persist({ ...row, processId: matchMaker.processId, roomId, metadata: { map: roomId } }, true));
    }
    await Promise.all(writes);
  },
});
