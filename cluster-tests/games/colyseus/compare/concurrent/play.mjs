// The play of one seed: its players, and the checks that hold for every scene.
import { isDeepStrictEqual } from "node:util";
import { sum } from "../../../../rig/figures.mjs";
import { fragile, quiet } from "../../players.mjs";
import { randomSource } from "../values.mjs";
import { drawGame } from "./draw.mjs";

/** How often the rooms may be asked for a free seat, for each player. Quadratic work exceeds this in a crowd. */
const CHECKS_PER_PLAYER = 20;
/** A new room waits for its creator for 500 ms, whose process may have died. A timer can fire a little early. */
const CREATOR_WAIT_MS = 490;

export class Play {
  /** Each has its `options`, and later its `roomId` or an `error`. */
  players = [];
  /** The broken promises, each with an example. @type {Map<string, string>} */
  findings = new Map();
  /** The options of the rooms that the scene has opened itself. */
  #opened = [];
  #sockets = [];

  constructor(seed, fleet, round, victims) {
    this.random = randomSource(seed);
    this.game = drawGame(seed, this.random);
    Object.assign(this, { seed, fleet, round, victims });
    this.isCalm = !round.fault;
    // Both ends of a cut are healthy. They only cannot reach each other.
    this.healthy = fleet.processes.filter((one) => round.fault === "cut" || !victims.includes(one));
    this.usesSockets = this.random.chance(0.3) && this.isCalm;
  }

  /** Notes a finding unless something holds that a game on Redis relies on. */
  expect(holds, promise, example) {
    if (!holds && !this.findings.has(promise)) this.findings.set(promise, example);
  }

  /** The same for what only quorate's short steps promise. A game with its own filter takes those of Colyseus. */
  expectBeyondRedis(holds, promise, example) {
    this.expect(holds || this.fleet.isRedis || this.game.filter === "own", promise, example);
  }

  /**
   * Draws two healthy processes that can call each other. The game's calls do not go around a cut, and those of a light
   * node depend on its gateway. The known faults list both. Joins get no such exception.
   */
  drawCallers(except) {
    const { fault } = this.round;
    // A gateway whose event loop is blocked still passes messages on.
    const routeOf = (one) => (one.gateway && fault !== "block" ? [one, one.gateway] : [one]);
    const isBroken = (pair) =>
      this.victims.length > 0 && this.victims.every((it) => pair.flatMap(routeOf).includes(it));
    const candidates = this.healthy.filter((one) => one !== except);
    const pairs = candidates.flatMap((one) => candidates.filter((it) => it !== one).map((other) => [one, other]));
    return this.random.pick(pairs.filter((pair) => !isBroken(pair)));
  }

  /** Opens rooms in a process, and returns their ids. */
  open(host, all) {
    const options = all.map((own) => ({ code: "main", ...own, player: `host${this.#opened.length}` }));
    this.#opened.push(...options);
    return host.ask("open", this.game.name, options);
  }

  /** Lets new players ask a process for seats at once, and returns them. */
  async enter(entrance, all, method = "joinOrCreate") {
    const { name } = this.game;
    const players = all.map((own, at) => ({
      options: { code: "main", ...own, player: `${name}:${this.players.length + at}` },
    }));
    this.players.push(...players);
    const options = players.map((player) => player.options);
    const connect = (one) =>
      entrance.client[method](name, one).then(
        (room) => (this.#sockets.push(fragile(quiet(room))), { roomId: room.roomId }),
        (error) => ({ error: String(error.message) }),
      );
    const results = await (this.usesSockets
      ? Promise.all(options.map(connect))
      : entrance.ask("enter", name, method, options));
    return players.map((player, at) => Object.assign(player, results[at]));
  }

  /** Like `enter`, with each player at a drawn process. */
  async enterAnywhere(all, method) {
    const groups = Map.groupBy(all, () => this.random.pick(this.healthy));
    return (await Promise.all([...groups].map(([entrance, group]) => this.enter(entrance, group, method)))).flat();
  }

  /** Checks what the rooms have seen against what the players were told. Returns the rooms. */
  async checkRooms() {
    const running = this.fleet.processes.filter(({ isRunning }) => isRunning);
    const reports = await Promise.all(running.map((one) => one.ask("report", this.game.name)));
    const rooms = reports.flatMap((report) => report.rooms);
    for (const room of rooms) this.#checkRoom(room);
    for (const { options, roomId } of this.players.filter((player) => player.roomId)) {
      // After a timeout, Colyseus can have two rooms with one id for a moment.
      const own = rooms.filter((room) => room.roomId === roomId);
      const isHeld = own.some((room) => room.seated.includes(options.player));
      const isLost = own.length === 0 && this.round.fault === "kill";
      this.expect(isHeld || isLost, "a seat that was given is held", `${options.player} in ${roomId}`);
    }
    const calls = reports.flatMap((report) => report.calls);
    this.expect(new Set(calls).size === calls.length, "a call runs at most once", `${calls.length} runs`);
    const checks = sum(reports.map((report) => report.checks));
    this.expectBeyondRedis(
      checks <= CHECKS_PER_PLAYER * (this.players.length + this.#opened.length),
      "the work of a join does not grow with the crowd",
      `rooms were asked ${checks} times for ${this.players.length} players`,
    );
    return rooms;
  }

  #checkRoom({ roomId, options, seated, maxClients, emptyMs }) {
    const creator = this.players.find((player) => isDeepStrictEqual(player.options, options));
    const isOpened = this.#opened.some((own) => isDeepStrictEqual(own, options));
    const players = this.players.filter((player) => player.roomId === roomId);
    const fits = this.game.filter === "none" || players.every((player) => player.options.code === options.code);
    const example = `${roomId} has ${JSON.stringify(options)}`;
    this.expect((creator || isOpened) && fits, "each room has its creator's options", example);
    this.expect(players.length <= maxClients, "no room is overfilled", `${players.length} players in ${roomId}`);
    if (!this.isCalm) return;
    const isCreatorSeated = !creator || creator.roomId === roomId || emptyMs >= CREATOR_WAIT_MS;
    this.expectBeyondRedis(isCreatorSeated, "a new room waits for its creator", example);
    const unused = seated.length - players.length;
    this.expect(unused <= 0, "no seat is held for nobody", `${unused} of ${seated.length} in ${roomId}`);
  }

  async leave() {
    await Promise.all(this.#sockets.map((room) => room.leave()));
  }
}
