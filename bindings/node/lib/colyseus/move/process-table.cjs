// The replicated table of game processes: writes this process' row, and caches reads of the others.
//
// On a light node, which has no copy of the state, every read crosses the network. So callers avoid reading a large
// table in full, unless they are handing rooms over.
"use strict";

const { ask } = require("../../client/claim.cjs");
const { digestOf } = require("../../graph/reflect/source.cjs");
const { within } = require("../wait.cjs");

/** The key of the hash with one row per process. The cluster deletes a row when its process dies. */
const PROCESSES = "colyseus:processes";
/** The key of the hash from node id to the name of the game's release. The status page shows it. */
const RELEASES = "colyseus:releases";
/** The service at which a process accepts rooms that move to it. */
const MOVES_SERVICE = "colyseus-moves";
const RELEASE_DIGITS = 7;
/** What `RoomTypes.release` returns for a game without movable rooms. */
const PLAIN_RELEASE = digestOf("[[],[]]");
/** The variables that tell one deploy from the next, on the platforms whose old and new containers can meet. */
const DEPLOYMENT_VARIABLES = ["QUORATE_DEPLOYMENT", "RAILWAY_DEPLOYMENT_ID", "FLY_IMAGE_REF", "RENDER_GIT_COMMIT"];
/** The minimum time for which the table is cached. */
const FRESH_MIN_MS = 100;
/** The cache time per row, so that a larger table is read less often. */
const FRESH_PER_ROW_MS = 3;
const COUNT_FRESH_MS = 1_000;
/** How long the write of this process' row is delayed after a large change in its room count, to batch changes. */
const LARGE_CHANGE_MS = 100;
/** How long the write of this process' row is delayed after a small change in its room count. */
const SMALL_CHANGE_MS = 10_000;
/** A change is small up to this many rooms plus `SMALL_CHANGE_SHARE` of the last published count. */
const SMALL_CHANGE_ROOMS = 3;
const SMALL_CHANGE_SHARE = 1 / 8;
const RETRY_MS = 500;
/** How many nodes without a row are asked at once whether they host rooms, and how long they may take to answer. */
const PROBES_MAX = 32;
const PROBE_MS = 1_000;

/** @typedef {import("./takeover-order.cjs").Row} Row */

/** @param {Row} row */
const takesRooms = (row) => !row.isLeaving && !row.isStandalone;

/**
 * Returns a cached version of `read`. Concurrent calls share one read, and `freshMs` returns how long its result is
 * valid.
 *
 * @template T
 * @param {() => Promise<T>} read
 * @param {(value: T) => number} freshMs
 */
function cached(read, freshMs) {
  /** @type {Promise<T>} */
  let result;
  let staleAt = -Infinity;
  return () => {
    const now = performance.now();
    if (now <= staleAt) return result;
    [staleAt, result] = [Infinity, read()];
    result.then(freshMs, () => FRESH_MIN_MS).then((ms) => (staleAt = now + ms));
    return result;
  };
}

/**
 * Returns false if a node answers that it does not listen for arrivals. It answers even while its program hangs.
 *
 * @param {import("../../../index.js").Node} node
 * @param {string} id that of the node to ask
 */
async function mayHostRooms(node, id) {
  try {
    (await node.connect(id, MOVES_SERVICE)).on("error", () => {}).destroy();
    return true;
  } catch (/** @type {any} */ error) {
    return error.code !== "REFUSED";
  }
}

class ProcessTable {
  /** Returns the cached table, keyed by Colyseus process id. @type {() => Promise<Map<string, Row>>} */
  table = cached(
    () => this.#readTable(),
    ({ size }) => Math.max(FRESH_MIN_MS, size * FRESH_PER_ROW_MS),
  );
  /**
   * Returns the number of processes, cached for `COUNT_FRESH_MS`.
   *
   * @type {() => Promise<number>}
   */
  count = cached(
    () => this.fleet.node.hlen(PROCESSES),
    () => COUNT_FRESH_MS,
  );
  /**
   * Returns whether another process may be alive, but missing from `others`. The cluster hides the row of one that
   * hangs.
   *
   * @type {() => Promise<boolean>}
   */
  hasHidden = cached(
    () => this.#findHidden().catch(() => true),
    () => FRESH_MIN_MS,
  );
  /**
   * Returns whether DNS lists a new container whose process has not joined yet. The last node waits for it.
   *
   * @type {() => Promise<boolean>}
   */
  awaitsSuccessor = cached(
    () => ask(this.fleet.presence.handle.shared, "awaitsSuccessor").catch(() => false),
    () => RETRY_MS,
  );
  /** Whether the table, when it was last read, had a process that would take rooms, but has another database or key prefix. */
  hasOtherNamespace = false;
  /** @type {WeakMap<object, Map<string, Row>>} */
  #others = new WeakMap();
  /** @type {NodeJS.Timeout | undefined} */
  #timer;
  #dueAt = Infinity;
  #announced = Promise.resolve();
  #announcedRooms = 0;
  #announcedTypes = 0;
  #announcedRelease = "";
  #isServing = false;

  /** @param {import("../fleet.cjs").Fleet} fleet */
  constructor(fleet) {
    this.fleet = fleet;
  }

