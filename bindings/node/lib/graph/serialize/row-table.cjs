// Turns the rows of one save into bytes as the writer finds them, so that no copy of the room is built in between.
// `v8.deserialize` reads the result as an ordinary `Graph`.
//
// Invariant: an object keeps its row from save to save, until most rows are unused. Otherwise one new object would
// change all later references, and only the changed bytes of a save are replicated.
"use strict";

const { ENCODE, Encoder, Indexed } = require("../../internals/node/v8-format.cjs");

/** A reference is written in full this many times. Further uses point to one copy, which is shorter but less stable. */
const FULL_USES = 4;
/** V8's number for the first of those copies. Only the save itself and the list of copies precede it. */
const FIRST_SHARED_ID = 2;
/** The rows are numbered anew when there are more than this many for each object. */
const ROWS_PER_OBJECT_MAX = 3;

/**
 * What one save of a room leaves for the next. The lists are indexed by row. They spare a save from looking each object
 * up, which in a large room mostly waits for memory.
 */
class Numbering {
  /** @type {Map<unknown, number>} */
  rows = new Map();
  /** Undefined for an unused row. @type {unknown[]} */
  objects = [];
  /** @type {number[]} */
  labels = [];
  /** The row that the writer has reached next. @type {number[]} */
  successors = [];
  /** Whether the writer must decide anew in each save if the object gets a row. @type {boolean[]} */
  areDoubtful = [];
  /** The unused rows, from the highest down. @type {number[]} */
  unused = [];

  /** @param {number} nameCount how many values the program has named; those get no rows */
  constructor(nameCount) {
    this.nameCount = nameCount;
  }
}

/** A list of primitives that may occur often in a save. */
class Shared {
  /** @param {unknown[]} list */
  constructor(list, fullUses = FULL_USES) {
    this.list = list;
    /** V8's number for the shared copy. Until there is one, this counts the uses up to 0. */
    this.id = 0 - fullUses;
  }

  /** @param {RowTable} table */
  [ENCODE](table) {
    if (this.id >= 0) return table.earlierObject((this.id ||= table.share(this.list)));
    this.id++;
    table.value(this.list);
  }
}

class RowTable extends Encoder {
  /** The row of each of the writer's objects. @type {number[]} */
  #order;
  #count = 0;
  #lastRow = 0;
  #origin;
  #numbering;
  /** How often this save has referred to each row. @type {number[]} */
  #uses;
  /** The references to the rows that have more than `FULL_USES`. @type {Map<number, Shared>} */
  #popular = new Map();
  /** The ranges of bytes that have consecutive rows. @type {Array<{ row: number, count: number, start: number, end: number }>} */
  #ranges = [];
  #range = { row: -1, count: 0, start: 0, end: 0 };
  /** @type {unknown[][]} */
  #shared = [];

  /** @param {import("../analyze/origin.cjs").Origin} origin @param {number} nameCount as in `Numbering` */
  constructor(origin, nameCount) {
    super();
    this.#origin = origin;
    this.#numbering = origin.numbering?.nameCount === nameCount ? origin.numbering : new Numbering(nameCount);
    this.#uses = new Array(this.#numbering.objects.length).fill(0);
    this.#order = this.#uses.slice();
    // If this save is given up, the next one numbers its rows anew.
    origin.numbering = undefined;
  }

  /** Returns the row that an object has in this save or had in the last one, or -1. @param {unknown} value */
  rowOf(value) {
    const { successors, objects, rows } = this.#numbering;
    const likely = successors[this.#lastRow] ?? 0;
    return objects[likely] === value ? likely : (rows.get(value) ?? -1);
  }

  /** Returns whether this save has reached a row. @param {number} row */
  has(row) {
    return row >= 0 && this.#uses[row] > 0;
  }

  /** Returns whether the object of a row is sure to need one again. @param {number} row */
  isCertain(row) {
    return row >= 0 && !this.#numbering.areDoubtful[row];
  }

  /** Notes that an object may be saved by name, now or later. @param {unknown} value */
  doubt(value) {
    const row = this.rowOf(value);
    if (row >= 0) this.#numbering.areDoubtful[row] = true;
  }

  /** @param {object} value */
  #newRow(value) {
    const { rows, objects, labels, successors, areDoubtful, unused } = this.#numbering;
    const row = unused.pop() ?? objects.length;
    rows.set(value, row);
    objects[row] = value;
    labels[row] = this.#origin.labels.get(value) ?? 0;
    successors[row] = 0;
    areDoubtful[row] = false;
    return row;
  }

