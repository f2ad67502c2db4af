// One Colyseus process with plain rooms. matchmaking-fleet.mjs starts it with its settings as JSON, and sends it calls.
const send = process.send.bind(process);
// Otherwise Colyseus may take the parent for PM2.
process.send = undefined;
const { LobbyRoom, matchMaker, Room, Server } = await import("@colyseus/core");
const { WebSocketTransport } = await import("@colyseus/ws-transport");
const { at, count, port, store } = JSON.parse(process.argv[2]);

/** Longer timeouts, so that a busy machine causes no elections. Heartbeats, probes and leases are as by default. */
const CONFIG = `[transport]
idle_timeout = "9s"
[cluster]
election_timeout_min = "2s"
election_timeout_max = "4s"
session_timeout = "5s"`;
/** The ticks of rooms would drown what is measured. */
const PATCH_RATE = 3_600_000;

async function openStore({ redis, module, listen, advertise }) {
  if (redis) {
    const { RedisPresence } = await import("@colyseus/redis-presence");
    const { RedisDriver } = await import("@colyseus/redis-driver");
    return { presence: new RedisPresence(redis), driver: new RedisDriver(redis) };
  }
  const { ClusterDriver, ClusterPresence, Node } = await import(module);
  const presence = new ClusterPresence({ cluster: "matchmaking", listen, advertise, config: CONFIG });
  return { presence, driver: new ClusterDriver(presence), node: new Node(presence) };
}

class Table extends Room {
  maxClients = 1000;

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

const { presence, driver, node } = await openStore(store);
const transport = new WebSocketTransport({ pingInterval: 0 });
const server = new Server({ greet: false, transport, presence, driver, publicAddress: `127.0.0.1:${port}` });
server.define("table", Table).filterBy(["map"]);
server.define("match", Match).filterBy(["map"]);
server.define("listed", Table).filterBy(["map"]).enableRealtimeListing();
server.define("lobby", Lobby);
await server.listen(port, "127.0.0.1");

/** The listings of this process that have no room. */
const listed = [];

const calls = {
  status: async () => ({ hasCopy: node?.hasCopy, entries: (await node?.status())?.raft.applied ?? 0 }),
  async open() {
    for (const name of ["table", "listed"]) await matchMaker.handleCreateRoom(name, { map: `m${at}`, stays: true });
  },
  /** Lists this process' share of so many further rooms, which no search finds. */
  async list(total) {
    const writes = listed.splice(Math.ceil(total / count)).map((roomId) => driver.remove(roomId));
    while (listed.length < total / count) {
      const roomId = `r${at}-${listed.length}`;
      const row = { clients: 2, locked: false, private: false, maxClients: 4, createdAt: new Date(), name: "table" };
      listed.push(roomId);
      writes.push(driver.persist({ ...row, processId: matchMaker.processId, roomId, metadata: { map: roomId } }, true));
    }
    await Promise.all(writes);
  },
};
process.on("message", async ([name, ...words]) => send({ value: await calls[name](...words) }));
process.on("disconnect", () => process.exit());
send({});
