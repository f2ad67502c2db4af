// The differences from Redis that the seeded comparison accepts, under their names in the manual.
// Invariant: the manual's table and this list have the same entries, or `checkManual` fails.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { survives } from "./values.mjs";

const HEADING = "## Unusual values";

/** `reference.mjs` accepts a result if RedisDriver gives it for some order of its hash. */
export const TIES = "Several rooms fit a search equally well.";
/** `actions.mjs` leaves these channels out of the result. */
export const OWN_CHANNELS = "`channels` matches a name that begins with `colyseus:`.";
export const SAME_ID = "Two rooms get the same id.";
export const MESSAGE_WITHOUT_JSON = "Up to Colyseus 0.17, a message has no JSON, as a function has none.";

const isObject = (value) => typeof value === "object" && value !== null && !Array.isArray(value);
const isOneWord = (value) =>
  typeof value !== "function" && value?.constructor !== Uint8Array && survives(String, value);
const fieldOf = (roomId) => (survives(String, roomId) ? String(roomId ?? "").toWellFormed() : undefined);

/** Returns the row or the new room that a step lists, if any. */
const listedBy = ({ creates, method, args }) => creates ?? (/^(persist|update)$/.test(method) ? args[0] : undefined);

/** Returns the ids that a step looks up or removes. */
function idsOf({ target, method, args: [first] }) {
  if (target === "presence") return [];
  if (method === "findByIds") return first;
  if (method === "findOne") return [first.roomId];
  return /^(has|remove|joinById)$/.test(method) ? [first] : [];
}

function usesBuiltIn({ conditions, sort }, row, line) {
  const [filtered, sorted] = [Object.keys(conditions), Object.keys(sort ?? {})];
  const { metadata } = row;
  const isMissing = (name) => !Object.hasOwn(row, name);
  if (sorted.some((name) => !survives(String, isMissing(name) ? metadata?.[name] : row[name]))) return true;
  if (line < "0.17") return Object.hasOwn(row, "__proto__") || [...filtered, ...sorted].some((name) => name in {});
  if (metadata === undefined || metadata === null) return false;
  const isInherited = (name) => name in Object(metadata) && !Object.hasOwn(metadata, name);
  const isOfText = (name) => !isObject(metadata) && Object.hasOwn(metadata, name);
  return sorted.filter(isMissing).some(isInherited) || [...filtered, ...sorted].filter(isMissing).some(isOfText);
}

/**
 * Whether each of the other differences applies to a step. `rows` are the listings before it by their fields, `searches`
 * are those that it has caused in RedisDriver, `hasCreated` says whether it has created a room, and `outcome` is its result.
 */
const CONDITIONS = {
  [SAME_ID]: ({ step, rows, hasCreated, line }) => {
    const room = listedBy(step);
    const earlier = room && rows.get(fieldOf(room.roomId));
    return Boolean(earlier) && (step.creates ? hasCreated && line < "0.18" : earlier.processId !== room.processId);
  },
  "A room's id is `0` or empty, or neither a string nor a finite number.": ({ step, hasCreated }) => {
    if (!listedBy(step) || (step.creates && !hasCreated)) return false;
    const { roomId } = listedBy(step);
    if (typeof roomId === "string" || Number.isFinite(roomId)) return !roomId;
    return !survives(JSON.stringify, roomId) || JSON.stringify(roomId) !== JSON.stringify(fieldOf(roomId));
  },
  "`join` or `joinOrCreate` finds a full room that the game has unlocked.": ({ step, outcome }) =>
    /^join(OrCreate)?$/.test(step.method) && outcome.includes(" is already full."),
  "A search asks for a `name` that is no string, or that JSON escapes.": ({ searches, line }) =>
    searches.some(({ isForOne, conditions: { name } }) => {
      const isPlain = typeof name === "string" && JSON.stringify(name) === `"${name}"`;
      return (isForOne || line >= "0.18") && name !== undefined && !isPlain;
    }),
  "A search meets a built-in property, such as `constructor`, or the `length` of metadata that is a string.": ({
    searches,
    rows,
    line,
  }) => searches.some((search) => [...rows.values()].some((row) => usesBuiltIn(search, row, line))),
  "An argument is a function, a plain `Uint8Array` or an object without a text; an id or a channel is an array; a key is `[]`.":
    ({ step, line }) => {
      const words = step.target === "presence" ? step.args.slice(0, step.method === "publish" ? 1 : Infinity) : [];
      const isOfChannel =
        /subscribe$|^publish$|^channels$/.test(step.method) || (line === "0.15" && step.method === "exists");
      const names = isOfChannel ? words.slice(0, 1) : idsOf(step);
      const lacksKey = words.length > 0 && words.flat().length === 0;
      return ![...words, ...names].every(isOneWord) || names.some(Array.isArray) || lacksKey;
    },
  [MESSAGE_WITHOUT_JSON]: ({ step: { method, args }, line }) => {
    const isMessage = line < "0.18" && method === "publish" && args[1] !== undefined;
    return isMessage && survives(JSON.stringify, args[1]) && JSON.stringify(args[1]) === undefined;
  },
};

export const DIFFERENCES = [TIES, ...Object.keys(CONDITIONS), OWN_CHANNELS];

/** Returns the difference that allows a step to have another result or effect than with Redis, if any. */
export const differenceFor = (facts) => Object.keys(CONDITIONS).find((name) => CONDITIONS[name](facts));

/** Throws unless the first column of the manual's table names exactly these differences. */
export function checkManual(path) {
  const section = readFileSync(path, "utf8").split(`${HEADING}\n`)[1]?.split(/^#/m)[0] ?? "";
  const rows = section.split("\n").filter((row) => row.startsWith("|"));
  const names = rows.slice(2).map((row) => row.split("|")[1].trim());
  assert.deepEqual(names, DIFFERENCES, `the table under "${HEADING}" in ${path} differs from differences.mjs`);
}
