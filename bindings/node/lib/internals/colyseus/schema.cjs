// Wraps the undocumented internals of `@colyseus/schema` 4 and 5 that `quorate/colyseus` uses: ids, change trees and
// views. `core.cjs` does the same for `@colyseus/core`, whose versions are meant by "0.17" and "0.18" in this
// file.
// Invariant: no other file names a private field of the schema library.
"use strict";

const { runInThisContext } = require("node:vm");
const { missingInSource, missingMembers } = require("../members.cjs");
const { Model } = require("../node/hidden-classes.cjs");

/** How many elements a collection is assumed to gain or lose, at most, in patches that only one side knows. */
const UNSEEN_MAX = 1024;
/** The first index of a 0.17 map whose save has none. Clients may use any lower one for any key. */
const RENUMBERED_FROM = 2 ** 30;
/** For how many crashes a 0.17 map remembers the indexes that it has skipped. */
const GAPS_MAX = 128;
/** The longest array in which `onRemoval` looks for an element. */
const SEARCHED_MAX = 256;
/** The key under which schema 4 keeps a map's next index. */
const NEXT_INDEX = "~__numFields";
const COLLECTIONS = { map: "MapSchema", array: "ArraySchema", set: "SetSchema", collection: "CollectionSchema" };

/** @typedef {any} Ref A schema object or collection. */
/** @typedef {{ Class: Function, own: Set<string>, names: string[], keys: string[] }} OwnKeys */
/**
 * @typedef {object} SavedView
 * @property {boolean} iterable
 * @property {number[]} items
 * @property {number[]} visible
 * @property {Array<[number, number]>} tags
 * @property {number[]} subscribed
 * @property {Array<[number, string]>} [opened] the tagged fields that it shows without their tag, because it has been
 *   given an object in them. Each has the id of its object, and its name, since a release may change its index.
 */

/** @param {string[]} left @param {string[]} right */
function areSame(left, right) {
  if (left.length !== right.length) return false;
  for (let at = 0; at < left.length; at++) if (left[at] !== right[at]) return false;
  return true;
}

/** Like `vm.compileFunction`, which not all versions of Bun and Deno have. @param {string} body @param {string[]} parameters */
const compile = (body, parameters) => runInThisContext(`(${parameters}) => { "use strict"; ${body} }`);

