// The players of the Colyseus game: two in the match of each process, and friends who join them.
import { Client } from "@colyseus/sdk";
import { reliable } from "quorate-checkout/client";
import { Player } from "./player.mjs";
import { expect, poll } from "../../rig/steps.mjs";

const codeOf = (role) => `code-${role}`;

/** They use the stock client. */
export class ColyseusPlayers {
  static CALLS = ["joinById", "joinOrCreate"];
  /** The players of each match, by the role of the machine on which it began. */
  matches = [];
  #site;
  #game;
  #roomIds = [];
  #rooms = [];

  constructor(site, { game }) {
    this.#site = site;
    this.#game = game;
  }

  async enter() {
    const { serving } = this.#site;
    for (const [role, machine] of serving.entries()) {
      machine.order("startNews");
      machine.order("openMatch", { game: this.#game, code: codeOf(role) });
      await expect("a match opens", () => machine.roomIds[this.#game]);
      this.#roomIds.push(machine.roomIds[this.#game]);
      // A join is a request and then a WebSocket. On quorate, the first player's WebSocket thus goes straight to the
      // room's process, and the second one's through the next process.
      const entries = [serving.at(role - 1), machine];
      this.matches.push(await Promise.all(entries.map((entry) => this.#play(entry, this.#roomIds[role]))));
    }
    // The client does not reconnect in its first seconds.
    const isSettled = (room) => Date.now() - room.joinedAtTime > room.reconnection.minUptime;
    await expect("the players are old enough", () => this.#rooms.every(isSettled));
  }

  async #play(entry, roomId) {
    const room = await new Client(await this.#site.urlFor("colyseus", entry)).joinById(roomId);
    if (this.#game !== "colyseus") reliable(room);
    const player = new Player((input) => room.send("input", input));
    room.onMessage("answer", (answer) => player.hear(answer));
    room.onStateChange((state) => player.see(state));
    room.onLeave((code) => player.end(`close code ${code}`));
    this.#rooms.push(room);
    return player;
  }

  /** A friend asks the process of the role `from` for the match of the role `to`, and leaves at once. */
  async call({ kind, from, to }) {
    const client = new Client(await this.#site.urlFor("colyseus", this.#site.machines[from]));
    const roomId = this.#roomIds[to];
    try {
      const room = await (kind === "joinById"
        ? client.joinById(roomId)
        : client.joinOrCreate(this.#game, { code: codeOf(to) }));
      room.leave();
      return room.roomId === roomId ? {} : { failure: "a second room", isDenial: true };
    } catch (error) {
      return { failure: error.message || "no connection", isDenial: /not found/.test(error.message) };
    }
  }

  /** Returns whether the match that a call denied was alive. One that is played at the end has been alive all along. */
  wasPresent({ to }) {
    return this.matches[to].every((player) => !player.endedBy);
  }

  /** Resolves to the number of presence messages that are lost between the processes that have lived throughout. */
  async countLostMessages(limitMs) {
    const survivors = () => this.#site.serving.filter((machine) => machine.ends === 0 && !machine.isHung);
    const lostAt = ({ news }) => survivors().map(({ pid, news: { sent } }) => sent - (news.received[pid] ?? 0));
    const count = () =>
      survivors()
        .flatMap(lostAt)
        .reduce((sum, lost) => sum + Math.max(0, lost), 0);
    const ask = () => survivors().forEach((machine) => machine.order("endNews"));
    ask();
    await expect("the processes count their messages", () => survivors().every((machine) => machine.news));
    await poll(limitMs, () => (ask(), count() === 0));
    return count();
  }

  /** Resolves when a new player has got an answer to an input, after entering at this machine. */
  async playAt(machine) {
    const room = await new Client(await this.#site.urlFor("colyseus", machine, true)).create(this.#game);
    this.#rooms.push(room);
    await new Promise((resolve, reject) => {
      room.onMessage("answer", resolve);
      room.onLeave(reject);
      room.send("input", 0);
    });
  }

  close() {
    for (const room of this.#rooms) {
      room.reconnection.enabled = false;
      room.connection.close();
    }
  }
}

/** They use `reliable`, on Redis too. They play beside `ColyseusPlayers`, whose row has the joins and the presence messages. */
export class ReliablePlayers extends ColyseusPlayers {
  static CALLS = [];

  countLostMessages() {
    return 0;
  }

  /** Stops the inputs, and resolves to the number of matches that lack one, in the room or on a screen, or have one twice. */
  async countWrongScores(limitMs) {
    const lasting = this.matches.filter((players) => players.every((player) => !player.endedBy));
    for (const player of lasting.flat()) player.stop();
    const isWrong = ([one, other]) => {
      const scores = [Math.max(one.score, other.score), one.shownScore, other.shownScore];
      const lacksInputs = [one, other].some(({ handled, sent }) => handled !== sent);
      return lacksInputs || scores.some((score) => score !== one.sent + other.sent);
    };
    await poll(limitMs, () => !lasting.some(isWrong));
    return lasting.filter(isWrong).length;
  }
}
