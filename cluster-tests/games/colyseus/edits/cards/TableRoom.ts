// The room of the card game, with listeners, timers and captured variables.
import { EventEmitter } from "node:events";
import { type Client, Room } from "@colyseus/core";
import { Dice } from "dice";
import { CARDS, type Card, SUITS } from "./cards.js";
import { Dealer } from "./dealer.js";
import { HOUR, casino, double, makeTally, single } from "./rules.js";
import { TableState } from "./state.js";

export class TableRoom extends Room {
  state = new TableState();
  deck = [...CARDS];
  chairs: Record<string, any> = {};
  trump: string = SUITS[0];
  scoring = single;
  pot = makeTally(50);
  dice = new Dice(7);
  dealer = new Dealer();
  table = new EventEmitter();
  notes: string[] = [];
  isClosing = false;
  turnTimer: any;

  onCreate() {
    let points = 0;
    let streak = 0;
    let jackpots = 0;

    this.table.on("card", (card: Card) => (points += this.scoring(card.worth)));
    this.table.on("card", () => streak++);
    this.table.on("card", this.dealer.onCard.bind(this.dealer));
    this.table.once("card", (card: Card) => this.notes.push(`opened with ${card.id}`));
    casino.on("jackpot", () => jackpots++);
    casino.on("jackpot", () => this.pot.add(100));

    this.onMessage("draw", (client) => {
      const card = this.deck.pop()!;
      this.chairs[client.sessionId].hand.push(card);
      this.state.played.push(card.id);
      this.table.emit("card", card);
      this.startTurn();
    });
    this.onMessage("bet", (client, amount: number) => {
      this.chairs[client.sessionId].wallet.chips -= amount;
      this.pot.add(amount + this.dice.roll());
      this.dealer.tip(1);
    });
    this.onMessage("raise", () => {
      this.scoring = double;
      this.trump = SUITS[1];
    });
    this.onMessage("jackpot", () => casino.emit("jackpot"));
    this.onMessage("close", () => (this.isClosing = true));
    this.onMessage("report", (client) => client.send("report", { won: points, inARow: streak, jackpots, ...this.report(client) }));

    const sweeper = setInterval(() => {
      if (!this.isClosing) return;
      this.notes.push("swept");
      clearInterval(sweeper);
    }, 100);
  }

  onJoin(client: Client) {
    this.chairs[client.sessionId] = { hand: [], wallet: { chips: 200 } };
  }

  startTurn() {
    const turn = ++this.state.turn;
    this.turnTimer?.clear();
    this.turnTimer = this.clock.setTimeout(() => this.notes.push(`turn ${turn} is over`), 3 * HOUR);
  }

  report(client: Client) {
    const chair = this.chairs[client.sessionId];
    return {
      ...this.state.toJSON(),
      left: this.deck.length,
      holds: chair.hand.map((card: Card) => `${card.id} ${card.worth}`),
      owns: `${chair.wallet.chips}`,
      suit: this.trump,
      stake: this.pot.read(),
      staff: this.dealer.summary(),
      noted: [...this.notes].sort(),
    };
  }
}
