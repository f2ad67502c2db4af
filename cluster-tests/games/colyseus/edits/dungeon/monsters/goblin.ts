// The goblin of the dungeon.
import { Monster } from "./monster.js";

const stats = { kind: "goblin", bite: 3 };

export class Goblin extends Monster {
  constructor() {
    super(stats);
  }

  cry() {
    return "hee";
  }
}
