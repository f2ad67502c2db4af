// The rooms of `crash-scenes.cjs`. In its own module, the test's variables would count as data of the game.
"use strict";

const { Room, State } = require("./pieces.cjs");

module.exports = ({ save, wasSetBack }) => {
  class Counter extends Room {
    state = new State();
    maxMessagesPerSecond = 30;
    count = 0;

    onCreate() {
      this.onMessage("add", (client) => client.send("count", ++this.count));
      this.onMessage("turn", (_, turn) => turn === this.count + 1 && this.broadcast("count", ++this.count));
      this.onMessage("later", (_, ms) => this.clock.setTimeout(() => this.broadcast("count", ++this.count), ms));
      this.onMessageBytes("b", (client, { length }) => client.send("length", length));
      this.onMessage("query", async (client, ms) => {
        for (let left = ms; left > 0; left -= 200) await new Promise((resolve) => setTimeout(resolve, 200));
        client.send("count", ++this.count);
      });
      this.onMessage("save", async (client) => {
        await save(this);
        client.send("count", ++this.count);
      });
      this.onMessage("quiet", () => this.count++);
      this.onMessage("loop", (_, ms) => (this.loop = this.clock.setInterval(() => {}, ms)));
      this.onMessage("stop", () => this.loop.clear());
    }

    onReconnect(client) {
      if (wasSetBack(this, client)) client.send("prompt", "again");
    }
  }

  /** Deals a card to each newcomer, and does nothing about crashes. */
  class Table extends Counter {
    onJoin(client) {
      client.send("card", "ace");
    }
  }
  Table.prototype.onReconnect = undefined;

  class Cached extends Counter {
    onCacheRoom() {
      if (this.isBroken) throw new Error("it has outgrown its save");
      return this.count;
    }

    onRestoreRoom(count) {
      this.count = count;
    }
  }

  class Plain extends Counter {
    onDrop(client) {
      this.allowReconnection(client, 5).catch(() => {});
    }
  }

  class Walking extends Room {
    place = 0;

    onCreate() {
      this.onMessage("walk", (_, place) => Math.abs(place - this.place) <= 6 && (this.place = place));
    }
  }

  return { Cached, Counter, Plain, Table, Walking };
};
