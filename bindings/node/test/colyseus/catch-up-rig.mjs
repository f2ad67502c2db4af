// A room and its clients without sockets, for testing what a returning client is sent. The encoder, the decoder and
// the callbacks are those of Colyseus.
import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { Internals } from "../../lib/internals/colyseus/core.cjs";
import { OlderClient } from "../../lib/colyseus/state/older-client.cjs";
import { Copies } from "../../lib/colyseus/state/client-copies.cjs";
import { Shape } from "../../lib/colyseus/state/shape.cjs";

/** Loads one line of Colyseus, and defines two releases of a game's schema. */
export async function load(folder, line) {
  // The CommonJS builds of 0.18 load two copies of the schema library.
  const [core, schema, sdk] = await Promise.all(
    ["core", "schema", "sdk"].map((name) => import(new URL(`node_modules/@colyseus/${name}/build/index.mjs`, folder))),
  );
  const internals = new Internals(core, schema, line);
  internals.check();
  schema.Encoder.BUFFER_SIZE = 512 * 1024;
  const [first, second] = [{}, { added: ["number"] }].map((added) => {
    const define = (Class, fields) => {
      for (const [name, type] of Object.entries(fields)) {
        schema.type(type)(Class.prototype, name);
        if (name.startsWith("secret")) schema.view()(Class.prototype, name);
      }
      return Class;
    };
    const Card = define(class Card extends schema.Schema {}, { id: "number", rank: "number" });
    const Note = define(class Note extends schema.Schema {}, { id: "number", rank: "number" });
    const Joker = define(class Joker extends Card {}, { color: "string" });
    const Seat = define(class Seat extends schema.Schema {}, {
      ...added,
      id: "number",
      rank: "number",
      hand: [Card],
      bids: ["number"],
      scores: { map: "number" },
      best: Card,
      secret: "number",
    });
    const State = define(class State extends schema.Schema {}, {
      ...added,
      rank: "number",
      seats: { map: Seat },
      queue: [Seat],
      pile: [Card],
      best: Card,
      tags: { set: "string" },
      marked: { set: Card },
      bag: { collection: "number" },
      secretCards: [Note],
      secretMap: { map: Note },
    });
    return { Card, Joker, Note, Seat, State };
  });
  return { line, core, schema, sdk, internals, first, second };
}

const isObject = (value) => typeof value === "object" && value !== null;
const labelOf = (value) => (isObject(value) ? `#${value.id}` : value);

/** A client that draws as games do: it makes a sprite and attaches listeners in `onAdd`. */
export class Page {
  /** Every callback that has fired. */
  events = [];

  constructor(kit, handshake) {
    this.kit = kit;
    this.serializer = new kit.sdk.SchemaSerializer();
    this.serializer.handshake(handshake, { offset: 0 });
    this.callbacks = kit.schema.Callbacks.get(this);
    this.screen = this.#draw(this.serializer.state);
  }

  receive(bytes) {
    this.serializer[bytes[0] === this.kit.core.Protocol.ROOM_STATE ? "setState" : "patch"](bytes, { offset: 1 });
  }

  #draw(object) {
    const { callbacks, events } = this;
    const sprite = { object, rank: object.rank, groups: {} };
    if (!isObject(object)) return sprite;
    callbacks.onChange(object, () => events.push(`touch ${labelOf(object)}`));
    for (const { name, type } of this.kit.internals.trees.fieldsOf(object.constructor)) {
      callbacks.listen(object, name, (value) => {
        events.push(isObject(type) ? `copy ${name}` : `set ${labelOf(object)}.${name} ${labelOf(value)}`);
        if (name === "rank") sprite.rank = value;
      });
      if (!isObject(type)) continue;
      const group = (sprite.groups[name] = []);
      const nameOf = (value, key) => (type.map ? key : labelOf(value));
      callbacks.onAdd(object, name, (value, key) => {
        events.push(`add ${name} ${nameOf(value, key)}`);
        if (isObject(value)) assert.ok(!group.some(([, other]) => other.object === value), "a sprite is drawn twice");
        group.push([nameOf(value, key), this.#draw(value)]);
      });
      callbacks.onRemove(object, name, (value, key) => {
        events.push(`remove ${name} ${nameOf(value, key)}`);
        const at = group.findIndex(([other]) => other === nameOf(value, key));
        assert.ok(at >= 0, `${name} loses a sprite that it never had`);
        group.splice(at, 1);
      });
      callbacks.onChange(object, name, () => events.push(`change ${name}`));
    }
    return sprite;
  }

  /** Returns the state as plain data, after checking that the screen shows just that. */
  look() {
    const check = ({ rank, groups }, object) => {
      assert.equal(rank, object.rank, "a listener is deaf");
      for (const [name, group] of Object.entries(groups)) {
        const entries = Array.from(object[name]?.entries() ?? [], ([key, value]) => [
          object[name].set ? key : labelOf(value),
          value,
        ]);
        const namesOf = (list) => list.map(([key]) => key).sort();
        assert.deepEqual({ [name]: namesOf(group) }, { [name]: namesOf(entries) });
        const values = new Map(entries);
        for (const [key, sprite] of group) check(sprite, values.get(key));
      }
    };
    check(this.screen, this.serializer.state);
    return plain(this.serializer.state);
  }
}

/** Converts a state to plain data, with the unordered collections sorted. */
export function plain(state) {
  const data = JSON.parse(JSON.stringify(state, (key, value) => (key === "added" ? undefined : value)));
  for (const name of ["tags", "marked", "bag", "secretCards"])
    data[name] = (data[name] ?? []).map((one) => JSON.stringify(one)).sort();
  return { secretMap: {}, ...data };
}

class Client {
  sessionId = "player";
  isBroken = false;

