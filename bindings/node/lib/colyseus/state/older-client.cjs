// Translates states and patches for a client that joined before a release of the game changed the schema.
//
// A client keeps its schema classes when it reconnects, and its decoder cannot skip unknown fields. So it is sent only
// the fields that it knows, under their old indexes and in their old number formats. An instance of a new subclass is
// sent as its nearest known ancestor.
"use strict";

const { INDEX_MASK, SWITCH_TO_STRUCTURE, TYPE_ID, sectionsOf } = require("../../internals/colyseus/patches.cjs");
const { wholeStateDuringPatch } = require("../../internals/colyseus/state-frames.cjs");

const CODE_MASK = 31;
const TIMED = 128;
const TIMED_BYTES = 8;

/** @typedef {import("../../internals/colyseus/core.cjs").Room} Room */
/** @typedef {import("../../internals/colyseus/core.cjs").Client} Client */
/** @typedef {import("../../internals/colyseus/patches.cjs").Section} Section */
/** @typedef {import("../../internals/colyseus/patches.cjs").Operation} Operation */

/** By the `raw` function that each has given its client. @type {WeakMap<Function, OlderClient>} */
const serving = new WeakMap();

class OlderClient {
  /**
   * For each current schema class, the client's type id and fields, and a map from current field indexes to the
   * client's.
   *
   * @type {Map<Function, { id: number, fields: any[][], indexes: Map<number, number> }>}
   */
  #known = new Map();
  /**
   * The ids of the state objects that were withheld from the client as of the last message.
   *
   * @type {Set<number>}
   */
  #hidden = new Set();

  /**
   * @param {import("../../internals/colyseus/core.cjs").Internals} internals
   * @param {Room} room
   * @param {import("./shape.cjs").Shape} shape
   * @param {string} description the `Shape.description` of the client's schema
   */
  constructor(internals, room, shape, description) {
    this.internals = internals;
    this.room = room;
    this.shape = shape;
    const own = new Map();
    for (const [id, { number, fields, indexes }] of shape.match(description).entries())
      if (number >= 0)
        own.set(shape.classes[number][0], { id, fields, indexes: new Map(indexes.map((index, old) => [index, old])) });
    for (const [Class] of shape.classes) {
      let Parent = Class;
      while (Parent && !own.has(Parent)) Parent = Object.getPrototypeOf(Parent);
      if (Parent) this.#known.set(Class, own.get(Parent));
    }
    this.hidesObjects = shape.classes.some(([Class, fields]) =>
      fields.some(({ type, index }) => typeof type !== "string" && !this.#known.get(Class)?.indexes.has(index)),
    );
  }

  /**
   * Wraps `client.raw`, so that every later state and patch is translated to the client's schema.
   *
   * @param {Client} client
   */
  serve(client) {
    const { ROOM_STATE, ROOM_STATE_PATCH } = this.internals.core.Protocol;
    client.raw = (/** @type {Uint8Array} */ bytes, /** @type {any[]} */ ...rest) => {
      const code = bytes[0] & CODE_MASK;
      const sent =
        code === ROOM_STATE || code === ROOM_STATE_PATCH ? this.#rewrite(client, bytes, code === ROOM_STATE) : bytes;
      return Object.getPrototypeOf(client).raw.call(client, sent, ...rest);
    };
    serving.set(client.raw, this);
  }

  /** Returns the translator that serves a client, if any. @param {Client} client */
  static of(client) {
    return serving.get(client.raw);
  }

  /** Returns the client's index of a field, if it knows the field. @param {any} ref @param {number} field */
  indexOf(ref, field) {
    return this.#known.get(ref.constructor)?.indexes.get(field);
  }

  /**
   * Returns the ids of the objects reachable through fields that the client knows, each with its breadth-first
   * position.
   */
  #reachable() {
    const { trees } = this.internals;
    const refs = new Set([this.room.state]);
    for (const ref of refs) {
      const known = this.#known.get(ref.constructor);
      const fields =
        known &&
        trees.fieldsOf(ref.constructor).filter(({ index, deprecated }) => !deprecated && known.indexes.has(index));
      const children =
        fields?.map(({ name }) => ref[name]) ?? (typeof trees.elementTypeOf(ref) === "string" ? [] : ref.values());
      for (const child of children) if (typeof child === "object" && child) refs.add(child);
    }
    return new Map(Array.from(refs, (ref, rank) => [trees.idOf(ref), rank]));
  }

