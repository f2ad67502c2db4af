// `pm2 reload` of a game while people play: `node reload.mjs [rounds]`.
// Owns: PM2 with a home of its own, players who write without a pause, and the count of what they were told is written. Does not
// own: the game (`reload-game.mjs`). Invariant: PM2 and its processes end with the test.
import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { Client } from "@colyseus/sdk";
import { finish, step, until, within } from "../../rig/steps.mjs";
import { fragile, heard } from "./processes.mjs";
import { freePort } from "../../rig/launch.mjs";

const rounds = Number(process.argv[2] ?? 1);
const file = (name) => fileURLToPath(new URL(name, import.meta.url));

const PM2 = file("node_modules/pm2/bin/pm2");

/** A game under PM2. */
class Game {
  constructor(mode, ports) {
    this.folder = mkdtempSync(join(tmpdir(), "quorate-pm2-"));
    this.ports = ports;
    this.env = { ...process.env, PM2_HOME: join(this.folder, "pm2"), QUORATE_RENDEZVOUS: join(this.folder, "meeting") };
    const env = { PORTS: ports.join(), QUORATE_RENDEZVOUS: this.env.QUORATE_RENDEZVOUS };
    const app = { name: "game", script: file("reload-game.mjs"), exec_mode: mode, instances: ports.length, env };
    writeFileSync(join(this.folder, "game.json"), JSON.stringify({ apps: [app] }));
    // A test that takes too long ends without `end`.
    this.killAtExit = () => execFileSync(process.execPath, [PM2, "kill"], { env: this.env, stdio: "ignore" });
    process.once("exit", this.killAtExit);
  }

  async pm2(...words) {
    const { stdout } = await promisify(execFile)(process.execPath, [PM2, ...words], { env: this.env, maxBuffer: 2 ** 24 });
    return stdout;
  }

  start() {
    return this.pm2("start", join(this.folder, "game.json"));
  }

  /** All that the cluster holds of what players have written. A process that PM2 has just started is not listening yet. */
  async written() {
    const client = new Client(`ws://127.0.0.1:${this.ports[0]}`);
    const room = await until(() => client.create("ledger").catch(() => undefined));
    const all = heard(fragile(room), "all");
    room.send("read");
    return new Set(await all);
  }

  async end() {
    await this.pm2("kill");
    process.off("exit", this.killAtExit);
    rmSync(this.folder, { recursive: true, force: true });
  }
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
      else await new Promise((resolve) => setTimeout(resolve, 20));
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
      const game = new Game(mode, await Promise.all(Array.from({ length: count }, freePort)));
      const players = [];
      try {
        await game.start();
        for (let number = 0; number < 4; number += 1) players.push(new Player(number, game.ports));
        const told = () => players.reduce((sum, player) => sum + player.told.length, 0);
        for (let round = 0; round < rounds; round += 1) {
          const before = told();
          await until(() => told() > before + 100);
          await game.pm2("reload", "game");
        }
        const before = told();
        await until(() => told() > before + 100);
        players.forEach((player) => (player.isDone = true));
        await Promise.all(players.map((player) => player.over));
        const written = await game.written();
        const lost = players.flatMap((player) => player.told).filter((id) => !written.has(id));
        assert.equal(lost.length, 0, `${lost.length} of ${told()} are lost, such as ${lost[0]}`);
        return `${told()} writes`;
      } finally {
        players.forEach((player) => (player.isDone = true));
        await game.end();
      }
    };
    await step(name, check, 60_000 + rounds * 30_000);
  }
}
finish();
