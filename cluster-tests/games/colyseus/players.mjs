// The stock clients of the Colyseus tests: what they notice of their rooms, players who stay and talk, and visitors.
import assert from "node:assert/strict";
import { setTimeout as pause } from "node:timers/promises";
import { until, within } from "../../rig/steps.mjs";

// The players' library has had another name up to Colyseus 0.16.
export const { Client } = await import("@colyseus/sdk").catch(() => import("colyseus.js"));
// It tells the console about its reconnections, and of each connection that a killed process took along.
console.info = console.warn = () => {};

/** A stock client reconnects only once it has been in its room for 5 s. */
export const MIN_UPTIME_MS = 5_000;

/** Makes the end of a room's connection final, whatever state it is in. */
export function fragile(room) {
  if (room.reconnection) Object.assign(room.reconnection, { enabled: false, maxRetries: 0 });
  return room;
}

/** Makes a room ignore the messages that nothing listens to. */
export const quiet = (room) => (room.onMessage("*", () => {}), room);

/** Counts a room's `drops` and `returns`, and notes the code with which it was `left`. */
export function watch(room) {
  Object.assign(room, { drops: 0, returns: 0, watchedAt: performance.now() });
  room.onDrop?.(() => room.drops++);
  room.onReconnect?.(() => room.returns++);
  room.onLeave((code) => (room.left = code));
  return room;
}

/** Waits until a watched room would reconnect. That is a rule of the client, which tells nobody. */
export const mature = (room) => pause(Math.max(0, room.watchedAt + MIN_UPTIME_MS + 100 - performance.now()));

export const heard = (room, type) => new Promise((resolve) => room.onMessage(type, resolve));

export async function echo(room, text) {
  const answer = heard(room, "echo");
  room.send("echo", text);
  assert.equal(await answer, text);
}

/** A player in a room who says something, waits for the answer, and says the next. */
class Talker {
  constructor(room, pauseMs) {
    this.room = fragile(quiet(room));
    this.count = 0;
    this.longest = 0;
    this.left = null;
    this.since = performance.now();
    room.onLeave((code) => (this.left = code));
    room.onError((code, message) => (this.error = message ?? code));
    room.onMessage("echo", () => {
      this.longest = Math.max(this.longest, performance.now() - this.since);
      this.count++;
      if (!this.isDone) this.timer = setTimeout(() => this.say(), pauseMs);
    });
    this.say();
  }

  say() {
    this.since = performance.now();
    try {
      this.room.send("echo", this.count);
    } catch {
      // The connection is gone; `left` tells.
    }
  }

  /** What is counted and measured begins anew. */
  reset() {
    [this.count, this.longest] = [0, 0];
  }

  async end() {
    this.isDone = true;
    clearTimeout(this.timer);
    if (this.left === null) await within(2_000, this.room.leave()).catch(() => {});
  }
}

export const talk = (room, pauseMs = 20) => new Talker(room, pauseMs);

/** Players who enter by joinOrCreate, talk once and leave, through whichever of the processes they meet. */
export class Visitors {
  /** `sides` gives the processes that live; a failed visit is tried again so often, at another process. */
  constructor(sides, { modes = 4, retries = 5 } = {}) {
    Object.assign(this, { sides, modes, retries, visits: 0, again: 0, failed: [], longest: 0, turn: 0, isDone: false });
  }

  /** Begins so many loops at once. */
  begin(count) {
    this.loops = Array.from({ length: count }, () => this.loop());
    return this;
  }

  /** Waits for so many further visits, if any loop runs. */
  async makeVisits(count) {
    const goal = this.visits + count;
    await until(() => this.loops.length === 0 || this.visits > goal);
  }

  async loop() {
    while (!this.isDone) {
      await this.visit();
      await pause(10);
    }
  }

  async visit() {
    const begin = performance.now();
    const mode = `visit-${this.turn++ % this.modes}`;
    let reason;
    for (let attempt = 0; attempt <= this.retries; attempt++) {
      const sides = this.sides();
      const side = sides[this.turn++ % sides.length];
      try {
        const room = fragile(quiet(await within(10_000, side.client.joinOrCreate("game", { mode }))));
        const answer = new Promise((resolve, reject) => {
          room.onMessage("echo", resolve);
          room.onLeave((code) => reject(new Error(`left with ${code}`)));
        });
        room.send("echo", 1);
        await within(5_000, answer);
        await within(5_000, room.leave()).catch(() => {});
        this.visits++;
        this.longest = Math.max(this.longest, performance.now() - begin);
        return;
      } catch (error) {
        reason = String(error?.message ?? error);
        if (attempt < this.retries) this.again++;
        await pause(50 * 2 ** attempt);
      }
    }
    this.failed.push(reason);
  }

  async end() {
    this.isDone = true;
    await Promise.all(this.loops);
  }
}
