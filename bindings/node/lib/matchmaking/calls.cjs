// Sends the calls of joins over a link, as one frame each way. They reserve a seat, or create a room for `joinOrCreate`.
//
// Colyseus subscribes to a new topic for each reply, and publishes the call. If the process of the target is known and
// has a link, neither reaches the node. A room's process is known only right after a search has named it. Later, another
// process may have a room with that id, and the former one may be unable to say so.
//
// `presence.cjs` offers each publication to `takePublication`, which takes both the calls and their replies. The called
// process runs a call in `#serve`. `joins` is the `Seating` of `seating.cjs`.
//
// A frame could overtake a published message, or be overtaken by one. The calls of joins need no order with messages. All
// other calls do, so they are published as usual.
//
// If a link closes, its unanswered calls are *repeated* as published messages. The node then fails them at once if the
// process is dead. A process that is alive recognizes a repeat by its link and number, and publishes the reply.
//
// A cut or a blocked process can delay a call until Colyseus has given it up. Its seat or its room would be for nobody.
// So such calls carry the time of their start, and a late one runs only if its caller still listens for the reply.
// Clocks that differ thus cost a round trip, and never a call.
//
// Links (`links.cjs`) spare a call the subscription for its reply, and the detour through the gateways of light nodes.
// The node's own requests take that detour too, which is up to three round trips instead of one. The price of links is
// a byte stream for each pair of processes, so a fleet of more than 32 nodes has none. Other subscribers of a room's
// channel also miss its reservations.
//
// Invariants: a call runs at most once. A frame leaves after the earlier writes of its presence.
"use strict";

const { nextTick } = require("node:process");
const { setImmediate, setTimeout } = require("node:timers");
const {
  NO_ANSWER,
  callTimeoutMs,
  isCall,
  isHealthCheck,
  isReplyListener,
  replyTopicOf,
  reservationIdOf,
  takesPlace,
} = require("../internals/colyseus/ipc.cjs");
const { FRAME_MAX, Links } = require("./links.cjs");

/** The kinds of frames. */
const [CALL, ANSWER, DONE] = [0, 1, 2];
/** The method of a repeated call, and the code of its reply. */
const [REPEAT, REPEAT_ANSWER] = ["quorate:repeat", "quorate:answer"];
/** How long a closed link's answers are kept for repeats. A later repeat fails like a call that has timed out. */
const KEEP_CLOSED_MS = 60_000;
/** The next call tells which answers the other end may forget. Beyond this size, a frame of its own does. */
const DONE_CHARACTERS_MAX = 16 * 1024;
/** A link closes if the other end lets more calls than this pile up. */
const INCOMING_MAX = 131_072;
/** The most calls of Colyseus that are remembered until their reply is published. */
const OWN_REPLIES_MAX = 65_536;
/** The time of a call's start ends its request id. Nodes recognize a call only if it has no further element. */
const SENT_AT = /@(\d+)$/;
/** Colyseus' own messages, which need no order with calls. */
const UNORDERED_TOPICS = /^(ipc:|concurrent:|\$lobby$|colyseus:nodes:discovery$)/;

/** Returns whether Colyseus makes a call for its matchmaking, which awaits the listings that it needs. @param {unknown} data */
const isOwnCall = (data) => takesPlace(data) || isHealthCheck(data);

/** Returns whether the clocks say that a call has been given up. @param {any} data */
const seemsLate = (data, clockOffsetMs = 0) =>
  takesPlace(data) && Date.now() - clockOffsetMs - Number(SENT_AT.exec(data[1])?.[1]) > callTimeoutMs();

/** @typedef {import("./links.cjs").Link} Link */
/**
 * What the called process makes of a call. Without `reply`, the call has not run. `isUnsent` says that it
 * needs a link, and has none.
 *
 * @typedef {{ reply?: unknown, details?: any, isUnsent?: boolean }} Answer
 */
/**
 * What a join adds to one of its calls. `request` travels with the call, and `settle` turns the answer into the reply for
 * Colyseus. If it returns nothing, the call is published.
 *
 * @typedef {{ request: object, needsLink: boolean, settle: (answer: Answer) => unknown }} Step
 */
/**
 * The part of joins in calls.
 *
 * @typedef {object} Joins
 * @property {(topic: string, message: any[]) => Step | undefined} stepOf in the calling process
 * @property {(topic: string, request: any, run: (details?: () => any) => void, refuse: (details?: any) => void) => void} serve
 */
