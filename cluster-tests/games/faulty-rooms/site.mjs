// The processes of one row, with a supervisor that restarts them at once, or after the row's `delaysMs`.
import { randomBytes } from "node:crypto";
import { appendFileSync, mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { Balancer } from "../../rig/balancer.mjs";
import { newFolder, runToEnd, Script } from "../../rig/launch.mjs";

export const GAME = join(import.meta.dirname, "game.mjs");
const COMMAND = "node_modules/quorate/bin/quorate.cjs";

export class Site {
  balancer = new Balancer(() => this.machines);
  log = "";
  /** How many processes have ended. */
  ends = 0;
  #folder = newFolder();
  #begunAt = performance.now();
  #isClosed = false;
  #isContainer;
  #delaysMs;
  #env;
  #logFile;

  /** A container gets a new disk at each start, so that only its store remains. */
  constructor({ name, processes, isContainer, hasOwnDisks, delaysMs = [], options = {} }, udpPort) {
    this.#isContainer = isContainer;
    this.#delaysMs = delaysMs;
    this.#logFile = join(process.env.FAULTY_ROOMS_LOGS, `${name.replaceAll(/\W+/g, "-")}.log`);
    rmSync(this.#logFile, { force: true });
    const store = join(this.#folder, "store");
    mkdirSync(store);
    const addresses = Array.from({ length: processes }, (_, number) => `127.0.0.${number + 1}:${udpPort}`);
    const secret = randomBytes(32).toString("hex");
    // A node listens at the first seed that is an address of its machine.
    const urlFor = (own) => `quorate://${secret}@${[...new Set([own, ...addresses])]}/faulty-rooms`;
    this.#env = {
      NODE_ENV: "production",
      QUORATE_ONE_MACHINE: "true",
      NODE_OPTIONS: "--max-old-space-size=256",
      OPTIONS: JSON.stringify(options),
      ...(isContainer && { QUORATE_URL: urlFor(addresses[0]), QUORATE_STORE: `file://${store}` }),
    };
    this.machines = addresses.map((address, number) => ({
      disk: hasOwnDisks ? number : 0,
      env: hasOwnDisks ? { QUORATE_URL: urlFor(address) } : {},
    }));
    for (const machine of this.machines) this.#start(machine);
  }

  #start(machine) {
    const disk = join(this.#folder, `disk-${this.#isContainer ? this.ends : machine.disk}`);
    mkdirSync(disk, { recursive: true });
    Object.assign(this.#env, { TMPDIR: disk, QUORATE_RENDEZVOUS: join(disk, "meeting") });
    const log = (text) => this.note(`[${child.pid}] ${text}`);
    const child = (machine.child = new Script(GAME, {}, { env: { ...this.#env, ...machine.env }, log }));
    // A process may end before it listens.
    child.ready.then(({ port }) => child.isRunning && (machine.port = port)).catch(() => {});
    child.ended.then((how) => {
      log(`has ended with ${how}\n`);
      machine.port = undefined;
      if (this.#isClosed) return;
      this.ends++;
      if (this.#isContainer) rmSync(disk, { recursive: true });
      setTimeout(() => this.#isClosed || this.#start(machine), this.#delaysMs[this.ends - 1] ?? 0);
    });
  }

  note(text) {
    const line = `${((performance.now() - this.#begunAt) / 1000).toFixed(1)} ${text}`;
    this.log += line;
    appendFileSync(this.#logFile, line);
  }

  get isListening() {
    return this.machines.every(({ port }) => port);
  }

  /** Runs a command of `quorate` beside the game. */
  async command(words, env = {}) {
    const { code, stdout, stderr } = await runToEnd([process.execPath, COMMAND, ...words], {
      env: { ...this.#env, ...env },
    });
    return { code, text: stdout + stderr };
  }

  /** Returns a path that `close` removes. */
  file(name) {
    return join(this.#folder, name);
  }

  async close() {
    this.#isClosed = true;
    this.balancer.close();
    await Promise.all(this.machines.map(({ child }) => child.kill()));
    rmSync(this.#folder, { recursive: true, force: true });
  }
}
