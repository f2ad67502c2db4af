// The game of `crashes.cjs`. It prompts each turn by a message and ignores a wrong move, so it hangs if either is lost.
// Its state and its messages show a digest of its history, by which a player can tell what was undone.
"use strict";

const { Room, State } = require("./pieces.cjs");

const GAME_OVER = 4200;
const KICKED = 4100;

class Cards extends Room {
  state = new State().assign({ round: 0, twice: 0 });
  maxMessagesPerSecond = 60;
  /** The id of each handled input, and the digest after it. */
  history = [];
  order = [];
  /** How many messages each player was sent. */
  counts = {};
  turn = 0;
  /** The card that must be played, once it is dealt. */
  card = null;

  onCreate(rules) {
    this.rules = rules;
    this.onMessage("move", (_, move) => this.afterQuery(move.ms, () => this.move(move)));
    this.onMessage("note", (client, { id, ms }) => this.afterQuery(ms, () => this.note(client, id)));
    this.onMessageBytes("bytes", (_, bytes) => this.record(Buffer.from(bytes).toString()));
    this.onMessage("reloaded", (client) => this.prompt(client));
    this.onMessage("end", () => this.end());
    if (rules.hasLoop) this.setSimulationInterval(() => this.record("tick"), 200);
  }

  onJoin(client, { plays }) {
    this.tell(client, "hello");
    if (plays && this.order.push(client.sessionId) === this.rules.players) this.deal();
  }

  afterQuery(ms, go) {
    return ms ? new Promise((resolve) => setTimeout(resolve, ms)).then(go) : go();
  }

  record(id) {
    const digest = [...id].reduce((sum, letter) => (sum * 31 + letter.charCodeAt(0)) % 1e9, this.state.twice);
    this.state.assign({ round: this.history.push([id, digest]), twice: digest });
  }

  tell(client, type, data) {
    const { round, twice } = this.state;
    const number = (this.counts[client.sessionId] = (this.counts[client.sessionId] ?? 0) + 1);
    // A message without these looks the same after a crash, even if the history has become another.
    client.send(type, { ...data, ...(this.rules.holdOutput && { round, twice }), number });
  }

  note(client, id) {
    this.record(id);
    this.tell(client, "noted", { id });
    return id;
  }

  move({ id, turn, card }) {
    this.record(id);
    if (turn !== this.turn || card !== this.card) return;
    this.turn++;
    this.card = null;
    for (const client of this.clients) this.tell(client, "moved", { id });
    if (this.rules.dealMs) this.clock.setTimeout(() => this.deal(), this.rules.dealMs);
    else this.deal();
  }

  deal() {
    this.card = this.rules.deck === "sorted" ? this.turn : Math.floor(Math.random() * 52);
    this.state.title = String(this.card);
    this.record(`card ${this.card}`);
    for (const client of this.clients) this.prompt(client);
  }

  prompt(client) {
    const { turn, card, order, rules } = this;
    if (card === null || order[turn % order.length] !== client.sessionId) return;
    if (rules.deck === "in the state") client.send("turn", { turn }, { afterNextPatch: true });
    else this.tell(client, "turn", { turn, card });
  }

  end() {
    for (const client of this.clients) this.tell(client, "over");
    if (this.rules.kicks) for (const client of this.clients) client.leave(KICKED);
    else this.disconnect(GAME_OVER);
  }
}

/** Is told of drops, and lets quorate keep the seats. It repeats the prompt only for a player whom it has missed. */
class Told extends Cards {
  away = new Set();

  onDrop(client) {
    this.away.add(client.sessionId);
  }

  onReconnect(client) {
    if (this.away.delete(client.sessionId)) this.prompt(client);
  }
}

class Keeping extends Told {
  onDrop(client, code) {
    super.onDrop(client);
    if (code !== KICKED) this.allowReconnection(client, 60).catch(() => {});
  }
}

module.exports = { GAMES: { Cards, Told, Keeping }, GAME_OVER, KICKED };
