// The client of a room in Rust, for browsers and Node.js. `quorate::room::serve` is the other end.
// Invariant: an input is kept until the room has saved it, and is sent again through the next socket.

const RETRY_MS = 300;
/** The least and the most time between tries to return to a room that fails. Each may set that room back. */
const FAILED_RETRY_MS = 5000;
const FAILED_RETRY_MAX_MS = 20_000;
/** A room that keeps failing after each return of this client is given up. */
const ROOM_FAILURES_MAX = 5;
/** The server sends something every 5 s, once the join has succeeded. */
const SILENCE_MAX_MS = 12_000;
const JOIN_MAX_MS = 40_000;
const INPUT_MAX_BYTES = 256 * 1024;
const UNSAVED_MAX_BYTES = 4 * 1024 * 1024;
/** How many saved inputs are kept. A store lags behind the saves, so a crash of the last server can undo some. */
const HISTORY_MAX = 2048;
const HISTORY_MAX_BYTES = 1024 * 1024;
/** A join or an input during which this many sockets broke may be what kills the servers, and is given up. */
const BREAKS_MAX = 3;
/** Before their last try, clients wait for different times, so that one fatal input does not end them all. */
const LAST_TRY_WITHIN_MS = 5000;
/** For how long a room counts the inputs of a player who has left. */
const ROOM_MEMORY_US = 600e6;

/**
 * @typedef {{ code: string | null, error: string | null, retry: boolean, later?: boolean }} End
 * @typedef {Error & { code: string }} RoomError
 * @typedef {{ roomId: string, saved: number, known?: boolean }} Joined
 * @typedef {{ at?: number, arrivals?: number[] }} Times In microseconds of the room's clock.
 * @typedef {Times & { joined?: Joined, output?: unknown, saved?: number, end?: End }} Message
 */

/**
 * @template Output
 * @typedef {object} Options
 * @property {(output: Output) => void} onOutput
 * @property {(roomId: string) => void} [onJoin] Is called again after each reconnection.
 * @property {() => void} [onDrop] The socket has closed, and the client is reconnecting.
 * @property {(error: RoomError) => void} [onError] The room has skipped or lost inputs, or fails. The default logs it.
 * @property {(error?: RoomError) => void} [onLeave] The last call.
 * @property {number} [timeoutMs] How long to try to connect. The default is five minutes.
 */

/**
 * @param {Pick<End, "code" | "error">} end
 * @returns {RoomError}
 */
const errorOf = ({ code, error }) => Object.assign(new Error(error ?? ""), { code: code ?? "INVALID" });

/**
 * Opens a WebSocket to `url`, and reconnects until the room ends the seat. Once the room is known, its id is added to
 * the URL as the parameter `room`.
 * @template Input, Output
 * @param {string | URL} url
 * @param {Options<Output>} options
 * @returns {{ send: (input: Input) => void, leave: () => void }}
 */
