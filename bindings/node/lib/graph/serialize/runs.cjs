// Reads a *run* of objects into a table, for a save or a scan. A run is a sequence of objects with the same class and
// the same ordinary fields, such as the entities of a collection. Its first object is the *model*, which the caller has
// handled in the general way. All decisions about the model then hold for the others.
//
// Invariant: each object is checked each time, so a run has exactly the values that the general way would read.
"use strict";

const { types } = require("node:util");
const { Model } = require("../../internals/node/hidden-classes.cjs");
const { OBJECT } = require("./kinds.cjs");
const { isStartOf } = require("../reflect/values.cjs");

/** A shorter run would not repay its preparation. */
const RUN_MIN = 4;
/** A table has at most this many objects, so that they stay in the processor's cache. */
const ROWS_MAX = 64;
const COLUMNS_MAX = 128;

/**
 * How a `Kind` puts the result of its `write` into columns.
 *
 * @typedef {object} Columns
 * @property {string[]} keys the name of each column
 * @property {(cells: unknown[], writer: import("./writer.cjs").Writer) => unknown} arrange returns the result of
 *   `write` for the values of the columns
 * @property {(run: Run, values: any[], from: number, limit: number, host: any) => number} read sets the cells of the
 *   objects that have the run's prototype, and returns the index of the first that has not
 */

const numbers = new Float64Array(ROWS_MAX * COLUMNS_MAX);

/** The first column is for the label, which only a save fills. The kind's columns follow, and then the fields. */
class Run {
  /** The cells, row by row, until any run reads again. NaN stands for the value that `others` has at that index. */
  numbers = numbers;
  /** @type {unknown[]} */
  others = [];
  #rowsMax = 4 * RUN_MIN;
  /** The last object that was checked field by field. @type {Model | undefined} */
  #checked;
  #ownNames;
  #fields;

  /** @param {object} model @param {Columns | undefined} columns @param {string[]} fields */
  constructor(model, columns, fields) {
    this.prototype = Object.getPrototypeOf(model);
    this.columns = columns;
    this.keys = ["", ...(columns?.keys ?? []), ...fields];
    this.width = this.keys.length;
    // This fills a cache of V8, without which each listing of names would count the fields first.
    Object.keys(model);
    this.#ownNames = Object.getOwnPropertyNames(model);
    this.#fields = fields;
  }

  /**
   * Returns the run whose model is `values[at]`, if one is likely.
   *
   * @param {any[]} values
   * @param {number} at
   * @param {import("./classes.cjs").Info} info
   * @param {string[]} fields the model's saved fields, which must be ordinary
   */
  static from(values, at, { kind, privates, tables }, fields) {
    if ((kind !== OBJECT && !kind.columns) || privates.length + tables.length > 0) return undefined;
    if (at + RUN_MIN >= values.length || fields.length >= COLUMNS_MAX) return undefined;
    const model = values[at];
    const next = values[at + 1];
    if (types.isProxy(next) || Object.getPrototypeOf(next) !== Object.getPrototypeOf(model)) return undefined;
    if (Object.hasOwn(model, "constructor")) return undefined;
    const run = new Run(model, kind.columns?.(model), fields);
    return run.width <= COLUMNS_MAX ? run : undefined;
  }

  /** Sets a cell to something other than a number, or to NaN. @param {number} cell @param {unknown} value */
  setOther(cell, value) {
    if (this.others.length === 0) this.others = new Array(ROWS_MAX * this.width);
    numbers[cell] = NaN;
    this.others[cell] = value;
  }

  /**
   * Reads the next objects, and returns their number, which is 0 at the end of the run.
   *
   * @param {any[]} values
   * @param {number} from
   * @param {import("./writer.cjs").Host} host
   */
  read(values, from, host) {
    const { columns, width } = this;
    const fields = this.#fields;
    const limit = Math.min(values.length, from + this.#rowsMax);
    let at = from;
    try {
      const end = columns ? columns.read(this, values, from, limit, host) : limit;
      while (at < end && this.#isLikeModel(values[at], host)) at++;
      for (let index = 0; index < fields.length; index++)
        this.#readField(fields[index], width - fields.length + index, values, from, at);
    } catch {
      // The general way meets the same error, and reports it.
      at = from;
    }
    this.#rowsMax = at < limit ? 0 : ROWS_MAX;
    return at - from;
  }

  /**
   * Writes the rows of the whole run, and returns the index of the first object that needs the general way.
   *
   * @param {import("./writer.cjs").Writer} writer
   * @param {import("./row-table.cjs").RowTable} table
   * @param {number} layout that of the model
   * @param {number} at the index after the model
   */
  write(writer, table, layout, at) {
    const { columns } = this;
    const template = table.templateOf((gap) => {
      const gapsFor = (/** @type {string[]} */ keys) => keys.map(() => gap);
      return [layout, gap, columns?.arrange(gapsFor(columns.keys), writer), undefined, ...gapsFor(this.#fields)];
    });
    for (;;) {
      const count = this.read(writer.values, at, writer.host);
      const end = this.#writeRows(writer, table, template, at, count);
      if (count === 0 || end < at + count) return end;
      at = end;
    }
  }

  /**
   * Like `write`, for the objects that have just been read.
   *
   * @param {import("./writer.cjs").Writer} writer
   * @param {import("./row-table.cjs").RowTable} table
   * @param {import("../../internals/node/v8-format.cjs").Template} template
   * @param {number} from
   * @param {number} count
   */
  #writeRows(writer, table, template, from, count) {
    for (let at = from, cell = 0; at < from + count; at++, cell += this.width) {
      const label = (numbers[cell] = table.labelOf(at));
      const isRecord = !this.columns && label !== 0 && writer.origin.records.has(writer.values[at]);
      if (isRecord || !writer.putCells(at, this, cell)) return at;
      table.fill(template, this, cell);
      table.endRow(at);
    }
    return from + count;
  }

  /** @param {object} value */
  #isPlain(value) {
    if (types.isProxy(value) || Array.isArray(value)) return false;
    return Object.getPrototypeOf(value) === this.prototype && Object.getOwnPropertySymbols(value).length === 0;
  }

  /** Returns whether an object has just the ordinary fields of the model. @param {object} value @param {{ self: unknown }} host */
  #isLikeModel(value, host) {
    if (value === host.self) return false;
    if (this.#checked?.matches(value)) return true;
    if (!this.columns && !this.#isPlain(value)) return false;
    const names = Object.getOwnPropertyNames(value);
    if (!isStartOf(this.#ownNames, names, names.length) || !Object.isExtensible(value)) return false;
    for (const key of this.#fields) {
      const field = /** @type {PropertyDescriptor} */ (Object.getOwnPropertyDescriptor(value, key));
      if (!field.writable || !field.enumerable) return false;
    }
    this.#checked = Model.of(value) ?? this.#checked;
    return true;
  }

  /** Fills a column. @param {string} key @param {number} cell its first @param {any[]} values @param {number} from @param {number} end */
  #readField(key, cell, values, from, end) {
    for (let at = from; at < end; at++, cell += this.width) {
      const held = values[at][key];
      if (typeof held === "number" && !Number.isNaN(held)) numbers[cell] = held;
      else this.setOther(cell, held);
    }
  }
}

/**
 * Returns the index of the next object to try as a model. After a short run, it skips some, and fewer among the first
 * objects, which are most of a small room.
 *
 * @param {number} from
 * @param {number} end
 */
const nextModelAfter = (from, end) => (end - from < RUN_MIN ? end + Math.min(end, ROWS_MAX) : end);

exports.Run = Run;
exports.nextModelAfter = nextModelAfter;
