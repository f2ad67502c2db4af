// The types and the API reference of the package `quorate`. Those of the driver are in `lib/driver.d.ts`.
// These types need the package `@types/node`.

/// <reference types="node" />

import type { EventEmitter } from "node:events";
import type { Duplex } from "node:stream";
import type { PortOption, Ports } from "./lib/client/ports";
import type { Status } from "./lib/client/status";

export * from "./lib/driver";
export type { PortOption, Ports, RequestHandler } from "./lib/client/ports";
export * from "./lib/client/status";
export type { WarningCode } from "./lib/warnings";

/**
 * The options of a node. `Node`, `ClusterPresence` and the Socket.IO adapter take them, and `defineServer` takes them
 * under the key `quorate`.
 *
 * Without any option, a node joins the fleet of `QUORATE_URL` or `QUORATE_SECRET` if one of them is set. Otherwise it
 * joins the other processes of this user on this machine, which in production needs `oneMachine`. An unknown or invalid
 * option is refused with the code `CONFIG`.
 *
 * ## Environment variables
 *
 * quorate reads all its variables from `process.env`, also on Bun and in a worker thread. A worker also sees those
 * variables of its process that it lacks. To hide one from a worker, set it to an empty string there.
 *
 * A node starts at the end of the tick that creates it, so `dotenv.config()` works even if it runs just after the
 * import that creates your presence. If `QUORATE_URL`, `QUORATE_SECRET` or `QUORATE_STORE` is set or changed later than
 * that, the result depends on whether your code has used the node:
 *
 * - A node that has had no call yet is replaced by one with the new settings.
 * - After a call, such as `Node.start`, Colyseus' startup or `io.adapter`, the process gets an uncaught exception that
 *   names the variable. In a test, it gets a warning instead.
 * - Nothing happens if the node ignores the variable, because of an option such as `url` or `alone`.
 *
 * So if you fetch the URL from a secret manager, await that before you create the node.
 *
 * ## The state folder
 *
 * A node keeps a journal of the state in the user's state folder, such as `~/.local/state/quorate`, or under
 * `QUORATE_RENDEZVOUS` if that is set. In a container, point that variable at a volume. A node that cannot write to the
 * state folder uses the temporary folder, and says so at its start. `docs/fleet/persistence.md` has the details.
 *
 * ## Bundlers
 *
 * Bundlers cannot include the native addon, so keep `quorate` outside your bundle, and install it where the bundle
 * runs. With a CommonJS bundle from esbuild, you can instead copy the file `quorate.PLATFORM.node` from
 * `node_modules/quorate` next to the bundle, unless you use movable rooms.
 */
