// The processes of one row, with a supervisor that restarts them at once.
import { execFile, fork } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { appendFileSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Listeners } from "../twin/listeners.mjs";

export const GAME = join(import.meta.dirname, "game.mjs");
const COMMAND = join(import.meta.dirname, "../node_modules/quorate/bin/quorate.cjs");

export class Site {
  listeners = new Listeners();
  log = "";
  /** How many processes have ended. */
  ends = 0;
  #folder = mkdtempSync(join(tmpdir(), "faulty-"));
  #begunAt = performance.now();
  #isClosed = false;
  #isContainer;
  #env;
  #logFile;

  /** A container gets a new disk at each start, so that only its store remains. */
  constructor({ name, processes, isContainer, options = {} }, udpPort) {
    this.#isContainer = isContainer;
    this.#logFile = join(process.env.FAULTY_ROOMS_LOGS, `${name.replaceAll(/\W+/g, "-")}.log`);
    rmSync(this.#logFile, { force: true });
    const store = join(this.#folder, "store");
    mkdirSync(store);
    this.#env = {
      ...process.env,
      NODE_ENV: "production",
      NODE_OPTIONS: "--max-old-space-size=256",
      OPTIONS: JSON.stringify(options),
      ...(isContainer && {
        QUORATE_URL: `quorate://${randomBytes(32).toString("hex")}@127.0.0.1:${udpPort}/faulty-rooms`,
        QUORATE_STORE: `file://${store}`,
      }),
    };
    this.machines = Array.from({ length: processes }, () => ({ ports: {} }));
    for (const machine of this.machines) this.#start(machine);
  }

  #start(machine) {
    const disk = join(this.#folder, `disk-${this.#isContainer ? this.ends : 0}`);
    mkdirSync(disk, { recursive: true });
    Object.assign(this.#env, { TMPDIR: disk, QUORATE_RENDEZVOUS: join(disk, "meeting") });
    const child = (machine.child = fork(GAME, { env: this.#env, silent: true }));
    for (const output of [child.stdout, child.stderr]) output.on("data", (text) => this.note(`[${child.pid}] ${text}`));
    child.on("message", ({ port }) => (machine.ports.game = port));
    child.on("exit", (code, signal) => {
      this.note(`[${child.pid}] has ended with ${code ?? signal}\n`);
      machine.ports = {};
      if (this.#isClosed) return;
      this.ends++;
      if (this.#isContainer) rmSync(disk, { recursive: true });
      this.#start(machine);
    });
  }

  note(text) {
    const line = `${((performance.now() - this.#begunAt) / 1000).toFixed(1)} ${text}`;
    this.log += line;
    appendFileSync(this.#logFile, line);
  }

  get isListening() {
    return this.machines.every(({ ports }) => ports.game);
  }

  /** Runs a command of `quorate` beside the game. */
  command(words, env = {}) {
    return new Promise((resolve) =>
      execFile(process.execPath, [COMMAND, ...words], { env: { ...this.#env, ...env } }, (error, output, errors) =>
        resolve({ code: error?.code ?? 0, text: output + errors }),
      ),
    );
  }

  /** Returns a path that `close` removes. */
  file(name) {
    return join(this.#folder, name);
  }

  async close() {
    this.#isClosed = true;
    this.listeners.close();
    await Promise.all(this.machines.map(({ child }) => child.kill("SIGKILL") && once(child, "exit")));
    rmSync(this.#folder, { recursive: true, force: true });
  }
}
