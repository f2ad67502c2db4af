// The metrics of a game's process.
import assert from "node:assert/strict";
import { test } from "node:test";
import { collectDefaultMetrics, register } from "prom-client";
import { ClusterDriver, ClusterPresence } from "quorate";

function start(t, options) {
  const presence = new ClusterPresence({ alone: true, ...options });
  const driver = new ClusterDriver(presence);
  t.after(() => Promise.all([driver.shutdown(), presence.shutdown()]));
  return [presence, driver];
}

test("a page with the defaults of prom-client defines no name twice", async (t) => {
  const [presence] = start(t);
  collectDefaultMetrics();
  const page = (await register.metrics()) + (await presence.ports.metrics());
  const names = [...page.matchAll(/^# TYPE (\S+)/gm)].map(([, name]) => name);
  assert.ok(names.includes("process_resident_memory_bytes") && names.includes("quorate_ready"), page);
  assert.deepEqual(names, [...new Set(names)]);
});

test("rooms and players are counted by type, also under a key prefix", async (t) => {
  const [presence, driver] = start(t, { keyPrefix: "game:" });
  const counts = async () => (await presence.ports.metrics()).match(/^quorate_(rooms|players)\b.*/gm);
  assert.equal(await counts(), null);
  for (const [roomId, name, clients] of [
    ["a", "duel", 2],
    ["b", "duel", 1],
    ["c", 'the "lobby"', 40],
  ])
    await driver.persist({ roomId, name, clients, maxClients: 50, processId: "p" }, true);
  assert.deepEqual(await counts(), [
    'quorate_rooms{type="duel"} 2',
    'quorate_rooms{type="the \\"lobby\\""} 1',
    'quorate_players{type="duel"} 3',
    'quorate_players{type="the \\"lobby\\""} 40',
  ]);
});
