// The serializers for Colyseus' objects: schemas, collections, views, clients, timers and the room itself.
//
// Each implements `Kind` from `kinds.cjs`. Here, `writer.host` and `reader.host` are always the room's
// `Contents`.
"use strict";

const { blank, noKeys, numbered } = require("../../graph/serialize/kinds.cjs");
const { StandIn } = require("../players/absent-players.cjs");
const { Task, taskOf } = require("../tasks/tasks.cjs");
const { COLLECTIONS } = require("../../internals/colyseus/schema.cjs");

/** @typedef {import("../../graph/serialize/kinds.cjs").Kind} Kind */
/** @typedef {import("../../internals/colyseus/schema.cjs").Trees} Trees */

/** @param {{ host: unknown }} user */
const contentsOf = ({ host }) => /** @type {import("./contents.cjs").Contents} */ (host);

/**
 * Returns the id of a schema object, or undefined if it is detached from the state. A detached object gets a new id
 * when it is attached again.
 *
 * @param {number} id
 * @param {any} ref
 * @param {{ host: unknown }} writer
 */
const idInState = (id, ref, writer) => (contentsOf(writer).attached[id]?.ref === ref ? id : undefined);

/** @param {Trees} trees @returns {Kind} */
function schemaKind(trees) {
  const Base = trees.schema.Schema;
  const describe = (/** @type {Function} */ Class) => {
    const names = trees.fieldsOf(Class).flatMap((field) => (field.deprecated ? [] : [field.name]));
    const readColumns = trees.columnReaderOf(names);
    /** @type {import("../../graph/serialize/runs.cjs").Columns} */
    const columns = {
      keys: ["", ...names],
      arrange: ([id, ...cells], writer) => [id, writer.putShared(names), ...cells],
      read: (run, values, from, limit, { attached }) => readColumns(run, values, from, limit, attached),
    };
    return { Class, names, columns, read: trees.readerOf(names) };
  };
  /** @type {WeakMap<object, ReturnType<typeof describe>>} */
  const cache = new WeakMap();
  let last = describe(Base);
  const typedOf = (/** @type {object} */ { constructor }) => {
    if (last.Class === constructor) return last;
    if (!cache.has(constructor)) cache.set(constructor, describe(constructor));
    return (last = /** @type {typeof last} */ (cache.get(constructor)));
  };
  const namesOf = (/** @type {object} */ ref) => typedOf(ref).names;
  /**
   * For each object being restored, the initial values of the fields that this release of the game has added.
   *
   * @type {WeakMap<object, Array<[string, unknown]>>}
   */
  const firsts = new WeakMap();
  return {
    name: "schema",
    Base,
    test: (value) => value instanceof Base,
    standsForClass: (prototype) => trees.isOfBufferedInput(prototype),
    keys: (ref, _, listed) => trees.untypedKeys(ref, Base, listed),
    columns: (ref) => typedOf(ref).columns,
    write(ref, writer) {
      const { names, read } = typedOf(ref);
      const data = read(ref);
      data[0] = idInState(data[0], ref, writer);
      data[1] = writer.putShared(names);
      for (let at = 0; at < names.length; at++)
        if (typeof data[at + 2] !== "number") data[at + 2] = writer.put(data[at + 2], names[at]);
      return data;
    },
    scan(ref, baseline, written) {
      const data = typedOf(ref).read(ref);
      baseline.note(idInState(data[0], ref, written));
      for (let at = 2; at < data.length; at++) baseline.note(data[at]);
    },
    make: blank(Base),
    clear(ref, [id, names], reader) {
      firsts.set(
        ref,
        namesOf(ref)
          .filter((name) => !names.includes(name) || contentsOf(reader).schemaChanges?.differenceOf(ref, name))
          .map((name) => [name, ref[name]]),
      );
      trees.reset(ref, Base);
      trees.setId(ref, id);
    },
    fill(ref, [, names, ...values], reader) {
      const { schemaChanges } = contentsOf(reader);
      // An instance of a lost class keeps all its fields for `migrate`.
      const isKept = (/** @type {string} */ name) => namesOf(ref).includes(name) || reader.losses.has(ref.constructor);
      for (const [at, name] of names.entries()) {
        const difference = schemaChanges?.differenceOf(ref, name);
        if (difference) schemaChanges?.lend(difference, ref, reader.get(values[at]));
        else if (isKept(name)) ref[name] = reader.get(values[at]);
      }
      for (const [name, value] of firsts.get(ref) ?? []) {
        if (typeof value === "object" && value)
          contentsOf(reader).whenAttached(() => (ref[name] = renew(trees, value, contentsOf(reader).self.state)));
        else ref[name] = value;
      }
    },
    contents: (ref) => namesOf(ref).map((name) => [`.${name}`, ref[name]]),
  };
}