export interface NodeOptions {
  /**
   * The fleet's secret, addresses, name and options, such as a store. Defaults to `QUORATE_URL`.
   *
   * The format is `quorate://SECRET@HOST[:7370][,HOST]…[/CLUSTER][?option=value]`, and `docs/reference/settings.md`
   * lists the options.
   */
  url?: string;
  /**
   * With `true`, the node waits for an existing cluster, and never starts a new one. This needs a URL or seeds.
   * Defaults to `false`.
   */
  joinOnly?: boolean;
  /**
   * Whether this node may become a voter. Defaults to `true`, and `false` needs a URL or seeds.
   *
   * With `false`, the node never starts a new cluster, and votes only briefly if no other node has the newest state.
   * Use it for a background worker, so that the votes stay with the game's processes. The worker still needs a UDP port
   * and the cluster's secret. One that should not have the secret can connect as a Redis client instead.
   */
  vote?: boolean;
  /**
   * The cluster's name: 1 to 63 characters from a-z, 0-9 and `-`. Defaults to `quorate`, and a name in the URL
   * overrides it.
   *
   * Nodes with different names refuse each other, so give each game its own.
   */
  cluster?: string;
  /**
   * With `true`, all processes of the game run on this machine. `QUORATE_ONE_MACHINE=true` says the same.
   *
   * In production, a process without a URL refuses to start unless you say so, or its machine already holds the
   * cluster. Otherwise a machine on which `QUORATE_URL` was forgotten would serve a cluster of its own. A URL overrides
   * this option.
   */
  oneMachine?: boolean;
  /**
   * Identifies the project that this process belongs to. Defaults to the name and folder of its package.
   *
   * A process refuses to start if another project on its machine owns the cluster's name. In production, a package
   * of the same name in another folder is a new release. Elsewhere, the two paths must also differ only in numbers, in
   * `blue` and `green`, or below a folder `releases`, because all projects from one template have the same name. To let
   * several packages or checkouts share a cluster, give them the same value.
   */
  project?: string;
  /** The node's name in the status and in logs, in the same format as `cluster`. Defaults to the node's id. */
  name?: string;
  /**
   * The UDP address at which the node listens for other nodes, as `ip:port`. Defaults to `127.0.0.1:0`, which is any
   * free port on this machine. With a URL, the node chooses its address and port itself.
   */
  listen?: string;
  /** The address at which other nodes reach this one, if it differs from `listen`. */
  advertise?: string;
  /** The nodes through which to join a cluster without a URL, as `host:port`. This needs `secret` or `secretFile`. */
  seeds?: string | string[];
  /** The cluster's secret: at least 32 bytes in hexadecimal digits, as `quorate keygen` prints them. */
  secret?: string;
  /** The path of a file that contains the secret. */
  secretFile?: string;
  /**
   * A data folder, in which the node keeps its log and snapshots on disk. By default there is none: the state is in
   * memory, with journals in the state folder.
   */
  dataDir?: string;
  /**
   * The machine on which the node runs. Voters are spread over machines. Defaults to the host name, except that
   * containers which share a kernel count as one machine.
   */
  host?: string;
  /** The node's availability zone. Voters are spread over zones. By default there is none. */
  zone?: string;
  /**
   * How many nodes must be present to start a new cluster. Defaults to 1. With `"fleet"`, a node starts a cluster if
   * none of its seeds is in one.
   */
  bootstrapExpect?: number | "fleet";
  /**
   * Lets the state on this machine expire this long after its last process has ended. With 0, a process that
   * starts the cluster deletes it. By default it stays until `quorate reset` deletes it.
   *
   * The copy in a store does not expire. A node that is `alone`, or has a `dataDir` and no URL, refuses this option.
   */
  keepStateMs?: number;
  /**
   * How long this process may be blocked or stopped before the others take over its work. Defaults to 45,000.
   *
   * ## A blocked event loop
   *
   * The node has its own thread, so it keeps voting while the event loop is blocked. After `cluster.session_timeout`
   * (2 s), it reports the time as `stalled_ms` in its status. The process keeps its rooms, claims and bound state, and
   * its players wait, as they would with Redis.
   *
   * After `hangTimeoutMs`, but no sooner than `cluster.session_timeout`, the process counts as hung. If it hangs in the
   * code of a movable room, it sets that room aside and exits (see `exitOnHang` in `colyseus.d.ts`). Otherwise it loses
   * its claims, so its movable rooms go to other processes and continue from their last save. Its other rooms and its
   * bound state are hidden until it runs again. A movable room that no other process has taken by then continues from
   * memory.
   *
   * The process loses nothing in these cases:
   *
   * - It is the only process in its cluster, and hangs outside movable rooms.
   * - It was started with `--inspect` or from an editor's debugger. It can then stay at a breakpoint for any length of
   *   time, and remains a working member of the cluster. If you open the inspector after startup, or set
   *   `NODE_ENV=production`, a pause counts as a hang. Debug with one process if you can, because Colyseus itself gives
   *   up on a room in another process after 2 s.
   * - It is only waiting for a CPU on a busy machine, for up to 15 times the timeout.
   *
   * `ClusterDriver` describes what happens to joins in the meantime.
   *
   * ## A stopped process
   *
   * A process can also stop as a whole, as with SIGSTOP, `docker pause` or heavy swapping. Its node is then silent too,
   * so its session ends after `cluster.session_timeout`. It loses its claims, and its bound state and room listings are
   * removed until it runs again.
   *
   * With `defineServer`, `attach` or the Socket.IO adapter, the other processes check whether it still exists. For
   * this, each process opens a TCP port, chosen by the system, on its node's IP address. The kernel accepts connections
   * to that port while the process is stopped, and refuses them once it has died. The port reads nothing, and sends
   * only the node's id and a word such as `running`. With `hangTimeoutMs: 0`, it is not opened.
   *
   * If the process exists, the others wait for it for up to its `hangTimeoutMs`:
   *
   * - They do not restore its movable rooms, and joins into those rooms wait. Players whom it forwards keep their
   *   seats.
   * - Connections that are forwarded to it or through it pause, and lose no input. They end at once if it turns out to
   *   be dead or cut off, or within 10 s if the process at the other end has just been stopped too.
   * - For 4 s, a join by id or by `filterBy` values also waits for its other rooms. After that, or without
   *   `defineServer` or `attach`, those rooms are not found.
   * - Socket.IO's requests wait or time out, instead of leaving out its sockets.
   *
   * Presence messages to and from the process arrive late, and in order. It may still warn that messages are lost,
   * because it cannot know whether another process has come and gone in the meantime.
   *
   * Some Socket.IO clients still reconnect, and lose the inputs that were in flight. That happens if their heartbeat
   * times out, which takes 20 to 45 s by default, or if they use long polling and a request needs a new stream to the
   * stopped process.
   *
   * If the port cannot be reached within 250 ms, the process counts as dead. That is the case if the whole machine is
   * paused or cut off, if a firewall blocks TCP between the machines, or if the node is behind a NAT.
   */
  hangTimeoutMs?: number;
  /**
   * Gives a test, and the processes that it starts, a cluster of their own. They then ignore `QUORATE_URL`,
   * `QUORATE_SECRET` and `QUORATE_STORE`. Outside tests, the option has no effect, but it cannot be combined with
   * `seeds`, `secret`, `dataDir` or `bootstrapExpect`.
   *
   * By default it is on if there is no cluster name or URL, and quorate's `defineServer` turns it on too. Even without
   * it, a test ignores a URL, secret or store that comes from a `.env` file other than `.env.test`, and prints a
   * warning. Pass `false` to use such a value.
   *
   * quorate detects running tests of `node:test`, Mocha, Jest and Vitest, and main scripts named `*.test.*` or
   * `*.spec.*`. An import of `node:test` is no evidence, and neither is `NODE_ENV`, because staging servers set that
   * too. A process that only looks like a test refuses to start if it has a URL and `NODE_ENV` is `production`. For
   * another test runner, set `QUORATE_TEST_RUN` to a name for the run, of up to 30 characters from a-z, 0-9 and `-`.
   *
   * If a test only spawns servers and does not import quorate itself, all servers that one test worker spawns share a
   * cluster.
   */
  isolateTests?: boolean;
  /** With `true`, the node runs a cluster of one, which no other node joins and which keeps nothing. */
  alone?: boolean;
  /**
   * Opens a port for the status page, the health checks and the metrics. `true` means `127.0.0.1:7380`. The port is
   * closed by default. See `PortOption` for the other values, and for sharing a port between processes.
   */
  http?: PortOption;
  /**
   * Opens a Redis port for other programs, in the same way as `http`. `true` means `127.0.0.1:6379`. Clients in this
   * process do not need it, because they can use `ports.ioredis()`. The port keeps the process alive until the node
   * leaves.
   */
  redis?: PortOption;
  /**
   * The text of a configuration file in TOML, whose keys `config/node.toml` explains. The other options override it.
   * Paths in it are relative to the working directory. The variable `QUORATE_CONFIG` is not read.
   */
  config?: string;
}

/**
 * The error with which a call fails. Its `code` tells you whether you can retry.
 *
 * | code | meaning |
 * |---|---|
 * | `TRYAGAIN`, `CLUSTERDOWN` | The call had no effect, so it is safe to retry. See `Node.bound` for one exception. |
 * | `UNKNOWN` | The call may have taken effect. A retry could apply it twice. |
 * | `MISCONF` | Only one machine would have the write, and its store is down. The call had no effect. |
 * | `STOPPED` | This node has left its cluster. A call that was still pending may have taken effect. |
 * | `CONFIG` | An option is invalid. |
 * | `START` | The node could not start. |
 * | `TOOLARGE`, `FULL` | A limit was exceeded. The message names it. |
 * | `NORESPONDERS`, `GONE`, `DECLINED`, `TIMEOUT`, `BUSY` | A request has failed. See `Node.request`. |
 * | `LOST` | The claim no longer owns its name. |
 * | `NOTSTORED` | The writes are in effect, but have not reached the store, or there is none. See `Node.durable`. |
 * | `REFUSED`, `UNREACHABLE`, `ECONNRESET`, `EPIPE` | A byte stream could not be opened, or has broken. |
 *
 * Any other code is the first word of the error that Redis would return, such as `WRONGTYPE`, `ERR`, or `OOM` when the
 * state is full.
 */
