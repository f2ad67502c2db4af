// The parent class of all monsters.
import { Stance } from "../kinds.js";

export interface Stats {
  kind: string;
  bite: number;
}

export abstract class Monster {
  wounds = 0;
  stance = Stance.Calm;

  constructor(readonly stats: Stats) {}

  abstract cry(): string;

  hurt(damage: number) {
    this.wounds += damage;
    this.stance = Stance.Angry;
  }

  describe() {
    return `${this.stats.kind} ${this.cry()} ${this.wounds} ${this.stance === Stance.Angry ? "attacks" : "waits"}`;
  }
}