/**
 * A call of this process. `text` is the call as JSON, and `route` is set while it awaits an answer from a link.
 *
 * @typedef {object} Outgoing
 * @property {string} replyTopic the topic on which Colyseus listens
 * @property {string} [stamp] what is appended to the request id, and so to the reply's topic
 * @property {boolean} [isSubscribed]
 * @property {boolean} [isEnding] whether Colyseus is giving it up
 * @property {Step} [step]
 * @property {{ link: Link, number: number, topic: string, message: string, text: string }} [route]
 */
/**
 * A call of another process.
 *
 * @typedef {{ link?: Link, number: number, replyTopic: string, isRepeated: boolean, details?: () => any,
 *   answer?: string }} Incoming
 */

/** The calls on one link. */
class Traffic {
  lastSent = 0;
  lastReceived = 0;
  /** @type {Map<number, Outgoing>} */
  outgoing = new Map();
  /** @type {Map<number, Incoming>} */
  incoming = new Map();
  /** The numbers of the calls that have ended since the last frame. @type {number[]} */
  done = [];
  doneCharacters = 0;
}

class Calls {
  /** @type {Joins | undefined} */
  joins;
  /** Tells whether joins must take their usual steps for now. `attach` sets it. */
  isSuspended = () => false;
  /** @type {Links | undefined} */
  #links;
  #presence;
  #deliver;
  #isForbidden = false;
  /** By link id. @type {Map<string, Traffic>} */
  #traffic = new Map();
  /** By reply topic. @type {Map<string, Outgoing>} */
  #outgoing = new Map();
  /** The calls that run here, by reply topic. @type {Map<string, Incoming>} */
  #running = new Map();
  /** The process ids of rooms that were found in this turn of the event loop, by topic. @type {Map<string, string>} */
  #owners = new Map();
  /** The reply topics of Colyseus' own published calls that run here. @type {Set<string>} */
  #ownReplies = new Set();
  /** Resolves when the frames that wait for writes have been sent. @type {Promise<unknown> | undefined} */
  #held;

  /** @param {any} presence @param {(topic: string, data: unknown) => void} deliver calls the presence's listeners */
  constructor(presence, deliver) {
    this.#presence = presence;
    this.#deliver = deliver;
  }

