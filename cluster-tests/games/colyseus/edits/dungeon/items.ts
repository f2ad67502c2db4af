// The items of the dungeon.
export interface Weapon {
  name: string;
  damage: number;
}

export const SWORD: Weapon = { name: "sword", damage: 6 };
export const DAGGER: Weapon = { name: "dagger", damage: 2 };

export const POTIONS = [
  { color: "red", heals: 5 },
  { color: "blue", heals: 11 },
  { color: "green", heals: 23 },
];

export class Backpack {
  private things: string[] = [];

  constructor(private readonly capacity: number) {}

  put(thing: string) {
    if (this.things.length < this.capacity) this.things.push(thing);
  }

  list() {
    return this.things.join();
  }
}
