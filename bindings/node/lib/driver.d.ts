// Types of the matchmaking driver. They are those of `MatchMakerDriver` in `@colyseus/core` 0.15 to 0.18, written
// out, so that no package is needed to use them.

import type { KeyOptions } from "../index.js";

/** A room as it is listed. Rooms may add fields of their own; they are stored and matched like the others. */
export interface RoomListing<Metadata = any> {
  /**
   * The room's id. It is a number if the room has set one, as with Redis, except that the id of a movable room always
   * becomes text and must be searched for as text.
   *
   * Colyseus' `LobbyRoom` compares ids as text, and so misses the changes of a room with a numeric id. Use `String(id)`
   * for a room that lobbies show.
   */
  roomId: string;
  processId: string;
  name: string;
  clients: number;
  /** `null` if the room has no maximum, because JSON cannot represent `Infinity`. */
  maxClients: number;
  locked?: boolean;
  private?: boolean;
  unlisted?: boolean;
  publicAddress?: string;
  metadata?: Metadata;
  createdAt?: Date;
  [property: string]: any;
}

/** Order of the rooms of a query, most significant field first. */
export interface SortOptions {
  [field: string]: 1 | -1 | "asc" | "desc" | "ascending" | "descending";
}

/** A listed room that saves itself: what Colyseus 0.15 and 0.16 work with. */
export interface StoredRoom<Metadata = any> extends RoomListing<Metadata> {
  metadata: Metadata;
  locked: boolean;
  private: boolean;
  unlisted: boolean;
  createdAt: Date;
  save(): Promise<void>;
  updateOne(operations: { $set?: object; $inc?: object }): Promise<void>;
  remove(): Promise<number> | undefined;
}

/** How Colyseus 0.15 orders a search: by a call on its result, before it awaits that. Later versions get no such method. */
export interface Sortable {
  sort(order: SortOptions): Promise<any>;
}

/**
 * A matchmaking driver for Colyseus 0.15 to 0.18 that keeps the room listings in the cluster. It has the methods of
 * `RedisDriver`, with the same results, and `docs/reference/colyseus-results.md` has the exceptions. All below also
 * applies to quorate's `defineServer`, which creates a driver for you.
 *
 * Listings are bound state, so they are removed when their process ends. Searches are filtered in memory, by a node
 * that has a copy of the state.
 *
 * ## When the cluster is unavailable
 *
 * After 10 s without a leader, a join fails with the code 503. The driver's calls within that join fail with the same
 * `code`, and have the `QuorateError` as their `cause`. With `defineServer` or `attach`, up to 4,096 joins first wait
 * for 45 s. `server.listen()` waits for a leader without a timeout, and warns once. It rejects if the node cannot start.
 *
 * Updates of room listings and lobbies do not fail, because Colyseus would react by closing all rooms. They are written
 * once the cluster is back.
 *
 * ## More joins than the fleet can take
 *
 * Colyseus times slow joins out and retries them, so an overloaded fleet that accepted every join would complete almost
 * none. The driver therefore queues `join` and `joinOrCreate`, and starts them only as fast as the fleet completes
 * them. `joinById`, `create` and reconnections skip the queue. A join that is only waiting, as for an `onCreate`, for
 * another player's room or for a blocked process, does not hold up the joins of other filters.
 *
 * A short burst is only delayed. If the queue keeps growing, the newest joins go first, because their players are the
 * most likely to be still there. A process refuses joins with 503 in two cases:
 *
 * - The queue is full, with 16,384 joins.
 * - The process is overloaded. Joins then fail after waiting 4 s, until the queue is empty.
 *
 * An overload begins when all of these are true:
 *
 * - The event loop lags.
 * - The oldest join has waited 8 s, and the queue keeps growing.
 * - A waiting player has disconnected, or more than 4,096 joins are queued.
 *
 * Have your client retry after a random delay, and add processes or CPU. A refusal still costs an HTTP request, so
 * limit the rate at the load balancer too.
 *
 * ## Joins into a blocked process
 *
 * The rooms of a process whose event loop is blocked stay listed for `hangTimeoutMs`, and a join into one of them
 * waits. After 4 s, Colyseus' health check of that process fails. What happens then depends on the join:
 *
 * - `joinById` fails with "process … is not available".
 * - `join` and `joinOrCreate` take another room, until the process answers again.
 * - With `filterBy` values, they keep trying for at least 6 s more, because another room could split a party.
 * - If only one room has those values, and it is movable, they wait up to 45 s, until the process answers or the room
 *   is restored elsewhere.
 *
 * The same holds while the network is cut between the player's process and the room's. In a game without movable rooms,
 * a reservation that arrives after Colyseus has given it up takes no seat.
 *
 * ## Changes that are not awaited
 *
 * A reply of `remoteRoomCall`, such a call itself, and a published message leave after the process' earlier changes of
 * listings, such as `unlock()` and `setMetadata()`. They wait at most 750 ms for a change, so that they also flow in an
 * outage. Messages to players do not wait.
 *
 * ## Where a new room runs
 *
 * Colyseus gives a new room to the process with the fewest rooms. In `joinOrCreate`, the player's own process wins a
 * tie.
 *
 * With `defineServer` or `attach`, a process that is the only one of its deploy creates its rooms itself, even while up
 * to two containers of other deploys run beside it. So in a game with one process, `getLocalRoomById` finds the room
 * that `createRoom` has just made. Deploys are told apart by the code of their movable rooms, by `QUORATE_DEPLOYMENT`,
 * or by the variables of Railway, Fly.io and Render. If none of those differs, the old and the new container count as
 * one deploy. To keep rooms local in any case, give the server the option
 * `selectProcessIdToCreateRoom: async () => matchMaker.processId`.
 *
 * To place a room, Colyseus normally reads the room count of every process. With more than 100 processes, quorate has
 * it choose the least busy of 32 random ones instead. This works only if `@colyseus/core` is outside your bundle. Your
 * own `selectProcessIdToCreateRoom`, and `stats.fetchAll()`, still see every process.
 *
 * ## The number of clients in a listing
 *
 * Most joins and leaves change only the `clients` field of a listing. As long as nothing reads that field, the room's
 * process defers the write, and keeps the new count in memory for up to 5 s. Locks, metadata and removals are always
 * written immediately, although the player who fills a room does not wait for that. This needs no configuration.
 *
 * The first read of the field waits until all processes have written their deferred counts, so it misses no
 * acknowledged change. If one of them hangs or is cut off, the read waits until it answers, or until its session ends.
 * The processes then write every change immediately, until 90 s after the last read.
 *
 * - `query`, `getRoomById`, `findOneRoomAvailable`, lobbies, and `sortBy` or `filterBy` with `clients` get exact
 *   counts. So do the Rust driver, `RedisDriver`, `SORT`, hash commands on the key `roomcaches`, and a script that is
 *   passed that key.
 * - A join in Colyseus 0.17 or 0.18 ignores the count, so it is not a read of the field, and never waits for one.
 * - A join does read the field in Colyseus 0.15 and 0.16, in a bundled Colyseus, through a subclass that overrides
 *   `findOne`, and through a wrapper that awaits its result. Such a game saves no writes.
 * - A local read in Rust gets the counts in the node's own copy. The first such read waits up to 250 ms for the
 *   deferred ones.
 * - A script that builds the name `roomcaches` at run time misses the deferred changes. Pass the key in `KEYS` instead.
 *
 * Nothing is deferred in these cases:
 *
 * - The driver has a `db` or a `keyPrefix`.
 * - Something needs every change: a follower of `roomcaches`, `CLIENT TRACKING`, keyspace notifications for hashes, a
 *   bridge that writes back to a Redis, or a stored script or library whose code contains `roomcaches`. Deferring stops
 *   just after `CLIENT TRACKING`, and about a second after Rust's `Node::set_notify_flags`.
 * - `cluster.session_timeout` is more than half of `consensus.request_timeout`.
 *
 * The hash `colyseus:deferred` lists the nodes that defer counts. Do not modify it. Deferring is briefly visible in
 * three cases:
 *
 * - A `joinById` just after the join that has filled a room may fail with "is already full" instead of "is locked".
 * - When a hung process resumes, a follower can first get its listings with older counts.
 * - If another process deletes the listing of a running room, the room's next write lists it again. A count that
 *   changes before the room's process learns of the deletion does not.
 *
 * `matchMaker.stats` has a similar delay. If only the number of players changes, the update waits up to 5 s, so that it
 * can be batched with another write. The number of rooms is written immediately, because Colyseus uses it to place new
 * rooms.
 *
 * ## Health checks
 *
 * `defineServer` and `attach` answer `GET /__ready`, whose answers are listed in `lib/hosting/health.cjs`. Colyseus'
 * own `/__healthcheck` passes even if the cluster is down. A server that has only the presence and the driver can add
 * the route itself:
 *
 * ```js
 * let isInContact = true;
 * new Node(presence).on("halted", () => (isInContact = false)).on("resumed", () => (isInContact = true));
 *
 * const server = new Server({
 *   transport,
 *   presence,
 *   driver: new ClusterDriver(presence),
 *   express: (app) => void app.get("/__ready", (_request, response) => response.sendStatus(isInContact ? 200 : 503)),
 * });
 * ```
 */
