// The players of `rooms/crashes.mjs`, who count what a fault has done to their matches.
// Invariant: this file imports nothing, and `Players` takes and returns only plain data, so it also runs in a browser.

/** The mean time before a player's next input. With the round trip, a card table makes a move a second. */
const THINK_MS = { cards: 900, arena: 50 };
const PATIENCE_MS = 90_000;
const ASK_AGAIN_MS = 2_000;

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const range = (first, last) => Array.from({ length: last - first + 1 }, (_, at) => first + at);

/** Resolves to whether the condition came true in time. */
async function until(condition, limitMs = PATIENCE_MS) {
  const end = performance.now() + limitMs;
  while (!(await condition())) {
    if (performance.now() > end) return false;
    await new Promise((resolve) => setTimeout(resolve, 50));
  }
  return true;
}

class Player {
  /** Each as `{ at, turn }`. Their numbers begin with 1. */
  inputs = [];
  /** The latest input whose effect the player has seen. */
  confirmed = 0;
  latencies = [];
  prompts = [];
  played = [];
  /** The moves that the state has shown and then lacked. */
  undone = new Set();
  isStopped = false;
  /** The close code, once the client has given up. */
  left;
  /** What has happened, for the report of a failure. */
  events = [];
  #shown = { moves: 0, ticks: 0 };
  #answers = [];

  constructor(room, game, seat) {
    Object.assign(this, { room, game, seat });
    room.onMessage("turn", (turn) => {
      this.#note(`prompt ${turn}`);
      this.prompts.push(turn);
      this.#think(turn);
    });
    room.onMessage("played", (move) => {
      this.#note(`played ${move.turn}`);
      this.played.push(move);
      if (move.seat === seat) this.#confirm(move.number);
    });
    room.onMessage("answer", (answer) => (this.#answers[answer.id] = answer));
    room.onStateChange((state) => this.#look(state));
    room.onDrop((code) => this.#note(`drop ${code}`));
    room.onReconnect(() => this.#note("back"));
    room.onLeave((code) => this.#note(`left ${(this.left = code)}`));
    if (game === "arena") this.#think();
  }

  #note(event) {
    this.events.push(`${new Date().toISOString().slice(14, -1)} ${event}`);
  }

  /** The wait is random, so that inputs do not keep step with patches and saves. */
  #think(turn) {
    const send = () => {
      if (this.isStopped || this.left) return;
      this.room.send("input", { number: this.inputs.push({ at: performance.now(), turn }), turn });
      if (this.game === "arena") this.#think();
      else this.#note(`move ${turn}`);
    };
    setTimeout(send, THINK_MS[this.game] * (0.5 + Math.random()));
  }

  #confirm(number) {
    while (this.confirmed < number) this.latencies.push(performance.now() - this.inputs[this.confirmed++].at);
  }

  #look({ moves, ticks, inputs }) {
    const shown = this.#shown;
    if (moves < shown.moves || ticks < shown.ticks) {
      this.#note(`back from move ${shown.moves} to ${moves}`);
      for (const move of range(moves, Math.max(moves, shown.moves - 1))) this.undone.add(move);
    }
    this.#shown = { moves, ticks };
    if (this.game === "arena") this.#confirm(inputs[this.seat]);
  }

  /** Resolves to the room's record, unless the player gets none. With `ends`, the room's state stops changing. */
  async ask(ends) {
    const id = this.#answers.length++;
    const isOver = () => this.#answers[id] || this.left;
    await until(() => (this.room.send("ask", { id, ends }), until(isOver, ASK_AGAIN_MS)));
    return this.#answers[id];
  }

  /** Compares what the player has sent and seen with the room's record. */
  count({ handled, played }) {
    const numbers = handled[this.seat].flatMap(([first, last]) => range(first, last));
    const once = new Set(numbers);
    // A player who is prompted twice moves twice. Its first move must be the one that counts.
    const isIgnored = ({ turn }, at) =>
      this.game === "cards" &&
      this.inputs.findIndex((it) => it.turn === turn) === at &&
      played[turn]?.number !== at + 1;
    const turns = new Set(this.played.map(({ turn }) => turn));
    for (const { turn, card } of this.played) if (played[turn]?.card !== card) this.undone.add(turn);
    return {
      lost: this.inputs.filter((input, at) => !once.has(at + 1) || isIgnored(input, at)).length,
      doubled: numbers.length - once.size,
      missed: played.filter(({ turn, card }) => this.played.findLast((it) => it.turn === turn)?.card !== card).length,
      repeated: this.played.length - turns.size + this.prompts.length - new Set(this.prompts).size,
    };
  }
}

class Match {
  players = [];

  constructor(game, variant) {
    Object.assign(this, { game, variant });
  }

  /** Resolves to whether each player sees the effect of a new input. */
  async goesOn() {
    const before = this.players.map(({ inputs }) => inputs.length);
    const hasPlayed = () => this.players.every(({ confirmed, seat }) => confirmed > before[seat]);
    await until(() => hasPlayed() || this.players.some(({ left }) => left));
    return hasPlayed();
  }

  /** The first questions follow all inputs, so the second answers follow all of their effects. */
  async #askTwice(ends) {
    const ask = () => Promise.all(this.players.map((player) => player.ask(ends)));
    return (await ask()).every(Boolean) ? (await ask())[0] : undefined;
  }

  /** Ends the match, and returns its counts. */
  async finish(mustGoOn) {
    const { game, variant, players } = this;
    const hasHung = mustGoOn && !(await this.goesOn());
    for (const player of players) player.isStopped = true;
    const record = await this.#askTwice(true);
    const isRight = ({ room }) => JSON.stringify(room.state) === JSON.stringify(record.state);
    const own = record ? players.map((player) => player.count(record)) : [];
    const counts = {
      matches: 1,
      inputs: sum(players.map(({ inputs }) => inputs.length)),
      ended: Number(players.some(({ left }) => left)),
      hung: Number((hasHung || !record) && !players.some(({ left }) => left)),
      wrong: Number(Boolean(record) && !(await until(() => players.every(isRight)))),
      undone: new Set(players.flatMap(({ undone }) => [...undone])).size,
    };
    for (const key of ["lost", "doubled", "missed", "repeated"]) counts[key] = sum(own.map((it) => it[key]));
    for (const { room, left } of players) if (!left) room.leave();
    if (!(await until(() => players.every(({ left }) => left)))) counts.hung = 1;
    const story = [players[0].room.roomId, JSON.stringify(record), ...players.map(({ events }) => events.join(", "))];
    return { game, variant, counts, story: story.join("\n"), latencies: players.flatMap((it) => it.latencies) };
  }
}

export class Players {
  #matches = new Map();

