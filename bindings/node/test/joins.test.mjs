// Tests joins that are in flight when a process shuts down, or has no cluster.
import assert from "node:assert/strict";
import { test } from "node:test";
import { guardJoins } from "../lib/colyseus/matchmaker/joins.cjs";

/** Returns a controller that fails with each of the messages, and then succeeds. */
const failing = (...messages) => ({
  async invokeMethod(method) {
    if (messages.length > 0) throw new Error(messages.shift());
    return method;
  },
});

test("a join runs again if the chosen process was shutting down", async () => {
  const controller = failing("room 'a' not created: shutting down");
  const pending = guardJoins(controller);
  const join = controller.invokeMethod("create");
  assert.equal(pending.size, 1);
  assert.equal(await join, "create");
  assert.equal(pending.size, 0);
});

test("a join waits for the end of an outage, and runs again if that has failed it", async () => {
  const controller = failing("CLUSTERDOWN no majority");
  // The outage begins after the first attempt has, and lasts for two looks.
  const looks = [false, true, true, true];
  guardJoins(controller, { isInOutage: () => looks.shift() ?? false });
  assert.equal(await controller.invokeMethod("join"), "join");
  assert.deepEqual(looks, []);
});

test("a refusal for overload reaches the player", async () => {
  const controller = failing("TRYAGAIN too many joins");
  guardJoins(controller);
  await assert.rejects(controller.invokeMethod("join"), /too many joins/);
});

test("any other error reaches the player", async () => {
  const controller = failing("banned");
  guardJoins(controller);
  await assert.rejects(controller.invokeMethod("create"), /banned/);
});
