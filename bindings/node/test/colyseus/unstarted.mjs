// A Colyseus server that does not listen by itself. It runs a function of its parent, and answers with the states that its
// node has heard, once the expected one is among them or the report was repeated a few times.
import { createRequire } from "node:module";
import { answer, readSettings } from "../../../../cluster-tests/rig/answer.mjs";

const require = createRequire(new URL("../../examples/colyseus/package.json", import.meta.url));
const { Room, defineRoom, matchMaker } = require("@colyseus/core");
const { WebSocketTransport } = require("@colyseus/ws-transport");
const { ClusterPresence } = require("quorate");
const { defineServer, movable } = require("quorate/colyseus");

const REPORTS_MAX = 10;

function run(source, expected, resolve) {
  const presence = new ClusterPresence(readSettings());
  const states = [];
  presence.handle.shared.native.reportServer = (state) => {
    states.push(state);
    // The first two come from the definition of the server and the start of the node.
    const isDone = states.length > 2 && (state === expected || states.length > REPORTS_MAX);
    if (isDone) resolve([...new Set(states)]);
    if (isDone) presence.handle.shared.native.reportServer = () => {};
  };
  class Game extends Room {}
  const rooms = { plain: defineRoom(Game), moving: defineRoom(movable(Game)).enableRealtimeListing() };
  const server = defineServer({ presence, rooms, transport: new WebSocketTransport() });
  (0, eval)(`(${source})`)({ matchMaker, presence, server });
}

answer({ run: (source, expected) => new Promise((resolve) => run(source, expected, resolve)) });
