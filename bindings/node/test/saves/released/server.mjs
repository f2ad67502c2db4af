// A server of `game.cjs` on the package in the folder `packageFolder`, which may be any release with movable rooms.
import { createRequire } from "node:module";
import { join } from "node:path";
import { answer, readSettings } from "../../../../../cluster-tests/rig/answer.mjs";
import { until } from "../../../../../cluster-tests/rig/steps.mjs";

const require = createRequire(import.meta.url);
const { packageFolder } = readSettings();
const { WebSocketTransport, core, schema, version } = require("./colyseus.cjs");
const { HOUR_MS, Hunt, Market, State } = require("./game.cjs");
const { ClusterDriver, ClusterPresence, Node } = require(join(packageFolder, "index.cjs"));
const quorate = require(join(packageFolder, "lib/colyseus/index.cjs")).make(core, schema, version);

const presence = new ClusterPresence({ alone: true });
const driver = new ClusterDriver(presence);
const transport = new WebSocketTransport();
const server = new core.Server({ presence, driver, transport, greet: false, gracefullyShutdown: false });
server.define("hunt", quorate.movable(Hunt, { state: State }));
server.define("market", quorate.movable(Market, { state: State }));
quorate.attach(server);
await server.listen(0, "127.0.0.1");
const node = new Node(presence);

/** @param {string} roomId */
const roomOf = (roomId) => core.matchMaker.getLocalRoomById(roomId);

const calls = {
  /** Lets an hour pass for the timers of a room's clock. @param {string} roomId */
  async passHour(roomId) {
    const { clock } = roomOf(roomId);
    for (const timer of clock.delayed) timer.elapsedTime += HOUR_MS;
    await until(() => !clock.delayed.some(({ active, elapsedTime, time }) => active && elapsedTime >= time));
  },

  /** Starts a timer by name, if the release has those. @param {string} roomId */
  closeStallLater: (roomId) => void quorate.after?.(roomOf(roomId), 2 * HOUR_MS, "closeStall", "furs"),

  /** @param {string} roomId */
  clientCount: (roomId) => roomOf(roomId).clients.length,

  /** Saves a room that plays on, and returns that save. @param {string} roomId */
  async save(roomId) {
    await quorate.save(roomOf(roomId));
    return (await node.saved(`room:${roomId}`)).toString("base64");
  },

  shutDown: () => server.gracefullyShutdown(false),

  /** Returns the save that a room has left behind. It needs the node of `write.mjs`. @param {string} roomId */
  lastSave: (roomId) => presence.handle.shared.native.claims.saved(`room:${roomId}`).toString("base64"),

  /** Stores a save as its last owner did, and waits until the room is restored. @param {string} roomId @param {string} save */
  async restore(roomId, save) {
    const claim = await node.claim(`room:${roomId}`);
    await claim.release(Buffer.from(save, "base64"));
    await until(() => roomOf(roomId));
  },
};
answer(calls, { url: `http://127.0.0.1:${transport.server.address().port}` });
