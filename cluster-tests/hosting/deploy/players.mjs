// Stock clients of deploy/game, and the checks on them. Players stay for the whole run. Visitors join, make one move and leave.
// Each move raises the count of its room and a total in the cluster, so a lost or repeated move or write shows in one of them.
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "@colyseus/sdk";
import { poll, within } from "../../rig/steps.mjs";
import { fail } from "../platform/processes.mjs";
import { ask, stay } from "../players.mjs";

const ROOM_SIZE = 4;
const MOVE_INTERVAL_MS = 1000;
const VISIT_INTERVAL_MS = 500;
const TIMEOUT_MS = 60_000;

export class Players {
  /** The players of each match. */
  matches = [];
  /** The totals that writes have returned. */
  totals = new Set();
  highest = 0;
  hasVisitors = true;
  isPlaying = false;
  figures = { moves: 0, visits: 0, reconnections: 0, longest: 0 };

  constructor(address) {
    this.client = new Client(address);
  }

  /** Rounds up to full rooms, so that no visitor enters one. */
  async join(count) {
    for (let index = 0; index < count || index % ROOM_SIZE > 0; index++) {
      if (index % ROOM_SIZE === 0) this.matches.push([]);
      const match = this.matches.at(-1);
      const room = await (match[0] ? this.client.joinById(match[0].room.roomId) : this.client.create("counter"));
      const player = stay(room, (answer) => player.onAnswer(answer));
      player.moves = 0;
      room.onReconnect(() => this.figures.reconnections++);
      match.push(player);
    }
  }

  /** Makes a move. Its write must return a new total, above all that were acknowledged before it. */
  async #move(send) {
    const [before, began] = [this.highest, performance.now()];
    const { total } = await within(TIMEOUT_MS, send());
    if (!(total > before) || this.totals.has(total)) throw new Error(`its write returned ${total} after ${before}`);
    this.totals.add(total);
    this.highest = Math.max(this.highest, total);
    this.figures.moves++;
    this.figures.longest = Math.max(this.figures.longest, performance.now() - began);
  }

  async #play(player) {
    // The last move begins after the step.
    for (let isLast = false; !isLast && !player.isLost; player.moves++) {
      await sleep(2 * MOVE_INTERVAL_MS * Math.random());
      isLast = !this.isPlaying;
      const send = () => new Promise((resolve) => ((player.onAnswer = resolve), player.room.send("add")));
      await this.#move(send).catch((error) => fail(`a move in ${player.room.roomId}: ${error.message}`));
    }
  }

  async #visit() {
    const room = await this.client.joinOrCreate("counter");
    await this.#move(() => ask(room));
    this.figures.visits++;
    await room.leave();
  }

  async #visitAll() {
    const visits = [];
    for (; this.isPlaying; await sleep(VISIT_INTERVAL_MS)) {
      if (!this.hasVisitors) continue;
      visits.push(
        within(TIMEOUT_MS, this.#visit()).catch((error) => fail(`a visitor: ${error.code} ${error.message}`)),
      );
    }
    await Promise.all(visits);
  }

  async #checkMatch(match) {
    const moves = match.reduce((sum, player) => sum + player.moves, 0);
    const counts = () => match.map(({ room }) => room.state.count);
    if (!(await poll(TIMEOUT_MS, () => counts().every((count) => count === moves))))
      fail(`${match[0].room.roomId} shows ${counts()} after ${moves} moves`);
  }

  /** Plays until `act` has ended, checks every match and write, and returns the figures. */
  async playDuring(act) {
    this.figures = { moves: 0, visits: 0, reconnections: 0, longest: 0 };
    this.isPlaying = this.hasVisitors = true;
    const acted = act().finally(() => (this.isPlaying = false));
    const [note] = await Promise.all([acted, this.#visitAll(), ...this.matches.flat().map((one) => this.#play(one))]);
    await Promise.all(this.matches.map((match) => this.#checkMatch(match)));
    const span = this.highest + 1 - [...this.totals].reduce((one, other) => Math.min(one, other));
    if (span !== this.totals.size) fail(`${this.totals.size} acknowledged writes raised the total by ${span}`);
    const { moves, visits, reconnections, longest } = this.figures;
    const figures = `${moves} moves, ${visits} visits, ${reconnections} reconnections`;
    return `${note ? `${note}, ` : ""}${figures}, slowest answer ${Math.round(longest)} ms`;
  }
}