export declare class ClusterDriver {
  /** Uses the node, the database and the key prefix of `presence`, which is a `ClusterPresence`. */
  constructor(presence?: object);
  /** Uses the node that the presences of this process share, with its own database and key prefix. */
  constructor(options: KeyOptions);
  /** Resolves when the node has caught up with the cluster and is ready. */
  boot(): Promise<void>;
  has(roomId: string | number): Promise<boolean>;
  /**
   * Returns the rooms that meet every condition. A condition applies to the room's field of that name, or from Colyseus
   * 0.17 on, if there is none, to the field of its metadata.
   */
  query(conditions?: object, sort?: SortOptions): Promise<any[]>;
  /** The name of `query` in Colyseus 0.15. */
  find(conditions?: object): Promise<any[]>;
  /**
   * Returns the first room that `query` would, or `undefined`. If there is a condition on `roomId`, the other
   * conditions are ignored.
   */
  findOne(conditions?: object, sort?: SortOptions): Promise<any> & Sortable;
  findByIds(roomIds: string[]): Promise<Map<string, any>>;
  /**
   * Lists a room unless its id is already listed. This is atomic: of several concurrent calls, exactly one returns
   * `true`. So one request cannot create two rooms, even if a process hangs while it creates one.
   */
  insert(room: object): Promise<boolean>;
  persist(room: object, create?: boolean): Promise<boolean>;
  /** Applies `$set` and `$inc` to the object `room`, and then writes the whole listing. */
  update(room: object, operations: { $set?: object; $inc?: object }): Promise<boolean>;
  remove(roomId: string | number): Promise<boolean>;
  /** Removes all rooms of a process, in one step. */
  cleanup(processId: string): Promise<void>;
  clear(): Promise<void>;
  /** Finishes the pending writes, and leaves the cluster. It waits as `Node.leave` does. */
  shutdown(): Promise<void>;
  /** For Colyseus 0.15 and 0.16 only. */
  createInstance(initial?: object): StoredRoom;
}
