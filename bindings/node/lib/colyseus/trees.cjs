// Wraps the undocumented internals of `@colyseus/schema` 4 and 5 that `quorate/colyseus` uses: ids, change trees and
// views. `internals.cjs` does the same for `@colyseus/core`, whose versions are meant by "0.17" and "0.18" in this
// file.
// Invariant: no other file names a private field of the schema library.
"use strict";

// Bytes of the schema protocol.
const SWITCH_TO_STRUCTURE = 255;
const CLEAR = 10;
const DELETE = 64;
const COLLECTIONS = { map: "MapSchema", array: "ArraySchema", set: "SetSchema", collection: "CollectionSchema" };

/** @typedef {any} Ref A schema object or collection. */
/** @typedef {{ iterable: boolean, items: number[], visible: number[], tags: Array<[number, number]>, subscribed: number[] }} SavedView */

/** @param {string[]} left @param {string[]} right */
function areSame(left, right) {
  if (left.length !== right.length) return false;
  for (let at = 0; at < left.length; at++) if (left[at] !== right[at]) return false;
  return true;
}

class Trees {
  /** @type {WeakMap<object, any[]>} */
  #fields = new WeakMap();
  /**
   * For each class: the properties that are not the game's untyped fields, and the last result of `untypedKeys`.
   *
   * @type {WeakMap<object, { own: Set<string>, names: string[], keys: string[] }>}
   */
  #ownKeys = new WeakMap();

  /**
   * @param {any} schema the module `@colyseus/schema`
   * @param {string} line the major and minor version of `@colyseus/core`, such as "0.17"
   */
  constructor(schema, line) {
    this.schema = schema;
    this.line = line;
  }

  /**
   * Returns library objects, each with the members that this file relies on, for the compatibility check at startup.
   *
   * @returns {Array<[any, string[]]>}
   */
  needs() {
    const { schema } = this;
    return [
      [schema, ["$refId", "$changes", "$childType", "ChangeTree", "TypeContext", "Decoder"]],
      [new schema.Encoder(new schema.Reflection()).root, ["nextUniqueId", "changeTrees"]],
      [new schema.SetSchema(), ["$items", "$refId"]],
      [
        new schema.StateView(),
        this.line === "0.17"
          ? ["visible"]
          : ["_bindRoot", "isVisible", "markVisible", "addTag", "hasTagOnTree", "isSubscribed", "_setSubscribed"],
      ],
    ];
  }

  /** Returns the typed fields of a class, by their indexes. @param {any} Class @returns {any[]} */
  fieldsOf(Class) {
    let all = this.#fields.get(Class);
    if (!all) {
      const metadata = Class[/** @type {any} */ (Symbol).metadata];
      this.#fields.set(Class, (all = []));
      for (const index in metadata) all[Number(index)] = metadata[index];
    }
    return all;
  }

  /** The schema classes of a state in the order of their ids, each with its fields. @param {any} State @returns {Array<[any, any[]]>} */
  classes(State) {
    return Object.values(this.schema.TypeContext.cache(State).types).map((Class) => [Class, this.fieldsOf(Class)]);
  }

  /**
   * Returns an object's own properties that are neither schema fields nor internals of the library. The caller must not
   * modify the result.
   *
   * @param {Ref} ref
   * @param {any} Base its class in the library
   */
  untypedKeys(ref, Base) {
    const names = Object.getOwnPropertyNames(ref);
    let known = this.#ownKeys.get(ref.constructor);
    if (!known) {
      const typed = this.fieldsOf(ref.constructor).flatMap(({ name }) =>
        this.line === "0.17" ? [name, `_${name}`] : [name],
      );
      known = { own: new Set([...Object.getOwnPropertyNames(new Base()), ...typed]), names: [], keys: [] };
      this.#ownKeys.set(ref.constructor, known);
    }
    // Most instances of a class have the same properties as the previous one.
    if (!areSame(names, known.names)) {
      const { own } = known;
      [known.names, known.keys] = [names, names.filter((key) => !own.has(key) && key[0] !== "~")];
    }
    return known.keys;
  }

  /** Empties an object and takes it out of its state, as if it were new. @param {Ref} ref @param {any} Base its class in the library */
  reset(ref, Base) {
    const { Schema, ChangeTree, $changes, $refId } = this.schema;
    ref[$refId] = undefined;
    if (Base === Schema) return Schema.initialize(ref);
    const empty = new Base();
    const { refTarget } = ref[$changes];
    for (const key of Object.getOwnPropertyNames(empty)) ref[key] = empty[key];
    ref[$changes] = new ChangeTree(ref, refTarget);
    if (empty[$changes].indexes) ref[$changes].indexes = {};
  }

  /** Returns the objects of a state by their ids. @param {Ref} state @returns {Record<number, { ref: Ref }>} */
  all(state) {
    return state?.[this.schema.$changes]?.root?.changeTrees ?? {};
  }

  /** Returns the type of a collection's elements. @param {Ref} collection */
  elementTypeOf(collection) {
    return collection[this.schema.$childType];
  }

  /** The number by which clients know an object. @param {Ref} ref @returns {number} */
  idOf(ref) {
    return ref[this.schema.$refId];
  }

  /** @param {Ref} ref @param {number} id */
  setId(ref, id) {
    Object.defineProperty(ref, this.schema.$refId, { value: id, enumerable: false, writable: true });
  }

