// A game with listeners that fire once. `once-node-22.txt` is a save of it, as `emitters.test.mjs` describes.
import { EventEmitter } from "node:events";

export class Game {
  events = new EventEmitter();
  log = [];
  constructor() {
    this.events.once("start", (word) => this.log.push(`start ${word}`));
    this.events.once("end", (word) => this.log.push(`end ${word}`));
  }
  join(name) {
    this.events.prependOnceListener("end", (word) => this.log.push(`${name} ${word}`));
  }
}