export declare class QuorateError extends Error {
  readonly code: string;
}

type Callback = (...args: any[]) => void;

/**
 * Commands on sorted sets, which both a `Node` and a `ClusterPresence` have. `T` is the type of a member in a reply.
 *
 * Ranks count from 0 at the highest score. The score is the last argument, unlike in Redis. So that the two cannot be
 * swapped, `zadd` and `zincrby` reject a member that is a number, and a score that is not one.
 */
export interface Leaderboard<T = string> {
  /** Sets a member's score. Returns `true` if the member is new. */
  zadd(key: string, member: Data, score: number): Promise<boolean>;
  /** Adds `by` (default 1) to a member's score, and returns the sum. A missing member counts as 0. */
  zincrby(key: string, member: Data, by?: number): Promise<number>;
  /** Returns a member's score, or `null` if it is missing. */
  zscore(key: string, member: Data): Promise<number | null>;
  /** Returns a member's rank, or `null` if it is missing. */
  zrevrank(key: string, member: Data): Promise<number | null>;
  /**
   * Returns the members from rank `start` to rank `stop`, inclusive, with the highest score first. For the top ten,
   * pass 0 and 9. By default it returns all members.
   */
  zrevrange(key: string, start?: number, stop?: number): Promise<Array<{ member: T; score: number }>>;
  /** Returns a member and up to `reach` (default 5) neighbours on each side, or `[]` if the member is missing. */
  zaround(key: string, member: Data, reach?: number): Promise<Array<{ rank: number; member: T; score: number }>>;
  /** Removes members, and returns how many of them existed. */
  zrem(key: string, ...members: Data[]): Promise<number>;
  /** Returns the number of members. */
  zcard(key: string): Promise<number>;
}

/**
 * Where a presence or a driver keeps its keys. Both options mean what they do in ioredis. If you bring data from a
 * Redis whose URL ends in a number, or whose clients have a `keyPrefix`, use the same values here. Otherwise the
 * presence does not see those rooms and keys.
 *
 * Channels get no prefix, and all databases share them. So two games in one cluster hear each other's topics, and must
 * not give two rooms the same id. It is better to give each game its own `cluster`.
 *
 * A `ClusterDriver` takes these options from its presence, and `presence.ports.ioredis()` includes them. A `Node` or a
 * Socket.IO adapter that you create from the presence uses database 0 without the prefix.
 *
 * Movable rooms move only between processes with the same `db` and `keyPrefix`, and quorate's own records of them stay
 * in database 0. The status page shows the rooms of all databases and prefixes together, and `quorate rehearse` tries
 * them all.
 *
 * Using either option has these costs:
 *
 * - Each change of a room's number of clients is written at once, instead of being deferred (see `ClusterDriver`).
 * - A flush removes the room listings, as in Redis. With a prefix, they also have no reserved space, so a full cluster
 *   refuses new rooms.
 */
export interface KeyOptions {
  /** The database, from 0 to 15. Defaults to 0. */
  db?: number | string;
  /**
   * Text of up to 256 bytes that is put before each key, including Colyseus' own, such as `roomcaches`. The key in a
   * result of `brpop` has it too. By default there is none.
   */
  keyPrefix?: string;
}

export interface ClusterPresence extends Leaderboard {}
/**
 * A presence for Colyseus 0.15 to 0.18 that uses the cluster instead of a Redis. It has the methods of `RedisPresence`,
 * with the same arguments and results. Other versions of Colyseus get a warning at startup. Use it together with a
 * `ClusterDriver`.
 *
 * The presence starts a node, and `Node` describes how that starts and ends with the process. For `command`,
 * `transaction`, bound state and claims, use `new Node(presence)`.
 *
 * ## Differences from `RedisPresence`
 *
 * `docs/embed/colyseus.md` lists what differs when a process fails, and leads to the results of single calls. These are
 * the finer points:
 *
 * - **Callbacks** of `subscribe` run on a later tick, even for a message from the same process.
 * - **Order.** A published message waits up to a second for your earlier writes, including those that you did not
 *   await.
 * - **Lost messages** cause a warning. There is none for the messages that a process had not yet sent when it was
 *   killed.
 * - **Colyseus' own channels.** Most calls to rooms and processes go straight to their process, so a monitor that
 *   subscribes to `$<roomId>`, `p:*` or `ipc:*` misses them. A Redis client that subscribes to `$lobby` gets messages
 *   in which the room's listing follows the usual `<roomId>,0,`.
 * - **Surplus arguments.** A write rejects arguments that `RedisPresence` would drop, as in `set(key, value, "EX", 60)`
 *   or `del(a, b)`. It ignores those that `map` and `forEach` add.
 * - **Exit.** A subscription does not keep the process alive, as a connection to Redis does. A script that only
 *   subscribes exits at once with code 0, unless it keeps a server or a timer running.
 * - **`pub` and `sub`** do not exist. If a library needs an ioredis client, as the sessions of `@colyseus/auth` 0.16
 *   do, create one with the options from `ports.ioredis()`.
 *
 * ## When the cluster is unavailable
 *
 * After 10 s without a leader, your calls fail with a `QuorateError`. If nothing catches that error, a Colyseus server
 * logs a warning and goes on, whereas Node.js would normally end it with all its matches. The code after the failed
 * call does not run, so catch the error where that matters.
 *
 * As in `RedisPresence`, the methods `set`, `setex`, `expire`, `del` and `sadd` resolve with `null` on success, and
 * with the error if the cluster refuses the command. They reject in an outage, and for surplus arguments.
 */