  constructor(page, view) {
    const ref = Object.assign(new EventEmitter(), { readyState: 1, _socket: {} });
    ref.ping = (data = "") => this.isBroken || ref.emit("pong", Buffer.from(data));
    Object.assign(this, { page, view, ref });
  }

  raw(bytes) {
    if (!this.isBroken) this.page.receive(Buffer.from(bytes));
  }
}

/** The parts of a room that send its state to one player. */
export class Table {
  clients = [];
  _reservedSeats = { player: [] };

  constructor(kit, classes, state) {
    Object.assign(this, { kit, classes, state, _serializer: new kit.core.SchemaSerializer() });
    this._serializer.reset(state);
    this.shape = Shape.of(kit.internals.trees, classes.State);
    this.view = new kit.schema.StateView();
    this.copies = new Copies(kit.internals, this);
  }

  _onJoin() {}

  broadcastPatch() {
    this._serializer.applyPatches(this.clients);
  }

  newPage() {
    return Object.assign(new Page(this.kit, this._serializer.handshake()), { shape: this.shape });
  }

  /** `how` is "join", "retry", "reload", or "typed" for a reload without a handshake. */
  connect(page, how) {
    const client = Object.assign(new Client(page, this.view), { state: this.kit.core.ClientState.JOINED });
    if (how === "retry") Copies.noteRetry(client.ref._socket);
    if (page.shape !== this.shape)
      new OlderClient(this.kit.internals, this, this.shape, page.shape.description).serve(client);
    if (this.wasPlanned) this.copies.presumeInSync(client);
    this.clients = [client];
    this._onJoin(client, {}, { skipHandshake: how === "retry" || how === "typed" });
    this.copies.send(client, how !== "join", () => client.raw(this._serializer.getFullState(client)));
    return client;
  }

  drop() {
    this.copies.part(this.clients.pop());
  }

  /** Returns what a new client with the player's view would get. */
  visible() {
    const decoder = this.kit.schema.Reflection.decode(this._serializer.handshake());
    decoder.decode(this._serializer.getFullState({ view: this.view }), { offset: 1 });
    return plain(decoder.state);
  }

  /** Saves the room, and returns a function that restores it with the given classes. */
  save(isPlanned) {
    const { kit, shape, state } = this;
    const { trees } = kit.internals;
    this.broadcastPatch();
    const [saved, nextId, view] = [shape.save(state), trees.nextId(state), trees.saveView(state, this.view)];
    const copies = isPlanned && this.copies.save();
    const gap = isPlanned ? 0 : 1_000_000;
    return (classes = this.classes) => {
      const next = Shape.of(trees, classes.State);
      const table = new Table(kit, classes, next.restore(saved, gap, next.match(shape.description)));
      trees.setNextId(table.state, nextId + gap);
      if (classes === kit.second) table.state.added ??= new kit.schema.ArraySchema(1);
      table.view = trees.restoreView(table.state, view);
      table.copies.reflected.add("player");
      table.wasPlanned = isPlanned;
      if (copies) table.copies.restore(copies.bytes);
      table.broadcastPatch();
      return table;
    };
  }
}