  /** Adds the writer's next object, and returns the first reference to it. @param {object} value @param {number} row its `rowOf` */
  add(value, row) {
    if (row < 0) row = this.#newRow(value);
    this.#numbering.successors[this.#lastRow] = row;
    this.#lastRow = row;
    this.#uses[row] = 1;
    this.#order[this.#count++] = row;
    return new Indexed(row);
  }

  /**
   * Like `add` for the elements of a list, for as long as they are certain and come as in the last save. Replaces them
   * by their references, and returns the index of the first other one.
   *
   * @param {unknown[]} list
   * @param {number} at
   * @param {unknown[]} values gets the elements
   */
  addExpected(list, at, values) {
    const { successors, objects, areDoubtful } = this.#numbering;
    const uses = this.#uses;
    const order = this.#order;
    let last = this.#lastRow;
    let count = this.#count;
    for (; at < list.length; at++) {
      const row = successors[last];
      if (!Object.is(objects[row], list[at]) || uses[row] !== 0 || areDoubtful[row] !== false) break;
      uses[row] = 1;
      values[count] = list[at];
      order[count++] = last = row;
      list[at] = new Indexed(row);
    }
    this.#lastRow = last;
    this.#count = count;
    return at;
  }

  /** Returns a further reference to a row. @param {number} row */
  referTo(row) {
    if (++this.#uses[row] <= FULL_USES) return new Indexed(row);
    let shared = this.#popular.get(row);
    if (!shared) this.#popular.set(row, (shared = new Shared([row], 0)));
    return shared;
  }

  /** Returns the label of the writer's object number `at`. @param {number} at */
  labelOf(at) {
    return this.#numbering.labels[this.#order[at]];
  }

  /** Declares the bytes since the last call to be the row of the writer's object number `at`. @param {number} at */
  endRow(at) {
    const row = this.#order[at];
    let range = this.#range;
    if (range.row + range.count !== row)
      this.#ranges.push((this.#range = range = { row, count: 0, start: range.end, end: 0 }));
    range.count++;
    range.end = this.length;
  }

  /** Writes a whole row. @param {number} at as in `endRow` @param {unknown[]} parts @param {number} length */
  set(at, parts, length) {
    this.array(parts, length, 0);
    this.endRow(at);
  }

  /** Puts a list of primitives at the start of the save, and returns V8's number for it. @param {unknown[]} list */
  share(list) {
    return FIRST_SHARED_ID + this.#shared.push(list) - 1;
  }

  /** Writes the array of all rows, with null for the unused ones, and frees those for the next save. */
  #writeRows() {
    const { objects, rows, areDoubtful } = this.#numbering;
    const count = objects.length;
    const byRow = new Array(count);
    for (const range of this.#ranges) byRow[range.row] = range;
    const unused = [];
    this.beginArray(count);
    for (let row = 0; row < count; row += byRow[row]?.count ?? 1) {
      if (byRow[row]) {
        this.repeat(byRow[row].start, byRow[row].end);
      } else {
        this.value(null);
        rows.delete(objects[row]);
        objects[row] = undefined;
        areDoubtful[row] = true;
        unused.push(row);
      }
    }
    this.endArray(count);
    this.#numbering.unused = unused.reverse();
    if (count <= ROWS_PER_OBJECT_MAX * rows.size) this.#origin.numbering = this.#numbering;
  }

  /**
   * Returns the bytes of `{ graph, ...others }`, or undefined if only V8 can write them.
   *
   * @param {import("./writer.cjs").Graph} graph without its rows
   * @param {object} others
   */
  serialize(graph, others) {
    // The shared lists come first in the bytes, so the roots must not add any.
    const roots = graph.roots.map(([name, held]) => [name, plain(held)]);
    const rows = { [ENCODE]: () => this.#writeRows() };
    const pieces = this.finish({ shared: this.#shared, graph: { ...graph, rows, roots }, ...others });
    return pieces && Buffer.concat(pieces);
  }
}

/** Returns a result of `Writer.put` as the reader gets it. @param {unknown} held @returns {unknown} */
function plain(held) {
  if (held instanceof Indexed) return [held.index];
  return held instanceof Shared ? held.list : Array.isArray(held) ? held.map(plain) : held;
}

exports.Numbering = Numbering;
exports.RowTable = RowTable;
exports.Shared = Shared;
