// The packages of the line of Colyseus that `COLYSEUS_LINE` names.
"use strict";

const { createRequire } = require("node:module");
const { join } = require("node:path");

const load = createRequire(join(__dirname, "../../colyseus", process.env.COLYSEUS_LINE, "package.json"));
const core = load("@colyseus/core");

module.exports = {
  Room: core.Room,
  core,
  schema: load("@colyseus/schema"),
  version: load("@colyseus/core/package.json").version,
  WebSocketTransport: load("@colyseus/ws-transport").WebSocketTransport,
};
