// A room for `deploys.mjs` that holds closures, timers, constants and class instances.
import { Room } from "@colyseus/core";

const HOUR_MS = 3_600_000;
const WEAPONS = [
  { name: "dagger", damage: 2 },
  { name: "sword", damage: 5 },
];

class Wolf {
  wounds = 0;

  hit(weapon) {
    return (this.wounds += weapon.damage);
  }
}

export class Quest extends Room {
  wolves = [];
  healed = [];

  onCreate() {
    let gold = 0;
    let hours = 0;
    this.clock.setInterval(() => hours++, HOUR_MS);
    this.onMessage("turn", (client) => {
      const wolf = new Wolf();
      const number = this.wolves.push(wolf);
      this.weapon ??= WEAPONS[1];
      gold += 10;
      this.clock.setTimeout(() => this.healed.push([number, wolf.wounds]), 2 * HOUR_MS);
      const wounds = this.wolves.map((one) => one.hit(this.weapon));
      const hasSword = this.weapon === WEAPONS[1];
      client.send("turned", { pid: process.pid, gold, hours, wounds, hasSword, healed: this.healed });
    });
  }
}
