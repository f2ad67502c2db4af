// Rewrites states and patches for a player that joined before a release appended to the schema.
// A client keeps its classes over a reconnection, and cannot skip what it does not know. So it gets the fields that it knows, under
// their old numbers, and an object of a new subclass as one of the nearest class that it has.
"use strict";

const { INDEX_MASK, SWITCH_TO_STRUCTURE, TYPE_ID, sectionsOf } = require("./patches.cjs");

const [CODE_MASK, TIMED, TIMED_BYTES] = [31, 128, 8];

/** @typedef {import("./internals.cjs").Room} Room */
/** @typedef {import("./internals.cjs").Client} Client */
/** @typedef {import("./patches.cjs").Section} Section */

class OlderClient {
  /** For each class, the client's id and its index of each field. @type {Map<Function, { id: number, indexes: Map<number, number> }>} */
  #known = new Map();
  /** The objects of the state that the client did not have after the last message. @type {Set<number>} */
  #hidden = new Set();

  /**
   * @param {import("./internals.cjs").Internals} internals
   * @param {Room} room
   * @param {import("./state.cjs").Shape} shape
   * @param {string} description that of the client's schema
   */
  constructor(internals, room, shape, description) {
    this.internals = internals;
    this.room = room;
    this.shape = shape;
    const own = new Map(
      shape
        .match(description)
        .map(({ number, indexes }, id) => [
          shape.classes[number][0],
          { id, indexes: new Map(indexes.map((index, old) => [index, old])) },
        ]),
    );
    for (const [Class] of shape.classes) {
      let Parent = Class;
      while (Parent && !own.has(Parent)) Parent = Object.getPrototypeOf(Parent);
      if (Parent) this.#known.set(Class, /** @type {any} */ (own.get(Parent)));
    }
    this.hidesObjects = shape.classes.some(([Class, fields]) =>
      fields.some(({ type, index }) => typeof type !== "string" && !this.#known.get(Class)?.indexes.has(index)),
    );
  }

  /** Rewrites all that is sent to a connection from now on. @param {Client} client */
  serve(client) {
    const { ROOM_STATE, ROOM_STATE_PATCH } = this.internals.core.Protocol;
    client.raw = (/** @type {Uint8Array} */ bytes, /** @type {any[]} */ ...rest) => {
      const code = bytes[0] & CODE_MASK;
      const sent =
        code === ROOM_STATE || code === ROOM_STATE_PATCH ? this.#rewrite(client, bytes, code === ROOM_STATE) : bytes;
      return Object.getPrototypeOf(client).raw.call(client, sent, ...rest);
    };
  }

  /** Returns the ids that the client's fields lead to, each with its rank: parents come first. */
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

  /** Leaves out the objects under new fields, and sends in full those that have just come under an old one. @param {Client} client @param {Section[]} sections @param {boolean} isWhole */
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
    const added =
      shown.size > 0
        ? sectionsOf(internals.trees, room.state, internals.wholeState(room, client)).filter(({ id }) => shown.has(id))
        : [];
    return [...kept, ...added].sort((a, b) => Number(ranks.get(a.id)) - Number(ranks.get(b.id)));
  }

  /** @param {Client} client @param {Uint8Array} bytes @param {boolean} isWhole */
  #rewrite(client, bytes, isWhole) {
    const { trees } = this.internals;
    const start = 1 + (bytes[0] & TIMED ? TIMED_BYTES : 0);
    const out = [...bytes.subarray(0, start)];
    const put = (/** @type {number} */ mark, /** @type {number} */ number) =>
      trees.schema.encode.number(out, number, { offset: out.push(mark) });
    const sections = sectionsOf(trees, this.room.state, bytes.subarray(start));
    for (const { id, ref, operations } of this.hidesObjects && sections.length > 0
      ? this.#select(client, sections, isWhole)
      : sections) {
      put(SWITCH_TO_STRUCTURE, id);
      for (const { bytes: own, field, subclass } of operations) {
        const index = field === undefined ? own[0] & INDEX_MASK : this.#known.get(ref.constructor)?.indexes.get(field);
        if (index === undefined) continue;
        out.push((own[0] & ~INDEX_MASK) | index);
        for (let at = 1; at < own.length; at++) out.push(own[at]);
        if (subclass !== undefined) put(TYPE_ID, Number(this.#known.get(this.shape.classes[subclass][0])?.id));
      }
    }
    return Buffer.from(out);
  }
}

module.exports = { OlderClient };
