// Fills a room with many similar objects, and makes a few of them differ in each way that a save could overlook.
"use strict";

const NUMBERS = [0, -0, 1, -1, 63, 64, -65, 8_191, 8_192, 2 ** 31 - 1, -(2 ** 31), 2 ** 31, 0.1, NaN, -Infinity];
const OTHERS = [undefined, null, true, "", "é", "€", "x".repeat(200), -5n, Symbol.for("day")];

/**
 * Returns the changes from which a test picks.
 *
 * @param {import("./odd-data.cjs").OddData} odd
 * @param {any} room one with `crowd`, `state.seats` and `newUnit`
 */
function changesOf(odd, room, { Card, Seat }) {
  const { crowd, state } = room;
  const number = () => odd.oneOf(NUMBERS);
  const times = (most, make) => Array.from({ length: odd.below(most) }, make);
  const newCard = () => Object.assign(new Card(), { id: odd.below(99), rank: number(), speed: number() });
  const newSeat = () => Object.assign(new Seat(), { score: number(), speed: number() });
  const seat = () => odd.oneOf([...state.seats.values()]) ?? newSeat();
  const anyOne = () => odd.oneOf([seat(), odd.oneOf(crowd), odd.oneOf(seat().hand ?? crowd)]) ?? {};
  const value = () => odd.oneOf([number(), odd.oneOf(OTHERS), anyOne(), crowd[0], room.clock, room.clients[0], []]);
  const key = () => odd.oneOf(["speed", "speed", "mark", "3"]);
  const define = (field) => Reflect.defineProperty(anyOne(), key(), { configurable: true, ...field });
  const makers = [newCard, () => ({ speed: number() }), () => room.newUnit(), () => Object.create(null)];
  return [
    () => times(80, () => state.seats.set(`s${odd.below(200)}`, newSeat())),
    () => times(80, () => state.seats.delete(`s${odd.below(200)}`)),
    () => crowd.push(...times(80, odd.oneOf(makers))),
    () => crowd.splice(odd.below(crowd.length), odd.below(100)),
    () => crowd.splice(odd.below(crowd.length), 0, anyOne()),
    () => crowd.reverse(),
    () => (seat().hand = times(10, newCard)),
    () => times(20, () => (seat().hand = times(2, newCard))),
    () => Reflect.defineProperty(seat().hand ?? {}, "mark", { value: value(), enumerable: odd.below(2) === 0 }),
    () => crowd.push(...times(20, () => [newCard(), newSeat()]).flat()),
    () => (seat().score = odd.oneOf([number(), undefined])),
    () => Reflect.set(anyOne(), key(), value()),
    () => times(30, () => Reflect.set(anyOne(), "speed", value())),
    () => Reflect.deleteProperty(anyOne(), key()),
    () => define({ value: value(), writable: true, enumerable: false }),
    () => define({ value: value(), writable: false, enumerable: true }),
    () => define({ get: Math.random, enumerable: true }),
    () => Reflect.set(odd.oneOf(crowd.filter(({ assign }) => !assign)) ?? {}, Symbol.for("mark"), value()),
    () => Object.preventExtensions(odd.oneOf(crowd.filter(({ assign }) => !assign))),
    () => (room.chosen = anyOne()),
  ];
}

module.exports = { changesOf };