class Trees {
  /** @type {WeakMap<object, any[]>} */
  #fields = new WeakMap();
  /**
   * For each class: the properties that are not the game's untyped fields, and the last result of `untypedKeys`.
   *
   * @type {WeakMap<object, OwnKeys>}
   */
  #ownKeys = new WeakMap();
  /** @type {OwnKeys | undefined} */
  #lastKeys;
  /** @type {WeakSet<object>} */
  #renumbered = new WeakSet();
  /** Where each 0.17 map has skipped `UNSEEN_MAX` indexes after a crash. @type {WeakMap<object, number[]>} */
  #gaps = new WeakMap();
  /** The objects with which each array was restored after a crash. @type {WeakMap<object, Ref[]>} */
  #recovered = new WeakMap();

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
      [new schema.Encoder(new schema.Reflection()).root, ["nextUniqueId", "changeTrees", "changes", "add", "remove"]],
      [new schema.StateView(), ["changes", "isChangeTreeVisible"]],
      [new schema.SetSchema(), ["$items", "$refId"]],
      [
        new schema.StateView(),
        this.line === "0.17"
          ? ["visible"]
          : ["_bindRoot", "isVisible", "markVisible", "addTag", "hasTagOnTree", "isSubscribed", "_setSubscribed"],
      ],
      [new schema.StateView(), "isFieldOpen" in schema.StateView.prototype ? ["_openField", "_slot", "_bit"] : []],
    ];
  }

  /** Returns the missing fields among those that only collections and views need. */
  missingFields() {
    const { ArraySchema, ChangeTree, MapSchema } = this.schema;
    const ofLine =
      this.line === "0.17" ? ["indexes", "filteredChanges"] : ["refTarget", "tagViews", "isStreamCollection"];
    return [
      ...missingMembers([new MapSchema(), ["$items"]]),
      ...missingInSource(MapSchema, this.line === "0.17" ? [] : ["journal", "indexByKey"]),
      ...missingInSource(ArraySchema, ["tmpItems"]),
      ...missingInSource(ChangeTree, ["isFiltered", "parent", ...ofLine]),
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

  /**
   * Returns a function that lists an object's id, a free element, and the values of `names`. Each class gets its own
   * code, in which V8 inlines the getters. That is several times faster than a loop over the names.
   *
   * @param {Array<string | undefined>} names typed fields of one class; undefined gives undefined
   * @returns {(ref: Ref) => any[]}
   */
  readerOf(names) {
    const reads = names.map((name) => (name === undefined ? "undefined" : `ref[${JSON.stringify(name)}]`));
    return compile(`return (ref) => [ref[$refId], undefined, ${reads}];`, ["$refId"])(this.schema.$refId);
  }

  /**
   * Like `readerOf`, for the `read` of `Columns` in `runs.cjs`. The first column has the id, if that is one of `trees`.
   * The loops are short, so that the processor fetches many objects from memory at once.
   *
   * @param {string[]} names
   * @returns {(run: object, values: any[], from: number, limit: number, trees: object) => number}
   */
  columnReaderOf(names) {
    const reads = names.map(
      (name, at) => `value = ref[${JSON.stringify(name)}];
        if (typeof value === "number" && value === value) numbers[cell + ${at}] = value;
        else run.setOther(cell + ${at}, value);`,
    );
    const body = `return (run, values, from, limit, trees) => {
      const { prototype, numbers, width } = run;
      let end = from;
      while (end < limit && values[end] instanceof Schema) end++;
      for (let at = from, cell = 1; at < end; at++, cell += width) {
        const ref = values[at];
        const id = ref[$refId];
        if (Object.getPrototypeOf(ref) !== prototype) end = at;
        else if (trees[id]?.ref === ref) numbers[cell] = id;
        else run.setOther(cell, undefined);
      }
      for (let at = from, cell = 2; at < end; at++, cell += width) {
        const ref = values[at];
        let value;
        ${reads.join("\n")}
      }
      return end;
    };`;
    return compile(body, ["Schema", "$refId"])(this.schema.Schema, this.schema.$refId);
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
   * @param {Map<unknown, { model?: Model, keys: string[] }>} [listed] the last listing for each class, while no object changes
   */
  untypedKeys(ref, Base, listed) {
    const target = this.targetOf(ref, Base);
    const last = listed?.get(target.constructor);
    if (last?.model?.matches(target)) return last.keys;
    const keys = this.#listUntypedKeys(target, Base);
    listed?.set(target.constructor, { model: last && Model.of(target), keys });
    return keys;
  }

  /** Returns the object behind the proxy of a 0.18 array, which is faster to read, or else `ref`. @param {Ref} ref @param {any} Base */
  targetOf(ref, Base) {
    return (this.line !== "0.17" && Base === this.schema.ArraySchema && ref[this.schema.$changes]?.refTarget) || ref;
  }

  /** @param {Ref} ref @param {any} Base */
  #listUntypedKeys(ref, Base) {
    const names = Object.getOwnPropertyNames(ref);
    let known = this.#lastKeys?.Class === ref.constructor ? this.#lastKeys : this.#ownKeys.get(ref.constructor);
    if (!known) {
      const typed = this.fieldsOf(ref.constructor).flatMap(({ name }) =>
        this.line === "0.17" ? [name, `_${name}`] : [name],
      );
      known = {
        Class: ref.constructor,
        own: new Set([...Object.getOwnPropertyNames(new Base()), ...typed]),
        names: [],
        keys: [],
      };
      this.#ownKeys.set(ref.constructor, known);
    }
    this.#lastKeys = known;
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

  /** Whether a view hides the contents of an object. @param {any} tree its change tree @param {any} view */
  isHidden(tree, view) {
    return Boolean(tree?.isFiltered) && !view?.isChangeTreeVisible(tree);
  }

  /** Whether a collection is a stream of schema 5, whose elements a full state lacks. @param {Ref} ref */
  isStream(ref) {
    return Boolean(ref[this.schema.$changes].isStreamCollection);
  }

  /**
   * Whether a prototype is that of the inputs in the buffers of 0.18. It inherits from the input's schema class, and has
   * its own accessors for the fields, because such an input has no change tree.
   *
   * @param {any} prototype
   */
  isOfBufferedInput(prototype) {
    return (
      prototype instanceof this.schema.Schema &&
      prototype[this.schema.$changes] === undefined &&
      Object.getPrototypeOf(prototype) === prototype.constructor.prototype
    );
  }

  /** Whether an object is a set or a `CollectionSchema`. @param {Ref} ref */
  isSet(ref) {
    return ref instanceof this.schema.SetSchema || ref instanceof this.schema.CollectionSchema;
  }

  /** Returns the index of the next element of a set, or of a 0.17 map. @param {Ref} ref @returns {number} */
  nextIndex(ref) {
    return this.isSet(ref) ? ref.$refId : (ref[this.schema.$changes].indexes[NEXT_INDEX] ?? 0);
  }

  /**
   * @param {Ref} set
   * @param {number} index
   * @param {number} gap how many indexes to skip. A 0.17 client cannot follow that, because it counts for itself.
   */
  setNextIndex(set, index, gap = 0) {
    set.$refId = this.line === "0.17" ? index : index + gap;
  }

  /**
   * Makes maps accept keys such as "constructor". The library looks a key's index up in a plain object, and would find a
   * member of `Object.prototype`. Each patch would then throw, also in every process that restores the room.
   */
  allowAllMapKeys() {
    const { MapSchema, $changes } = this.schema;
    const { set } = MapSchema.prototype;
    const inherited = new Set(Object.getOwnPropertyNames(Object.prototype));
    MapSchema.prototype.set = function (/** @type {unknown} */ key, /** @type {unknown} */ value) {
      if (typeof key !== "number" && inherited.has(String(key)))
        Object.setPrototypeOf(this.journal?.indexByKey ?? this[$changes].indexes ?? {}, null);
      return set.call(this, key, value);
    };
  }

  /**
   * Makes 0.17 maps go on counting after `clear()`, so that an index never gets another key. A returning client's stale
   * keys can be deleted only by their indexes.
   */
  keepMapIndexes() {
    if (this.line !== "0.17") return;
    const { MapSchema, $changes } = this.schema;
    const { clear } = MapSchema.prototype;
    MapSchema.prototype.clear = function () {
      const next = this[$changes].indexes[NEXT_INDEX];
      clear.call(this);
      this[$changes].indexes[NEXT_INDEX] = next;
    };
  }

  /** Returns the indexes of a 0.17 map's keys, then its gaps, then the next index. @param {Ref} map @returns {number[] | undefined} */
  mapIndexes(map) {
    if (this.line !== "0.17") return undefined;
    const { indexes } = map[this.schema.$changes];
    const all = [];
    for (const key of map.$items.keys()) all.push(indexes[key]);
    all.push(...(this.#gaps.get(map) ?? []), this.nextIndex(map));
    return all;
  }

  /**
   * Fills an empty map from a save.
   *
   * @param {Ref} map
   * @param {Array<[string, unknown]>} entries
   * @param {number[] | undefined} saved the result of `mapIndexes`
   * @param {boolean} hasCrashed whether clients may have seen later indexes
   */
  fillMap(map, entries, saved, hasCrashed) {
    const indexes = this.line === "0.17" ? map[this.schema.$changes].indexes : {};
    for (const [at, [key, value]] of entries.entries()) {
      indexes[NEXT_INDEX] = saved?.[at] ?? RENUMBERED_FROM + at;
      this.schema.MapSchema.prototype.set.call(map, key, value);
    }
    if (this.line !== "0.17") return;
    const next = saved?.at(-1) ?? RENUMBERED_FROM + entries.length;
    indexes[NEXT_INDEX] = next + (hasCrashed ? UNSEEN_MAX : 0);
    const gaps = saved?.slice(entries.length, -1) ?? [];
    this.#gaps.set(map, hasCrashed ? [...gaps, next].slice(-GAPS_MAX) : gaps);
    if (!saved) this.#renumbered.add(map);
  }

  /**
   * Returns the half-open ranges of the indexes under which a client may have a key of a 0.17 map.
   *
   * @param {Ref} map
   * @param {number} recent how many indexes to include of those that each of the last two crashes has skipped
   * @param {number} earlier the same for earlier crashes
   */
  indexRanges(map, recent, earlier) {
    const gaps = this.#gaps.get(map) ?? [];
    const starts = [this.firstIndex(map), ...gaps.map((gap) => gap + UNSEEN_MAX)];
    const ends = [...gaps.map((gap, at) => gap + (at < gaps.length - 2 ? earlier : recent)), this.nextIndex(map)];
    return starts.map((start, at) => [start, ends[at]]);
  }

  /** Fills an empty array from a save. @param {Ref} array @param {unknown[]} elements @param {boolean} hasCrashed */
  fillArray(array, elements, hasCrashed) {
    for (const element of elements) this.schema.ArraySchema.prototype.push.call(array, element);
    if (hasCrashed && typeof elements[0] === "object") this.#recovered.set(array[this.schema.$changes], elements);
  }

  /** Returns the ids of the objects with which an array was restored after a crash, if it was. @param {Ref} array */
  recoveredIds(array) {
    return this.#recovered.get(array[this.schema.$changes])?.map((ref) => ref && this.idOf(ref));
  }

  /** Returns the lowest index that a 0.17 map has assigned. @param {Ref} map */
  firstIndex(map) {
    return this.nextIndex(map) >= RENUMBERED_FROM ? RENUMBERED_FROM : 0;
  }

  /** Returns the maps of a state that this process has restored without their indexes. @param {Ref} state */
  renumberedMaps(state) {
    return Object.values(this.all(state))
      .map(({ ref }) => ref)
      .filter((ref) => this.#renumbered.has(ref));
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
        // A key is a tag, or the complement of the index of an opened field.
        for (const [key, views] of tree.tagViews ?? []) {
          if (key > 0) tags |= view.hasTagOnTree(tree, key) ? key : 0;
          else if (views[view._slot] & view._bit)
            (saved.opened ??= []).push([id, this.fieldsOf(tree.ref.constructor)[~key].name]);
        }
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
  restoreView(state, saved, view = new this.schema.StateView(saved.iterable)) {
    const { items, visible, tags, subscribed, opened = [] } = saved;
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
      for (const [id, name] of opened) {
        const field = trees[id] && this.fieldsOf(trees[id].ref.constructor).find((one) => one?.name === name);
        if (field) view._openField?.(trees[id], field.index);
      }
    }
    return view;
  }

  /**
   * Stamps the change trees that the next patch will mention.
   *
   * @param {Ref} state
   * @param {Iterable<{ view?: any }>} clients
   * @param {WeakMap<object, number>} stamps
   * @param {WeakMap<object, number>} placements gets only those that a view shows or hides
   * @param {number} stamp
   */
  stampChanges(state, clients, stamps, placements, stamp) {
    const root = state?.[this.schema.$changes]?.root;
    if (!root) return;
    for (let node = root.changes.next; node; node = node.next) stamps.set(node.changeTree, stamp);
    for (let node = root.filteredChanges?.next; node; node = node.next) stamps.set(node.changeTree, stamp);
    for (const { view } of clients)
      for (const id of view?.changes.keys() ?? []) {
        const tree = root.changeTrees[id];
        if (!tree) continue;
        stamps.set(tree, stamp);
        placements.set(tree, stamp);
      }
  }

  /** Calls `placed` whenever a change tree gets a place in a state. @param {Ref} state @param {(tree: object) => void} placed */
  onPlacement(state, placed) {
    const root = state?.[this.schema.$changes]?.root;
    if (!root) return;
    const { add } = root;
    root.add = (/** @type {object} */ tree) => {
      placed(tree);
      return add.call(root, tree);
    };
  }

  /**
   * Calls `removed` whenever an object loses a place in a state, with the array if that place is known to be one.
   *
   * @param {Ref} state
   * @param {(id: number, array: number | undefined) => void} removed
   */
  onRemoval(state, removed) {
    const root = state?.[this.schema.$changes]?.root;
    if (!root) return;
    const { remove } = root;
    root.remove = (/** @type {any} */ tree) => {
      // `parent` is the latest holder, which may have lost the object before.
      const items = tree.parent?.tmpItems;
      const isElement = items?.length <= SEARCHED_MAX && items.includes(tree.ref);
      removed(this.idOf(tree.ref), isElement ? this.idOf(tree.parent) : undefined);
      return remove.call(root, tree);
    };
  }

  /** Forgets what a view has gained and lost since its last patch. @param {any} view */
  discardViewChanges(view) {
    view?.changes.clear();
  }
}

exports.COLLECTIONS = COLLECTIONS;
exports.UNSEEN_MAX = UNSEEN_MAX;
exports.Trees = Trees;
