// The players of the Socket.IO game, with the stock client: one on each process, who call on each other's rooms.
// A player counts as a match, which ends if the client does not get back into the game.
import { io } from "socket.io-client";
import { Player } from "./player.mjs";
import { expect } from "../../rig/steps.mjs";

/** A client learns a moment later than the servers that its connection has ended. */
const NOTICE_MS = 1000;

const nameOf = (role) => `player-${role}`;

export class SocketIoPlayers {
  static CALLS = ["fetchSockets", "emitWithAck", "broadcast"];
  /** The one player of each match, by the role of the machine on which it began. */
  matches = [];
  #site;
  #isSticky;
  #sockets = [];
  /** For each role, the times `from` and `to` of its connections. */
  #connections = [];
  /** For each broadcast, by its number, what to call when it arrives. */
  #arrivals = [];

  constructor(site, { isSticky }) {
    this.#site = site;
    this.#isSticky = isSticky;
  }

  async enter() {
    for (const [role, machine] of this.#site.serving.entries()) {
      const socket = await this.#connect(machine, nameOf(role), this.#isSticky);
      const player = new Player((input) => socket.emit("input", input));
      const connections = [];
      socket.on("connect", () => connections.push({ from: performance.now(), to: Infinity }));
      socket.on("disconnect", (reason) => {
        connections.at(-1).to = performance.now();
        if (!socket.active) player.end(reason);
      });
      socket.on("answer", (answer) => player.hear(answer));
      socket.on("roll call", (reply) => reply(nameOf(role)));
      socket.on("news", (number) => this.#arrivals[number]());
      this.matches.push([player]);
      this.#connections.push(connections);
    }
    const isUpgraded = (socket) => socket.connected && socket.io.engine.transport.name === "websocket";
    await expect("the players have WebSockets", () => this.#sockets.every(isUpgraded));
  }

  async #connect(machine, name, isSticky) {
    const url = await this.#site.urlFor("socketio", machine, isSticky);
    // By default, the delay before a reconnection is random, which would decide the comparison of the waits.
    const socket = io(url, { auth: { name }, randomizationFactor: 0 });
    this.#sockets.push(socket);
    return socket;
  }

  /** The player of the role `from` has its process call on the room of the role `to`. */
  async call({ kind, from, to }) {
    const arrival = Promise.withResolvers();
    const news = this.#arrivals.push(arrival.resolve) - 1;
    const { names, error } = await this.#sockets[from]
      .emitWithAck("call", { kind, room: nameOf(to), news })
      .catch(({ message }) => ({ error: message }));
    if (error) return { failure: error };
    if (kind === "broadcast") return { failure: "never arrived", isDenial: true, unless: arrival.promise };
    return names.includes(nameOf(to)) ? {} : { failure: "an empty room", isDenial: true };
  }

  /** Returns whether the player whom a call missed had one connection throughout that call. */
  wasPresent({ to, startedAt, endedAt, isUnderWay }) {
    const end = isUnderWay ? performance.now() : endedAt + NOTICE_MS;
    return this.#connections[to].some((time) => time.from < startedAt && time.to > end);
  }

  /** Resolves when a new player at this machine has found itself among the sockets of the fleet. */
  async playAt(machine) {
    const name = `newcomer-${this.#sockets.length}`;
    const socket = await this.#connect(machine, name, true);
    const { names, error } = await socket.emitWithAck("call", { kind: "fetchSockets", room: name });
    if (!names?.includes(name)) throw new Error(error ?? "an empty room");
  }

  close() {
    for (const socket of this.#sockets) socket.disconnect();
  }
}