export function connect(url, { onOutput, onJoin, onDrop, onError = console.error, onLeave, timeoutMs = 300_000 }) {
  const target = new URL(url, globalThis.location?.href);
  target.protocol = target.protocol.replace("http", "ws");
  /** @type {{ text: string, size: number, isSent: boolean, breaks: number, at: number }[]} */
  const unsaved = [];
  let unsavedBytes = 0;
  /** The inputs just before the unsaved ones. @type {typeof unsaved} */
  const history = [];
  let historyBytes = 0;
  /** How many inputs of this player the room has saved. */
  let saved = 0;
  /** @type {WebSocket} */
  let socket;
  let isJoined = false;
  let hasEverJoined = false;
  /** Whether inputs are sent now. */
  let isSending = false;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let lastTry;
  /** @type {ReturnType<typeof setTimeout> | undefined} */
  let silence;
  /** How many sockets in a row have broken during the join. */
  let joinBreaks = 0;
  let roomFailures = 0;
  let isLeaving = false;
  let hasEnded = false;
  let droppedAt = Date.now();
  /** The room's time in its last message, and this client's time then. */
  let clock = { at: 0, readAt: 0 };
  /** The room's time at its last output. */
  let heardAt = 0;
  /** Whether this socket's server tells and takes times. */
  let isTimed = false;
  /** The sent inputs whose time is still an estimate. @type {typeof unsaved} */
  const undated = [];

  const inputBreaks = () => unsaved.reduce((most, input) => Math.max(most, input.breaks), 0);

  function open() {
    let isOpen = false;
    socket = new WebSocket(target);
    socket.onopen = () => (isOpen = true);
    socket.onmessage = (event) => {
      expectWithin(SILENCE_MAX_MS);
      receive(JSON.parse(event.data));
    };
    // Some runtimes report a refused connection only as an error.
    socket.onclose = socket.onerror = () => {
      if (isSending) for (const input of unsaved) input.breaks += 1;
      if (isOpen && !isJoined) joinBreaks += 1;
      reconnect("the connection has failed");
    };
    expectWithin(JOIN_MAX_MS);
  }

  /** @param {number} ms */
  function expectWithin(ms) {
    clearTimeout(silence);
    silence = setTimeout(reconnect, ms, "the server is silent");
  }

  function close() {
    socket.onmessage = socket.onclose = socket.onerror = null;
    socket.close();
    clearTimeout(silence);
    clearTimeout(lastTry);
    isJoined = isSending = false;
  }

  /** @param {Pick<End, "code" | "error">} end */
  function stop(end) {
    close();
    hasEnded = true;
    onLeave?.(end.error === null ? undefined : errorOf(end));
  }

  /** @param {string} reason */
  function reconnect(reason, delayMs = RETRY_MS / 2) {
    const wasJoined = isJoined;
    if (wasJoined) droppedAt = Date.now();
    if (Math.max(joinBreaks, inputBreaks()) >= BREAKS_MAX)
      return stop({ code: "BROKEN", error: `${BREAKS_MAX} connections have broken during the same join or input` });
    if (Date.now() - droppedAt > timeoutMs) return stop({ code: "TIMEOUT", error: reason });
    close();
    setTimeout(open, delayMs + Math.random() * (joinBreaks > 0 ? LAST_TRY_WITHIN_MS : RETRY_MS));
    if (wasJoined) onDrop?.();
  }

  /** @param {End} end */
  function conclude(end) {
    const waited = isJoined ? 0 : Date.now() - droppedAt;
    if (end.later && isJoined) roomFailures += 1;
    if (end.later && hasEverJoined && !isLeaving && waited < timeoutMs && roomFailures < ROOM_FAILURES_MAX) {
      // The room makes its last try without these inputs, which may be why it fails.
      if (isJoined) unsaved.length = unsavedBytes = 0;
      reconnect(end.error ?? "", Math.min(FAILED_RETRY_MS + waited, FAILED_RETRY_MAX_MS));
      return onError(errorOf(end));
    }
    if (!end.retry) return stop(end);
    reconnect(end.error ?? "");
    if (end.code === "UNREADABLE") onError(errorOf(end));
  }

  /** @param {Message} message */
  function receive(message) {
    for (const at of message.arrivals ?? []) Object.assign(undated.shift() ?? {}, { at });
    if (message.at && !message.joined) clock = { at: message.at, readAt: performance.now() };
    if ("output" in message) heardAt = clock.at;
    if (message.joined) resume(message.joined, message.at);
    else if (message.saved !== undefined) confirm(message.saved);
    else if (message.end) conclude(message.end);
    else if ("output" in message) onOutput(/** @type {Output} */ (message.output));
  }

  /** @param {number} count */
  function confirm(count) {
    for (const input of unsaved.splice(0, count - saved)) {
      unsavedBytes -= input.size;
      historyBytes += input.size;
      history.push(input);
    }
    while (history.length > HISTORY_MAX || historyBytes > HISTORY_MAX_BYTES) historyBytes -= history.shift()?.size ?? 0;
    saved = count;
  }

  /** Goes on from a count that the history does not lead to. @param {number} count */
  function countFrom(count) {
    history.length = historyBytes = 0;
    saved = count;
  }

  /**
   * Follows a room that has gone back to an earlier save. Returns how many inputs cannot be sent again.
   * @param {number} count
   * @param {number} sent
   * @param {boolean} isRemembered
   */
  function rewind(count, sent, isRemembered) {
    const undone = saved - count;
    // A room that has forgotten this player also counts 0, although it has handled the inputs.
    if ((count === 0 && !isRemembered) || undone > history.length) {
      confirm(saved + sent);
      countFrom(count);
      return undone + sent;
    }
    for (const input of history.splice(-undone).reverse()) {
      historyBytes -= input.size;
      unsavedBytes += input.size;
      unsaved.unshift({ ...input, breaks: 0 });
    }
    saved = count;
    return 0;
  }

  /** @param {Joined} joined */
  function resume(joined, at = 0) {
    const isRemembered = joined.known === true && at - clock.at < ROOM_MEMORY_US;
    clock = { at, readAt: performance.now() };
    isTimed = at > 0;
    undated.length = 0;
    const sent = unsaved.filter((input) => input.isSent).length;
    const lost = joined.saved < saved ? rewind(joined.saved, sent, isRemembered) : 0;
    if (sent === 0 && joined.saved > saved) countFrom(joined.saved);
    if (joined.saved > saved + sent)
      return stop({ code: "LOST", error: `the room cannot tell whether the last ${sent} inputs have arrived` });
    confirm(joined.saved);
    target.searchParams.set("room", joined.roomId);
    isJoined = hasEverJoined = true;
    joinBreaks = 0;
    if (inputBreaks() === BREAKS_MAX - 1) lastTry = setTimeout(catchUp, LAST_TRY_WITHIN_MS * Math.random());
    else catchUp();
    if (isTimed) socket.send(JSON.stringify({ caughtUp: heardAt }));
    onJoin?.(joined.roomId);
    if (lost > 0) onError(errorOf({ code: "UNDONE", error: `the room may have lost the last ${lost} inputs` }));
  }

  function catchUp() {
    isSending = true;
    for (const input of unsaved) transmit(input, isTimed);
    if (isLeaving) socket.send('"leave"');
  }

  /** @param {(typeof unsaved)[number]} input */
  function transmit(input, tellsTime = false) {
    input.isSent = true;
    if (isTimed && !tellsTime) undated.push(input);
    socket.send(tellsTime ? `{"resent":[${input.at},${input.text}]}` : `{"input":${input.text}}`);
  }

  open();
  return {
    /** Sends `input` now, or after the reconnection. */
    send(input) {
      if (isLeaving || hasEnded) throw new Error("the seat has ended");
      const text = JSON.stringify(input) ?? "null";
      const size = new TextEncoder().encode(text).length;
      if (size > INPUT_MAX_BYTES) throw new RangeError(`an input can have at most ${INPUT_MAX_BYTES} bytes`);
      if (unsavedBytes + size > UNSAVED_MAX_BYTES)
        throw new RangeError(`at most ${UNSAVED_MAX_BYTES} bytes of inputs can wait for the room; send fewer`);
      const at = clock.at + Math.round(1000 * (performance.now() - clock.readAt));
      const queued = { text, size, isSent: false, breaks: 0, at };
      unsavedBytes += size;
      unsaved.push(queued);
      if (isSending) transmit(queued);
    },
    /** Leaves the room, after the inputs sent so far. */
    leave() {
      if (isSending && !isLeaving) socket.send('"leave"');
      isLeaving = true;
    },
  };
}
