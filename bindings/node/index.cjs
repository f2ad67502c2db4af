// What the package gives, for CommonJS.
// Owns: the list of names, which `index.mjs` and `index.d.ts` repeat. Does not own: anything behind them.
"use strict";

require("./lib/process/bundle.cjs");
const { ClusterDriver } = require("./lib/driver.cjs");
const { ClusterPresence } = require("./lib/presence.cjs");
const log = require("./lib/log.cjs");
const addon = require("./lib/native.cjs");
const { Node } = require("./lib/node.cjs");
const { QuorateError } = require("./lib/error.cjs");

const setLogger = (logger) => log.setLogger(addon, logger);

module.exports = { ClusterDriver, ClusterPresence, Node, QuorateError, setLogger };
// TypeScript without `esModuleInterop` looks for the default export here. It is no name of its own.
Object.defineProperty(module.exports, "default", { value: module.exports });
