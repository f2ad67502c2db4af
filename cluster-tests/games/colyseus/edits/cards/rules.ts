// The functions and the shared emitter of the card game.
import { EventEmitter } from "node:events";

export const HOUR = 3_600_000;

export const casino = new EventEmitter();

export const single = (worth: number) => worth;
export const double = (worth: number) => worth * 2;

export function makeTally(start: number) {
  let total = start;
  return {
    add: (amount: number) => (total += amount),
    read: () => total,
  };
}
