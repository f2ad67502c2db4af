// A returning client ends up with the room's state and a right screen, and hears only of what has changed.
// SEEDS=2000 plays more games, and SEED=7 plays one and prints its steps.
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { describe, test } from "node:test";
import { OlderClient } from "../lib/colyseus/state/older-client.cjs";
import { Shape } from "../lib/colyseus/state/shape.cjs";
import { Table, load, plain } from "./colyseus/catch-up-rig.mjs";

const { SEED, SEEDS = 15 } = process.env;

/** A game that makes seeded changes, and has one player. */
class Game {
  #id = 0;
  /** The cards that have been in two places. Colyseus keeps their listeners while any place is left. */
  shared = new Set();

  constructor(kit, seed) {
    Object.assign(this, { kit, seed });
    const { ArraySchema, MapSchema, SetSchema, CollectionSchema } = kit.schema;
    const state = Object.assign(new kit.first.State(), {
      seats: new MapSchema(),
      queue: new ArraySchema(),
      pile: new ArraySchema(),
      tags: new SetSchema(),
      marked: new SetSchema(),
      bag: new CollectionSchema(),
      secretCards: new ArraySchema(),
      secretMap: new MapSchema(),
    });
    this.table = new Table(kit, kit.first, state);
    state.seats.set("a", this.seat());
    for (let count = 0; count < 3; count++) state.marked.add(this.card());
    this.table.broadcastPatch();
    this.page = this.table.newPage();
    this.client = this.table.connect(this.page, "join");
  }

  below(limit) {
    this.seed = (Math.imul(this.seed, 1664525) + 1013904223) >>> 0;
    return Math.floor((this.seed / 2 ** 32) * limit);
  }

  pick(values) {
    const all = [...values];
    return all[this.below(all.length)];
  }

