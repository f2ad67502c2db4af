// A PM2 with its own home and daemon, which ends with the test.
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { newFolder, run } from "./launch.mjs";

const PROGRAM = createRequire(import.meta.url).resolve("pm2/bin/pm2");

export class Pm2 {
  #home = newFolder();
  #env;
  #killAtExit = () => execFileSync(process.execPath, [PROGRAM, "kill"], { env: this.#env, stdio: "ignore" });

  /** @param {Record<string, string | number>} [env] is added to the variables of its processes */
  constructor(env) {
    const quiet = { PM2_DISCRETE_MODE: "true", PM2_DISABLE_VERSION_CHECK: "true" };
    this.#env = { ...process.env, ...quiet, PM2_HOME: this.#home, ...env };
    // The launcher's own listener removes the home.
    process.prependOnceListener("exit", this.#killAtExit);
  }

  /** @param {...string} words */
  run(...words) {
    return run([process.execPath, PROGRAM, ...words], { env: this.#env });
  }

  /** Starts an application with the name `game`. @param {object} app its entry in an ecosystem file */
  start(app) {
    const file = join(this.#home, "game.json");
    writeFileSync(file, JSON.stringify({ apps: [{ name: "game", ...app }] }));
    return this.run("start", file);
  }

  reload() {
    return this.run("reload", "game");
  }

  async stop() {
    await this.run("kill");
    process.off("exit", this.#killAtExit);
  }
}
