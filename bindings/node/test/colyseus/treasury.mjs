// A Colyseus server for `durable.test.mjs`. It keeps an amount of gold in a room, a claim or a key, as its parent asks.
import { createRequire } from "node:module";
import { answer } from "../../../../cluster-tests/rig/answer.mjs";

const require = createRequire(new URL("../../examples/colyseus/package.json", import.meta.url));
const { Room, defineRoom, matchMaker } = require("@colyseus/core");
const { WebSocketTransport } = require("@colyseus/ws-transport");
const { ClusterPresence, Node } = require("quorate");
const { defineServer, movable, save } = require("quorate/colyseus");

class Treasury extends Room {
  autoDispose = false;
  gold = 0;
}

const presence = new ClusterPresence(JSON.parse(process.argv[2]));
const node = new Node(presence);
const rooms = { treasury: defineRoom(movable(Treasury)) };
const server = defineServer({ presence, rooms, transport: new WebSocketTransport(), greet: false });
const listening = server.listen(0, "127.0.0.1");
const warnings = [];
let room;
let claim;

const calls = {
  async open() {
    const { roomId } = await matchMaker.handleCreateRoom("treasury", {});
    room = matchMaker.getLocalRoomById(roomId);
    claim = await node.claim(roomId);
    return roomId;
  },
  room: (gold, options) => save(Object.assign(room, { gold }), options),
  saveWithoutCatch: () => void save(room, { strict: true }),
  claim: (gold) => claim.save(String(gold)),
  key: (gold) => presence.set(room.roomId, gold),
  durable: () => node.durable(),
  matchmake: () =>
    matchMaker
      .create("treasury", {})
      .then(() => matchMaker.joinOrCreate("treasury", {}))
      .then(() => {}),
  read: async (id) => ({
    room: matchMaker.getLocalRoomById(id)?.gold,
    claim: Number(await node.saved(id)),
    key: Number(await node.get(id)),
  }),
  needsUpload: () => presence.handle.needsUpload(),
  warnings: () => warnings,
};

process.on("warning", ({ code }) => warnings.push(code));
await listening;
answer(calls);
