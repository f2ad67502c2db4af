// The room of the duel, a game that is small enough to move when it is minified.
import { Room } from "@colyseus/core";
import { BOW, Knight, SLING, Thief } from "./gear.js";

export class DuelRoom extends Room {
  weapon?: { reach: number };
  rival?: Knight | Thief;

  onCreate() {
    this.onMessage("arm", (_, name: string) => (this.weapon = name === "bow" ? BOW : SLING));
    this.onMessage("call", (_, name: string) => (this.rival = name === "knight" ? new Knight() : new Thief()));
    this.onMessage("report", (client) =>
      client.send("report", { reach: this.weapon?.reach, says: this.rival?.greet() }),
    );
  }
}
