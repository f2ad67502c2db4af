// `quorate/colyseus` for CommonJS.
"use strict";

require("./lib/process/bundle.cjs");
const { versionOf } = require("./lib/internals/colyseus/matchmaker.cjs");
const [core, schema] = ["@colyseus/core", "@colyseus/schema"].map((name) => require(name));
const { attach, defineServer, movable, save, after, every, testMove, wasSetBack } =
  require("./lib/colyseus/index.cjs").make(
    core,
    schema,
    versionOf(require.resolve("@colyseus/core")),
    versionOf(require.resolve("@colyseus/schema")),
  );

module.exports = { attach, defineServer, movable, save, after, every, testMove, wasSetBack };
