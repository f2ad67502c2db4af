// The schema of the dungeon.
import { MapSchema, Schema, type } from "@colyseus/schema";

export class Hero extends Schema {
  @type("number") health = 100;
  @type("number") experience = 0;
}

export class DungeonState extends Schema {
  @type("number") depth = 0;
  @type({ map: Hero }) heroes = new MapSchema<Hero>();
}
