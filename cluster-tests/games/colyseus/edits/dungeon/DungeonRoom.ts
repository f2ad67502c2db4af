// The room of the dungeon, with records, class instances, enums and timers.
import { type Client, Room } from "@colyseus/core";
import { BALANCE, HOUR, REWARD } from "./config.js";
import { Backpack, DAGGER, POTIONS, SWORD } from "./items.js";
import { Element, Phase } from "./kinds.js";
import { Goblin } from "./monsters/goblin.js";
import { Monster } from "./monsters/monster.js";
import { Orc } from "./monsters/orc.js";
import { DungeonState, Hero } from "./state.js";

class Trap {
  sprung = 0;

  constructor(readonly place: string) {}

  spring(hero: Hero) {
    hero.health -= BALANCE.trapDamage + this.sprung++;
  }
}

export class DungeonRoom extends Room {
  state = new DungeonState();
  accounts = new Map<string, any>();
  monsters: Monster[] = [];
  traps: Trap[] = [];
  visited: string[] = [];
  backpack = new Backpack(5);
  phase = Phase.Lobby;
  element = Element.Fire;
  potion = POTIONS[0];
  camp = { x: 0, y: 0 };
  events: string[] = [];

  onCreate() {
    let torches = 9;
    let steps = 0;

    this.onMessage("walk", (client, place: string) => {
      torches--;
      steps += place.length;
      if (!this.visited.includes(place)) this.visited.push(place);
      this.phase = Phase.Explore;
      this.camp = { x: steps, y: this.state.depth };
      this.backpack.put(`${place} map`);
      this.traps.push(new Trap(place));
      this.traps[0].spring(this.hero(client));
    });
    this.onMessage("spawn", (_, kind: string) => this.spawn(kind));
    this.onMessage("fight", (client) => this.fight(client));
    this.onMessage("buy", (client, name: string) => {
      this.accounts.get(client.sessionId).weapon = name === "sword" ? SWORD : DAGGER;
    });
    this.onMessage("brew", (_, color: string) => {
      this.potion = POTIONS.find((potion) => potion.color === color)!;
      this.element = Element.Ice;
    });
    this.onMessage("curse", (client, hours: number) => {
      const hero = this.hero(client);
      this.clock.setTimeout(() => {
        hero.health -= hours;
        this.events.push(`curse ${hours}`);
      }, hours * HOUR);
    });
    this.onMessage("descend", (client) => {
      this.state.depth++;
      this.hero(client).health += this.potion.heals + BALANCE.restBonus;
      for (const monster of this.monsters) this.hero(client).health -= monster.stats.bite;
    });
    this.onMessage("report", (client) => client.send("report", { torches, steps, ...this.report(client) }));

    this.clock.setTimeout(() => this.events.push("gate opens"), HOUR);
    this.clock.setInterval(() => this.events.push("patrol"), 3 * HOUR);
    this.clock.setTimeout(() => this.events.push("flood"), 4 * HOUR);
    this.clock.setTimeout(() => this.events.push("collapse"), 7 * HOUR);
  }

  onJoin(client: Client) {
    this.state.heroes.set(client.sessionId, new Hero());
    this.accounts.set(client.sessionId, { gold: 0, fights: 0, weapon: SWORD });
  }

  hero(client: Client) {
    return this.state.heroes.get(client.sessionId)!;
  }

  spawn(kind: string) {
    this.monsters.push(kind === "goblin" ? new Goblin() : new Orc());
  }

  fight(client: Client) {
    const account = this.accounts.get(client.sessionId);
    this.monsters[account.fights++ % this.monsters.length].hurt(account.weapon.damage);
    account.gold += REWARD;
    this.hero(client).experience += 2;
  }

  report(client: Client) {
    const account = this.accounts.get(client.sessionId);
    return {
      depth: this.state.depth,
      ...this.hero(client).toJSON(),
      purse: `${account.gold} after ${account.fights}`,
      wields: account.weapon.name,
      isArmedWell: account.weapon === SWORD,
      enemies: this.monsters.map((monster) => monster.describe()),
      goblins: this.monsters.filter((monster) => monster instanceof Goblin).length,
      dangers: this.traps.map((trap) => `${trap.place} ${trap.sprung}`),
      route: [...this.visited],
      carries: this.backpack.list(),
      isExploring: this.phase === Phase.Explore,
      magic: Element[this.element],
      drinks: this.potion.color,
      rests: `${this.camp.x}/${this.camp.y}`,
      happened: [...this.events].sort(),
    };
  }
}