/**
 * Recursively clears the schema ids in a new field's initial value, and returns the value. Those ids were assigned
 * before the restore, and could collide with restored ones.
 *
 * @param {Trees} trees
 * @param {any} ref
 * @param {any} state
 * @returns {any}
 */
function renew(trees, ref, state) {
  if (
    typeof ref !== "object" ||
    !ref ||
    trees.idOf(ref) === undefined ||
    trees.all(state)[trees.idOf(ref)]?.ref === ref
  )
    return ref;
  const { Schema, MapSchema } = trees.schema;
  const Base = [Schema, ...Object.values(COLLECTIONS).map((name) => trees.schema[name])].find(
    (one) => ref instanceof one,
  );
  const entries =
    Base === Schema
      ? trees
          .fieldsOf(ref.constructor)
          .filter((field) => !field.deprecated)
          .map(({ name }) => [name, ref[name]])
      : [...ref.entries()];
  trees.reset(ref, Base);
  for (const [key, child] of entries) {
    if (Base === Schema) ref[key] = renew(trees, child, state);
    else if (Base === MapSchema) Base.prototype.set.call(ref, key, renew(trees, child, state));
    else (Base.prototype.push ?? Base.prototype.add).call(ref, renew(trees, child, state));
  }
  return ref;
}

/**
 * Returns the serializer for a schema collection class. It calls only the base class's methods, because a subclass may
 * override them.
 *
 * @param {Trees} trees
 * @param {string} name
 * @returns {Kind}
 */
function collectionKind(trees, name) {
  const Base = trees.schema[name];
  const { entries, values, set, push, add } = Base.prototype;
  return {
    name,
    Base,
    test: (value) => value instanceof Base,
    keys: (ref, _, listed) => trees.untypedKeys(ref, Base, listed),
    write(ref, writer) {
      const target = trees.targetOf(ref, Base);
      if (!writer.admits(push ? target.length : ref.size)) return undefined;
      const children = writer.putEach([...values.call(target)]);
      const keys = push ? [] : set ? [...Base.prototype.keys.call(ref)] : Array.from(entries.call(ref), ([key]) => key);
      return [
        idInState(trees.idOf(target), ref, writer),
        children,
        keys,
        set ? trees.mapIndexes(ref) : add && trees.nextIndex(ref),
      ];
    },
    elements: (ref) => [Base.prototype.values.call(ref), set ? Base.prototype.keys.call(ref) : []],
    make: blank(Base),
    clear(ref, [id]) {
      trees.reset(ref, Base);
      trees.setId(ref, id);
    },
    fill(ref, [, children, keys, next], reader) {
      const { gap } = contentsOf(reader);
      if (set)
        return trees.fillMap(
          ref,
          Array.from(children, (child, at) => [keys[at], reader.get(child)]),
          next,
          gap > 0,
        );
      if (push)
        return trees.fillArray(
          ref,
          Array.from(children, (child) => reader.get(child)),
          gap > 0,
        );
      for (const [at, child] of children.entries()) {
        trees.setNextIndex(ref, keys[at]);
        add.call(ref, reader.get(child));
      }
      trees.setNextIndex(ref, next, gap);
    },
    contents: (ref) => Array.from(entries.call(ref), ([key, child]) => [push ? `[${key}]` : `.get(${key})`, child]),
  };
}