  /**
   * Drops the sections for objects that are reachable only through new fields. Adds the full contents of withheld
   * objects that have become reachable, because the client has never seen them.
   *
   * @param {Client} client
   * @param {Section[]} sections
   * @param {boolean} isWhole
   */
  #select(client, sections, isWhole) {
    const { internals, room } = this;
    const ranks = this.#reachable();
    const shown = new Set(isWhole ? [] : [...this.#hidden].filter((id) => ranks.has(id)));
    this.#hidden = new Set(
      Object.keys(internals.trees.all(room.state))
        .map(Number)
        .filter((id) => !ranks.has(id)),
    );
    const kept = sections.filter(({ id }) => ranks.has(id) && !shown.has(id));
    const whole =
      shown.size > 0 ? sectionsOf(internals.trees, room.state, wholeStateDuringPatch(internals, room, client)) : [];
    const added = whole.filter(({ id }) => shown.has(id));
    return [...kept, ...added].sort((a, b) => Number(ranks.get(a.id)) - Number(ranks.get(b.id)));
  }

  /** @param {any} ref @param {Operation} operation @returns {Operation | []} */
  #translateOperation(ref, { bytes, field, child, subclass }) {
    const { trees } = this.internals;
    const { decode, encode } = trees.schema;
    if (subclass !== undefined) subclass = Number(this.#known.get(this.shape.classes[subclass][0])?.id);
    if (field === undefined) return { bytes, field, child, subclass };
    const index = this.indexOf(ref, field);
    if (index === undefined) return [];
    const out = [(bytes[0] & ~INDEX_MASK) | index];
    const { type } = trees.fieldsOf(ref.constructor)[field];
    const oldType =
      typeof type === "string" && bytes.length > 1 ? this.#known.get(ref.constructor)?.fields[index][1] : type;
    if (oldType === type && index === field) return { bytes, field, child, subclass };
    if (oldType === type) for (let at = 1; at < bytes.length; at++) out.push(bytes[at]);
    else encode[oldType](out, decode[type](bytes, { offset: 1 }), { offset: 1 });
    return { bytes: Buffer.from(out), field: index, child, subclass };
  }

  /** @param {Client} client @param {Section[]} sections @param {boolean} isWhole @returns {Section[]} */
  translate(client, sections, isWhole) {
    const selected = this.hidesObjects && sections.length > 0 ? this.#select(client, sections, isWhole) : sections;
    return selected.map(({ id, ref, operations }) => ({
      id,
      ref,
      operations: operations.flatMap((operation) => this.#translateOperation(ref, operation)),
    }));
  }

  /** @param {Client} client @param {Uint8Array} bytes @param {boolean} isWhole */
  #rewrite(client, bytes, isWhole) {
    const { trees } = this.internals;
    const start = 1 + (bytes[0] & TIMED ? TIMED_BYTES : 0);
    const out = [...bytes.subarray(0, start)];
    const put = (/** @type {number} */ mark, /** @type {number} */ number) =>
      trees.schema.encode.number(out, number, { offset: out.push(mark) });
    const sections = sectionsOf(trees, this.room.state, Buffer.from(bytes.subarray(start)));
    for (const { id, operations } of this.translate(client, sections, isWhole)) {
      put(SWITCH_TO_STRUCTURE, id);
      for (const { bytes: own, subclass } of operations) {
        // After an object's id, the decoder would take the byte `TYPE_ID` for the start of a type id.
        if (own[0] === TYPE_ID) put(SWITCH_TO_STRUCTURE, id);
        for (const byte of own) out.push(byte);
        if (subclass !== undefined) put(TYPE_ID, subclass);
      }
    }
    return Buffer.from(out);
  }
}

exports.OlderClient = OlderClient;
