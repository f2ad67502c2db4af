// Stops all game processes of a fleet with a store, and starts new ones with empty folders. No match may be lost.
// The store is a temporary folder, or a new prefix under QUORATE_TEST_STORE. The test runs in a private network.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtempSync } from "node:fs";
import { basename, join } from "node:path";
import { finish, step } from "../../rig/steps.mjs";
import { Fleet } from "./moving-fleet.mjs";

assert.ok(process.env.QUORATE_TEST_NETWORK, "fixed ports need a private network: use compat colyseus");

/** @param {Fleet} fleet @param {number} count */
async function recreate(fleet, count) {
  const folder = mkdtempSync(join(fleet.folder, "store-"));
  const bucket = process.env.QUORATE_TEST_STORE;
  const store = bucket ? `${bucket}/${basename(folder)}` : `file://${folder}`;
  const secret = randomBytes(32).toString("hex");
  /** @param {number} generation */
  const startPods = (generation) => {
    const addresses = Array.from({ length: count }, (_, pod) => `127.0.${generation}.${pod + 1}`);
    const url = `quorate://${secret}@${addresses.join(",")}?store=${store}`;
    const pods = addresses.map((ip) => {
      const env = { QUORATE_RENDEZVOUS: join(fleet.folder, ip) };
      return fleet.add({ cluster: { url, listen: `${ip}:7370`, host: `pod-${ip}` } }, { env });
    });
    return Promise.all(pods);
  };
  const address = await fleet.balancer.listen();
  const old = await startPods(1);
  const players = [];
  for (let match = 0; match < 2 * count; match++) {
    const player = await fleet.enter(address, "create", "game", { name: `player-${match}` });
    await player.hears();
    players.push(player);
  }
  await Promise.all(players.map((player) => player.mature()));
  await Promise.all(old.map((side) => side.kill("SIGTERM")));
  await startPods(2);
  for (const player of players) {
    await player.comesBack();
    assert.equal((await player.agrees()).state.players[player.room.sessionId].moves, 1);
  }
  assert.doesNotMatch(fleet.output, /writes may be lost/);
  return `${players.length} matches`;
}

for (const count of [1, 12]) {
  const fleet = new Fleet();
  await step(`the matches of ${count} pods outlive their disks`, () => recreate(fleet, count), 120_000);
  await fleet.close();
}
finish();
