// The game whose rooms the releases have saved. Do not edit it: a save of quorate 0.4 fits only the same code.
"use strict";

const { Room, schema } = require("./colyseus.cjs");

const HOUR_MS = 3_600_000;
const WEAPONS = [
  { name: "dagger", damage: 2 },
  { name: "sword", damage: 5 },
];

class Hero extends schema.Schema {}
class State extends schema.Schema {}
schema.type("number")(Hero.prototype, "gold");
schema.type(["string"])(Hero.prototype, "bag");
schema.type("number")(State.prototype, "turn");
schema.type({ map: Hero })(State.prototype, "heroes");

class Wolf {
  #wounds = 0;

  hit(weapon) {
    return (this.#wounds += weapon.damage);
  }
}

/** What both kinds of room have: the typed state and the players. */
class Camp extends Room {
  maxClients = 4;

  onCreate({ map }) {
    this.state = new State().assign({ turn: 0, heroes: new schema.MapSchema() });
    this.onMessage("turn", (client) => {
      const hero = this.state.heroes.get(client.sessionId);
      hero.gold += 10;
      hero.bag.push(`pelt ${++this.state.turn}`);
      client.send("turned", { map, name: client.userData.name, ...this.turn() });
    });
  }

  onJoin(client, { name }) {
    client.userData = { name };
    this.state.heroes.set(client.sessionId, new Hero().assign({ gold: 0, bag: new schema.ArraySchema() }));
  }

  onDrop(client) {
    this.allowReconnection(client, 3_600);
  }
}

/** Saved automatically, with its fields, closures and timers. */
class Hunt extends Camp {
  wolves = [];
  healed = new Map();

  onCreate(options) {
    super.onCreate(options);
    let hours = 0;
    this.clock.setInterval(() => hours++, HOUR_MS);
    this.hours = () => hours;
  }

  turn() {
    const number = this.wolves.push(new Wolf());
    this.weapon ??= WEAPONS[1];
    this.clock.setTimeout(() => this.healed.set(number, this.hours()), 2 * HOUR_MS);
    const wounds = this.wolves.map((wolf) => wolf.hit(this.weapon));
    return { wounds, hasSword: this.weapon === WEAPONS[1], hours: this.hours(), healed: [...this.healed.keys()] };
  }
}

/** Saves its own data. */
class Market extends Camp {
  deals = new Set();
  closedStalls = [];

  onCacheRoom() {
    return { deals: this.deals };
  }

  onRestoreRoom({ deals }) {
    this.deals = deals;
  }

  turn() {
    this.deals.add(this.state.turn);
    return { deals: [...this.deals], closedStalls: this.closedStalls };
  }

  closeStall(name) {
    this.closedStalls.push(name);
  }
}

module.exports = { HOUR_MS, Hunt, Market, State };