export declare class ClusterPresence {
  /**
   * Returns immediately. Calls wait up to 30 s for the node to become ready.
   *
   * Presences and Socket.IO adapters with the same `NodeOptions` share one node, even if they differ in `db` or
   * `keyPrefix`, or outside tests in `isolateTests`. A presence without any `NodeOptions` uses the node that they
   * already share, if there is one. Other options for the same cluster start a second node, with a warning.
   */
  constructor(options?: NodeOptions & KeyOptions);
  /** A handler that serves the status page from your own server, and connection options for Redis clients. */
  readonly ports: Ports;
  /** The callbacks of this presence, by topic. */
  subscriptions: EventEmitter;
  /** Internal: the connection to the node, which the driver shares. Do not use it. */
  handle: any;
  subscribe(topic: string, callback: Callback | Function): Promise<this>;
  unsubscribe(topic: string, callback?: Callback | Function): Promise<this>;
  channels(pattern?: string): Promise<string[]>;
  publish(topic: string, data: any): Promise<void>;
  exists(key: string): Promise<boolean>;
  set(key: string, value: string): Promise<any>;
  setex(key: string, value: string, seconds: number): Promise<any>;
  /** Sets the time to live of a key. It is in seconds, whereas `Node.expire` takes milliseconds. */
  expire(key: string, seconds: number): Promise<any>;
  get(key: string): Promise<any>;
  del(key: string): Promise<any>;
  sadd(key: string, value: any): Promise<any>;
  smembers(key: string): Promise<string[]>;
  sismember(key: string, field: string): Promise<number>;
  srem(key: string, value: any): Promise<number>;
  scard(key: string): Promise<number>;
  sinter(...keys: string[]): Promise<string[]>;
  hset(key: string, field: string, value: string): Promise<boolean>;
  hincrby(key: string, field: string, value: number): Promise<number>;
  hincrbyex(key: string, field: string, value: number, expireInSeconds: number): Promise<number>;
  /** Returns a string or `null`. Colyseus 0.15 declares only the string, so the type is left open. */
  hget(key: string, field: string): Promise<any>;
  hgetall(key: string): Promise<{ [key: string]: string }>;
  hdel(key: string, field: string): Promise<boolean>;
  hlen(key: string): Promise<number>;
  incr(key: string): Promise<number>;
  decr(key: string): Promise<number>;
  llen(key: string): Promise<number>;
  rpush(key: string, ...values: string[]): Promise<number>;
  lpush(key: string, ...values: string[]): Promise<number>;
  rpop(key: string): Promise<string | null>;
  lpop(key: string): Promise<string | null>;
  brpop(...args: [...keys: string[], timeoutInSeconds: number]): Promise<[string, string] | null>;
  setMaxListeners(number: number): void;
  /** Ends the subscriptions of this presence. It is the driver's `shutdown` that leaves the cluster. */
  shutdown(): void;
}

/** A string or bytes. */
export type Data = string | Uint8Array;

/**
 * Commands on keys, named after those of Redis. `T` is the type of a string in a reply.
 *
 * Redis clients see the same keys, in database 0 and without a prefix. All times are in milliseconds, except in
 * `command` and `transaction`, which take Redis' own arguments.
 */
export interface Commands<T = string> extends Leaderboard<T> {
  /**
   * Runs any Redis command that works on keys. Arguments are strings, numbers or buffers, and arrays among them are
   * spread. Commands that concern the server or the connection, such as `CONFIG`, need a Redis client.
   *
   * In the reply, integers and scores are numbers, a missing value is `null`, and pairs come as one flat array:
   *
   * ```js
   * await node.command("ZREVRANGE", "today", 0, 9, "WITHSCORES"); // ["ada", 3]
   * ```
   */
  command(...words: Array<Data | number | Array<Data | number>>): Promise<any>;
  /**
   * Runs several commands atomically, and returns their replies. If a command fails while the transaction runs, its
   * reply is `{ code, message }`, and the other commands still take effect.
   */
  transaction(commands: Array<Array<Data | number>>): Promise<any[]>;
  get(key: Data): Promise<T | null>;
  /**
   * Sets a key, with an optional time to live and an optional condition on whether the key exists. Returns `false` if
   * that condition has prevented the write.
   */
  set(key: Data, value: Data | number, options?: { ttlMs?: number; if?: "absent" | "present" }): Promise<boolean>;
  del(...keys: Data[]): Promise<number>;
  exists(key: Data): Promise<boolean>;
  /** Sets the time to live of a key in milliseconds, unlike a presence. Returns `true` if the key exists. */
  expire(key: Data, ttlMs: number): Promise<boolean>;
  /** Returns the remaining time to live in milliseconds, -1 if the key does not expire, or -2 if it is missing. */
  ttl(key: Data): Promise<number>;
  incr(key: Data, by?: number): Promise<number>;
  decr(key: Data, by?: number): Promise<number>;
  /** Sets one field, or all fields of an object. Returns how many of them are new. */
  hset(key: Data, field: Data, value: Data | number): Promise<number>;
  hset(key: Data, fields: Record<string, Data | number>): Promise<number>;
  hget(key: Data, field: Data): Promise<T | null>;
  hgetall(key: Data): Promise<Record<string, T>>;
  hdel(key: Data, ...fields: Data[]): Promise<number>;
  hlen(key: Data): Promise<number>;
  hincrby(key: Data, field: Data, by?: number): Promise<number>;
  sadd(key: Data, ...members: Data[]): Promise<number>;
  srem(key: Data, ...members: Data[]): Promise<number>;
  smembers(key: Data): Promise<T[]>;
  sismember(key: Data, member: Data): Promise<boolean>;
  scard(key: Data): Promise<number>;
  lpush(key: Data, ...values: Data[]): Promise<number>;
  rpush(key: Data, ...values: Data[]): Promise<number>;
  lpop(key: Data): Promise<T | null>;
  rpop(key: Data): Promise<T | null>;
  llen(key: Data): Promise<number>;
  lrange(key: Data, start?: number, stop?: number): Promise<T[]>;
}

/** The events of a `Node`, with the argument that a listener gets. */
export interface NodeEvents {
  /**
   * This process was silent or hung for too long, so its session has ended. Its claims are lost, and its bound state is
   * removed until the session is renewed.
   */
  sessionLost: { session: string };
  /**
   * The node has a new session, and has restored its bound state. `restored` counts the values that are back, and
   * `lost` those that were skipped because they have another value by now.
   */
  sessionRenewed: { old: string; session: string; restored: number; lost: number };
  /** The cluster has another leader. `leader` is its id, or `null` while there is none. */
  leaderChanged: { leader: string | null };
  /**
   * The node cannot reach a majority of the voters. Reads and writes wait, and fail after 10 s. Messages keep flowing.
   */
  halted: {};
  /** The node serves again after `halted`. */
  resumed: {};
  /** The session of another process has ended, and `count` bound values were removed with it. */
  boundTaken: { session: string; node: string; count: number };
  /** The node could not send some keyspace notifications. `count` is `null` if their number is unknown. */
  notificationsLost: { count: number | null };
  /** `count` events before this one were dropped, because the process did not read them in time. */
  missed: { count: number };
  /**
   * Messages to this node were lost. The event is emitted before the next message is delivered.
   *
   * The cause is `slow` if this process did not keep up, `link` if the messages were lost between two nodes, and
   * `keyspace` for keyspace notifications. `count` is `null` if it cannot be known: a process has died with unsent
   * messages, or this process was out of the cluster for `cluster.session_timeout`.
   */
  lost: { cause: "slow" | "link" | "keyspace"; count: number | null };
  /** A responder has thrown an error. The request has failed with `DECLINED`. */
  responderError: { channel: string; error: unknown };
  /** The node cannot continue, or could not start. */
  stopped: { reason: string; wasStarted: boolean };
}

