// A room's own emitters move with their listeners, although each version of Node.js keeps those in another way.
import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { deserialize } from "node:v8";
import { differences } from "../lib/graph/serialize/compare.cjs";
import { create, crossCheck, move, restore, save, watch } from "./graph-sides.mjs";
import { Game } from "./saves/once-game.mjs";

/** What quorate 0.7.0 has saved of `started()` on Node.js 22.24. */
const OLD_TEXT = readFileSync(new URL("saves/once-node-22.txt", import.meta.url), "latin1");
const OLD_SAVE = Buffer.from(OLD_TEXT.replace(/^#.*/, ""), "base64");

function started() {
  const side = create(Game);
  side.self.join("ann");
  side.self.events.emit("start", "a");
  return side;
}

/** Emits each event twice, and returns the log. */
function finish({ self: { events, log } }) {
  for (const word of "bc") for (const event of ["start", "end"]) events.emit(event, word);
  assert.deepEqual(events.eventNames(), []);
  return log;
}

test("a listener of once fires once, whether onCreate or play has added it", () => {
  const side = started();
  crossCheck(side);
  const next = move(side);
  assert.deepEqual(
    differences(side.classes, side, next, () => false),
    [],
  );
  for (const one of [move(next), next, side]) assert.deepEqual(finish(one), ["start a", "ann b", "end b"]);
  assert.deepEqual(finish(move(create(Game))), ["start b", "end b"]);
});

test("a restored listener of once can be removed by the game's function", () => {
  const { events } = move(started()).self;
  for (const listener of events.listeners("end")) events.off("end", listener);
  assert.equal(events.listenerCount("end"), 0);
});

test("a save from Node.js 22 is restored, and a new one has the same form", () => {
  assert.deepEqual(finish(restore(create(Game), OLD_SAVE)), ["start a", "ann b", "end b"]);
  const [old, now] = [OLD_SAVE, save(started())].map((bytes) => deserialize(bytes).graph);
  assert.deepEqual(now.layouts, old.layouts);
  assert.deepEqual([...now.code.known.keys()], [...old.code.known.keys()]);
  // A restore finds the function by its keys, unless the save places it in another file.
  const [keys, , file] = now.code.known.get("global once");
  assert.deepEqual([keys, file], [old.code.known.get("global once")[0], "."]);
});

test("a wrapper that the room keeps after it has fired does not fire again", () => {
  const side = create(Game);
  [side.self.kept] = side.self.events.rawListeners("start");
  const hasChanged = watch(side);
  assert.equal(hasChanged(), false);
  side.self.events.emit("start", "a");
  side.self.events.on("start", side.self.kept);
  const { events, kept, log } = move(side).self;
  events.emit("start", "b");
  kept("c");
  assert.deepEqual([log, hasChanged()], [["start a"], true]);
});

test("a release edits and adds listeners of once, which use the restored data", () => {
  const [Old, Next] = [
    class Game {
      events = new EventEmitter();
      constructor() {
        const log = (this.log = []);
        this.events.once("end", () => log.push("old"));
      }
    },
    class Game {
      events = new EventEmitter();
      alarms = new EventEmitter();
      constructor() {
        const log = (this.log = []);
        this.events.once("end", () => log.push("edited"));
        this.events.once("start", () => log.push("added", 1));
        this.alarms.once("ring", () => log.push("rung", 2, 3));
      }
    },
  ];
  const side = create(Old);
  side.self.log.push("saved");
  const next = move(side, Next);
  for (const one of [move(next), next]) {
    const { alarms } = one.self;
    assert.deepEqual([alarms.emit("ring"), alarms.emit("ring")], [true, false]);
    assert.deepEqual(finish(one), ["saved", "rung", 2, 3, "added", 1, "edited"]);
  }
});

test("a listener that removes itself from a restored list does not hide the next", () => {
  class Game {
    events = new EventEmitter().setMaxListeners(0);
    log = [];
    listen(at) {
      this.events.once("end", () => this.log.push(at));
    }
  }
  for (const count of [2, 130]) {
    const side = create(Game);
    const all = Array.from({ length: count }, (_, at) => at);
    for (const at of all) side.self.listen(at);
    const { events, log } = move(move(side)).self;
    events.emit("end");
    assert.deepEqual(log, all);
  }
});
