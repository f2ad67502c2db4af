// The types of the package `quorate`.
// Owns: what a program may rely on. Does not own: the driver's types (`lib/driver.d.ts`).

/// <reference types="node" />

import type { EventEmitter } from "node:events";
import type { Duplex } from "node:stream";
import type { PortOption, Ports } from "./lib/client/ports";
import type { Status } from "./lib/client/status";

export * from "./lib/driver";
export type { PortOption, Ports, RequestHandler } from "./lib/client/ports";
export * from "./lib/client/status";
export type { WarningCode } from "./lib/warnings";

/** How a node finds its cluster and what it is called. Without any option it joins the fleet of `QUORATE_URL` or `QUORATE_SECRET`, or else meets the other processes of this user on this machine. */
export interface NodeOptions {
  /** The fleet, equal on every machine: `quorate://SECRET@HOST[:7370][,HOST]…[/CLUSTER][?option=value]`. Default `QUORATE_URL`. */
  url?: string;
  /** Never found a cluster; wait for one to join. */
  joinOnly?: boolean;
  /** With `false`, this node never takes a vote. */
  vote?: boolean;
  /** The name of the cluster: 1 to 63 of a-z, 0-9 and '-'. Default `quorate`. A name in the URL overrides it. Nodes of other names refuse each other. */
  cluster?: string;
  /** Marks programs in different folders of one machine as one project, so that they do not warn of each other. Default the folder. */
  project?: string;
  /** The name of this node in status and logs, in the same form. Default its id. */
  name?: string;
  /** The UDP address on which other nodes reach this one, as `ip:port`. Default `127.0.0.1:0`: this machine, any free port. */
  listen?: string;
  /** The address told to other nodes, where it is not the one listened on. */
  advertise?: string;
  /** Nodes to join through, as `host:port`; needs `secret` or `secretFile`. */
  seeds?: string | string[];
  /** What proves that a node belongs to the cluster: at least 32 bytes in hexadecimal digits, as `quorate keygen` writes them. */
  secret?: string;
  /** The file that holds it. */
  secretFile?: string;
  /** The folder for log and snapshots. Default none: the state is in memory, with journals in the temporary folder. */
  dataDir?: string;
  /** The machine and the zone that the node stands in, so that votes are spread over them. Default the machine's name; none. */
  host?: string;
  zone?: string;
  /** How many nodes the very first formation waits for. Default 1. With "fleet", a node bootstraps if no seed is in a cluster. */
  bootstrapExpect?: number | "fleet";
  /**
   * For how long the state outlives the last process, where they find each other by themselves: that one saves it when it leaves, and
   * the next one takes it over. Default ten minutes; 0: never.
   */
  keepStateMs?: number;
  /**
   * How long the event loop may be blocked before this process loses its rooms, claims and bound state. Default 45,000; a shorter
   * time than `cluster.session_timeout` counts as that.
   */
  hangTimeoutMs?: number;
  /**
   * Under a test runner, use a cluster that only this test process and its children share, even if a URL is set. Default true if
   * nothing names a cluster, else false.
   */
  isolateTests?: boolean;
  /** A cluster of one that nobody joins, for tests. */
  alone?: boolean;
  /** Opens the page, health checks and metrics; `true` is `127.0.0.1:7380`. The processes of a machine may name the same port. */
  http?: PortOption;
  /** Opens the Redis port for other programs in the same way; `true` is `127.0.0.1:6379`. Clients in this process use `ports.ioredis()`. */
  redis?: PortOption;
  /** The text of a configuration file (TOML); the options above go before it. */
  config?: string;
}

/**
 * Why a call failed. `code` says what is known: `TRYAGAIN` and `CLUSTERDOWN` it had no effect, `UNKNOWN` it may have had its
 * effect, `STOPPED` this node has left, `CONFIG` an option is wrong, `START` the node could not start; for requests
 * `NORESPONDERS`, `GONE`, `DECLINED`, `TIMEOUT`, `BUSY`; for claims `LOST`; for byte streams `REFUSED`, `UNREACHABLE`,
 * `ECONNRESET`, `EPIPE`; `TOOLARGE` and `FULL` name their limits; anything else is the first word of
 * Redis' own error (`WRONGTYPE`, `ERR`, `OOM` when the state is full, …).
 */
