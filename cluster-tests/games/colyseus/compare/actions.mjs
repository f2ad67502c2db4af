// Makes the call of one step of a plan, in the way that the installed line of Colyseus offers it.
// Invariant: the code is the same for Redis and for quorate.
import { matchMaker, Room } from "@colyseus/core";
import { OWN_CHANNELS } from "./differences.mjs";
import { survives } from "./values.mjs";

export const LINE = process.env.QUORATE_TEST_COLYSEUS.slice(0, 4);
const HAS_SAVING_ROWS = LINE < "0.17";
/** How long a remote call waits if no reply can come. */
const IN_VAIN_MS = 5;

/** What this process has done and seen in the current seed. */
export class Session {
  /** The step that one of the processes is playing. */
  step;
  /** The rooms that were created here, by their part of the plan. */
  rooms = new Map();
  /** Each subscription as `[presence, topic, callback]`. */
  subscriptions = [];
  /** The messages since the last step, as `[the step that has subscribed, message]`. */
  heard = [];
  /** The differences that an action has allowed for. */
  differences = new Set();

  constructor(plan) {
    this.plan = plan;
  }

  /** Defines the plan's type of room. Each room takes its settings from the step that creates it. */
  defineRooms() {
    const session = this;
    class PlannedRoom extends Room {
      async onCreate() {
        const { creates: planned } = session.step;
        session.rooms.set(planned, this);
        Object.assign(this, { autoDispose: false, roomId: planned.roomId, maxClients: planned.maxClients });
        this[HAS_SAVING_ROWS ? "seatReservationTime" : "seatReservationTimeout"] = 3_600;
        (this._listing ?? this.listing).createdAt = new Date(session.plan.steps.indexOf(session.step) * 1_000);
        if ("metadata" in planned) await this.setMetadata(planned.metadata);
        if (planned.isPrivate) await this.setPrivate(true);
      }

      echo(argument) {
        return [argument, session.step.args[2]];
      }
    }
    const { name, filterBy, sortBy } = this.plan.type;
    const handler = matchMaker.defineRoomType(name, PlannedRoom).filterBy(filterBy).enableRealtimeListing();
    if (sortBy) handler.sortBy(sortBy);
  }
}

/** The calls that need more than passing their arguments on. Each gets its target, the session, and the arguments. */
const ACTIONS = {
  presence: {
    async subscribe(presence, session, topic) {
      const index = session.plan.steps.indexOf(session.step);
      const callback = (message) => session.heard.push([index, message]);
      session.subscriptions.push([presence, topic, callback]);
      await presence.subscribe(topic, callback);
    },
    async unsubscribe(presence, session, topic, isForOne) {
      const at = session.subscriptions.findIndex(([owner, other]) => owner === presence && other === topic);
      const [[, , callback] = []] = isForOne && at >= 0 ? session.subscriptions.splice(at, 1) : [];
      if (!callback) session.subscriptions = session.subscriptions.filter(([a, b]) => a !== presence || b !== topic);
      await presence.unsubscribe(topic, callback);
    },
    async channels(presence, session, pattern) {
      const all = await presence.channels(pattern);
      const ofGame = all.filter((name) => !name.startsWith("colyseus:"));
      if (ofGame.length < all.length) session.differences.add(OWN_CHANNELS);
      // The ids of processes are random, and so is their order.
      return ofGame.map((name) => name.replace(/^p:[\w-]+$/, "p:process")).sort();
    },
    smembers: async (presence, _, key) => (await presence.smembers(key)).sort(),
    sinter: async (presence, _, ...keys) => (await presence.sinter(...keys)).sort(),
    hlen: (presence, _, key) => presence.hlen(key),
  },
  driver: {
    persist: (driver, _, row) => (HAS_SAVING_ROWS ? driver.createInstance(row).save() : driver.persist(row)),
    async update(driver, _, row, changes) {
      const room = HAS_SAVING_ROWS ? driver.createInstance(row) : row;
      return [await (HAS_SAVING_ROWS ? room.updateOne(changes) : driver.update(room, changes)), room];
    },
    async remove(driver, _, roomId) {
      return HAS_SAVING_ROWS ? (await driver.findOne({ roomId: roomId ?? null }))?.remove() : driver.remove(roomId);
    },
    query: (driver, _, ...args) => (LINE === "0.15" ? driver.find(args[0]) : driver.query(...args)),
    findOne(driver, _, conditions, sort) {
      if (LINE !== "0.15") return driver.findOne(conditions, sort);
      const found = driver.findOne(conditions);
      if (sort) found.sort?.(sort);
      return found;
    },
  },
  matchmaker: {
    async remoteRoomCall(_, __, roomId, argument, reply) {
      const isAnswered = survives(JSON.stringify, [argument, reply]) && (await matchMaker.driver.has(roomId));
      return matchMaker.remoteRoomCall(roomId, "echo", [argument], isAnswered ? undefined : IN_VAIN_MS);
    },
  },
  room: {
    async disconnect(room, session) {
      session.rooms.delete(session.step.room);
      await room.disconnect();
    },
  },
};

/** Makes the call of `session.step`, and returns its result. */
export async function act(session, { presence, driver }) {
  const { target, method, args, room } = session.step;
  const object = { presence, driver, matchmaker: matchMaker, room: session.rooms.get(room) }[target];
  if (!object) return "the room does not exist";
  const action = ACTIONS[target][method];
  return action ? action(object, session, ...args) : object[method](...args);
}
