// Starts the processes of the JavaScript tests: nodes, redis-server, scripts that answer calls, and any other program.
// Whatever is started here ends with this process at the latest, and the temporary folders are removed then.
import { spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";

/**
 * @typedef {object} Options
 * @property {Record<string, string | number | undefined>} [env] is added to the variables of this process
 * @property {boolean} [isBare] passes on only those variables of this process that find programs and the addon
 * @property {string | URL} [cwd]
 * @property {string[]} [enter] the words before a command that runs in a machine's namespaces
 * @property {(text: string) => void} [log] gets all that the program prints
 * @property {boolean} [showsErrors] passes its standard error on
 * @property {boolean} [isGroup] makes signals reach the processes that it starts too
 * @property {boolean} [hasInput] opens `child.stdin`
 * @property {boolean} [hasChannel] opens the channel of `ask`
 */

/** @type {Set<Program>} */
const running = new Set();
/** @type {string[]} */
const folders = [];
/** @type {string | undefined} */
let scratch;

/** Kills every program, and resolves when they have ended. */
export const killAll = () => Promise.all([...running].map((program) => program.kill()));

process.once("exit", () => {
  killAll();
  for (const path of folders) rmSync(path, { recursive: true, force: true, maxRetries: 5 });
});

const exit = () => process.exit(1);

/** Makes SIGINT and SIGTERM clean up too. That is not the default, because some tests are about those signals. */
export function exitOnSignals() {
  for (const signal of ["SIGINT", "SIGTERM"]) process.off(signal, exit).on(signal, exit);
}

/** Returns a new, empty temporary folder. */
export function newFolder() {
  folders.push(mkdtempSync(join(tmpdir(), "quorate-test-")));
  return folders.at(-1);
}

/** Returns the same temporary folder at each call. */
export const folder = () => (scratch ??= newFolder());

export async function freePort(host = "127.0.0.1") {
  const probe = createServer().listen(0, host);
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

export async function freeUdpPort() {
  const probe = createSocket("udp4").bind(0, "127.0.0.1");
  await once(probe, "listening");
  const { port } = probe.address();
  await once(probe.close(), "close");
  return port;
}

/** A process, with all that it has printed. */
export class Program {
  /** Its standard output and standard error. */
  output = "";
  stdout = "";
  stderr = "";
  isRunning = true;
  #isGroup;
  /** Resolves when its output has ended too, which a process that it has started can delay. */
  #closed;

  /** @param {(string | number)[]} command @param {Options} [options] */
  constructor(command, { env, isBare, cwd, enter, log, showsErrors, isGroup, hasInput, hasChannel } = {}) {
    const { PATH, NAPI_RS_NATIVE_LIBRARY_PATH, NODE_COMPILE_CACHE } = process.env;
    const inherited = isBare ? { PATH, NAPI_RS_NATIVE_LIBRARY_PATH, NODE_COMPILE_CACHE } : process.env;
    const directory = cwd instanceof URL ? fileURLToPath(cwd) : (cwd ?? process.cwd());
    // Entering a mount namespace resets the working directory.
    const [program, ...words] = [...(enter ? [...enter, "env", "-C", directory] : []), ...command].map(String);
    const stdio = [hasInput ? "pipe" : "ignore", "pipe", "pipe", ...(hasChannel ? ["ipc"] : [])];
    // Programs that share a temporary folder are on one machine. None may keep a state in the user's home.
    const XDG_STATE_HOME = env?.TMPDIR ?? folder();
    this.child = spawn(program, words, {
      cwd,
      env: { ...inherited, XDG_STATE_HOME, ...env },
      stdio,
      detached: isGroup,
    });
    this.pid = this.child.pid;
    this.name = command.join(" ");
    this.#isGroup = isGroup;
    running.add(this);
    for (const name of ["stdout", "stderr"]) {
      this.child[name].setEncoding("utf8").on("data", (text) => {
        this[name] += text;
        this.output += text;
        log?.(text);
        if (showsErrors && name === "stderr") process.stderr.write(text);
      });
    }
    /** The exit code, the name of the signal, or why it could not start. @type {Promise<number | string>} */
    this.ended = new Promise((resolve) => {
      const end = (how) => {
        this.isRunning = false;
        if (!isGroup) running.delete(this);
        resolve(how);
      };
      this.child.once("exit", (code, signal) => end(signal ?? code));
      this.child.on("error", (error) => this.pid ?? end(error.message));
    });
    this.#closed = new Promise((resolve) => this.child.once("close", resolve));
  }

  /** Like `ended`, but also waits for the last of its output. */
  get finished() {
    return this.#closed.then(() => this.ended);
  }

  /**
   * Waits until its output matches. If it ends first, the error has its `output` and how it has `ended`.
   *
   * @param {RegExp} pattern
   * @returns {Promise<RegExpMatchArray>}
   */
  says(pattern) {
    const streams = [this.child.stdout, this.child.stderr];
    return new Promise((resolve, reject) => {
      const look = () => {
        const match = this.output.match(pattern);
        if (!match) return;
        for (const stream of streams) stream.off("data", look);
        resolve(match);
      };
      for (const stream of streams) stream.on("data", look);
      look();
      this.finished.then((how) => reject(Object.assign(this.failure(how), { output: this.output, ended: how })));
    });
  }

  /** Returns the error for a program that has ended too early. @param {number | string} how */
  failure(how) {
    return new Error(`${this.name} has ended with ${how}:\n${this.output.slice(-20_000)}`);
  }

  /** Sends a signal, and returns `ended`. @param {NodeJS.Signals} [signal] */
  kill(signal = "SIGKILL") {
    this.child.ref();
    try {
      if (this.#isGroup) process.kill(-this.pid, signal);
      else this.child.kill(signal);
    } catch (error) {
      if (error.code !== "ESRCH") throw error;
    }
    if (signal === "SIGKILL") running.delete(this);
    return this.ended;
  }

  /** Sends a signal, and SIGKILL after the grace period. Returns `ended`. @param {NodeJS.Signals} [signal] */
  terminate(graceMs = 60_000, signal = "SIGTERM") {
    const timer = setTimeout(() => this.kill(), graceMs);
    return this.kill(signal).finally(() => clearTimeout(timer));
  }

  /** Lets this process end although the program still runs. */
  unref() {
    const { child } = this;
    for (const handle of [child, child.stdout, child.stderr, child.channel]) handle?.unref();
  }
}

/** A Node.js script that answers calls with `answer.mjs`. */
export class Script extends Program {
  #calls = new Map();
  #count = 0;
  #isReady = false;

  /**
   * @param {string | URL} file
   * @param {unknown} [settings] its one argument, as JSON
   * @param {Options & { node?: string[] }} [options] `node` is the command that runs the file
   */
  constructor(file, settings = {}, { node = [process.execPath], ...options } = {}) {
    const path = file instanceof URL ? fileURLToPath(file) : file;
    super([...node, path, JSON.stringify(settings)], { ...options, hasChannel: true });
    this.name = path;
    /** What the script has passed to `answer`. It rejects if the script ends before. @type {Promise<any>} */
    this.ready = new Promise((resolve, reject) => {
      // Colyseus and the monitor of PM2 send messages of their own.
      this.child.on("message", ({ greeting, call, value, error }) => {
        if (greeting) {
          this.#isReady = true;
          resolve(greeting);
        }
        const caller = this.#calls.get(call);
        this.#calls.delete(call);
        if (error) caller?.reject(Object.assign(new Error(error.message), { code: error.code }));
        else caller?.resolve(value);
      });
      this.finished.then((how) => reject(this.failure(how)));
    });
    this.ready.catch(() => {});
    this.ended.then((how) => this.#calls.forEach(({ reject }) => reject(this.failure(how))));
  }

  /** Calls a function of the script. It rejects if the script ends first. @param {string} name @param {...unknown} args */
  async ask(name, ...args) {
    if (!this.#isReady) await this.ready;
    if (!this.isRunning) throw this.failure(await this.ended);
    const call = ++this.#count;
    return new Promise((resolve, reject) => {
      this.#calls.set(call, { resolve, reject });
      this.child.send({ call, name, args }, (error) => error && reject(error));
    });
  }
}

/**
 * Runs a command to its end, and terminates it after `limitMs`. `code` is its exit code, or the name of a signal.
 *
 * @param {(string | number)[]} command
 * @param {Options & { limitMs?: number }} [options]
 */
export async function runToEnd(command, { limitMs = 600_000, ...options } = {}) {
  const program = new Program(command, options);
  const timer = setTimeout(() => program.terminate(5_000), limitMs);
  const code = await program.finished.finally(() => clearTimeout(timer));
  return Object.assign(program, { code });
}

/**
 * Like `runToEnd`, but returns only the output, and rejects unless the exit code is `code`.
 *
 * @param {(string | number)[]} command
 * @param {Options & { limitMs?: number, code?: number }} [options]
 */
export async function run(command, { code = 0, ...options } = {}) {
  const program = await runToEnd(command, options);
  if (program.code !== code) throw program.failure(program.code);
  return program.output;
}

/**
 * Starts a server in an empty folder, and waits until its output matches `ready`.
 *
 * @param {(string | number)[]} command
 * @param {RegExp} ready
 * @param {Options} [options]
 */
export async function startServer(command, ready, options) {
  const cwd = newFolder();
  const env = { XDG_STATE_HOME: options?.env?.TMPDIR ?? cwd, ...options?.env };
  const server = new Program(command, { cwd, ...options, env });
  return Object.assign(server, { match: await server.says(ready) });
}

/**
 * Starts `quorate WORDS` with its Redis and HTTP ports on free ports. `address` is that of its cluster port.
 *
 * @param {(string | number)[]} words
 * @param {Options} [options]
 */
export async function startNode(words, options) {
  const ready = /ready node=\S+ cluster=(\S+) resp=\S+:(\d+) http=(\S+)\n/;
  const ports = ["--resp", "127.0.0.1:0", "--http", "127.0.0.1:0"];
  const server = await startServer([process.env.QUORATE_BIN, ...words, ...ports], ready, options);
  const [, address, port, http] = server.match;
  return Object.assign(server, { address, port: Number(port), http });
}

/** Starts a redis-server without persistence. @param {(string | number)[]} [words] @param {number} [port] */
export async function startRedis(words = [], port = undefined) {
  port ??= await freePort();
  const program = process.env.QUORATE_REDIS_SERVER ?? "redis-server";
  const command = [program, "--port", port, "--bind", "127.0.0.1", "--save", "", ...words];
  return Object.assign(await startServer(command, /ready to accept/i), { port });
}
