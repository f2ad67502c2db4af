// Plays one trial on one side, and returns what the players of each game saw, as plain data.
//
// Calls come in waves, at the same moments on both sides. A call has the same name on both, such as
// "joinById from 1 to 0, at 0.5 s", in which the numbers are roles: 0 is the victim.
import { setTimeout as sleep } from "node:timers/promises";
import { ColyseusPlayers, ReliablePlayers } from "./colyseus-players.mjs";
import { EVENTS } from "./events.mjs";
import { Site } from "./site.mjs";
import { measureSlowdown } from "./slowdown.mjs";
import { SocketIoPlayers } from "./socketio-players.mjs";
import { expect, poll } from "../../rig/steps.mjs";

const PLAYERS = {
  colyseus: ColyseusPlayers,
  reliable: ReliablePlayers,
  held: ReliablePlayers,
  socketio: SocketIoPlayers,
};
const SECONDS_AFTER = [1, 5];
/** How long after the last wave a call, a player or a new process may take. Clients retry every 5 s at the latest. */
const RECOVERY_LIMIT_MS = 30_000;
/** How long a broadcast may take once all else is done. */
const ARRIVAL_LIMIT_MS = 3000;
const RETRY_DELAY_MS = 500;

/** The waves of an event: early, twice in a long one, and just before its end. An ending has only the first. */
function secondsDuring({ seconds = 1 }) {
  return [...new Set([0.5, 15, 27, seconds - 0.5])].filter((at) => at < seconds);
}

/** One game's players, and the record of their calls. */
class Game {
  #name;
  #site;
  #players;
  #calls = [];
  #starts = [];
  #isOver = false;

  constructor(name, site, options) {
    this.#name = name;
    this.#site = site;
    this.#players = new PLAYERS[name](site, { ...options, game: name });
  }

  /** Rejects unless the game is flawless before the event, because its counts would then mean nothing. */
  async enter() {
    await this.#players.enter();
    const since = performance.now();
    this.wave("before");
    await expect("all players play", () => this.#everyone.every((player) => player.hasPlayedSince(since)));
    await expect("all calls succeed", () => this.#calls.every((call) => !call.failure), RECOVERY_LIMIT_MS);
    this.#calls = [];
    for (const player of this.#everyone) player.waitMs = 0;
  }

  get #everyone() {
    return this.#players.matches.flat();
  }

  /** Makes each kind of call, from the victim and from another process, about the victim's match and about another. */
  wave(moment) {
    const last = this.#site.serving.length - 1;
    for (const kind of PLAYERS[this.#name].CALLS) {
      for (const from of new Set([0, Math.min(1, last)])) {
        for (const to of new Set([0, last])) {
          this.#call({ name: `${kind} from ${from} to ${to}, ${moment}`, kind, from, to });
        }
      }
    }
  }

  /**
   * A call's outcome has a `failure` unless it reached its match. `isDenial` says that the failure looked like a valid
   * answer. `unless` is a promise whose fulfilment turns the failure into a success.
   */
  async #call(call) {
    this.#calls.push(Object.assign(call, { startedAt: performance.now(), failure: "no answer" }));
    const { failure, isDenial, unless } = await this.#players.call(call);
    Object.assign(call, { failure, isDenial, endedAt: performance.now(), isUnderWay: Boolean(unless) });
    if (!unless) return;
    await unless;
    Object.assign(call, { failure: undefined, isDenial: false, endedAt: performance.now(), isUnderWay: false });
  }

  async #tryStart(machine) {
    const start = { hasPlayers: false };
    this.#starts.push(start);
    while (!start.hasPlayers && !this.#isOver) {
      try {
        if (!machine.ports[this.#name]) throw new Error("the game does not listen");
        await this.#players.playAt(machine);
        start.hasPlayers = true;
      } catch {
        await sleep(RETRY_DELAY_MS);
      }
    }
  }

  /** Waits for what is still open, and returns the result. `started` lists the machines that have a new process. */
  async finish(started) {
    const since = performance.now();
    for (const machine of started) this.#tryStart(machine);
    const isDone = () =>
      this.#calls.every((call) => call.endedAt) &&
      this.#starts.every((start) => start.hasPlayers) &&
      this.#everyone.every((player) => player.endedBy || player.hasPlayedSince(since));
    await poll(RECOVERY_LIMIT_MS, isDone);
    await poll(ARRIVAL_LIMIT_MS, () => this.#calls.every((call) => !call.isUnderWay));
    for (const player of this.#everyone) if (!player.hasPlayedSince(since)) player.end("no answer");
    const lostMessages = (await this.#players.countLostMessages?.(ARRIVAL_LIMIT_MS)) ?? 0;
    const wrongScores = (await this.#players.countWrongScores?.(RECOVERY_LIMIT_MS)) ?? 0;
    return {
      matches: this.#players.matches.map((players) => ({
        endedBy: players.find((player) => player.endedBy)?.endedBy,
        undone: Math.max(...players.map((player) => player.undone)),
        lostInputs: players.reduce((sum, player) => sum + player.lostInputs, 0),
        waitMs: Math.round(Math.max(...players.map((player) => player.waitMs))),
      })),
      calls: this.#calls.map((call) => ({
        name: call.name,
        failure: call.failure,
        isWrong: Boolean(call.isDenial) && this.#players.wasPresent(call),
        waitMs: Math.round(call.endedAt - call.startedAt),
      })),
      lostMessages,
      wrongScores,
      failedStarts: this.#starts.filter((start) => !start.hasPlayers).length,
      crashes: this.#site.machines.filter((machine) => machine.ends > machine.plannedEnds).length,
    };
  }

  close() {
    this.#isOver = true;
    for (const player of this.#everyone) player.end("the end of the run");
    this.#players.close();
  }
}

async function playEvent(trial, site, games) {
  const waves = (moments, describe) =>
    moments.map(async (at) => {
      await sleep(at * 1000);
      for (const game of games) game.wave(describe(at));
    });
  const event = EVENTS[trial.event](site, trial);
  const start = site.spare && site.fleet.restart(site.spare.number);
  await Promise.all([event, start, ...waves(secondsDuring(trial), (at) => `at ${at} s`)]);
  await Promise.all(waves(SECONDS_AFTER, (at) => `${at} s after`));
}

/** Resolves to the fleet's `log`, with the `slowdown` and the `results` by game, or with an `error` in the run. */
export async function play(trial, side, { isSticky, passesSockets }) {
  const site = new Site(trial, side, passesSockets);
  const games = trial.games.map((name) => new Game(name, site, { isSticky }));
  try {
    await site.start();
    // Socket.IO comes last, just before the event. Its clients give up 45 s after they connect unless they get a ping,
    // so a longer lead would make it a matter of chance whether they outlast 40 s.
    for (const game of games) await game.enter();
    const slowdownSoFar = measureSlowdown();
    await playEvent(trial, site, games);
    const slowdown = slowdownSoFar();
    const started = site.machines.filter((machine) => machine.plannedEnds > 0);
    const results = await Promise.all(games.map((game) => game.finish(started)));
    const log = `the machines by role: ${site.machines.map(({ number }) => number)}\n${site.fleet.log}`;
    return { log, slowdown, results: Object.fromEntries(trial.games.map((name, index) => [name, results[index]])) };
  } catch (error) {
    return { log: `${site.fleet?.log ?? ""}\n${error.stack}`, error: error.message.split("\n")[0] };
  } finally {
    for (const game of games) game.close();
    await site.close();
  }
}