  /** @param {string} processId @param {Joins} [joins] */
  start(processId, joins) {
    const { handle } = this.#presence;
    this.stop();
    // The in-memory node of the tests has no links.
    if (this.#isForbidden || !handle.lane.trySeek) return;
    this.joins = joins;
    const self = { processId, checksSeats: joins !== undefined };
    this.#links = new Links(handle, self, {
      onFrame: (link, frame) => this.#handleFrame(link, frame),
      onClose: (link) => this.#repeatCalls(link),
    });
    this.#links.start();
  }

  get isActive() {
    return this.#links !== undefined;
  }

  /** Publishes all further calls. A link stays open until its calls have ended. */
  stop() {
    const links = this.#links;
    this.#links = undefined;
    links?.stop();
    for (const link of links?.all ?? []) this.#closeIfUnused(link);
  }

  /** Stops for good. Calls to rooms that can move must be published, so that a room's next process gets them. */
  forbid() {
    this.#isForbidden = true;
    this.stop();
  }

  /** Notes which process has a room, for a reservation that follows at once. @param {{ roomId?: unknown, processId?: unknown }} row */
  noteOwner({ roomId, processId }) {
    if (!this.#links || typeof processId !== "string") return;
    if (this.#owners.size === 0) setImmediate(() => this.#owners.clear());
    this.#owners.set(`$${roomId}`, processId);
  }

  /** Returns whether a process would check a seat against the search that has found its room. @param {string} processId */
  checksSeats(processId) {
    return this.#links?.to(processId)?.peer?.checksSeats === true;
  }

  /** Returns true if Colyseus subscribes to the reply of a call, which the node need not know yet. @param {unknown} topic @param {unknown} callback */
  takeSubscription(topic, callback) {
    if (!this.#links || !isReplyListener(topic, callback)) return false;
    this.#outgoing.set(topic, { replyTopic: topic });
    return true;
  }

  /**
   * Passes on the answer to a call that Colyseus is giving up, if that has arrived. After a long turn of the event loop,
   * timers run before any input, so the seat would be held for nobody. Colyseus rejects only after it has unsubscribed.
   *
   * @param {string} topic
   */
  collectAnswer(topic) {
    const call = this.#outgoing.get(topic);
    if (!call?.route?.link.isOpen) return;
    call.isEnding = true;
    call.route.link.read();
  }

  /** Ends the wait for a reply. Returns true if the node has no subscription to end. @param {string} topic */
  takeUnsubscription(topic) {
    const call = this.#outgoing.get(topic);
    if (!call) return false;
    this.#outgoing.delete(topic);
    this.#endRoute(call, 0);
    if (!call.isSubscribed || !call.stamp) return !call.isSubscribed;
    this.#presence.handle.unsubscribe(topic + call.stamp).catch(() => {});
    return true;
  }

  /** Returns true if a message is a call or a reply that must not be published. @param {string} topic @param {any} data */
  takePublication(topic, data) {
    const incoming = this.#running.get(topic);
    if (incoming) return (this.#answer(incoming, { reply: data, details: incoming.details?.() }), true);
    const call = isCall(data) ? this.#outgoing.get(replyTopicOf(data)) : undefined;
    // `defineServer` sends a reservation again while the room's process is stopped.
    if (call?.route) return (call.route.link.isOpen || this.#repeat(call), true);
    return call !== undefined && this.#send(call, topic, data);
  }

  /** Returns whether a message that is being published must follow earlier changes of listings. @param {string} topic @param {unknown} data */
  followsListings(topic, data) {
    if (String(topic).startsWith("ipc:")) return !this.#ownReplies.delete(topic);
    return !UNORDERED_TOPICS.test(topic) && !isOwnCall(data);
  }

  /** Returns true if a published message was meant for this class. @param {string} topic @param {any} data */
  takeMessage(topic, data) {
    if (!Array.isArray(data)) return false;
    if (data[0] === REPEAT && topic.startsWith("p:")) return (this.#serveRepeat(data), true);
    if (isOwnCall(data) && /^(\$|p:)/.test(topic)) return this.#takeOwnCall(topic, data);
    const call = this.#outgoing.get(topic.replace(SENT_AT, ""));
    if (data[0] === REPEAT_ANSWER) return (call?.route && this.#settle(call, data[1] ?? {}), true);
    if (!call?.stamp) return false;
    if (call.step && !call.route) this.#settle(call, { reply: data });
    else this.#deliver(call.replyTopic, data);
    return true;
  }

  /** Notes a published call of Colyseus. Returns true if it must not run yet. @param {string} topic @param {any[]} data */
  #takeOwnCall(topic, data) {
    if (this.#ownReplies.size >= OWN_REPLIES_MAX) this.#ownReplies.clear();
    this.#ownReplies.add(replyTopicOf(data));
    if (!seemsLate(data)) return false;
    const drop = () => this.#ownReplies.delete(replyTopicOf(data));
    this.#isAwaited(data).then((is) => (is ? this.#deliver(topic, data) : drop()));
    return true;
  }

  /** Resolves to whether the caller of a published call still listens for the reply. @param {any[]} call @returns {Promise<boolean>} */
  #isAwaited(call) {
    const pattern = replyTopicOf(call).replace(/[*?[\]\\]/g, "\\$&");
    return this.#presence.handle.channels(pattern).then(
      (/** @type {string[]} */ found) => found.length > 0,
      () => true,
    );
  }

  /** Sends a call. Returns false if it must be published as it is. @param {Outgoing} call @param {string} topic @param {any[]} data */
  #send(call, topic, data) {
    if (!takesPlace(data)) {
      this.#subscribe(call);
      return false;
    }
    call.stamp ??= `@${Date.now()}`;
    const message = JSON.stringify(data.with(1, data[1] + call.stamp));
    const step = (call.step ??= this.joins?.stepOf(topic, data));
    const isOfJoin = step !== undefined || reservationIdOf(data) !== undefined;
    const processId = topic.startsWith("p:") ? topic.slice(2) : this.#owners.get(topic);
    const link = isOfJoin && processId !== undefined && !call.isSubscribed && this.#links?.to(processId);
    const text = `${JSON.stringify(topic)},${message},${JSON.stringify(step?.request ?? null)}`;
    if (link && text.length <= FRAME_MAX / 2) {
      const traffic = this.#trafficOf(link);
      const number = ++traffic.lastSent;
      call.route = { link, number, topic, message, text };
      traffic.outgoing.set(number, call);
      this.#afterWrites(() => link.send(`[${CALL},[${this.#takeDone(traffic)}],${number},${text}]`));
    } else if (step?.needsLink) {
      this.#settle(call, { isUnsent: true });
    } else {
      this.#subscribe(call);
      this.#publish(topic, message);
    }
    return true;
  }

  /** @param {Outgoing} call */
  #subscribe(call) {
    if (call.isSubscribed) return;
    call.isSubscribed = true;
    // The node handles this before the call, so nothing needs to wait for it. If it fails, so does the call.
    this.#presence.handle.subscribe(call.replyTopic + (call.stamp ?? "")).catch(() => {});
  }

  /** @param {Link} link */
  #repeatCalls(link) {
    for (const call of this.#trafficOf(link).outgoing.values()) this.#repeat(call);
    forgetLater(new WeakRef(this.#traffic), String(link.id));
  }

  /** @param {Outgoing} call */
  #repeat(call) {
    if (!call.route?.link.peer) return;
    const { number, text } = call.route;
    const { linkId, processId } = call.route.link.peer;
    this.#subscribe(call);
    const requestId = JSON.stringify(call.replyTopic.slice("ipc:".length) + (call.stamp ?? ""));
    this.#publish(`p:${processId}`, `["${REPEAT}",${requestId},[${JSON.stringify(linkId)},${number},${text}]]`);
  }

  /** Publishes a call or a reply. If that fails, the caller's timeout reports it. @param {string} topic @param {string} text */
  #publish(topic, text) {
    this.#presence.handle.publishInOrder(topic, text, false).catch(() => {});
  }

  /** Passes the answer to a call on to Colyseus. @param {Outgoing} call @param {Answer} answer */
  #settle(call, answer, characters = 0) {
    const { route, step } = call;
    this.#endRoute(call, characters);
    const reply = step ? step.settle(answer) : answer.reply;
    if (Array.isArray(reply)) {
      if (route?.topic.startsWith("p:") && reply[1]) this.noteOwner(reply[1]);
      if (call.isEnding) return this.#deliver(call.replyTopic, reply);
      // Colyseus starts its timeout after it has published, and ends it when the reply comes.
      return void Promise.resolve().then(() => this.#deliver(call.replyTopic, reply));
    }
    if (!route) return;
    // The room is not in that process, but another one may have a room with its id.
    this.#owners.delete(route.topic);
    this.#subscribe(call);
    this.#publish(route.topic, route.message);
  }

  /** @param {Outgoing} call @param {number} characters the size of the answer */
  #endRoute(call, characters) {
    if (!call.route) return;
    const { link, number } = call.route;
    call.route = undefined;
    const traffic = this.#traffic.get(String(link.id));
    if (!traffic) return;
    traffic.outgoing.delete(number);
    traffic.done.push(number);
    traffic.doneCharacters += characters + 16;
    if (traffic.doneCharacters > DONE_CHARACTERS_MAX) link.send(`[${DONE},[${this.#takeDone(traffic)}]]`);
    this.#closeIfUnused(link);
  }

  /** @param {Traffic} traffic */
  #takeDone(traffic) {
    traffic.doneCharacters = 0;
    return traffic.done.splice(0);
  }

  /** @param {Link} link */
  #trafficOf(link) {
    const id = String(link.id);
    if (!this.#traffic.has(id)) this.#traffic.set(id, new Traffic());
    return /** @type {Traffic} */ (this.#traffic.get(id));
  }

  /** Closes a link that has outlived `stop`, once it has no calls. @param {Link} link */
  #closeIfUnused(link) {
    if (!link.isOpen || this.#links?.all.has(link)) return;
    const traffic = this.#traffic.get(String(link.id));
    const isRunning = [...(traffic?.incoming.values() ?? [])].some(({ answer }) => answer === undefined);
    if (!isRunning && !traffic?.outgoing.size) link.close();
  }

  /** Runs `send` after the presence's writes, and after the earlier frames that wait for those. @param {() => void} send */
  #afterWrites(send) {
    const written = this.#presence.handle.awaitWrites();
    if (!written && !this.#held) return send();
    const held = Promise.allSettled([this.#held, written]).then(() => {
      if (this.#held === held) this.#held = undefined;
      send();
    });
    this.#held = held;
  }

  /** @param {Link} link @param {any[]} frame */
  #handleFrame(link, [kind, ...words]) {
    const traffic = this.#trafficOf(link);
    if (kind === ANSWER) {
      const call = traffic.outgoing.get(words[0]);
      return void (call && this.#settle(call, words[1] ?? {}, Number(words[2])));
    }
    const [done, ...call] = words;
    // The caller repeats the calls that it still awaits. The next link also compares the clocks anew.
    if (kind === CALL && seemsLate(call[2], link.clockOffsetMs)) return link.close();
    if (kind === CALL) this.#serve(link, traffic, call);
    for (const number of Array.isArray(done) ? done : []) {
      const replyTopic = String(traffic.incoming.get(number)?.replyTopic);
      if (this.#running.get(replyTopic) === traffic.incoming.get(number)) this.#running.delete(replyTopic);
      traffic.incoming.delete(number);
    }
    if (traffic.incoming.size > INCOMING_MAX) link.close();
  }

  /** @param {any[]} message */
  #serveRepeat(message) {
    const [linkId, ...call] = Array.isArray(message[2]) ? message[2] : [];
    const link = [...(this.#links?.all ?? [])].find(({ id }) => id === linkId);
    // Whatever the link has not delivered is being repeated.
    link?.close();
    const traffic = this.#traffic.get(linkId);
    if (!traffic) return this.#publish(replyTopicOf(message), JSON.stringify(NO_ANSWER));
    const incoming = traffic.incoming.get(call[0]);
    if (!incoming) return this.#serve(undefined, traffic, call);
    incoming.isRepeated = true;
    if (incoming.answer !== undefined) this.#sendAnswer(incoming);
  }

  /** @param {Link | undefined} link undefined for a repeat @param {Traffic} traffic @param {any[]} call */
  #serve(link, traffic, [number, topic, message, request]) {
    if (!(number > traffic.lastReceived) || typeof topic !== "string" || !isCall(message)) return;
    traffic.lastReceived = number;
    /** @type {Incoming} */
    const incoming = { link, number, replyTopic: replyTopicOf(message), isRepeated: !link };
    traffic.incoming.set(number, incoming);
    const refuse = (/** @type {unknown} */ details = undefined) => this.#answer(incoming, { details });
    const run = (/** @type {(() => any) | undefined} */ details) => {
      if (this.#presence.subscriptions.listenerCount(topic) === 0) return refuse();
      incoming.details = details;
      this.#running.set(incoming.replyTopic, incoming);
      try {
        this.#deliver(topic, message);
      } catch (error) {
        // What a listener throws is uncaught, as with any message, and must not hold up the next frames.
        nextTick(() => {
          throw error;
        });
      }
    };
    const begin = () => (this.joins ? this.joins.serve(topic, request, run, refuse) : run(undefined));
    if (link || !seemsLate(message)) begin();
    else this.#isAwaited(message).then((is) => (is ? begin() : refuse()));
  }

  /** @param {Incoming} incoming @param {Answer} answer */
  #answer(incoming, answer) {
    this.#running.delete(incoming.replyTopic);
    incoming.answer = JSON.stringify(answer);
    this.#sendAnswer(incoming);
  }

  /** @param {Incoming} incoming */
  #sendAnswer({ link, number, replyTopic, isRepeated, answer = "" }) {
    if (isRepeated || !link) return this.#publish(replyTopic, `["${REPEAT_ANSWER}",${answer}]`);
    this.#afterWrites(() => {
      // The caller then repeats the call, and the answer is published.
      if (answer.length > FRAME_MAX / 2) return link.close();
      link.send(`[${ANSWER},${number},${answer},${answer.length}]`);
      this.#closeIfUnused(link);
    });
  }
}

/** The timer must not keep a presence alive that was shut down. @param {WeakRef<Map<string, Traffic>>} traffic @param {string} linkId */
function forgetLater(traffic, linkId) {
  setTimeout(() => traffic.deref()?.delete(linkId), KEEP_CLOSED_MS).unref();
}

exports.Calls = Calls;