/**
 * A cluster-wide lock on a name, which can also store data. `Node.claim` returns one, and `docs/embed/claims.md`
 * explains how to use it safely.
 *
 * A process loses its claims when it dies, hangs, or is stopped or cut off, at the same moment as its bound state.
 * Unlike bound state, a claim does not come back when the process recovers, so claim the name again.
 *
 * The calls of a claim take effect in the order in which you make them, and each costs one write. They reject with
 * `LOST` once the claim has ended. After any other error you may still own the name, so keep the claim and try again.
 *
 * ## Limits
 *
 * - Claims are not keys. `FLUSHALL` does not delete them, and RDB files do not contain them.
 * - Names and saved states have the same size limits as keys and values, and count towards the cluster's size limit.
 * - Names that begin with `\0quorate:` are reserved.
 */
export interface Claim {
  readonly name: Data;
  /**
   * A number that is higher than the epoch of every earlier claim, on any name. It is the cluster's time in
   * microseconds, and fits exactly in a JavaScript number.
   *
   * Use it as a fencing token: send it with each write to another database, and have that database refuse an epoch
   * below the highest that it has seen for the name.
   *
   * Two rare events weaken the order of epochs:
   *
   * - **A recovery from a lost majority** may lose the last saves. New epochs are still higher than those of all
   *   surviving processes. They are also higher than those of the dead processes, unless one of the lost writes had
   *   moved the cluster's Unix time forward.
   * - **In a split**, a name can have an owner on each side, and only the machines' clocks order their epochs. Once the
   *   sides have merged, new epochs are higher than those of both. A claim that survives the merge keeps its old epoch,
   *   so your database may refuse it. In that case, release the name and claim it again.
   */
  readonly epoch: number;
  /** The state that was saved last before this claim began, or `null` if there is none. */
  readonly saved: Buffer | null;
  /**
   * Whether the saved state seems to crash its owners: five in a row have each crashed within a minute and without
   * saving. Leaving the cluster within a minute of an uncaught exception counts as a crash.
   *
   * `saved` still has the state, because they may have crashed for another reason. If it can crash your program, do not
   * load it, and replace it with `save` or delete it with `finish`.
   */
  readonly givenUp: boolean;
  /**
   * Aborts when this process learns that it has lost the name. It does not abort after your own `release` or `finish`.
   *
   * A process that is cut off from the cluster loses the name before it can learn of that. The node's `halted` event is
   * the earliest hint, and only a successful `save` proves that you still own the name.
   */
  readonly lost: AbortSignal;
  /**
   * Replaces the saved state. If a save is still queued when you make the next, only the later state is written, and
   * both calls resolve together.
   *
   * On one machine with a store, it waits for an upload, as `release` and `finish` do.
   * With `durable`, the call also waits as `Node.durable` does, and can fail in the same ways. Later calls of the claim
   * wait behind it.
   *
   * A save sends only its difference from the previous save, if that one succeeded and the difference is at most half
   * the size. The owner keeps the previous save in memory for this. Inserted and moved bytes are recognized, but
   * compressing or encrypting the state hides which parts are unchanged.
   */
  save(state: Data, options?: { durable?: boolean }): Promise<void>;
  /**
   * Frees the name, and keeps the saved state for the next owner. If you pass a state, it is saved in the same step.
   */
  release(state?: Data): Promise<void>;
  /** Frees the name, and deletes its saved state. */
  finish(): Promise<void>;
}

/**
 * A TCP-like connection between two nodes, from `Node.connect` or `Node.listen`. Use it, for example, to forward a
 * player to the owner of a claim. It runs over the cluster's encrypted port, so you need not open another.
 *
 * Like a socket, it keeps the event loop alive while it is read, and needs a listener for `error`. It fails when the
 * connection between the nodes breaks, or when the session of either node ends.
 *
 * A writer waits while 64 KiB of its stream are unread, which does not block other streams. On a busy connection, the
 * cluster's elections, replication and writes have priority.
 */
export interface ByteStream extends Duplex {
  /** The id of the node at the other end. */
  readonly peer: string;
}

/**
 * An item of `Node.follow`. A snapshot replaces everything that came before it. The members of a set appear as fields
 * with an empty value.
 */
export type Change<T = string> =
  | { type: "snapshot"; entries: Map<T, T> }
  | { type: "set"; field: T; value: T }
  | { type: "removed"; field: T };

/** A logger such as pino, winston or `console`. */
export type Logger = Record<"error" | "warn" | "info" | "debug", (...line: any[]) => unknown>;

/**
 * Sends the log of all nodes of this process, and the warnings of this package, to `logger` instead of standard error.
 * `null` undoes that. Call it before you create a node. If several threads call it, the last one gets the nodes' lines.
 *
 * pino and winston get a message, and its details as the field `quorate`. Any other logger gets one string.
 * `QUORATE_LOG` chooses the lines, which by default are the warnings, the errors and the line of a start.
 *
 * A node never waits for the logger. Up to 1 MiB of lines wait for the event loop. Beyond that the oldest are dropped,
 * and a warning counts them. The waiting lines reach the logger before the process exits, so they are lost only if it
 * is killed or crashes in native code, or if the logger does not flush its own buffer.
 *
 * A line goes to standard error if the logger throws, if the event loop takes no line for 5 s, or if the node logs it
 * during the process' event `exit`.
 */
export declare function setLogger(logger: Logger | null): void;