/** @type {Kind} */
const TASK = {
  name: "task",
  test: (value) => value instanceof Task,
  isFinal: true,
  keys: noKeys,
  write(/** @type {Task} */ task, writer) {
    const { type, key, seat, isActive, progress } = task;
    if (task.activity.room !== writer.host.self) writer.refuse("belongs to another room");
    const hasValidator = type === "handler" && task.settings.length > 2;
    // Omit the validator of a handler from `onCreate`, which registers it again in the next process.
    const settings = hasValidator && key ? task.settings.slice(0, 2) : task.settings;
    // A finished task is saved only because something still refers to it, so its callback is not needed.
    const call = isActive
      ? [writer.put(task.callback, ""), ...task.args.map((one, at) => writer.put(one, `arguments[${at}]`))]
      : undefined;
    return {
      type,
      key,
      seat,
      progress,
      call,
      needsTwin: settings !== task.settings,
      settings: type === "loop" ? settings : settings.map((one) => writer.put(one, "settings")),
    };
  },
  scan(/** @type {Task} */ task, baseline) {
    for (const part of [task.isActive, task.seat, task.callback, ...task.args]) baseline.note(part);
    baseline.noteData(task.schedule);
  },
  make({ type, key, settings, needsTwin }, _, reader) {
    const own = type === "loop" ? settings : settings.map((/** @type {unknown} */ one) => reader.get(one));
    return contentsOf(reader).taskFor(type, key, own, needsTwin);
  },
  fill(/** @type {Task} */ task, { key, call, seat, progress }, reader) {
    if (call && !contentsOf(reader).gone.has(key))
      [task.callback, ...task.args] = call.map((/** @type {unknown} */ part) => reader.get(part));
    else task.cancel();
    Object.assign(task, { seat, progress, isRestored: true }).advance(contentsOf(reader).idleMs);
    const { callback } = task;
    if (typeof callback === "string" && typeof reader.host.self[callback] !== "function")
      task.callback = reader.losses.addCallback(callback, `a timer calls ${callback}(), which this release lacks`);
  },
  contents: (task) =>
    task.isActive ? [["", task.callback], [".progress", JSON.stringify(task.progress)], ...numbered(task.args)] : [],
};

/** @param {import("../../internals/colyseus/core.cjs").Internals} internals @returns {Kind[]} */
function roomKinds(internals) {
  const { core, schema, trees } = internals;
  /** @type {Kind[]} */
  const finals = [
    {
      name: "room",
      Base: core.Room,
      test: (value) => value instanceof core.Room,
      keys: (room) => internals.fieldsOfRoom(room),
      write: (room, writer) =>
        room === writer.host.self ? undefined : writer.refuse("is another room", "Keep its id, and use remoteRoomCall"),
      make: (_, __, reader) => reader.host.self,
    },
    {
      name: "client",
      test: (value) => typeof value.enqueueRaw === "function" && !Object.hasOwn(value, "enqueueRaw"),
      keys: (client) => internals.fieldsOfClient(client),
      write: (client) => client.sessionId,
      make: (sessionId, _, reader) =>
        contentsOf(reader).seats.all.get(sessionId)?.client ?? new StandIn(internals, sessionId),
    },
    {
      name: "clients",
      test: (value) => value instanceof core.ClientArray,
      write: (clients, writer) => Array.from(clients, (client, at) => writer.put(client, at)),
      make: () => new core.ClientArray(),
      fill: (clients, saved, reader) =>
        clients.splice(0, clients.length, ...saved.map((/** @type {unknown} */ client) => reader.get(client))),
      contents: numbered,
    },
    {
      name: "view",
      test: (value) => value instanceof schema.StateView,
      write: (view, writer) => trees.saveView(writer.host.self.state, view),
      make: ({ iterable }) => new schema.StateView(iterable),
      fill: (view, saved, reader) =>
        contentsOf(reader).whenAttached(() => trees.restoreView(reader.host.self.state, saved, view), true),
    },
    {
      name: "timer",
      test: (value) =>
        value instanceof core.Delayed || (value.constructor?.name === "Timeout" && typeof value.hasRef === "function"),
      write: (timer, writer) =>
        taskOf.has(timer)
          ? writer.put(taskOf.get(timer), "")
          : writer.refuse("is a timer that the room's code has not started", "Use the room's clock"),
      make: (task, _, reader) => reader.get(task).handle,
      contents: (timer) => [["", taskOf.get(timer)]],
    },
    {
      name: "reconnection",
      test: (value) => value instanceof core.Deferred,
      write(deferred, writer) {
        const { seats } = contentsOf(writer);
        if (!seats.reconnections.has(deferred)) writer.refuse("is a promise");
        return [...seats.all].find(([, seat]) => seat.reconnection === deferred)?.[0];
      },
      make: (sessionId, _, reader) => contentsOf(reader).seats.reconnectionOf(sessionId),
    },
  ];
  return [
    schemaKind(trees),
    ...Object.values(COLLECTIONS).map((name) => collectionKind(trees, name)),
    TASK,
    ...finals.map((kind) => ({ keys: noKeys, isFinal: true, ...kind })),
  ];
}

module.exports = { roomKinds };
