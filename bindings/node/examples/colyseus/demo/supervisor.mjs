// Runs the game's processes as three machines of a test fleet, and carries out what the page's buttons ask for.
// It only starts processes, signals them and drops their packets. The processes move the rooms by themselves.
import { writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { Fleet } from "quorate/testing";

const GAME = fileURLToPath(new URL("../coins.mjs", import.meta.url));
/** How long a fault stays after its rooms have moved, so that there is time to see it. */
const LINGER_MS = 2_000;

/** @typedef {"starting" | "running" | "draining" | "killed" | "cut"} Phase */
/** @typedef {{ name: string, phase: Phase, release: number, pid?: number }} ProcessView */

export class Supervisor {
  release = 1;
  /** What is happening, as a sentence for the page. */
  story = "Press a button, and keep playing.";
  /** By the number of the machine. @type {ProcessView[]} */
  processes;

  /** @param {string} addon @param {string} releaseFile @param {import("./bots.mjs").Bots} bots */
  static async start(addon, releaseFile, bots) {
    writeFileSync(releaseFile, "1");
    // In this example, `quorate` is a symlink into the repository. `--preserve-symlinks` makes it load the example's
    // copy of Colyseus.
    const command = [process.execPath, "--preserve-symlinks", GAME, "game-{machine}", "{port}", releaseFile];
    const env = { NAPI_RS_NATIVE_LIBRARY_PATH: addon };
    const fleet = await Fleet.start(command, { machines: 3, env, verbose: Boolean(process.env.VERBOSE) });
    const supervisor = new Supervisor(fleet, releaseFile, bots);
    await Promise.all(fleet.ports.map((_, machine) => supervisor.#waitUntilReady(machine)));
    return supervisor;
  }

  /** @param {Fleet} fleet @param {string} releaseFile @param {import("./bots.mjs").Bots} bots */
  constructor(fleet, releaseFile, bots) {
    this.fleet = fleet;
    this.releaseFile = releaseFile;
    this.bots = bots;
    this.processes = fleet.ports.map((_, machine) => ({ name: `game-${machine}`, phase: "starting", release: 1 }));
  }

  /** Replaces each process in turn with one of the next release. */
  async deploy() {
    writeFileSync(this.releaseFile, String(++this.release));
    for (const [machine, game] of this.processes.entries()) {
      game.phase = "draining";
      this.#tell(`Deploying v${this.release}: ${game.name} hands its rooms over and restarts.`);
      await this.fleet.stop(machine);
      await this.#restart(machine);
      await this.fleet.settle();
    }
    this.#tell(`Every process now runs v${this.release}.`);
  }

  /** @param {number} machine */
  async kill(machine) {
    const game = this.processes[machine];
    await this.fleet.kill(machine);
    game.phase = "killed";
    this.#tell(`${game.name} is killed. The others wait two seconds, then restore its rooms.`);
    await this.#waitUntilEmpty(game);
    this.#tell(`The rooms of ${game.name} play on elsewhere while it restarts.`);
    await this.#restart(machine);
    await this.fleet.settle();
    this.#tell(`${game.name} has restarted, and can take rooms again.`);
  }

  /** Cuts a process off from the others until they have taken its rooms. @param {number} machine */
  async cut(machine) {
    const game = this.processes[machine];
    await this.fleet.isolate(machine);
    game.phase = "cut";
    this.#tell(`${game.name} is cut off. The others wait two seconds, then take its rooms.`);
    await this.#waitUntilEmpty(game);
    await this.fleet.heal();
    await this.fleet.settle();
    game.phase = "running";
    this.#tell(`The network is repaired, and ${game.name} has rejoined.`);
  }

  /** @param {ProcessView} game */
  async #waitUntilEmpty({ name }) {
    await this.fleet.until(() => this.bots.rooms().every(({ field }) => field.process !== name));
    await sleep(LINGER_MS);
  }

  /** @param {number} machine */
  async #restart(machine) {
    Object.assign(this.processes[machine], { phase: "starting", release: this.release, pid: undefined });
    await this.fleet.restart(machine);
    await this.#waitUntilReady(machine);
  }

  /** @param {number} machine */
  async #waitUntilReady(machine) {
    const about = await this.fleet.until(async () => (await fetch(this.fleet.url(machine, "/about"))).json());
    const game = Object.assign(this.processes[machine], about, { phase: "running" });
    console.log(`${game.name} is ready: v${game.release}, pid ${game.pid}`);
  }

  /** @param {string} story */
  #tell(story) {
    this.story = story;
    console.log(story);
  }
}
