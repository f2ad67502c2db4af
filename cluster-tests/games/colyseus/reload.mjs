// `pm2 reload` of a game while people play: `node reload.mjs [rounds]`.
// Players write to the presence without a pause. Whatever they were told is written must be there at the end.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { exitOnSignals, freePort, newFolder } from "../../rig/launch.mjs";
import { Pm2 } from "../../rig/pm2.mjs";
import { finish, step, until, within } from "../../rig/steps.mjs";
import { Client, fragile, heard } from "./players.mjs";

const rounds = Number(process.argv[2] ?? 1);
exitOnSignals();

/** Returns all that the cluster has of what players have written. A process that PM2 has just started is not listening yet. */
async function readWritten(port) {
  const client = new Client(`ws://127.0.0.1:${port}`);
  const room = await until(() => client.create("ledger").catch(() => undefined));
  const all = heard(fragile(room), "all");
  room.send("read");
  return new Set(await all);
}

/** Somebody who plays on whichever process lets him in, and writes without a pause. */
class Player {
  constructor(name, ports) {
    this.told = [];
    this.isDone = false;
    this.over = this.play(name, ports);
  }

  async play(name, ports) {
    for (let visit = 0; !this.isDone; visit += 1) {
      const client = new Client(`ws://127.0.0.1:${ports[visit % ports.length]}`);
      const room = await within(3_000, client.joinOrCreate("ledger")).catch(() => undefined);
      if (room) await this.write(fragile(room), `${name}:${visit}`);
      else await sleep(20);
    }
  }

  async write(room, visit) {
    const gone = new Promise((resolve) => room.onLeave(resolve)).then(() => "gone");
    let told = () => {};
    room.onMessage("written", (id) => told(id));
    for (let count = 0; !this.isDone; count += 1) {
      const id = `${visit}:${count}`;
      const answer = new Promise((resolve) => (told = resolve));
      room.send("write", id);
      if ((await Promise.race([answer, gone])) === "gone") return;
      this.told.push(id);
    }
    await room.leave();
  }
}

for (const mode of ["fork", "cluster"]) {
  for (const count of [2, 3]) {
    const name = `${rounds} x pm2 reload of ${count} processes in ${mode} mode lose nothing that was acknowledged`;
    const check = async () => {
      const ports = await Promise.all(Array.from({ length: count }, () => freePort()));
      const pm2 = new Pm2({ QUORATE_RENDEZVOUS: newFolder() });
      const players = [];
      try {
        const args = [JSON.stringify({ cluster: {}, ports })];
        await pm2.start({ script: `${import.meta.dirname}/rooms/counter.mjs`, args, exec_mode: mode, instances: count });
        for (let number = 0; number < 4; number += 1) players.push(new Player(number, ports));
        const told = () => players.reduce((sum, player) => sum + player.told.length, 0);
        for (let round = 0; round < rounds; round += 1) {
          const before = told();
          await until(() => told() > before + 100);
          await pm2.reload();
        }
        const before = told();
        await until(() => told() > before + 100);
        players.forEach((player) => (player.isDone = true));
        await Promise.all(players.map((player) => player.over));
        const written = await readWritten(ports[0]);
        const lost = players.flatMap((player) => player.told).filter((id) => !written.has(id));
        assert.equal(lost.length, 0, `${lost.length} of ${told()} are lost, such as ${lost[0]}`);
        return `${told()} writes`;
      } finally {
        players.forEach((player) => (player.isDone = true));
        await pm2.stop();
      }
    };
    await step(name, check, 60_000 + rounds * 30_000);
  }
}
finish();
