// Which seats the joins of a crowd draw.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Crowds } from "../lib/matchmaking/crowds.cjs";

const joinOf = (conditions, more) => ({ search: { words: [conditions] }, refused: ["full"], ...more });

test("a refused join draws among half as many seats as joins look for its kind of room", async () => {
  const crowds = new Crowds();
  const { promise, resolve } = Promise.withResolvers();
  const looks = Array.from({ length: 8 }, () => crowds.during(joinOf("a"), () => promise));
  const drawn = (join) => {
    const places = Array.from({ length: 1_000 }, () => crowds.placeOf(join));
    return [...new Set(places.map(({ ahead, seats }) => `${ahead} of ${seats}`))].sort().join();
  };
  assert.equal(drawn(joinOf("a", { seatsOfRefusal: 2, listedSeats: 4 })), "0 of 2,1 of 2,2 of 2,3 of 2");
  assert.equal(drawn(joinOf("a", { listedSeats: 4 })), "0 of 4,1 of 4,2 of 4,3 of 4", "a refusal without a link");
  assert.equal(drawn(joinOf("a", { listedSeats: 4, refused: [] })), "0 of 0");
  assert.equal(drawn(joinOf("b", { listedSeats: 4 })), "0 of 4");
  resolve();
  await Promise.all(looks);
  assert.equal(drawn(joinOf("a", { listedSeats: 4 })), "0 of 4");
});
