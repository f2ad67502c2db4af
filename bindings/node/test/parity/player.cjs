// A player with a stock client, who logs all that the client reports.
"use strict";

const { core } = require("./pieces.cjs");
const { Screen } = require("./screen.cjs");

const GOING_AWAY = 1001;
const MOVING = 4010;

class Player {
  /** "out", "joining", "in", "leaving", "away" or "returning". An automatic reconnection waits while it is "away". */
  status = "out";
  links = [];
  /** The client's room, while the page is open. */
  room;
  /** Whether the player has lost a connection other than by a move, and so has missed patches. */
  hasMissedPatches = false;
  /** Whether its connection has broken, and the game is not to know that yet. */
  isHeld = false;
  hasAsked = false;

  constructor(play, name) {
    this.play = play;
    this.name = name;
    this.client = new play.world.sdk.Client(`ws://${name}`);
    this.client.http.post = async (path, { body }) => {
      const [, , method, target] = path.split("/");
      const data = await core.matchMaker.controller.invokeMethod(method, target, body, { headers: new Headers() });
      play.nameSession((this.sessionId = data.sessionId), name);
      return { data };
    };
  }

  get link() {
    return this.links.at(-1);
  }

  connect(link) {
    link.isStalled = this.status === "away" || this.status === "out";
    this.links.push(link);
  }

  log(...words) {
    this.play.log(this.name, ...words);
  }

  /** Opens a new page, which gets its room from `joining`. */
  async open(joining, status) {
    const { link } = this;
    this.status = status;
    this.hasMissedPatches = status === "returning";
    try {
      this.#watch(await joining);
      this.#arrive();
    } catch (error) {
      this.status = "out";
      this.log("refused", error.code, error.message);
      // After `client.error()` in a hook, the join fails but its connection stays.
      if (this.link !== link) this.closePage();
    }
  }

  #arrive() {
    if (this.status === "returning") this.play.patch();
    if (!this.isHeld) this.log("in");
    this.status = "in";
    this.isHeld = false;
  }

  #watch(room) {
    this.room = room;
    const on =
      (listener) =>
      (...words) =>
        this.room === room && listener(...words);
    const log = on((...words) => this.log(...words));
    Object.assign(room.reconnection, { minUptime: 0, minDelay: 0, maxDelay: 0, maxEnqueuedMessages: 100 });
    room.onMessage("*", (type, data) => log("message", type, data));
    room.onError((code, text) => log("error", code, text));
    room.onReconnect(on(() => this.status === "returning" && this.#arrive()));
    room.onDrop(
      on((code) => {
        if (code === MOVING) return;
        if (!this.isHeld) log("onDrop", code);
        this.status = "away";
        this.hasMissedPatches = true;
      }),
    );
    room.onLeave(
      on((code, reason) => {
        log("onLeave", code, reason);
        this.forgetPage();
      }),
    );
    const callbacks = this.play.world.sdk.Callbacks.get(room);
    // Allowed: after a move, a new player's first state may have its objects in another order.
    let first = [];
    const note = (line) => (first ? first.push(line) : this.hasMissedPatches || log(line));
    room.onStateChange.once(() => {
      const lines = first.sort();
      first = undefined;
      lines.forEach(note);
    });
    this.screen = new Screen(callbacks, room.state, (...words) => note(words.join(" ")));
  }

  closePage() {
    this.link.socket.close(GOING_AWAY);
    this.forgetPage();
  }

  forgetPage() {
    if (this.room) this.room.reconnection.maxRetries = 0;
    this.room = undefined;
    this.status = "out";
  }
}

module.exports = { Player };