  /** @param {Ref} state */
  #root(state) {
    return state[this.schema.$changes].root;
  }

  /** @param {Ref} state @returns {number} */
  nextId(state) {
    return this.#root(state).nextUniqueId;
  }

  /** @param {Ref} state @param {number} id */
  setNextId(state, id) {
    this.#root(state).nextUniqueId = id;
  }

  /** The elements of a set or collection with the indexes by which clients know them, and the next index. @param {Ref} set */
  indexed(set) {
    return { entries: [...set.$items], next: set.$refId };
  }

  /** @param {Ref} set @param {number} index */
  setNextIndex(set, index) {
    set.$refId = index;
  }

  /** @param {Ref} state @param {any} view @returns {SavedView} */
  saveView(state, view) {
    const items = view.iterable ? view.items.map((/** @type {Ref} */ ref) => this.idOf(ref)) : [];
    /** @type {SavedView} */
    const saved = { iterable: view.iterable, items, visible: [], tags: [], subscribed: [] };
    for (const tree of Object.values(this.#root(state).changeTrees)) {
      const id = this.idOf(tree.ref);
      let tags = 0;
      if (this.line === "0.17") {
        if (view.visible.has(tree)) saved.visible.push(id);
        tags = view.tags?.get(tree) ?? 0;
      } else {
        if (view.isVisible(tree)) saved.visible.push(id);
        if (view.isSubscribed(tree)) saved.subscribed.push(id);
        for (const tag of tree.tagViews?.keys() ?? []) if (view.hasTagOnTree(tree, tag)) tags |= tag;
      }
      if (tags !== 0) saved.tags.push([id, tags]);
    }
    return saved;
  }

  /**
   * Restores a `StateView` by setting its visibility flags directly. `view.add` would also reveal an object's children,
   * which may have been hidden.
   *
   * @param {Ref} state
   * @param {SavedView} saved
   */
  restoreView(state, { iterable, items, visible, tags, subscribed }, view = new this.schema.StateView(iterable)) {
    const root = this.#root(state);
    const trees = root.changeTrees;
    for (const id of items) if (trees[id]) view.items.push(trees[id].ref);
    if (this.line === "0.17") {
      for (const id of visible) view.visible.add(trees[id]);
      view.tags = new WeakMap(tags.map(([id, mask]) => [trees[id], mask]));
    } else {
      view._bindRoot(root);
      for (const id of visible) view.markVisible(trees[id]);
      for (const [id, mask] of tags) view.addTag(trees[id], mask);
      for (const id of subscribed) view._setSubscribed(trees[id]);
    }
    return view;
  }

  /** Returns the indexes in each set of a state, if `repair` needs them. @param {Ref} state @returns {Map<number, number[]> | undefined} */
  setsOf(state) {
    if (this.line !== "0.17") return undefined;
    const sets = Object.values(this.all(state)).filter(({ ref }) => ref instanceof this.schema.SetSchema);
    return new Map(sets.map(({ ref }) => [this.idOf(ref), [...ref.$items.keys()]]));
  }

  /**
   * Returns a patch that removes what a client kept from before its reconnection: fields that are unset now, and with 0.17 the
   * elements of collections.
   *
   * @param {Ref} state
   * @param {() => Buffer} encodeWhole returns the state as this client sees it
   * @param {((whole: Buffer) => Set<number>) | undefined} idsIn returns the objects that the client sees, if it does not see all
   * @param {Map<number, number[]>} [sets] what the client has in each set
   */
  repair(state, encodeWhole, idsIn, sets) {
    const number = (/** @type {number} */ value, /** @type {number[]} */ bytes = []) => (
      this.schema.encode.number(bytes, value, { offset: 0 }),
      bytes
    );
    const operationsFor = (/** @type {Ref} */ ref) => {
      if (ref instanceof this.schema.Schema)
        return this.fieldsOf(ref.constructor)
          .filter((field) => !field.deprecated && (ref[field.name] ?? null) === null)
          .map((field) => DELETE | field.index);
      // A 0.17 client numbers set elements itself, so clearing and refilling a set would put its indexes out of sync.
      // Delete only the removed elements if they are known.
      const gone = sets?.get(this.idOf(ref))?.filter((index) => !ref.$items.has(index));
      return gone?.flatMap((index) => [DELETE, ...number(index)]) ?? (this.line === "0.17" ? [CLEAR] : []);
    };
    const repairs = Object.values(this.all(state))
      .map(({ ref }) => ({ id: this.idOf(ref), operations: operationsFor(ref) }))
      .filter(({ operations }) => operations.length > 0);
    if (repairs.length === 0) return undefined;
    const whole = encodeWhole();
    // Skip objects outside the client's view, because it reports an error for an unknown id.
    const seen = idsIn?.(whole);
    const patch = repairs.flatMap(({ id, operations }) =>
      seen?.has(id) === false ? [] : [SWITCH_TO_STRUCTURE, ...number(id), ...operations],
    );
    // With 0.17, refill the collections in the same patch that clears them, so that the client reuses its existing
    // objects.
    return Buffer.concat([
      Buffer.from(patch),
      ...(this.line === "0.17" ? [Buffer.from([SWITCH_TO_STRUCTURE, 0]), whole] : []),
    ]);
  }
}

module.exports = { COLLECTIONS, Trees };