  /** Takes a `Client` of the SDK, and the function of `quorate/client`. */
  constructor(client, reliable) {
    Object.assign(this, { client, reliable });
  }

  async join({ game, variant, seat, reservation }) {
    const room = await this.client.consumeSeatReservation(reservation);
    // A match is only a few seconds old at its fault, which would otherwise end it.
    if (variant === "stock") room.reconnection.minUptime = 0;
    else this.reliable(room);
    if (!this.#matches.has(room.roomId)) this.#matches.set(room.roomId, new Match(game, variant));
    this.#matches.get(room.roomId).players[seat] = new Player(room, game, seat);
  }

  /** Waits until everybody has played, and forgets the latencies so far. */
  async warmUp() {
    const players = [...this.#matches.values()].flatMap((match) => match.players);
    await until(() => players.every(({ confirmed }) => confirmed));
    for (const { confirmed, room, events, latencies } of players) {
      if (!confirmed) throw new Error(`a match of ${room.name} has not begun: ${events}`);
      latencies.length = 0;
    }
  }

  /** Ends all matches. With `mustGoOn`, one in which a player cannot make another move counts as hung. */
  finish(mustGoOn) {
    const matches = [...this.#matches.values()];
    this.#matches.clear();
    return Promise.all(matches.map((match) => match.finish(mustGoOn)));
  }
}
