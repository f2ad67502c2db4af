// One of the two processes that play a plan on Redis or on quorate: `node side.mjs <place>`, where `place` is JSON.
// Invariant: after `settle`, nothing that a step has caused is still under way, so no later step races with it.
import { EventEmitter, once } from "node:events";
import { setImmediate } from "node:timers/promises";
import { LobbyRoom, matchMaker } from "@colyseus/core";
import Redis from "ioredis";
import { answer, readSettings } from "../../../rig/answer.mjs";
import { services } from "../services.mjs";
import { LINE, Session, act } from "./actions.mjs";
import { TIES, differenceFor } from "./differences.mjs";
import { describe, describeFailure, takeKeys } from "./outcome.mjs";
import { NAMESPACES, drawPlan } from "./plan.mjs";
import { Reference, labelOf } from "./reference.mjs";

const BARRIER = "barrier";
const place = readSettings();
/** The presence and the driver of each namespace, by its index. */
const opened = new Map();
const queries = new Set();
const barriers = new EventEmitter();
let session;
let lobby;
let processIds = [];
let uncaught = [];

// Colyseus waits for a random time before it repeats a join, and prints each error that it catches.
Math.random = () => 0;
console.error = console.warn = console.log = console.debug = () => {};
for (const event of ["unhandledRejection", "uncaughtException"])
  process.on(event, (error) => uncaught.push(describeFailure(error, processIds)));
matchMaker.setHealthChecksEnabled(false);

async function open(namespace) {
  if (opened.has(namespace)) return opened.get(namespace);
  const { presence, driver } = await services(place, NAMESPACES[namespace]);
  const reference = place.redis && new Reference(driver);
  // The queries of a lobby are the only calls that nothing awaits.
  const queryName = LINE === "0.15" ? "find" : "query";
  const query = driver[queryName].bind(driver);
  driver[queryName] = (...args) => {
    const rows = query(...args);
    const ended = rows.catch(() => {}).then(() => queries.delete(ended));
    queries.add(ended);
    return rows;
  };
  const heard = new Set();
  if (LINE >= "0.17") await driver.boot?.();
  await presence.subscribe(BARRIER, (name) => barriers.emit("heard", heard.add(name)));
  opened.set(namespace, { presence, driver, reference, heard });
  return opened.get(namespace);
}

async function useForMatchmaking({ presence, driver }) {
  if (matchMaker.presence === presence) return;
  await matchMaker.presence?.unsubscribe(`p:${matchMaker.processId}`);
  const chooseProcess = async () => processIds[session.step?.creates.host ?? place.index];
  await matchMaker.setup(presence, driver, undefined, chooseProcess);
  await matchMaker.accept();
}

/** Returns the labels of the rooms in a result, or of the room that an error names as full. */
function roomsIn(result) {
  if (!(result instanceof Error)) return [result?.room ?? result].flat().map(labelOf).filter(Boolean);
  const named = session.plan.steps.filter(({ creates }) => creates && typeof creates.roomId !== "object");
  const isFull = ({ roomId }) => result.message === `${String(roomId)} is already full.`;
  return named
    .map(({ creates }) => creates)
    .filter(isFull)
    .map(labelOf);
}

const answers = {
  meet: (ids) => void (processIds = ids),

  async begin(seed) {
    session = new Session(drawPlan(seed, LINE));
    const { namespaces, type } = session.plan;
    for (const namespace of namespaces) (await open(namespace)).heard.clear();
    await useForMatchmaking(opened.get(namespaces[0]));
    if (type) session.defineRooms();
    if (session.plan.lobbyOn === place.index) await matchMaker.handleCreateRoom("lobby", {});
  },

  /** Tells the process which step is next. It may have to create a room for it, or to answer a call. */
  expect: (index) => void (session.step = session.plan.steps[index]),

  /** Plays a step. On Redis, `wanted` has the rooms that quorate has given. */
  async play(index, wanted) {
    const step = (session.step = session.plan.steps[index]);
    const { reference, ...own } = opened.get(step.namespace);
    const rows = await reference?.begin(wanted);
    const [outcome, result] = await act(session, own).then(
      (value) => [describe(value, processIds), value],
      (error) => [describeFailure(error, processIds), error],
    );
    const noted = [...session.differences, ...(reference?.hasReordered ? [TIES] : [])];
    session.differences.clear();
    if (!reference) return { outcome, noted, rooms: step.target === "presence" ? [] : roomsIn(result) };
    reference.end();
    const { searches } = reference;
    const hasCreated = step.method !== "joinOrCreate" || !reference.hasFound;
    return { outcome, noted, allowed: differenceFor({ step, rows, searches, hasCreated, outcome, line: LINE }) };
  },

  /** Waits until the writes and messages of both processes have arrived. Returns what they have caused here. */
  async settle(name) {
    const inUse = session.plan.namespaces.map((namespace) => opened.get(namespace));
    // A driver answers a read after its earlier writes.
    await Promise.all(inUse.map(({ driver }) => driver.has("")));
    await setImmediate();
    const names = [0, 1].map((index) => inUse.map((_, at) => `${name} ${index} ${at}`));
    await Promise.all(inUse.map(({ presence }, at) => presence.publish(BARRIER, names[place.index][at])));
    while (!inUse.every(({ heard }) => names.flat().every((one) => heard.has(one)))) await once(barriers, "heard");
    await Promise.all(queries);
    await setImmediate();
    // Subscribers of different presences hear a message in no particular order.
    const heard = session.heard.splice(0).sort(([one], [other]) => one - other);
    const shown = lobby && new Set(lobby.rooms.map(({ roomId, metadata }) => ({ roomId, metadata })));
    const errors = uncaught.sort();
    uncaught = [];
    return describe({ heard, lobby: shown, uncaught: errors }, processIds);
  },

  /** Returns and removes all keys of the seed's databases. */
  async takeKeys() {
    const databases = new Set(session.plan.namespaces.map((namespace) => Number(NAMESPACES[namespace].db ?? 0)));
    const all = [];
    for (const database of databases) all.push([database, await takeKeys(client, database)]);
    return describe(new Map(all), processIds);
  },

  /** Ends the rooms and subscriptions of a seed, however it has ended. */
  async end() {
    const { plan, rooms, subscriptions } = session;
    await Promise.allSettled([lobby, ...rooms.values()].map(async (room) => room?.disconnect()));
    await Promise.allSettled(subscriptions.map(([presence, topic]) => presence.unsubscribe(topic)));
    await Promise.all(plan.namespaces.map((namespace) => opened.get(namespace)?.driver.has("")));
    await setImmediate();
    [lobby, uncaught] = [undefined, []];
  },

  exit: () => process.exit(0),
};

matchMaker.defineRoomType(
  "lobby",
  class extends LobbyRoom {
    onCreate(options) {
      lobby = Object.assign(this, { roomId: "the-lobby", autoDispose: false });
      (this._listing ?? this.listing).createdAt = new Date(1);
      return super.onCreate(options);
    }
  },
);
await useForMatchmaking(await open(0));
const client = new Redis(place.redis ?? opened.get(0).presence.ports.ioredis());

// No player connects to this process.
answer(answers, { host: "127.0.0.1", port: 0, processId: matchMaker.processId });
