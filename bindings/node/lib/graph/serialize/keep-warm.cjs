// Keeps one empty instance of each class that otherwise exists only during a save. Without an instance, garbage
// collections drop the hidden class and all optimized code that uses it, and V8 compiles the writer again and again.
//
// Invariant: no instance here holds any part of a room.
"use strict";

const { Model } = require("../../internals/node/hidden-classes.cjs");
const { ENCODE, Encoder, Indexed } = require("../../internals/node/v8-format.cjs");
const { Origin } = require("../analyze/origin.cjs");
const { Shared } = require("./row-table.cjs");
const { Run } = require("./runs.cjs");
const { Writer } = require("./writer.cjs");

/** @type {WeakMap<object, unknown[]>} */
const instances = new WeakMap();

/** Keeps the instances for as long as a type of room exists. @param {import("./classes.cjs").Classes} classes */
function keepWarm(classes) {
  if (instances.has(classes)) return;
  const writer = new Writer(classes, new Origin(), { self: {}, anchors: new Map(), leaveOut: new Set() });
  const encoder = new Encoder();
  // This hands its memory on, so that the instances share one buffer.
  encoder.finish(0);
  writer.encode([["", {}]], {});
  const parts = [new Shared([]), new Indexed(0), { [ENCODE]() {} }];
  instances.set(classes, [writer, encoder, parts, new Run({}, undefined, []), Model.of({})]);
}

module.exports = { keepWarm };