  card() {
    const { Card, Joker } = this.table.classes;
    const card = this.below(4) ? new Card() : Object.assign(new Joker(), { color: "red" });
    return Object.assign(card, { id: ++this.#id, rank: this.below(99) });
  }

  seat() {
    const { ArraySchema, MapSchema } = this.kit.schema;
    const hand = new ArraySchema(this.card(), this.card(), this.card());
    return Object.assign(new this.table.classes.Seat(), {
      id: ++this.#id,
      hand,
      bids: new ArraySchema(1, 2, 3),
      scores: new MapSchema({ a: 1 }),
      secret: 1,
    });
  }

  get seats() {
    return [...this.table.state.seats.values(), ...this.table.state.queue];
  }

  get cards() {
    const { pile, marked } = this.table.state;
    return [...pile, ...marked, ...this.seats.flatMap(({ hand }) => [...hand])];
  }

  #change() {
    const { state, view } = this.table;
    const seat = this.pick(this.seats) ?? this.seat();
    const [card, number, key] = [() => this.card(), () => 1 + this.below(9), this.pick("abcd")];
    const [array, element] = this.pick([
      [seat.hand, card],
      [state.pile, card],
      [seat.bids, number],
      [state.queue, () => this.seat()],
    ]);
    const [map, value] = this.pick([
      [state.seats, () => this.seat()],
      [seat.scores, number],
    ]);
    const [set, member] = this.pick([
      [state.tags, () => key],
      [state.marked, card],
      [state.bag, number],
    ]);
    const [at, holder] = [this.below(array.length), this.pick([state, seat])];
    const share = (one) => (this.shared.add(one?.id), one);
    const reveal = (put, one = Object.assign(new this.table.classes.Note(), { id: ++this.#id })) => (
      put(one),
      this.below(3) && !this.keepsSecrets && view.add(one)
    );
    const changes = {
      push: () => array.push(element(), element()),
      pop: () => array.pop(),
      shift: () => array.shift(),
      splice: () => array.length && array.splice(at, 1),
      sort: () => array.sort((a, b) => (a.rank ?? a.id ?? a) - (b.rank ?? b.id ?? b)),
      overwrite: () => array.length && element !== number && (array[at] = element()),
      play: () => seat.hand.length && state.pile.push(share(seat.hand.pop())),
      clear: () => this.pick([array, map, state.tags]).clear(),
      put: () => map.set(key, value()),
      erase: () => map.delete(key),
      // 0.17 sends an object before the set that gains it, which no client can decode.
      add: () => (set === state.marked && this.kit.line === "0.17") || set.add(member()),
      delete: () => this.keepsSets || set.delete(this.pick(set)),
      rank: () => (this.pick([state, seat, ...this.cards]).rank = number()),
      unset: () => (holder[this.pick(["rank", "best"])] = undefined),
      child: () => (holder.best = card()),
      share: () => (state.best = share(this.pick(state.pile))),
      deal: () => reveal((one) => state.secretCards.push(one)),
      discard: () => state.secretCards.pop(),
      file: () => state.secretMap.has(key) || reveal((one) => state.secretMap.set(key, one)),
      hide: () =>
        state.secretMap.has(key) && view.has(state.secretMap.get(key)) && view.remove(state.secretMap.get(key)),
      show: () => [...state.seats.values()].includes(seat) && !view.has(seat) && view.add(seat),
    };
    const name = this.pick(Object.keys(changes));
    changes[name]();
    if (SEED) console.log(name, JSON.stringify(state));
  }

  play(count = this.below(8)) {
    for (let left = count; left > 0; left--) {
      this.#change();
      this.table.broadcastPatch();
      if (this.below(4) === 0) this.client.ref.ping();
    }
  }

  /** Reconnects the player, and returns the callbacks that this fires. */
  comeBack(how = "retry") {
    if (how !== "retry") this.page = this.table.newPage();
    // Any 0.17 client that starts late numbers the elements of sets wrongly.
    this.keepsSets ||= how !== "retry" && this.kit.line === "0.17";
    this.page.events.length = 0;
    this.client = this.table.connect(this.page, how);
    if (SEED) console.log(how, this.page.events.join(", "));
    this.check();
    return [...this.page.events];
  }

  check() {
    assert.deepEqual(this.page.look(), this.table.visible());
  }

  checkListeners() {
    const objects = [...this.seats, ...this.cards].filter(({ id }) => !this.shared.has(id));
    this.page.events.length = 0;
    for (const object of objects) object.rank = (object.rank ?? 0) + 1;
    this.table.broadcastPatch();
    const heard = this.page.events.filter((event) => event.startsWith("set"));
    assert.deepEqual(heard.sort(), objects.map(({ id, rank }) => `set #${id}.rank ${rank}`).sort());
  }
}

/** Each ends the player's connection. `lost` makes the changes that only one side learns of. */
const FAULTS = {
  move: (game) => (game.table = game.table.save(true)()),
  release: (game) => (game.table = game.table.save(true)(game.kit.second)),
  drop(game, lost) {
    game.client.isBroken = true;
    lost();
    game.table.drop();
  },
  dropAndMove(game, lost) {
    FAULTS.drop(game, lost);
    lost();
    FAULTS.move(game);
  },
  unnoticedDropAndMove(game, lost) {
    game.client.isBroken = true;
    lost();
    FAULTS.move(game);
  },
  crash(game, lost) {
    const restore = game.table.save(false);
    // Colyseus fires no `onRemove` for the elements of a field that becomes hidden, as it would by this crash.
    const { state, view } = game.table;
    game.keepsSecrets = !view.has(state.secretCards) || !view.has(state.secretMap);
    lost();
    game.keepsSecrets = false;
    game.table = restore();
  },
};

const withoutOnChange = (events) => events.filter((event) => !/^(touch|change)/.test(event)).sort();

for (const line of ["0.17", "0.18"]) {
  const folder = new URL(`colyseus/${line}/`, import.meta.url);
  const skip = !existsSync(new URL("node_modules", folder)) && `Colyseus is not installed in test/colyseus/${line}`;
  const kit = skip || (await load(folder, line));
  describe(`a returning client of Colyseus ${line}`, { skip }, () => {
    const seeded = (name, run) =>
      test(name, (t) => {
        for (const method of ["warn", "error"]) t.mock.method(console, method, (text) => assert.fail(text));
        for (const seed of SEED ? [Number(SEED)] : Array(Number(SEEDS)).keys()) {
          try {
            run(new Game(kit, seed));
          } catch (cause) {
            throw new Error(`seed ${seed} fails`, { cause });
          }
        }
      });

    seeded("has the right state, screen and listeners after any faults", (game) => {
      game.play(20);
      for (let round = 0; round < 4; round++) {
        const fault = game.pick(Object.keys(FAULTS));
        if (SEED) console.log(fault);
        FAULTS[fault](game, () => game.play());
        game.play();
        game.comeBack(game.below(6) ? "retry" : game.pick(["reload", "typed"]));
        game.checkListeners();
        game.play();
        game.check();
      }
    });

    seeded("hears nothing if nothing has changed", (game) => {
      game.play(30);
      for (const fault of Object.values(FAULTS)) {
        game.client.ref.ping();
        fault(game, () => {});
        // After a crash, collections are sent again, and 0.17 sets are rebuilt.
        const allowed = line === "0.17" ? /^(copy|touch)|tags|marked|bag|^set/ : /^(copy|touch)/;
        const marked = Array.from(game.table.state.marked, ({ id }) => `set #${id}.`);
        const isAllowed = (event) =>
          allowed.test(event) && (!event.startsWith("set") || marked.some((start) => event.startsWith(start)));
        assert.deepEqual(
          game.comeBack().filter((event) => fault !== FAULTS.crash || !isAllowed(event)),
          [],
        );
      }
    });

    for (const fault of ["move", "release", "drop", "dropAndMove"])
      test(`hears once of each change since its ${fault}`, () => {
        const game = new Game(kit, 1);
        FAULTS[fault](game, () => {});
        const seat = game.table.state.seats.get("a");
        seat.hand.splice(1, 1);
        seat.hand[0].rank = 100;
        seat.bids.shift();
        seat.scores.set("a", 2).set("b", 1);
        game.table.state.tags.add("x");
        assert.deepEqual(withoutOnChange(game.comeBack()), [
          "add scores b",
          "add tags x",
          "remove bids 1",
          "remove hand #2",
          "set #1.rank 100",
        ]);
      });

    for (const fault of ["drop", "unnoticedDropAndMove"])
      test(`hears once of each card in the patches that it missed in its ${fault}`, () => {
        const game = new Game(kit, 1);
        const { hand } = game.table.state.seats.get("a");
        const id = kit.internals.trees.idOf(hand[1]);
        FAULTS[fault](game, () => {
          hand.splice(1, 1);
          hand.push(game.card());
          game.table.broadcastPatch();
        });
        assert.deepEqual(
          game.comeBack().filter((event) => /^(add|remove)/.test(event)),
          ["remove hand #2", "add hand #8"],
        );
        assert.ok(!game.page.serializer.decoder.root.refs.has(id), "the client keeps the removed card");
      });

    test("hears once of each card that a crash takes back", () => {
      const game = new Game(kit, 1);
      const { hand } = game.table.state.seats.get("a");
      FAULTS.crash(game, () => {
        hand.splice(1, 1);
        hand.push(game.card());
        game.table.broadcastPatch();
      });
      assert.deepEqual(
        game.comeBack().filter((event) => /^(add|remove) hand/.test(event)),
        ["add hand #2", "remove hand #8"],
      );
    });

    test("can drop while the state cannot be encoded", (t) => {
      const game = new Game(kit, 1);
      t.mock.method(game.table._serializer, "getFullState", () => assert.fail("a bad value"), { times: 1 });
      game.table.drop();
      game.play(10);
      game.comeBack();
    });

    test("keeps its objects in a move from a release that saved neither indexes nor copies", (t) => {
      const game = new Game(kit, 1);
      const seat = game.page.serializer.state.seats.get("a");
      t.mock.method(kit.internals.trees, "mapIndexes", () => undefined);
      t.mock.method(game.table.copies, "save", () => undefined);
      FAULTS.move(game);
      assert.deepEqual(
        game.comeBack().filter((event) => /^(add|remove) (seats|hand|scores)/.test(event)),
        [],
      );
      FAULTS.drop(game, () => game.table.state.seats.set("b", game.seat()));
      game.comeBack();
      game.checkListeners();
      assert.equal(game.page.serializer.state.seats.get("a"), seat);
    });

    test("never sees a map empty while that is rebuilt", () => {
      const game = new Game(kit, 1);
      kit.internals.trees.fillMap(game.table.state.seats, [], [100_000], false);
      FAULTS.crash(game, () => {});
      const receive = game.page.receive.bind(game.page);
      game.page.receive = (bytes) => {
        receive(bytes);
        game.check();
      };
      game.comeBack();
      game.checkListeners();
    });

    const withPile = (length) => {
      const game = new Game(kit, 1);
      game.table.state.pile.push(...Array.from({ length }, () => game.card()));
      game.table.broadcastPatch();
      game.client.ref.ping();
      return game;
    };
    const spriteEvents = (events) => events.filter((event) => /^(add|remove) (?!marked)/.test(event));

    test("keeps a large board and many small collections through crashes", () => {
      const game = withPile(2000);
      for (let count = 0; count < 300; count++) game.table.state.seats.set(`seat ${count}`, game.seat());
      for (let count = 0; count < 2; count++) {
        FAULTS.crash(game, () => {});
        assert.deepEqual(spriteEvents(game.comeBack()), []);
      }
      game.checkListeners();
    });

    for (const fault of ["crash", "drop"]) {
      test(`hears only of the tiles that were replaced or appended around a ${fault}`, () => {
        const game = withPile(225);
        FAULTS[fault](game, () => {
          game.table.state.pile[7] = game.card();
          game.table.state.pile.push(game.card());
          game.table.broadcastPatch();
        });
        assert.equal(spriteEvents(game.comeBack()).length, 3);
        game.checkListeners();
      });

      test(`keeps the objects and sprites of a long array that has shifted around a ${fault}`, () => {
        const game = withPile(300);
        const last = game.page.serializer.state.pile.at(-1);
        FAULTS[fault](game, () => {
          game.table.state.pile.splice(5, 2);
          game.table.broadcastPatch();
        });
        game.comeBack();
        assert.equal(game.page.serializer.state.pile.at(-1), last);
      });
    }

    test("hears nothing of a map after many crashes", () => {
      const game = new Game(kit, 1);
      for (let count = 0; count < 70; count++) FAULTS.crash(game, () => {});
      assert.deepEqual(spriteEvents(game.comeBack()), []);
      game.checkListeners();
    });

    test("keeps the plain objects of a map that has had very many keys", () => {
      const game = new Game(kit, 1);
      const { seats } = game.table.state;
      seats.set("a", Object.assign(new kit.first.Seat(), { id: 100 }));
      kit.internals.trees.fillMap(seats, [], [100_000], false);
      FAULTS.crash(game, () => {});
      const seat = game.page.serializer.state.seats.get("a");
      game.comeBack();
      assert.equal(game.page.serializer.state.seats.get("a"), seat);
    });

    test("hears only of the element that a long list lost in its drop", () => {
      const game = withPile(100);
      FAULTS.drop(game, () => {
        game.table.state.pile.splice(5, 1);
        game.table.broadcastPatch();
      });
      assert.deepEqual(spriteEvents(game.comeBack()), ["remove pile #13"]);
      game.checkListeners();
    });

    test("keeps the objects and sprites of a long array that is shuffled after a crash", () => {
      const game = withPile(52);
      const cards = new Set(game.page.serializer.state.pile);
      FAULTS.crash(game, () => {});
      game.table.state.pile.sort((a, b) => a.rank - b.rank);
      game.comeBack();
      assert.ok(game.page.serializer.state.pile.every((card) => cards.has(card)));
    });

    test("gets a collection back that was unset and set again in its drop", () => {
      const game = new Game(kit, 1);
      const { state } = game.table;
      const { pile } = state;
      state.pile = undefined;
      game.table.broadcastPatch();
      FAULTS.drop(game, () => {
        state.pile = pile;
        game.table.broadcastPatch();
      });
      game.comeBack();
    });

    test("gets a long array in order that was shuffled before a crash", () => {
      const game = withPile(52);
      game.page.serializer.decoder.triggerChanges = undefined;
      FAULTS.crash(game, () => {
        game.table.state.pile.sort((a, b) => a.rank - b.rank);
        game.table.broadcastPatch();
      });
      game.table.connect(game.page, "retry");
      assert.deepEqual(plain(game.page.serializer.state), game.table.visible());
    });

    test("is sent a collection's field only if that may hold another collection", () => {
      const game = withPile(3);
      const { state } = game.table;
      FAULTS.drop(game, () => {
        state.rank = state.seats.get("a").rank = 5;
        state.pile.pop();
        state.queue = new kit.schema.ArraySchema();
        game.table.broadcastPatch();
      });
      assert.deepEqual(
        game.comeBack().filter((event) => event.startsWith("copy")),
        ["copy queue"],
      );
    });

    test("gets a long array right after a crash", () => {
      const game = new Game(kit, 1);
      const { pile } = game.table.state;
      pile.push(...Array.from({ length: 300 }, () => game.card()));
      FAULTS.crash(game, () => {
        pile[7] = game.card();
        game.table.broadcastPatch();
      });
      game.comeBack();
      game.checkListeners();
    });

    /** Returns a schema class. `tags` has the tag of each field that needs a view. */
    function define(fields, tags = {}) {
      class Part extends kit.schema.Schema {}
      for (const [name, type] of Object.entries(fields)) kit.schema.type(type)(Part.prototype, name);
      for (const [name, tag] of Object.entries(tags)) kit.schema.view(tag)(Part.prototype, name);
      return Part;
    }

    /** Connects a client without listeners, which has joined when the state's class was `Old`. */
    function watch(table, view, Old) {
      const decoder = kit.schema.Reflection.decode(
        (Old ? new Table(kit, { State: Old }, new Old()) : table)._serializer.handshake(),
      );
      const receiver = { raw: (bytes) => decoder.decode(Buffer.from(bytes), { offset: 1 }) };
      const client = Object.assign(Object.create(receiver), { view, state: kit.core.ClientState.JOINED });
      if (Old)
        new OlderClient(kit.internals, table, table.shape, Shape.of(kit.internals.trees, Old).description).serve(
          client,
        );
      client.raw(table._serializer.getFullState(client));
      table.clients.push(client);
      return () => decoder.state.toJSON();
    }

    test("sees the same tagged fields after a move, also one that its view shows for the sake of a child", (t) => {
      if (!("isFieldOpen" in kit.schema.StateView.prototype)) return t.skip("this version shows no such field");
      const Card = define({ rank: "number" });
      const Seat = define({ coins: "number", trump: Card, plan: "number" }, { coins: 1, trump: 2, plan: 4 });
      const State = define({ seat: Seat });
      const seat = new Seat().assign({ coins: 3, trump: new Card().assign({ rank: 7 }), plan: 5 });
      const table = new Table(kit, { State }, new State().assign({ seat }));
      table.view.add(seat, 1);
      table.view.add(seat.trump);
      table.broadcastPatch();
      const before = watch(table, table.view)();
      const moved = table.save(false)();
      assert.deepEqual(watch(moved, moved.view)(), before);
      assert.deepEqual([before.seat.coins, before.seat.plan], [3, undefined]);
    });

    test("of an older release leaves the patches of the other players intact", () => {
      const Card = define({ rank: "number" });
      const fields = { title: "string", round: "number", secret: "number", best: Card };
      const [Old, State] = [define(fields, { secret: 1 }), define({ ...fields, spare: Card }, { secret: 1 })];
      const state = new State().assign({ title: "duel", round: 1, secret: 1, spare: new Card().assign({ rank: 7 }) });
      const table = new Table(kit, { State }, state);
      table.broadcastPatch();
      // The older client is served between two others, in whichever direction Colyseus goes.
      const looks = [undefined, Old, undefined].map((Class) => watch(table, new kit.schema.StateView(), Class));
      state.assign({ round: 2, best: state.spare });
      table.broadcastPatch();
      for (const look of looks) assert.deepEqual([look().round, look().best], [2, { rank: 7 }]);
    });

    test("of an older release gets a new object in the field whose operation looks like a type id", () => {
      const Card = define({ rank: "number" });
      const fillers = Object.fromEntries(Array.from({ length: 20 }, (_, at) => [`filler${at}`, "number"]));
      const fields = { ...fillers, left: Card, right: Card };
      const [Old, State] = [define(fields), define({ added: "number", ...fields })];
      const cards = (rank) => ({ left: new Card().assign({ rank }), right: new Card().assign({ rank }) });
      const table = new Table(kit, { State }, new State().assign(cards(1)));
      table.broadcastPatch();
      const look = watch(table, undefined, Old);
      table.state.assign(cards(2));
      table.broadcastPatch();
      assert.deepEqual(look(), { left: { rank: 2 }, right: { rank: 2 } });
    });
  });
}
