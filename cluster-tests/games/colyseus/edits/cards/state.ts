// The schema of the card game.
import { ArraySchema, Schema, type } from "@colyseus/schema";

export class TableState extends Schema {
  @type("number") turn = 0;
  @type(["string"]) played = new ArraySchema<string>();
}