  async #readTable() {
    const rows = Object.entries(await this.fleet.node.hgetall(PROCESSES));
    /** @type {Map<string, Row>} */
    const table = new Map(rows.map(([id, row]) => [id, this.#parse(row)]));
    // A process of another namespace can take none of this game's rooms.
    const strangers = [...table.values()].filter((row) => (row.namespace ?? "") !== this.fleet.namespace.tag);
    this.hasOtherNamespace = strangers.some(takesRooms);
    for (const row of strangers) row.isStandalone = true;
    return table;
  }

  /** @param {string} text @returns {Row} */
  #parse(text) {
    const row = JSON.parse(text);
    if (row.kinds?.length > 0) this.fleet.noteMovableRooms();
    return row;
  }

  async #findHidden() {
    const { fleet } = this;
    const [table, { node, members }] = await Promise.all([this.table(), fleet.node.status()]);
    const unable = new Set([...table.values()].filter((row) => !takesRooms(row)).map((row) => row.node));
    const unknown = members.filter(({ id, alive }) => alive && id !== node.id && !unable.has(id));
    while (unknown.length > 0) {
      const probes = unknown.splice(0, PROBES_MAX).map(({ id }) => mayHostRooms(fleet.node, id));
      const answers = await within(Promise.all(probes), PROBE_MS);
      if (!answers || answers.includes(true)) return true;
    }
    return false;
  }

  /** @param {string} processId @returns {Promise<Row | undefined>} */
  async row(processId) {
    const text = await this.fleet.node.hget(PROCESSES, processId);
    return text === null ? undefined : this.#parse(text);
  }

  /**
   * Returns the other processes that can host rooms and are not shutting down.
   *
   * @returns {Promise<Map<string, Row>>}
   */
  async others() {
    const table = await this.table();
    const { processId } = this.fleet.matchMaker;
    const others =
      this.#others.get(table) ?? new Map([...table].filter(([id, row]) => id !== processId && takesRooms(row)));
    this.#others.set(table, others);
    return others;
  }

  /**
   * Returns whether no other process of this deploy hosts rooms. Such a game may count on a new room being local, as it is
   * without quorate. The process of the next deploy may also be broken, and that of the last one is about to end.
   */
  async isOnlyOfDeploy() {
    const read = this.table().catch(() => undefined);
    const table = await within(read, RETRY_MS);
    if (!table || this.fleet.lifecycle.isLeaving) return false;
    const own = table.get(this.fleet.matchMaker.processId);
    const isOfDeploy = (/** @type {Row} */ row) => row.release === own?.release && row.deployment === own?.deployment;
    return !own || ![...table.values()].some((row) => row !== own && takesRooms(row) && isOfDeploy(row));
  }

  /** Adds this process to the table. */
  enter() {
    this.#isServing = true;
    this.#announcedRelease = "";
    return this.announce();
  }

  /** Writes this process' row. Never rejects. */
  async announce() {
    if (!this.#isServing) return;
    const { fleet } = this;
    try {
      const node = await fleet.nodeId();
      const types = fleet.machinery?.types;
      /** @type {Row} */
      const row = {
        node,
        kinds: (fleet.takesRooms && types?.marks()) || [],
        release: fleet.takesRooms ? (types?.release() ?? PLAIN_RELEASE) : undefined,
        deployment: DEPLOYMENT_VARIABLES.map((name) => process.env[name]).find(Boolean),
        rooms: fleet.matches.size,
        isLeaving: fleet.lifecycle.isLeaving,
        isStandalone: !fleet.takesRooms,
        sign: fleet.peers.own,
        readsHeartbeats: true,
        namespace: fleet.namespace.tag || undefined,
      };
      [this.#announcedRooms, this.#announcedTypes] = [row.rooms, types?.all().length ?? 0];
      const name = process.env.QUORATE_RELEASE || (row.kinds.length > 0 && row.release?.slice(0, RELEASE_DIGITS));
      await Promise.all([
        fleet.node.bound.hset(PROCESSES, fleet.matchMaker.processId, JSON.stringify(row)),
        name && name !== this.#announcedRelease && fleet.node.bound.hset(RELEASES, row.node, name),
      ]);
      this.#announcedRelease = name || "";
    } catch (/** @type {any} */ error) {
      if (error.code !== "STOPPED") this.#announceWithin(RETRY_MS);
    }
  }

  /** Schedules an update of this process' row after its room count has changed. */
  noteLoad() {
    const change = Math.abs(this.fleet.matches.size - this.#announcedRooms);
    const isSmall = change <= SMALL_CHANGE_ROOMS + this.#announcedRooms * SMALL_CHANGE_SHARE;
    // A game may define a type of room while it runs.
    const hasSameTypes = this.fleet.types.all().length === this.#announcedTypes;
    this.#announceWithin(isSmall && hasSameTypes ? SMALL_CHANGE_MS : LARGE_CHANGE_MS);
  }

  /** @param {number} ms */
  #announceWithin(ms) {
    if (this.#dueAt <= performance.now() + ms) return;
    this.#dueAt = performance.now() + ms;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(async () => {
      // Wait for the previous write, so that writes do not pile up when the cluster is slow.
      await this.#announced;
      this.#dueAt = Infinity;
      if (!this.fleet.lifecycle.hasEnded) this.#announced = this.announce();
    }, ms).unref();
  }
}

exports.MOVES_SERVICE = MOVES_SERVICE;
exports.PROCESSES = PROCESSES;
exports.ProcessTable = ProcessTable;