export declare class QuorateError extends Error {
  readonly code: string;
}

type Callback = (...args: any[]) => void;

/** Members with scores; ranks count from 0 at the highest score. `T` is what a member becomes in a reply. */
export interface Leaderboard<T = string> {
  /** Gives a member a score, whatever it had; gives whether the member is new. */
  zadd(key: string, member: Data, score: number): Promise<boolean>;
  /** Adds to the score of a member, which counts as 0 when it is missing; gives the sum. */
  zincrby(key: string, member: Data, by?: number): Promise<number>;
  zscore(key: string, member: Data): Promise<number | null>;
  zrevrank(key: string, member: Data): Promise<number | null>;
  /** Gives the members from one rank to another, both included, the highest first: the best ten with 0 and 9. */
  zrevrange(key: string, start?: number, stop?: number): Promise<Array<{ member: T; score: number }>>;
  /** Gives a member with those around it, up to `reach` (5) on each side; none if it is not there. */
  zaround(key: string, member: Data, reach?: number): Promise<Array<{ rank: number; member: T; score: number }>>;
  /** Gives how many were there. */
  zrem(key: string, ...members: Data[]): Promise<number>;
  zcard(key: string): Promise<number>;
}

/** Where a presence or a driver keeps its keys, as with ioredis. Channels are shared by all databases and prefixes. */
export interface KeyOptions {
  /** The database, from 0 to 15. Default 0. */
  db?: number | string;
  /** Text of up to 256 bytes that is put before each key, including Colyseus' own. Default none. */
  keyPrefix?: string;
}

export interface ClusterPresence extends Leaderboard {}
/** The presence of Colyseus 0.15 to 0.18 over the cluster: the calls of `RedisPresence`, with the same values. */
export declare class ClusterPresence {
  /** Returns at once; calls wait until the node is ready. All presences with the same `NodeOptions` share one node. */
  constructor(options?: NodeOptions & KeyOptions);
  /** The page for the game's own server, and options for Redis clients. */
  readonly ports: Ports;
  /** The callbacks of this process by topic. */
  subscriptions: EventEmitter;
  /** What the driver shares with this presence; not for programs. */
  handle: any;
  subscribe(topic: string, callback: Callback | Function): Promise<this>;
  unsubscribe(topic: string, callback?: Callback | Function): Promise<this>;
  channels(pattern?: string): Promise<string[]>;
  publish(topic: string, data: any): Promise<void>;
  exists(key: string): Promise<boolean>;
  set(key: string, value: string): Promise<any>;
  setex(key: string, value: string, seconds: number): Promise<any>;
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
  /** Gives a string or null. Colyseus 0.15 declares only the string, so the type is left open. */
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
  /** Ends the subscriptions of this presence; the driver's `shutdown` leaves the cluster. */
  shutdown(): void;
}

/** A string or bytes. */
export type Data = string | Uint8Array;

