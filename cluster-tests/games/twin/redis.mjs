// A redis-server for one run. Each machine reaches it through its own relay, which a cut makes hold all bytes.
// That is what TCP does in a cut that ends before its own timeouts.
import { spawn } from "node:child_process";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pipeline, Transform } from "node:stream";
import { expect } from "./waiting.mjs";

export class Redis {
  #folder = mkdtempSync(join(tmpdir(), "twin-"));
  #path = join(this.#folder, "redis.sock");
  #server = spawn("redis-server", ["--port", "0", "--unixsocket", this.#path], { cwd: this.#folder, stdio: "ignore" });
  /** For each machine that has been cut off, the end of its cut. */
  #cuts = new Map();

  constructor() {
    process.once("exit", this.close);
  }

  /** Resolves to the URL at which the machine with this number reaches Redis. */
  async urlFor(number, listeners) {
    await expect("redis-server listens", () => existsSync(this.#path));
    const link = () =>
      new Transform({
        transform: async (bytes, _encoding, pass) => {
          await this.#cuts.get(number)?.promise;
          pass(null, bytes);
        },
      });
    const relay = (client) => pipeline(client, link(), connect(this.#path), link(), client, () => {});
    return `redis://127.0.0.1:${await listeners.open(relay)}`;
  }

  isolate(number) {
    this.#cuts.set(number, Promise.withResolvers());
  }

  heal() {
    for (const cut of this.#cuts.values()) cut.resolve();
  }

  close = () => {
    process.off("exit", this.close);
    this.#server.kill("SIGKILL");
    rmSync(this.#folder, { recursive: true, force: true });
  };
}
