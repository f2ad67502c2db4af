// Plays pairs of releases across one deploy, and judges each. One old and one new process have a room type for each pair.
// Invariant: the right answers come from a third process, which plays the same inputs on plain Colyseus.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { until, within } from "../../../rig/steps.mjs";
import { Fleet } from "../moving-fleet.mjs";
import { Client, fragile, watch } from "../players.mjs";
import { startGame } from "../processes.mjs";
import { buildRelease } from "./builds.mjs";

const PATIENCE_MS = 120_000;

/** Warnings that differ only in their digits are printed once, so the names of room types have none. */
const typeName = (index) => `game-${String(index).replace(/\d/g, (digit) => "abcdefghij"[digit])}`;

/** A room with one player. */
class Match {
  #reports = [];

  /** `sides` are the processes that may have the room. It begins in the first. */
  static async start(sides, address, type) {
    const { roomId } = await sides[0].ask("create", type);
    return new Match(sides, await new Client(address).joinById(roomId));
  }

  constructor(sides, room) {
    Object.assign(this, { sides, room: watch(room) });
    room.onMessage("report", (report) => this.#reports.push(report));
  }

  get hasMoved() {
    return this.room.returns > 0;
  }

  /**
   * Returns the room's report at the start and after each input. A room that has stayed may move later, for example when a timer has
   * run. No plain room has played such a mix of two releases, so the reports end there.
   */
  async play(inputs) {
    const { hasMoved } = this;
    const side = this.sides[hasMoved ? 1 : 0];
    const reports = [];
    for (const input of ["nothing", ...inputs]) {
      const [type, word] = input.split(" ");
      if (type === "hour") await side.ask("passHour", this.room.roomId).catch(() => {});
      else if (type !== "nothing") this.room.send(type, Number(word) || word);
      const report = await this.#report();
      if (this.hasMoved !== hasMoved) break;
      reports.push(report);
    }
    return reports;
  }

  async #report() {
    this.room.send("report");
    await until(() => this.#reports.length > 0 || this.room.left);
    if (this.room.left) throw new Error(`the room ended with the code ${this.room.left}`);
    return this.#reports.shift();
  }
}

/** Describes the first difference between two reports in the given keys. */
function difference(got, right, keys = Object.keys({ ...got, ...right })) {
  const key = keys.find((one) => !isDeepStrictEqual(got[one], right[one]));
  return key && `${key} is ${JSON.stringify(got[key])} instead of ${JSON.stringify(right[key])}`;
}

/** Returns the right reports from the move on, for a room that stays and for one that moves. */
async function rightReports(pair, plain, type, matches) {
  const [stayed, moved] = await Promise.all(
    ["old", "new"].map(async (release) => {
      const match = await Match.start([plain], plain.address, `${release}-${type}`);
      matches.push(match);
      await match.play(pair.inputs.before);
      return match.play(pair.inputs.after);
    }),
  );
  for (const report of moved) for (const edit of pair.edits) edit.correct?.(report);
  const sharedKeys = Object.keys(stayed[0]).filter((key) => key in moved[0]);
  const changed = difference(moved[0], stayed[0], sharedKeys);
  assert.ok(!changed, `${pair.name} changes the play before the move, and needs 'correct': ${changed}`);
  return { stayed, moved };
}

/** Waits for the end of a room's part in the deploy, plays the remaining inputs, and returns the verdict. */
async function judge(pair, type, match, right) {
  const [old] = match.sides;
  const warnings = new RegExp(`'${type}'.* cannot move: (.*)`, "g");
  // On a busy machine a step of a move can time out, and is tried again. Each warning is printed only once, so the real
  // cause may come before that of the timeout.
  const warning = () => [...old.output.matchAll(warnings)].findLast(([, cause]) => !cause.includes("in time"))?.[1];
  const hasStayed = async () => warning() && (await old.ask("isLocked", match.room.roomId).catch(() => false));
  await until(async () => match.hasMoved || match.room.left || (await hasStayed()));
  const outcome = match.hasMoved ? "moved" : "stayed";
  const reports = await match.play(pair.inputs.after);
  for (const [at, report] of reports.entries()) {
    const wrong = difference(report, right[outcome][at]);
    const when = at === 0 ? "at once" : `after input ${at} (${pair.inputs.after[at - 1]})`;
    if (wrong) return { verdict: "wrong", text: `it ${outcome}, and ${when} ${wrong}` };
  }
  return { verdict: outcome, text: warning() };
}

/** Returns the pairs, each with its `verdict` and a `text`. All have the same build. */
export async function deploy(pairs, folder) {
  const types = pairs.map((_, index) => typeName(index));
  const releases = {};
  const plainTypes = {};
  for (const release of ["old", "new"]) {
    const sources = Object.fromEntries(pairs.map((pair, at) => [types[at], pair.sources[release]]));
    releases[release] = await buildRelease(join(folder, release), pairs[0].build, sources);
    for (const type of types) plainTypes[`${release}-${type}`] = releases[release].place.types[type];
  }
  const matches = [];
  const fleet = new Fleet();
  const address = await fleet.balancer.listen();
  const plain = await startGame(
    { ...releases.new.place, types: plainTypes },
    { ...releases.new.options, limitMs: PATIENCE_MS },
  );
  const play = async () => {
    const old = await fleet.add(releases.old.place, releases.old.options);
    const sides = [old];
    const played = [];
    // One after the other, because each first room of a type indexes its code, and all at once could count as a stall.
    for (const [at, pair] of pairs.entries()) {
      const match = await Match.start(sides, address, types[at]);
      matches.push(match);
      played.push(match);
      await match.play(pair.inputs.before);
    }
    const [next, rights] = await Promise.all([
      fleet.add(releases.new.place, releases.new.options),
      Promise.all(pairs.map((pair, at) => rightReports(pair, plain, types[at], matches))),
    ]);
    sides.push(next);
    await fleet.whole();
    return { old, played, rights };
  };
  try {
    const { old, played, rights } = await within(2 * PATIENCE_MS, play());
    old.kill("SIGTERM");
    return await Promise.all(
      pairs.map(async (pair, at) => {
        const result = await within(PATIENCE_MS, judge(pair, types[at], played[at], rights[at])).catch((error) => {
          const lines = fleet.output.match(new RegExp(`.*'${types[at]}'.*`, "g")) ?? [];
          const place = played[at].hasMoved ? "after its move" : "in the old process";
          return { verdict: "wrong", text: [`${error.message}, ${place}`, ...lines].join("\n    ") };
        });
        return { ...pair, ...result };
      }),
    );
  } catch (error) {
    throw new Error(`${error.stack}\n${plain.output}${fleet.output}`, { cause: error });
  } finally {
    for (const match of matches) fragile(match.room);
    plain.kill();
    await fleet.close();
    writeFileSync(join(folder, "output.log"), fleet.output);
  }
}
