// A room for `upgrade-rooms.mjs` that holds closures, timers, constants, class instances and many similar entities.
import { Room } from "@colyseus/core";
import { MapSchema, Schema, type } from "@colyseus/schema";

const HOUR_MS = 3_600_000;
const SHEEP = 100;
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

class Sheep extends Schema {
  wool = 0;
}
class Meadow extends Schema {}
type("number")(Sheep.prototype, "steps");
type({ map: Sheep })(Meadow.prototype, "sheep");

export class Quest extends Room {
  wolves = [];
  healed = [];

  onCreate() {
    let gold = 0;
    let hours = 0;
    this.state = new Meadow().assign({ sheep: new MapSchema() });
    for (let at = 0; at < SHEEP; at++) this.state.sheep.set(String(at), new Sheep().assign({ steps: 0 }));
    this.clock.setInterval(() => hours++, HOUR_MS);
    this.onMessage("turn", (client) => {
      const wolf = new Wolf();
      const number = this.wolves.push(wolf);
      this.weapon ??= WEAPONS[1];
      gold += 10;
      this.clock.setTimeout(() => this.healed.push([number, wolf.wounds]), 2 * HOUR_MS);
      const wounds = this.wolves.map((one) => one.hit(this.weapon));
      const hasSword = this.weapon === WEAPONS[1];
      const flock = [...this.state.sheep.values()].map((one, at) => [(one.steps += at), (one.wool += at / 4)]);
      client.send("turned", { pid: process.pid, gold, hours, wounds, hasSword, healed: this.healed, flock });
    });
  }
}
