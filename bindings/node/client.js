// `quorate/client`: makes a room of the Colyseus SDK repeat its inputs until they are saved, and drop the messages that
// it has seen. `docs/reference/reliable-protocol.md` specifies the protocol. This file loads nothing, so it also works
// in a script tag.
//
// Invariant: inputs stay ordinary Colyseus frames, and are repeated only to a server that has said which ones it lacks.
(() => {
  "use strict";

  // The first bytes of Colyseus' frames, and that of quorate's, which Colyseus ignores.
  const [JOIN, LEAVE, DATA, BYTES, REQUEST, RESPONSE, QUORATE] = [10, 12, 13, 17, 21, 22, 7];
  const [UINT8, UINT32] = [0xcc, 0xce];
  const INPUTS = [LEAVE, DATA, BYTES, REQUEST];
  const [HELLO, REPEAT, READY, SEEN] = [1, 2, 3, 4];
  const [WELCOME, MESSAGE, STATE, SAFE, ANSWERED, REPLAYED] = [11, 12, 13, 14, 15, 16];
  /** The limit of each buffer. A frame counts with `OVERHEAD` more bytes than it has. */
  const BYTES_MAX = 512 * 1024;
  const OVERHEAD = 100;
  /** Messages are confirmed after this time, or after this many bytes. */
  const CONFIRM_MS = 1000;
  const CONFIRM_BYTES = 16 * 1024;
  /** An input that was under way in this many crashes is given up, in case the server fails to find it as their cause. */
  const CRASHES_MAX = 8;
  /** A type of input that is sent this often in a second answers no prompt. */
  const STREAM_MIN = 8;
  /** The SDK's defaults, and what replaces them: reconnect from the start, each second, for five minutes. */
  const RECONNECTION = { minUptime: [5000, 0], maxDelay: [5000, 1000], maxRetries: [15, 300] };
  const INSTALLED = Symbol.for("quorate.reliable");

  /**
   * @typedef {object} Input
   * @property {number} number
   * @property {Uint8Array} bytes
   * @property {number} time the room's time on the last frame that the player had got
   * @property {number} seen the number of the last message that the player had got
   * @property {number} at when the game sent it
   * @property {number} crashes
   * @property {number} [sentTo] the copy of the room to which it was last sent
   */
  /** @typedef {{ number: number, bytes: Uint8Array, time: number, after: number }} Message `after` counts the inputs sent before it came. */

  /** @param {Uint8Array} a @param {Uint8Array} b */
  const areEqual = (a, b) => a.length === b.length && a.every((byte, at) => byte === b[at]);

  /** Returns the bytes of a frame's type, which is a short string or a number. @param {{ bytes: Uint8Array }} frame */
  const typeOf = ({ bytes }) => bytes.subarray(0, 2 + (bytes[1] >> 5 === 5 ? bytes[1] & 31 : 0)).join();

  /** Numbered frames, of which the oldest are forgotten beyond `BYTES_MAX`. @template {Input | Message} T */
  class Backlog {
    /** @type {T[]} */
    all = [];
    size = 0;

    /** @param {T} frame */
    add(frame) {
      this.all.push(frame);
      this.size += frame.bytes.length + OVERHEAD;
      this.dropWhile((first) => this.size > BYTES_MAX && first !== frame);
    }

    /** Removes frames from the start, and returns them. @param {(frame: T) => boolean} condition */
    dropWhile(condition) {
      let count = 0;
      while (count < this.all.length && condition(this.all[count]))
        this.size -= this.all[count++].bytes.length + OVERHEAD;
      return this.all.splice(0, count);
    }
  }

  /**
   * Follows a room that plays its last moments again after a crash. Their messages are dropped while they are the same.
   * But the state may differ, as when other cards are dealt, and the room may then ignore the player's repeated answer.
   */
  class Replay {
    /** The messages that the room has yet to send again. @type {Message[]} */
    expected = [];
    /** The latest message of each type, if it was dropped. @type {Map<string, Message>} */
    dropped = new Map();
    /** The inputs after which the room has sent no message. @type {Set<Input>} */
    unanswered = new Set();
    /** The state from before the crash, until the room is back at it or the replay is over. @type {string | undefined} */
    state;

    /** Returns the earlier message that a new one repeats, if any. @param {Message} message @param {number} handled */
    match(message, handled) {
      const old = this.expected.shift();
      if (this.dropped.size > 0) this.dropped.delete(typeOf(message));
      // If the player's answer has come before the message this time, the room may have ignored that answer.
      if (!old || handled > old.after || !areEqual(old.bytes, message.bytes)) return void (this.expected = []);
      this.dropped.set(typeOf(old), old);
      return old;
    }

    /** Returns the dropped messages that the player may have to answer again. @param {number} handled */
    end(handled) {
      const inputs = [...this.unanswered].map((input) => ({ ...input, type: typeOf(input) }));
      const isStream = (/** @type {string} */ name) =>
        inputs
          .filter(({ type }) => type === name)
          .some(({ at }, index, all) => all[index + STREAM_MIN - 1]?.at - at < 1000);
      const types = [...new Set(inputs.map(({ type }) => type))].filter((type) => !isStream(type));
      const ignored = inputs.filter(({ type, number }) => number <= handled && types.includes(type)).pop();
      const prompts = [...this.dropped.values()].filter(({ after }) => this.state && ignored && after < ignored.number);
      if (prompts.length > 0) this.expected = [];
      this.dropped.clear();
      this.unanswered.clear();
      this.state = undefined;
      return prompts;
    }
  }

  class Channel {
    /** Tells this page's inputs from those that the player sent before a reload. */
    page = 1 + Math.floor(Math.random() * 2 ** 48);
    /** The inputs that a crash could still lose. @type {Backlog<Input>} */
    inputs = new Backlog();
    /** The messages that a crash could make the room send again. @type {Backlog<Message>} */
    messages = new Backlog();
    replay = new Replay();
    /** The requests that the SDK has forgotten, by id. @type {Map<number, { renew: () => number, fail: () => void }>} */
    requests = new Map();
    isMuted = false;
    isOver = false;
    sent = 0;
    seen = 0;
    time = 0;
    /** The copy of the room that has last welcomed this client, or 0. */
    copy = 0;
    /** The last input that this connection's server had at its start, or a negative number if it cannot tell. */
    handled = -1;
    /** The last such negative number. It comes again if a crash has undone all that the client sent since. */
    doubt = 0;
    isJoined = true;
    isWelcome = false;
    unconfirmedBytes = 0;
    /** @type {ReturnType<typeof setTimeout> | undefined} */
    timer;

    /** @param {any} room */
    constructor(room) {
      const { connection, reconnection } = room;
      const { transport, events } = connection;
      const { onmessage, onclose } = events;
      const reconnect = connection.reconnect.bind(connection);
      this.room = room;
      this.write = transport.send.bind(transport);
      this.deliver = (/** @type {Uint8Array} */ bytes) => onmessage({ data: this.readdress(bytes).buffer });
      transport.send = (/** @type {Uint8Array | ArrayBuffer} */ data) => {
        // The SDK's debug panel passes an ArrayBuffer when it simulates latency.
        const bytes = ArrayBuffer.isView(data) ? data : new Uint8Array(data);
        if (INPUTS.includes(bytes[0])) return this.take(bytes);
        this.write(bytes);
        if (bytes[0] === JOIN && !this.isJoined && transport.isOpen) this.resume();
      };
      events.onmessage = (/** @type {{ data: ArrayBuffer }} */ event) => {
        const bytes = new Uint8Array(event.data);
        if (bytes[0] === QUORATE) this.receive(bytes);
        else if (bytes[0] === RESPONSE) this.deliver(bytes);
        else onmessage(event);
      };
      events.onclose = (/** @type {unknown} */ event) => {
        this.isJoined = this.isWelcome = false;
        this.handled = -1;
        onclose(event);
      };
      connection.reconnect = (/** @type {object} */ query) =>
        reconnect({ ...query, reliable: `${this.page}-${this.seen}` });
      this.isJoined = !reconnection.isReconnecting;
      this.control(HELLO, this.page);
      // The SDK pushes here what the game sends without a connection.
      const push = (/** @type {{ data: Uint8Array }} */ { data }) => this.take(data);
      reconnection.enqueuedMessages.forEach(push);
      reconnection.enqueuedMessages = Object.assign([], { push });
      if (room.sendRequest) this.keepRequests();
      const { leave } = room;
      // The SDK stops reconnecting once the game leaves, which would lose the inputs that the room lacks.
      room.leave = (isConsented = true) =>
        isConsented && !this.isOver
          ? new Promise((resolve) => {
              room.onLeave(resolve);
              this.take(Uint8Array.of(LEAVE));
            })
          : leave.call(room, isConsented);
      room.onLeave(() => {
        clearTimeout(this.timer);
        this.isOver = true;
        for (const { fail } of this.requests.values()) fail();
      });
    }

    get canSend() {
      return this.isJoined && this.room.connection.transport.isOpen;
    }

    /**
     * Lets requests outlive a connection, until their timeout. The SDK forgets them at each close, and would ignore their
     * responses. So it is given a new request, which is not sent, to receive each of those.
     */
    keepRequests() {
      const { room, requests } = this;
      const { request, sendRequest, cancelRequest } = room;
      room.request = (/** @type {unknown[]} */ ...words) => {
        Object.defineProperty(room.connection, "isOpen", { value: !this.isOver, configurable: true });
        try {
          return request.apply(room, words);
        } finally {
          delete room.connection.isOpen;
        }
      };
      room.sendRequest = (/** @type {any[]} */ ...[type, payload, options, onReply, onClose]) => {
        // The SDK's own predictions have no `onClose`, and expire by themselves.
        if (!onClose) return sendRequest.call(room, type, payload, options, onReply);
        const renew = () => sendRequest.call(room, 0, undefined, {}, onReply);
        /** @type {number} */
        const id = sendRequest.call(room, type, payload, options, onReply, (/** @type {string} */ reason) =>
          requests.set(id, { renew, fail: () => onClose(reason) }),
        );
        return id;
      };
      room.cancelRequest = (/** @type {number} */ id) => {
        requests.delete(id);
        cancelRequest.call(room, id);
      };
    }

    /** Returns a copy of a frame, with a new id if it answers a request that the SDK has forgotten. @param {Uint8Array} frame */
    readdress(frame) {
      if (frame[0] !== RESPONSE) return frame.slice();
      // An id above 127 has a prefix, and then 1, 2 or 4 bytes, the lowest first.
      const size = frame[1] < 128 ? 0 : 2 ** (frame[1] - UINT8);
      const id = size ? frame.subarray(2, 2 + size).reduceRight((sum, byte) => sum * 256 + byte) : frame[1];
      const request = this.requests.get(id);
      if (!request) return frame.slice();
      this.requests.delete(id);
      const bytes = new Uint8Array(frame.length - size + 4);
      bytes.set([RESPONSE, UINT32]);
      bytes.set(frame.subarray(2 + size), 6);
      this.isMuted = true;
      new DataView(bytes.buffer).setUint32(2, request.renew(), true);
      this.isMuted = false;
      return bytes;
    }

    /** @param {number} kind @param {number[]} fields */
    control(kind, ...fields) {
      const bytes = new Uint8Array(2 + 8 * fields.length);
      bytes.set([QUORATE, kind]);
      fields.forEach((field, at) => new DataView(bytes.buffer).setFloat64(2 + 8 * at, field));
      if (this.canSend) this.write(bytes);
    }

    /** @param {Uint8Array} bytes an input, in a buffer that the SDK reuses */
    take(bytes) {
      if (this.isMuted) return;
      // During a replay, the player answers what it saw before the crash, which the room has yet to reach.
      const ahead = this.replay.expected[this.replay.expected.length - 1];
      const time = Math.max(this.time, ahead?.time ?? 0);
      const seen = Math.max(this.seen, ahead?.number ?? 0);
      const input = { number: ++this.sent, bytes: new Uint8Array(bytes), time, seen, at: Date.now(), crashes: 0 };
      this.inputs.add(input);
      this.transmit(input);
    }

    /** @param {Input} input */
    transmit(input) {
      if (!this.canSend) return;
      input.sentTo = this.copy;
      if (this.replay.state) this.replay.unanswered.add(input);
      this.write(input.bytes);
    }

    /** Sends what the room lacks, once the SDK has confirmed a reconnection. */
    resume() {
      const { inputs, handled } = this;
      this.isJoined = true;
      // A server that has not counted may have handled all that was sent.
      if (!this.isWelcome || (handled < 0 && handled !== this.doubt))
        inputs.dropWhile(({ sentTo }) => sentTo !== undefined);
      if (handled < 0) this.doubt = handled;
      if (!this.isWelcome) return this.resumePlainly();
      const missing = inputs.all.filter(({ number, crashes }) => number > handled && crashes < CRASHES_MAX);
      const lost = handled < 0 ? 0 : this.sent - handled - missing.length;
      if (lost > 0)
        console.warn(
          `quorate: ${lost} inputs are not repeated: there were too many, or they may have crashed the server`,
        );
      for (const input of missing) {
        this.control(REPEAT, input.number, input.time, input.seen);
        this.transmit(input);
      }
      this.control(READY, this.sent + 1);
    }

    /** Sends a server without support no more than its rate limit is known to allow. */
    resumePlainly() {
      this.replay = new Replay();
      const first = this.sent - this.room.reconnection.maxEnqueuedMessages;
      const lost = this.inputs.dropWhile(({ number }) => number <= first);
      if (lost.length > 0)
        console.warn(
          `quorate: ${lost.length} inputs beyond 'maxEnqueuedMessages' are not sent: this room does not support reliable()`,
        );
      for (const input of this.inputs.all) this.transmit(input);
    }

    /** @param {Uint8Array} bytes */
    receive(bytes) {
      const field = (/** @type {number} */ at) => new DataView(bytes.buffer).getFloat64(2 + 8 * at);
      const rest = (/** @type {number} */ fields) => bytes.subarray(2 + 8 * fields);
      const kind = bytes[1];
      const { replay } = this;
      if (kind === MESSAGE || kind === STATE) this.time = field(0);
      if (kind === WELCOME) this.welcome(field(0), field(1), field(2), field(3));
      else if (kind === MESSAGE) this.accept(field(1), field(2), rest(3));
      else if (kind === STATE) this.update(rest(1));
      else if (kind === ANSWERED)
        replay.unanswered.forEach((one) => one.number === field(0) && replay.unanswered.delete(one));
      else if (kind === REPLAYED) replay.end(field(0)).forEach((prompt) => this.deliver(prompt.bytes));
      else if (kind === SAFE) {
        this.inputs.dropWhile(({ number }) => number <= field(0));
        this.messages.dropWhile(({ number }) => number <= field(1));
      }
    }

    /** @param {number} handled @param {number} seen @param {number} copy @param {number} crashes */
    welcome(handled, seen, copy, crashes) {
      for (const input of this.inputs.all) {
        if (input.sentTo === undefined || input.sentTo === copy) continue;
        if (!this.isJoined && input.number > handled) input.crashes += crashes;
        input.sentTo = copy;
      }
      Object.assign(this, { handled, seen, copy, isWelcome: true });
      const shown = this.messages.dropWhile(() => true);
      for (const message of shown) if (message.number <= seen) this.messages.add(message);
      const undone = shown.filter(({ number }) => number > seen);
      if (handled < 0 || undone.length === 0) return;
      this.replay.expected.unshift(...undone);
      this.replay.state ??= this.room.state && this.describeState();
    }

    describeState() {
      try {
        return JSON.stringify(this.room.state);
      } catch {
        // A state with a BigInt or a cycle counts as different each time.
        return String(Math.random());
      }
    }

    /** @param {Uint8Array} bytes a state or a patch */
    update(bytes) {
      const { replay } = this;
      this.deliver(bytes);
      if (replay.state && replay.expected.length === 0 && replay.state === this.describeState())
        replay.state = undefined;
    }

    /** @param {number} number @param {number} handled the last input before the room sent it @param {Uint8Array} bytes */
    accept(number, handled, bytes) {
      if (number <= this.seen) return;
      this.seen = number;
      this.unconfirmedBytes += bytes.length + OVERHEAD;
      if (this.unconfirmedBytes >= CONFIRM_BYTES) this.confirm();
      else this.timer ??= setTimeout(() => this.confirm(), CONFIRM_MS);
      const message = { number, bytes, time: this.time, after: this.sent };
      const old = this.replay.match(message, handled);
      this.messages.add({ ...(old ?? message), number });
      if (!old) this.deliver(bytes);
    }

    confirm() {
      clearTimeout(this.timer);
      this.timer = undefined;
      this.unconfirmedBytes = 0;
      this.control(SEEN, this.seen);
    }
  }

  /** @param {any} room */
  function reliable(room) {
    if (!room?.connection?.transport || !room.reconnection)
      throw new TypeError("reliable() needs a joined room of @colyseus/sdk 0.17 or later. Is an 'await' missing?");
    if (room[INSTALLED]) return room;
    Object.defineProperty(room, INSTALLED, { value: true });
    for (const [name, [stock, better]] of Object.entries(RECONNECTION))
      if (room.reconnection[name] === stock) room.reconnection[name] = better;
    new Channel(room);
    return room;
  }

  // A script tag and `client.mjs` find it in the global.
  Object.assign(globalThis, { quorateClient: { reliable } });
  if (typeof module === "object") module.exports = { reliable };
})();
