// The orc of the dungeon.
import { Monster } from "./monster.js";

const stats = { kind: "orc", bite: 8 };

export class Orc extends Monster {
  constructor() {
    super(stats);
  }

  cry() {
    return "grr";
  }
}
