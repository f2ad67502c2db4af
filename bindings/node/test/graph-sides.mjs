// Creates, saves and restores a game's object as the contents of a room are, without Colyseus.
import { deserialize } from "node:v8";
import { Baseline, scanObjects } from "../lib/graph/serialize/baseline.cjs";
import { Classes } from "../lib/graph/serialize/classes.cjs";
import { misfits } from "../lib/graph/compatibility/fit.cjs";
import { Origin } from "../lib/graph/analyze/origin.cjs";
import { Program } from "../lib/graph/analyze/program.cjs";
import { Reader } from "../lib/graph/serialize/reader.cjs";
import { Writer } from "../lib/graph/serialize/writer.cjs";
import { assertSameSave } from "./saves/cross-check.cjs";

const indexes = new Map();

export function classesOf(Game) {
  if (!indexes.has(Game)) indexes.set(Game, new Classes(new Program([["Game", Game]])));
  return indexes.get(Game);
}

/** Creates a room as a process would. */
export function create(Game, leaveOut = []) {
  const classes = classesOf(Game);
  const changes = classes.outside.changesFor(new Set(leaveOut));
  const endCreation = changes.beginCreation();
  const self = new Game();
  const side = {
    self,
    roots: [["this", self]],
    classes,
    origin: new Origin(),
    host: { self, anchors: new Map(), leaveOut: new Set(leaveOut) },
  };
  new Writer(classes, side.origin, side.host).writeFirst(side.roots);
  endCreation();
  return side;
}

export function save({ classes, origin, host, roots }) {
  const writer = new Writer(classes, origin, host);
  const { bytes } = classes.closures.atOnce(() => writer.encode(roots, {}));
  const obstacle =
    writer.obstacle ?? classes.outside.changesFor(host.leaveOut).obstacle(writer.values, host.self, true);
  if (obstacle) throw new Error(obstacle);
  return bytes;
}

/** Throws unless `save` has the same result as the general writer. */
export function crossCheck({ classes, origin, host, roots }) {
  const [direct, general] = [0, 1].map(() => new Writer(classes, origin, host));
  assertSameSave({ writer: direct, ...direct.encode(roots, {}) }, { writer: general, graph: general.write(roots) });
}

export function move(side, Game = side.self.constructor) {
  return restore(create(Game, side.host.leaveOut), save(side));
}

/** Restores a save into a room that has just been created. */
export function restore(next, bytes) {
  const reader = new Reader(next.classes, next.origin, next.host, deserialize(bytes).graph);
  const found = misfits(reader, reader.read(), true);
  if (found.length > 0) throw new Error(found.map(({ message }) => message).join("; "));
  return next;
}

/** Returns a function that tells whether the room has changed since this call. */
export function watch({ classes, origin, host, roots }) {
  const writer = new Writer(classes, origin, host);
  writer.write(roots);
  const scan = (baseline) => scanObjects(baseline, writer);
  const baseline = new Baseline(scan);
  return () => !baseline.matches(scan);
}
