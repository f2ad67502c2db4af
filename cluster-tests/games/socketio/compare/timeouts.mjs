// Lets a play decide when its timeouts are due, so that no outcome depends on the speed of the machine.
//
// Each play uses a duration of its own, of more than 20 days. Timers of that duration are noted, and run on demand.

const FIRST_DURATION_MS = 2_000_000_000;

/** The pending timers of each duration, with their callbacks. @type {Map<number, Map<NodeJS.Timeout, () => void>>} */
const pending = new Map();
const { setTimeout: set, clearTimeout: clear } = globalThis;
let count = 0;

globalThis.setTimeout = (callback, durationMs, ...args) => {
  const timer = set(callback, durationMs, ...args);
  pending.get(durationMs)?.set(timer, () => callback(...args));
  return timer;
};
globalThis.clearTimeout = (timer) => {
  for (const timers of pending.values()) timers.delete(timer);
  clear(timer);
};

export class Timeouts {
  durationMs = FIRST_DURATION_MS + count++;

  constructor() {
    pending.set(this.durationMs, new Map());
  }

  expire() {
    for (const [timer, callback] of pending.get(this.durationMs)) {
      clearTimeout(timer);
      callback();
    }
  }

  close() {
    this.expire();
    pending.delete(this.durationMs);
  }
}
