// Compares the bytes that the package writes itself with those of the general writer and V8's serializer,
// and each scan with the save that it has spared.
"use strict";

const assert = require("node:assert/strict");
const { inspect } = require("node:util");
const { deserialize } = require("node:v8");

/**
 * Throws unless two saved graphs are the same apart from the numbers of their rows. `[n]` may be a reference or a list
 * with one number, so this takes the numbers that the writers have given the objects.
 *
 * @param {number[]} rowNumbers for each row of `general`, its number in `direct`
 * @param {(part: unknown) => boolean} isReference tells the references within `general`
 */
function assertSameGraph(direct, general, rowNumbers, isReference) {
  const renumber = (part) => {
    if (Array.isArray(part)) return isReference(part) ? [rowNumbers[part[0]]] : part.map(renumber);
    if (part?.constructor !== Object) return part;
    return Object.fromEntries(Object.entries(part).map(([key, value]) => [key, renumber(value)]));
  };
  assert.deepEqual({ ...direct, rows: [] }, renumber({ ...general, rows: [] }));
  assert.equal(direct.rows.filter((row) => row !== null).length, general.rows.length);
  general.rows.forEach((row, at) => assert.deepEqual(direct.rows[rowNumbers[at]], renumber(row)));
}

/** Compares the result of `Writer.encode` with that of `write`. Each has `writer`, and `bytes` or `graph`. */
function assertSameSave(direct, general) {
  assert.equal(direct.writer.obstacle, general.writer.obstacle);
  if (!direct.bytes || direct.graph.rows.length > 0) return;
  assertSameGraph(
    deserialize(direct.bytes).graph,
    general.graph,
    general.writer.values.map((value) => direct.writer.rowOf(value)),
    (part) => general.writer.isReference(part),
  );
}

/** Checks that a room which counts as unchanged would save the same seats, settings and listing. */
function crossCheckScans(world) {
  const { captureCommon } = world.part("save/snapshot");
  const { prototype } = world.part("save/saver").Saver;
  const { write, verify } = prototype;
  const saved = new WeakMap();
  const commonOf = ({ match }) => inspect(captureCommon(match), { depth: 5 });
  prototype.write = function () {
    const writing = write.call(this);
    try {
      saved.set(this, commonOf(this));
    } catch {
      // The save has failed too.
      saved.delete(this);
    }
    return writing;
  };
  prototype.verify = function () {
    const isCurrent = verify.call(this);
    if (isCurrent && commonOf(this) !== saved.get(this)) {
      console.log(`a scan has missed the change from ${saved.get(this)} to ${commonOf(this)}`);
      process.exit(1);
    }
    return isCurrent;
  };
}

/** Has each save in a `World` written in both ways. A difference ends the process, because a failed save is retried. */
function crossCheckSaves(world) {
  const { prototype } = world.part("save/contents").Contents;
  const { save } = prototype;
  prototype.save = function (isDirect) {
    const direct = save.call(this, isDirect);
    try {
      if (!direct.writer.isTooLarge && !(direct.bytes?.length > 2 ** 18))
        assertSameSave(direct, save.call(this, false));
    } catch (error) {
      console.log(error);
      process.exit(1);
    }
    return direct;
  };
}

module.exports = { assertSameSave, crossCheckSaves, crossCheckScans };
