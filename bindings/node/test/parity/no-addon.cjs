// Takes the addon's place with the node in JavaScript, so that no other thread decides the order or the speed of a play.
"use strict";

const { localNode } = require("./in-memory/node.cjs");

module.exports = { NativeNode: localNode("this test uses no addon") };
