// The demo's bots. Each is a Colyseus client that connects through the load balancer, like any player.
// The page draws its small rooms from what the bots receive, so it shows each pause and loss that a player would see.
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "@colyseus/sdk";
import { reliable } from "quorate/client";
import { BOTS, nearest, ROOMS } from "../web/rules.js";

const THINK_MS = 400;
const REJOIN_MS = 2_000;
/** A running room sends its state 20 times a second. After this much silence, it is shown as paused. */
const SILENCE_MS = 400;

/** @typedef {{ title: string, id: string, isPaused: boolean, field: import("../web/rules.js").Field }} RoomView */

export class Bots {
  /** How often a room has continued in another process. */
  moves = 0;
  /** How often a bot has lost its seat, and had to join as a new player. */
  lost = 0;
  /**
   * The latest news of each room, by title.
   *
   * @type {Map<string, { room: import("@colyseus/sdk").Room, process: string, at: number }>}
   */
  #news = new Map();

  /** Fills the rooms, one at a time so that Colyseus spreads them over the processes. @param {string} url */
  async start(url) {
    const client = new Client(url);
    for (const title of ROOMS) for (const bot of BOTS) await this.#join(client, title, bot);
  }

  /** @returns {RoomView[]} */
  rooms() {
    return [...this.#news].map(([title, { room, at }]) => ({
      title,
      id: room.roomId,
      isPaused: performance.now() - at > SILENCE_MS,
      field: room.state.toJSON(),
    }));
  }

  /** @param {Client} client @param {string} title @param {string} bot */
  async #join(client, title, bot) {
    const room = reliable(await client.joinOrCreate("coins", { title, bot }));
    room.onStateChange(({ process }) => {
      const last = this.#news.get(title);
      if (last?.room.roomId === room.roomId && last.process !== process) {
        // Only the first bot reports a move. During a cut, another may still hear from the room's former process.
        if (bot !== BOTS[0]) return;
        this.moves++;
      }
      this.#news.set(title, { room, process, at: performance.now() });
    });
    const thinking = setInterval(() => {
      const self = room.state.players?.get(room.sessionId);
      if (!self) return;
      // Each bot has coins of its own to chase, or they would all end up on one spot.
      const coins = [...room.state.coins].filter((_, index) => BOTS[index % BOTS.length] === bot);
      const { x, y } = nearest(self, coins);
      if (x !== self.toX || y !== self.toY) room.send("go", { x, y });
    }, THINK_MS);
    room.onLeave(async (code) => {
      clearInterval(thinking);
      this.lost++;
      console.error(`${bot} has lost its seat in ${title}, with the close code ${code}`);
      for (;;) {
        await sleep(REJOIN_MS);
        try {
          return await this.#join(client, title, bot);
        } catch (error) {
          console.error(`${bot} cannot join ${title}: ${error}`);
        }
      }
    });
  }
}