export interface Node extends Leaderboard {}
/**
 * A node of the cluster, which gives any Node.js program its keys, messages and claims. `docs/embed/node.md` is the
 * introduction. The node keeps the event loop alive only while a call is pending, a `follow` loop or a `singleton`
 * runs, or a byte stream is read. Its log goes to standard error, unless you call `setLogger`.
 *
 * ## Calls
 *
 * The calls of one `Node` object take effect in the order in which you make them, whether or not you await them. A
 * failed call rejects with a `QuorateError`. Unlike a presence, a `Node` does not retry failed calls, and it rejects
 * invalid arguments with a `TypeError` or a `RangeError`: surplus ones, unknown options, `undefined` and `null` as
 * values, objects without a text of their own, and arrays in the place of one value.
 *
 * Writes with no `await` between them are usually replicated as one batch, but they are not a transaction.
 *
 * Each object queues at most 65,536 calls or 64 MiB, and a node has at most 131,072 calls waiting for a reply. Further
 * calls fail with `TRYAGAIN`. Await your writes in long loops, because Node.js keeps every promise in memory until your
 * code returns to the event loop.
 *
 * ## Signals
 *
 * When your program handles a SIGTERM or SIGINT, the node begins to `drain`. Call `leave` before the process exits.
 * While the node is draining or leaving, a second signal ends the process with code 1.
 *
 * quorate never changes whether the first signal ends your process. But for 500 ms after a SIGTERM, SIGINT, SIGUSR2 or
 * SIGHUP that your program handles, a duplicate from another process does not end it. npm, for example, forwards a
 * signal that the whole process group has already received.
 *
 * ## Exiting without `leave`
 *
 * A node with a URL, a secret or seeds also leaves when its process ends abruptly: by `process.exit`, an uncaught
 * exception, or a SIGTERM or SIGINT without a listener. The process closes its ports and their connections, waits up to
 * 2 s for the node to leave, and keeps its exit code. Movable rooms then continue from their last save.
 *
 * For this, quorate listens for the two signals while your program does not, and wraps `process.kill`. So a process
 * whose event loop is blocked does not end on these signals until it runs again.
 *
 * A node on one machine does not leave, because the others notice its end at once. At `process.exit`, an uncaught
 * exception or the natural end of the program, it waits up to 2 s until they have the messages that it has published.
 */
