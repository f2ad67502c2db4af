// Stock clients of server.mjs. Each plays in a room of its own, whose count shows the moves that a restore has undone.
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "@colyseus/sdk";
import { Program } from "../../rig/launch.mjs";
import { until, within } from "../../rig/steps.mjs";
import { ADDRESS, fail } from "../platform/processes.mjs";
import { ask, stay } from "../players.mjs";

const MATCHES = 3;
export const MOVE_INTERVAL_MS = 100;
const JOIN_TIMEOUT_MS = 30_000;

export class Matches {
  /** The last answer in each match. @type {{ at: number, count: number, release: number, host: string }[]} */
  answers = [];
  /** The worst of any match: the time between two answers, and the moves undone. */
  figures = { pauseMs: 0, undone: 0 };
  #players = [];
  #client = new Client(ADDRESS);

  /** Runs the recipe's command. @param {import("../platform/container.mjs").Container} container */
  launch({ platform, release }, options) {
    const env = { ...options.env, NODE_ENV: "production", RELEASE: release.number, FLAW: release.flaw };
    return new Program(platform.command.split(" "), { ...options, env });
  }

  async join() {
    for (let index = 0; index < MATCHES; index++) {
      const room = await this.#client.create("counter");
      this.#players.push(stay(room, (answer) => this.#note(index, { ...answer, at: performance.now() })));
      setInterval(() => room.send("add"), MOVE_INTERVAL_MS);
      await until(() => this.answers[index]);
      if (index === MATCHES - 1) await sleep(room.reconnection.minUptime);
    }
  }

  #note(index, answer) {
    const { figures } = this;
    const last = this.answers[index] ?? { at: answer.at, count: 0 };
    figures.pauseMs = Math.max(figures.pauseMs, answer.at - last.at);
    figures.undone = Math.max(figures.undone, last.count + 1 - answer.count);
    this.answers[index] = answer;
  }

  /** Waits until each match gets a new answer from this release, or one has ended. @param {number} number */
  playIn(number) {
    const now = performance.now();
    const hasEnded = () => this.#players.some(({ isLost }) => isLost);
    return until(() => hasEnded() || this.answers.every(({ at, release }) => at > now && release === number));
  }

  /** Sends a message to a new room, and returns its answer. @param {"fill" | "weigh"} type @param {number} megabytes */
  async ask(type, megabytes) {
    const room = await this.#client.create("counter");
    return ask(room, type, type, megabytes).finally(() => room.leave());
  }

  /** Lets a new player join, move and leave. */
  visit() {
    const visit = async () => {
      const room = await this.#client.create("counter");
      await ask(room);
      await room.leave();
    };
    return within(JOIN_TIMEOUT_MS, visit()).catch((error) => fail(`a new player: ${error.code} ${error.message}`));
  }
}
