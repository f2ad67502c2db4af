// The Rust example as the game of the recipes, with players that use the crate's client over WebSockets.
//
// Invariant: each match follows the same moves to a draw, so a player can check every board that it is shown.
import { randomUUID } from "node:crypto";
import { connect } from "../../../src/api/room/client.js";
import { Program } from "../../rig/launch.mjs";
import { until } from "../../rig/steps.mjs";
import { ADDRESS, fail } from "../platform/processes.mjs";

const PLAYERS = 6;
const DRAW = [..."145315346016644250660300343106431125225522"].map(Number);
const THINK_MS = 200;
/** A release that is to be killed runs for this long, which gives it time to get a vote. */
const KILL_AFTER_MS = 2000;
/** The first is no container's address, so `main` fails after the join. No health check reaches the second. */
const FLAWED_ADDRESSES = { throws: "10.77.0.253:1", killed: "127.0.0.1:1" };

/** Returns the columns of the board after this many moves. @param {number} turn */
const columnsAt = (turn) =>
  Array.from({ length: 7 }, (_, column) => DRAW.slice(0, turn).flatMap((it, at) => (it === column ? [at % 2] : [])));

/** Has the interface of `Matches`. */
export class FourInARow {
  /** The last move that each player has seen. @type {{ at: number, host?: string }[]} */
  answers = Array.from({ length: PLAYERS }, () => ({ at: 0 }));
  figures = { pauseMs: 0, undone: 0 };
  hasEnded = false;
  /** How many matches each player has finished. */
  #finished = this.answers.map(() => 0);
  /** The machine of each node. @type {Map<string, string>} */
  #machines = new Map();

  /** Releases alternate between two program files. @param {import("../platform/container.mjs").Container} container */
  launch({ machine, release: { number, flaw } }, options) {
    const program = new Program([`./four-in-a-row-${number % 2}`, ...(flaw ? [FLAWED_ADDRESSES[flaw]] : [])], options);
    program.child.stdout.once("data", (line) => {
      this.#machines.set(line.trim().split(" ").at(-1), machine.name);
      if (flaw === "killed") setTimeout(() => program.kill(), KILL_AFTER_MS);
    });
    return program;
  }

  join() {
    for (const player of this.answers.keys()) this.#play(player);
    return this.playIn();
  }

  /** Plays one match, and then the next. @param {number} player */
  #play(player) {
    let shown = 0;
    let moved = -1;
    let move;
    const end = (why) => {
      this.hasEnded = true;
      fail(`player ${player}, after ${shown} moves: ${why}`);
    };
    const onOutput = ({ board: { columns, turn, is_over: isOver }, names, seat, host }) => {
      if (columns.join("|") !== columnsAt(turn).join("|") || isOver !== (turn === DRAW.length))
        return end(`the board ${JSON.stringify({ columns, isOver })}`);
      // The game saves each move before it shows it.
      if (turn < shown) return end(`the match has gone back to move ${turn}`);
      if (turn > shown) this.#note(player, host);
      shown = turn;
      if (isOver) return room.leave();
      if (names.length < 2 || turn % 2 !== seat || moved === turn) return;
      // Each move is sent once, so a lost one stops the match.
      moved = turn;
      move = setTimeout(() => room.send({ turn, column: DRAW[turn] }), THINK_MS);
    };
    const onLeave = (error) => {
      clearTimeout(move);
      if (shown === DRAW.length) this.#finished[player]++;
      // The game dismisses a player who drops while waiting, and a crash can undo a room before its first move.
      else if (shown > 0 || (error && error.code !== "NOROOM")) return end(error?.message ?? "it was dismissed");
      this.#play(player);
    };
    const url = `${ADDRESS}/play?name=player${player}&token=${randomUUID()}`;
    const room = connect(url, { onOutput, onLeave, onError: (error) => end(error.message) });
  }

  /** @param {number} player @param {string} node */
  #note(player, node) {
    const at = performance.now();
    const last = this.answers[player].at || at;
    this.figures.pauseMs = Math.max(this.figures.pauseMs, at - last - THINK_MS);
    this.answers[player] = { at, host: this.#machines.get(node) };
  }

  /** Waits until each player has seen a new move. Only one release runs by then. */
  playIn() {
    const now = performance.now();
    return until(() => this.hasEnded || this.answers.every(({ at }) => at > now));
  }

  /** Waits until each player has finished its match, and joins the next as a new player. */
  visit() {
    const before = [...this.#finished];
    return until(() => this.hasEnded || this.#finished.every((count, player) => count > before[player]));
  }

  /** The example stores no other data. */
  ask() {
    return 0;
  }
}