export declare class Node implements Commands {
  /**
   * Returns immediately. Calls wait up to 30 s for the node to become ready.
   *
   * With options, or without an argument, this always starts a node of its own, which takes another UDP port and
   * another share of the memory. With a presence, it uses that presence's node, and its calls are not ordered with
   * those of the presence. To share a node with Socket.IO, pass it to `createAdapter`.
   */
  constructor(options?: NodeOptions | ClusterPresence);
  /** Creates a `Node` as the constructor does, and waits without a timeout until it is ready. */
  static start(options?: NodeOptions | ClusterPresence): Promise<Node>;
  /** A handler that serves the status page from your own server, and connection options for Redis clients. */
  readonly ports: Ports;
  /**
   * Whether this process has a copy of the state now. A light node has none. Read it after `ready()`, and expect it to
   * change at any time.
   */
  readonly hasCopy: boolean;
  /** Waits until the node is ready, without a timeout. */
  ready(): Promise<void>;
  /** Returns the node's status, which is the same JSON as `/status` on its HTTP port. */
  status(): Promise<Status>;
  /**
   * Hands the leadership and a majority of the votes to the processes that stay, and keeps serving. The node keeps its
   * own vote while the cluster would survive fewer failures without it. Resolves when that is done, when no other
   * process stays, or after 10 s without a leader.
   *
   * A drain begins automatically when Colyseus shuts down, and on a SIGTERM or SIGINT that your program handles.
   * Calling Colyseus' `stats.excludeProcess` for this process begins one too, which ends when Colyseus next writes the
   * statistics of this process.
   */
  drain(): Promise<void>;
  /** Ends a drain, so that this process is a full member again. It has no effect once the node has begun to leave. */
  cancelDrain(): void;
  /**
   * Finishes the pending calls, hands this node's vote over, and leaves the cluster. If a presence or an adapter in
   * this process still uses the same node, the node keeps running for it.
   *
   * If another process is still copying the state from this one, the call waits until that is done. The last process
   * also waits until the store, if there is one, has every write. Neither wait has a timeout.
   *
   * A node that has left frees its ports, files and memory, so the process can start another. The addon's one thread
   * stays for the next node.
   */
  leave(): Promise<void>;
  on<E extends keyof NodeEvents>(event: E, listener: (details: NodeEvents[E]) => void): this;
  once<E extends keyof NodeEvents>(event: E, listener: (details: NodeEvents[E]) => void): this;
  off<E extends keyof NodeEvents>(event: E, listener: (details: NodeEvents[E]) => void): this;
  /**
   * The same commands, whose writes are bound to this process: the cluster removes them when the process ends, even by
   * a crash. `docs/embed/bound-state.md` says how soon.
   *
   * You can bind strings, hash fields, members of sets and sorted sets, and integer increments. You cannot bind lists,
   * stream entries or float increments. To learn which fields or members were removed, use `follow`, because keyspace
   * notifications name only the keys.
   *
   * ## Several writers
   *
   * - A string or a hash field belongs to its last writer. If process B binds a field that A had bound, the field stays
   *   when A ends.
   * - A member of a set or sorted set belongs to all processes that have added it, and stays until the last of them
   *   ends.
   * - An increment belongs to its writer, and only that writer's share of the counter is undone.
   *
   * Any process can delete a bound value with the usual command. If an ordinary write overwrites a bound value, the
   * value is no longer bound, and stays.
   *
   * A process that was only hung, stopped or cut off restores its bound state when it returns, and emits
   * `sessionRenewed`. It skips any key or field that has another value by then.
   *
   * ## In a movable room
   *
   * Bound state belongs to the process, and does not follow a room that moves. A move does not call `onJoin`, so bind a
   * player's values again in `onReconnect`, which runs in the new process. If the old process ends before the player is
   * back, as in a crash, those values are missing in between.
   *
   * ## A removal that fails
   *
   * In an outage, a call such as `hdel` fails with `UNKNOWN`, `TRYAGAIN` or `CLUSTERDOWN`. You need not repeat it for a
   * value that the same node has bound. The node remembers the removal, and does not restore the value. If its session
   * has lasted, it removes the value as soon as the cluster works again. So such a removal takes effect even if its
   * error says that it had none.
   *
   * What happens to the node's own bound values depends on the failed call:
   *
   * - They are removed after `DEL`, `UNLINK`, `GETDEL`, `HDEL`, `HGETDEL`, `SREM` and `ZREM`, also in a transaction
   *   that has only removals, and after a driver's removal of a room.
   * - They are removed if they match after `ZREMRANGEBYSCORE`, `ZREMRANGEBYLEX`, `ZREMRANGEBYRANK key 0 -1`, `DELEX`
   *   with `IFEQ` or `IFNE`, and `EXPIRE` or `HEXPIRE` with 0.
   * - After a removal in a transaction that has other writes, they are not restored, but they stay if the session has
   *   lasted.
   * - They stay after a pop, a move, a rename, a script, a flush, or any other removal by rank or condition. Such a
   *   call does not name a value to discard, and a popped value would reach no caller.
   *
   * These rules have some limits:
   *
   * - If the node binds the value again and that write takes effect, the earlier removal no longer applies. After a
   *   bound script, that holds for all of the script's keys.
   * - Other writers keep their values. A string or field that another process has bound in the meantime stays, and a
   *   counter loses only this node's share. A member that another process also holds stays until that process ends.
   * - A race of one round trip remains. If the session has lasted, the node checks who holds a member and then removes
   *   it, so an add in between is removed too. In a hash that changes all the time, the same goes for an unbound write
   *   to the field. A call that has failed with `UNKNOWN` may also still take effect itself, like any write.
   * - The node remembers up to 64 MiB of removals, which is about 200,000, and logs an error beyond that. It soon
   *   forgets those that name nothing that it has bound.
   *
   * ## Consumers of streams
   *
   * A bound `XREADGROUP`, `XCLAIM` or `XAUTOCLAIM` binds the consumer. When its process ends, its pending entries count
   * as idle for an infinite time, so the next `XAUTOCLAIM` gets them without waiting. Nothing is deleted. The binding
   * ends if a client reads as that consumer without binding.
   */
  readonly bound: Commands;
  /** The same commands, which return buffers instead of strings. */
  readonly buffers: Commands<Buffer>;
  /**
   * Publishes a message, and returns how many subscriptions in the whole cluster it was sent to. The count leaves out
   * those on a node whose session has ended.
   *
   * The messages of one publisher arrive in order, and at most once. When the call resolves, the message may still be
   * on its way to other nodes. `docs/embed/pubsub.md` says when messages are lost.
   */
  publish(channel: string, payload: Data): Promise<number>;
  /** Publishes a message without counting its receivers. Resolves as soon as the message is on its way. */
  send(channel: string, payload: Data): Promise<void>;
  /**
   * Calls `listener` for each message on a channel. Resolves once the subscription is in effect on every node, and
   * returns a function that ends it. With the option `buffers`, the payload is a buffer.
   *
   * If this process does not keep up, its oldest messages are dropped, and the node emits `lost`. A subscription that
   * is made while the connection to a publisher is broken may also get messages that are older than it. A subscription
   * does not keep the process alive.
   */
  subscribe(channel: string, listener: (payload: string, channel: string) => void): Promise<() => Promise<void>>;
  subscribe(channel: string, listener: (payload: Buffer, channel: string) => void, options: { buffers: true }): Promise<() => Promise<void>>;
  /** Like `subscribe`, for all channels that match a pattern in the syntax of Redis' `PSUBSCRIBE`. */
  psubscribe(pattern: string, listener: (payload: string, channel: string) => void): Promise<() => Promise<void>>;
  psubscribe(pattern: string, listener: (payload: Buffer, channel: string) => void, options: { buffers: true }): Promise<() => Promise<void>>;
  /**
   * Returns the channels that have a subscriber anywhere in the cluster, optionally only those that match a pattern.
   */
  channels(pattern?: string): Promise<string[]>;
  /**
   * Sends a request to one responder of a channel, wherever it runs, and returns the reply. It fails with these codes:
   *
   * - `NORESPONDERS`: the channel has no responder.
   * - `GONE`: the responder went away before it replied, as when its process dies.
   * - `DECLINED`: the responder has thrown an error.
   * - `TIMEOUT`: no reply came within `timeoutMs`, which defaults to 2,000.
   * - `BUSY`: too many requests are waiting at this node, on the connection, or at the responder.
   */
  request(channel: string, payload: Data, options?: { timeoutMs?: number }): Promise<string>;
  request(channel: string, payload: Data, options: { timeoutMs?: number; buffers: true }): Promise<Buffer>;
  /**
   * Answers the requests on a channel with the result of `responder`, and returns a function that ends this. If the
   * responder throws, the request is declined, and the node emits `responderError`.
   */
  respond(channel: string, responder: (payload: string, channel: string) => Data | number | Promise<Data | number>): Promise<() => void>;
  respond(channel: string, responder: (payload: Buffer, channel: string) => Data | number | Promise<Data | number>, options: { buffers: true }): Promise<() => void>;
  /**
   * Follows a hash or a set. The iterator yields a snapshot of the key, and then every change in the order of the
   * writes. Fields and values are strings, or buffers with the option `buffers`.
   *
   * Following starts when your loop does, and the loop keeps the process alive. It stops on `break` or `return()`, when
   * `signal` aborts, or when the node leaves.
   *
   * ## What a follower sees
   *
   * - **Every change, whatever has caused it:** commands, transactions, scripts, expiry, eviction, `RENAME`, `RESTORE`,
   *   flushes, and bound state that is removed or restored.
   * - **The net effect of each write.** If a command, transaction or script leaves a field's value unchanged, the field
   *   is not reported.
   * - **The changes of one write together.** After the last of them, your copy equals a state that the key really had.
   *   No timer or I/O callback runs in between, unless the body of your loop awaits one.
   * - **A missing key as empty.** If the key has another type when you start, the iterator fails with `WRONGTYPE`. If
   *   it gets another type later, it counts as empty.
   * - **An expired field when the cluster removes it.** That can be slightly after reads have stopped returning it.
   *
   * While the process is cut off from the cluster, the iterator waits, and catches up afterwards. Only its start can
   * time out, as a read does when the cluster has no leader.
   *
   * ## New snapshots
   *
   * A follower that has missed changes gets a new snapshot instead, so always replace your copy when you get one. To
   * find out what has changed, compare the two. A snapshot is never older than your copy, unless the cluster itself has
   * lost writes. You get one in these cases:
   *
   * - Your code reads too slowly, so that more than 4 MiB of changes are queued on the node that serves it. Each change
   *   counts as its field and value plus 96 bytes.
   * - One entry of the log creates, deletes or replaces more than 16,384 followed fields, counting both old and new
   *   ones.
   * - The node skips part of the log, as after a long network outage, a recovery or a split.
   * - The node's role changes. On a light node, a new gateway, connection or session has the same effect.
   * - The gateway of a light node is shutting down. The light node then reads the whole key twice a second, and yields
   *   a snapshot if it has changed.
   *
   * ## Cost
   *
   * Following causes no writes, and does not make a light node keep a copy of the state. A change costs the same in a
   * hash of any size, and a snapshot costs as much as `HGETALL`. A node that serves followers does one extra lookup for
   * each written key.
   *
   * Follow a key once in each process, and pass the changes on to your players. On a light node, every follower has its
   * own byte stream to the gateway, which carries up to 64 KiB per round trip.
   */
  follow(key: Data, options?: { buffers?: false; signal?: AbortSignal }): AsyncIterableIterator<Change>;
  follow(key: Data, options: { buffers: true; signal?: AbortSignal }): AsyncIterableIterator<Change<Buffer>>;
  /**
   * Tries to take the lock on a name, at the cost of one write. It does not wait for the lock, but returns `null` if
   * the name has an owner, even if that is this process.
   *
   * `keepMs` is how long the saved state is kept while the name has no owner. By default it has no limit.
   *
   * If the call fails, even with `UNKNOWN`, the node releases the name in case it was granted.
   */
  claim(name: Data, options?: { keepMs?: number }): Promise<Claim | null>;
  /**
   * Runs `job` in the background, in one of the processes that call this with `name`. Another process starts it when
   * that one leaves or dies. Resolves once this process competes for the name, and returns a function that ends this.
   * In a trial or a rehearsal of a release, the job never runs.
   *
   * The job gets the claim on `name`, in which it can save for its successor. Until it does, `claim.saved` is null or
   * empty. A job that returns or throws is started again after a second, so it usually has a loop. An error gives the
   * warning `QUORATE_SINGLETON_FAILED`.
   *
   * **End the job when `signal` aborts**, which it does when the claim is lost, at `leave`, at a call of the
   * returned function, and when a signal shuts Colyseus down. The last three wait up to 5 s for the job, which can still
   * save then, and release the name. `process.exit` does not wait. This process does not run the job again before it has
   * ended. The signal also aborts once the job has returned.
   *
   * A stalled or cut-off process runs on until it learns of its loss, so the job can run in two processes for a while.
   * The former owner cannot save. Use `claim.epoch` to protect other stores.
   */
  singleton(name: string, job: (claim: Claim, signal: AbortSignal) => unknown): Promise<() => Promise<void>>;
  /**
   * Returns the id and the name of the node that owns a name, with the claim's epoch, or `null` if there is no owner.
   * This read sees every write that completed before it.
   */
  owner(name: Data): Promise<{ node: string; name: string; epoch: number } | null>;
  /**
   * Returns the saved state of a name without claiming it, or `null` if there is none. This read sees every write that
   * completed before it.
   */
  saved(name: Data): Promise<Buffer | null>;
  /**
   * Waits until every write that this node has seen succeed would survive the loss of its machine. Call it right after
   * the write, because it does not report writes that a recovery has lost before the call.
   *
   * If no machine has a majority of the votes, the writes are on several machines already, so it resolves at once.
   * Otherwise it waits for an upload to the store. Permanent writes do that by themselves, unless `store_loss` is set.
   * The wait ends within 12 s, and can fail with these codes:
   *
   * - `NOTSTORED`: an upload has taken 5 s. Further calls fail at once until the store has caught up. The writes are in
   *   effect, so do not repeat them. Call `durable` again after a pause, or accept the risk. On one machine without a
   *   store, as in most tests, every call fails in this way.
   * - `UNKNOWN`: the node has no leader, or other nodes have taken over in the meantime. The writes may be undone, so
   *   check them or write them again.
   */
  durable(): Promise<void>;
  /**
   * Calls `listener` for each name with this prefix that has a saved state but no owner: first for the existing ones,
   * and then for each new one. Returns a function that ends this. An owner that dies before its first save is not
   * reported.
   *
   * To spread the work over the cluster, one node, chosen by the name, is notified immediately. The others are notified
   * 75 to 150 ms later, or more on a slow network. Without that delay, the leader would win most claims. Pass
   * `{ delay: false }` to turn it off.
   */
  vacant(prefix: Data, listener: (name: string) => void, options?: { delay?: boolean }): Promise<() => void>;
  /**
   * Calls `listener` for each byte stream that a node opens to this service name on this node, and returns a function
   * that ends this. Up to 4,096 streams can wait to be accepted.
   */
  listen(service: Data, listener: (stream: ByteStream) => void): Promise<() => void>;
  /**
   * Opens a byte stream to a service of the node with this id, such as the `node` in a result of `owner`. A node can
   * have 16,384 streams open to another node.
   *
   * It fails with `REFUSED` if the other node does not listen for that service name, and with `UNREACHABLE` if that
   * node is gone or does not answer.
   */
  connect(node: string, service: Data): Promise<ByteStream>;
  command: Commands["command"];
  transaction: Commands["transaction"];
  get: Commands["get"];
  set: Commands["set"];
  del: Commands["del"];
  exists: Commands["exists"];
  expire: Commands["expire"];
  ttl: Commands["ttl"];
  incr: Commands["incr"];
  decr: Commands["decr"];
  hset: Commands["hset"];
  hget: Commands["hget"];
  hgetall: Commands["hgetall"];
  hdel: Commands["hdel"];
  hlen: Commands["hlen"];
  hincrby: Commands["hincrby"];
  sadd: Commands["sadd"];
  srem: Commands["srem"];
  smembers: Commands["smembers"];
  sismember: Commands["sismember"];
  scard: Commands["scard"];
  lpush: Commands["lpush"];
  rpush: Commands["rpush"];
  lpop: Commands["lpop"];
  rpop: Commands["rpop"];
  llen: Commands["llen"];
  lrange: Commands["lrange"];
}

declare const quorate: {
  ClusterDriver: typeof import("./lib/driver").ClusterDriver;
  ClusterPresence: typeof ClusterPresence;
  Node: typeof Node;
  QuorateError: typeof QuorateError;
};
/** All exports as one object, which is what `require("quorate")` returns. */
export default quorate;