/** Commands of Redis; `T` is what a string reply becomes. */
export interface Commands<T = string> extends Leaderboard<T> {
  /** Does any command of Redis on keys. Arrays among the words are spread. */
  command(...words: Array<Data | number | Array<Data | number>>): Promise<any>;
  /** Does several commands in one indivisible step; one that failed has `{ code, message }` in its place. */
  transaction(commands: Array<Array<Data | number>>): Promise<any[]>;
  get(key: Data): Promise<T | null>;
  /** Gives whether it was set, which is always so without `if`. */
  set(key: Data, value: Data | number, options?: { ttlMs?: number; if?: "absent" | "present" }): Promise<boolean>;
  del(...keys: Data[]): Promise<number>;
  exists(key: Data): Promise<boolean>;
  /** Gives whether the key is there. */
  expire(key: Data, ttlMs: number): Promise<boolean>;
  /** In milliseconds; -1 without a deadline, -2 when the key is not there. */
  ttl(key: Data): Promise<number>;
  incr(key: Data, by?: number): Promise<number>;
  decr(key: Data, by?: number): Promise<number>;
  /** Gives how many fields are new. */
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

/** What a node tells its program. */
export interface NodeEvents {
  /** This process was silent or hung for too long: what it had bound is gone, for the moment. */
  sessionLost: { session: string };
  /** What it had bound is back, but for `lost` pieces whose place others have taken. */
  sessionRenewed: { old: string; session: string; restored: number; lost: number };
  leaderChanged: { leader: string | null };
  /** There is no majority: writes and reads wait, and fail in time; messages go on. */
  halted: {};
  resumed: {};
  /** The session of another process has ended, and what it had bound went with it. */
  boundTaken: { session: string; node: string; count: number };
  notificationsLost: { count: number | null };
  /** So many events before this one were not taken in time. */
  missed: { count: number };
  /** Messages to this node are missing; `count` is null when nobody can know how many. */
  lost: { cause: "slow" | "link" | "keyspace"; count: number | null };
  /** A responder threw; who asked was told that it declined. */
  responderError: { channel: string; error: unknown };
  /** The node cannot go on, or could not start. */
  stopped: { reason: string; wasStarted: boolean };
}

/** The ownership of a name. Its calls take effect in their order, and reject with `LOST` once it has ended. */
export interface Claim {
  readonly name: Data;
  /** Above that of every earlier claim. */
  readonly epoch: number;
  /** What was saved last before this claim began. */
  readonly saved: Buffer | null;
  /** Whether a saved state was dropped, because five owners in a row ended soon after they got it. */
  readonly givenUp: boolean;
  /** Aborts when this process learns that it has lost the name. */
  readonly lost: AbortSignal;
  /** Replaces the saved state. A save that still waits for its turn gives way to a later one, and resolves with it. With `durable`, it also waits like `node.durable()`. */
  save(state: Data, options?: { durable?: boolean }): Promise<void>;
  /** Frees the name. With a state, it saves in the same step. */
  release(state?: Data): Promise<void>;
  /** Deletes the name and its state. */
  finish(): Promise<void>;
}

/** Bytes to and from another node. As a socket does, it emits `error` when it breaks, and keeps the event loop alive while it is read. */
export interface ByteStream extends Duplex {
  /** The id of the node at the other end. */
  readonly peer: string;
}

/** An item of `node.follow`. A snapshot replaces all that came before. The members of a set are fields with an empty value. */
export type Change<T = string> =
  | { type: "snapshot"; entries: Map<T, T> }
  | { type: "set"; field: T; value: T }
  | { type: "removed"; field: T };

export interface Node extends Leaderboard {}
/** A node for servers that are not Colyseus. Nothing of it but a call under way keeps the event loop alive. */
export declare class Node implements Commands {
  /** Returns at once; calls wait until the node is ready. With a presence: its node, with an order of calls of its own. */
  constructor(options?: NodeOptions | ClusterPresence);
  /** Starts a node and gives it when it is ready. */
  static start(options?: NodeOptions | ClusterPresence): Promise<Node>;
  /** The page for the game's own server, and options for Redis clients. */
  readonly ports: Ports;
  /** Whether this process has a copy of the state now. A light node has none. Read it after `ready()`; it can change at any time. */
  readonly hasCopy: boolean;
  ready(): Promise<void>;
  /** What `/status` of a node says: ids, members, voters, leader, peer streams. */
  status(): Promise<Status>;
  /**
   * Gives the lead to a process that stays, and keeps serving. The vote moves too, unless the cluster would then survive fewer
   * failures. Resolves when that is done, when no other process stays, or after 10 s without a leader. It is called automatically
   * when Colyseus shuts down, and on a SIGTERM or SIGINT that the program handles.
   */
  drain(): Promise<void>;
  /** Ends a drain, so that this process is a full member again. It has no effect once the node has begun to leave. */
  cancelDrain(): void;
  /** Ends what is under way, hands over and leaves. Waits while another process receives the state from this one, else up to three seconds. */
  leave(): Promise<void>;
  on<E extends keyof NodeEvents>(event: E, listener: (details: NodeEvents[E]) => void): this;
  once<E extends keyof NodeEvents>(event: E, listener: (details: NodeEvents[E]) => void): this;
  off<E extends keyof NodeEvents>(event: E, listener: (details: NodeEvents[E]) => void): this;
  /** The same commands, whose writes are gone on all nodes as soon as this process is. */
  readonly bound: Commands;
  /** The same commands, whose replies are buffers. */
  readonly buffers: Commands<Buffer>;
  /** Publishes; gives how many subscriptions in the whole cluster received it. */
  publish(channel: string, payload: Data): Promise<number>;
  /** Publishes without counting: resolves as soon as it is on its way. */
  send(channel: string, payload: Data): Promise<void>;
  /** In effect on every node when it resolves; gives a function that ends it. */
  subscribe(channel: string, listener: (payload: string, channel: string) => void): Promise<() => Promise<void>>;
  subscribe(channel: string, listener: (payload: Buffer, channel: string) => void, options: { buffers: true }): Promise<() => Promise<void>>;
  psubscribe(pattern: string, listener: (payload: string, channel: string) => void): Promise<() => Promise<void>>;
  psubscribe(pattern: string, listener: (payload: Buffer, channel: string) => void, options: { buffers: true }): Promise<() => Promise<void>>;
  channels(pattern?: string): Promise<string[]>;
  /** Asks one responder, wherever it is. Default 2,000 ms. */
  request(channel: string, payload: Data, options?: { timeoutMs?: number }): Promise<string>;
  request(channel: string, payload: Data, options: { timeoutMs?: number; buffers: true }): Promise<Buffer>;
  /** Replies to requests; gives a function that ends it. */
  respond(channel: string, responder: (payload: string, channel: string) => Data | number | Promise<Data | number>): Promise<() => void>;
  respond(channel: string, responder: (payload: Buffer, channel: string) => Data | number | Promise<Data | number>, options: { buffers: true }): Promise<() => void>;
  /** Follows a hash or a set: a snapshot, then each change in commit order. Ends with `break`, with `signal`, or when the node leaves. */
  follow(key: Data, options?: { buffers?: false; signal?: AbortSignal }): AsyncIterableIterator<Change>;
  follow(key: Data, options: { buffers: true; signal?: AbortSignal }): AsyncIterableIterator<Change<Buffer>>;
  /** Claims a name; gives null if it has an owner, which may be this process. A state without an owner stays for `keepMs`, by default an hour. */
  claim(name: Data, options?: { keepMs?: number }): Promise<Claim | null>;
  /** Gives the id and the name of the node that owns a name. */
  owner(name: Data): Promise<{ node: string; name: string; epoch: number } | null>;
  /** Gives what was saved last for a name, without claiming it. */
  saved(name: Data): Promise<Buffer | null>;
  /** Resolves once all that this node has seen committed would survive the loss of this machine, or at once without a store. Rejects with `NOTSTORED` while it needs a store that is down. */
  durable(): Promise<void>;
  /** Tells of names with a saved state and no owner, first of those that there are; gives a function that ends it. One node is told a moment before the others, so that claims spread evenly, unless `delay` is false. */
  vacant(prefix: Data, listener: (name: string) => void, options?: { delay?: boolean }): Promise<() => void>;
  /** Takes the byte streams that nodes open to a service of this one; gives a function that ends it. */
  listen(service: Data, listener: (stream: ByteStream) => void): Promise<() => void>;
  /** Opens a byte stream to a service of the node with this id. */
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
/** All of it as one object, which is what `require("quorate")` gives. */
export default quorate;
