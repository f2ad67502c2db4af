// Types of the matchmaking driver. They are those of `MatchMakerDriver` in `@colyseus/core` 0.15 to 0.18, written
// out, so that no package is needed to use them.

import type { KeyOptions } from "../index.js";

/** A room as it is listed. Rooms may add fields of their own; they are stored and matched like the others. */
export interface RoomListing<Metadata = any> {
  /** A number, if the room has set one. */
  roomId: string;
  processId: string;
  name: string;
  clients: number;
  /** `null` when the room has no maximum: JSON knows no `Infinity`. */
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
 * The matchmaking driver of Colyseus over the cluster of the given presence.
 * The calls that a join makes fail with an HTTP status as their `code`, and a `QuorateError` as their `cause`.
 */
export declare class ClusterDriver {
  /** Takes the node, the database and the key prefix of `presence`, a `ClusterPresence`. */
  constructor(presence?: object);
  /** Takes the node that this process shares. */
  constructor(options: KeyOptions);
  /** Resolves when the node is in sync and serves. */
  boot(): Promise<void>;
  has(roomId: string | number): Promise<boolean>;
  /** The rooms that meet every condition: fields of the room first, else of its metadata (from Colyseus 0.17 on). */
  query(conditions?: object, sort?: SortOptions): Promise<any[]>;
  /** The same under its name in Colyseus 0.15. */
  find(conditions?: object): Promise<any[]>;
  /** The first of them, or `undefined`. A condition on `roomId` alone decides when it is there. */
  findOne(conditions?: object, sort?: SortOptions): Promise<any> & Sortable;
  findByIds(roomIds: string[]): Promise<Map<string, any>>;
  /** Lists the room unless its id is listed: true for exactly one of those who ask. */
  insert(room: object): Promise<boolean>;
  persist(room: object, create?: boolean): Promise<boolean>;
  /** Applies `$set` and `$inc` to `room` itself and writes it whole. */
  update(room: object, operations: { $set?: object; $inc?: object }): Promise<boolean>;
  remove(roomId: string | number): Promise<boolean>;
  /** Removes all rooms of a process, in one step. */
  cleanup(processId: string): Promise<void>;
  clear(): Promise<void>;
  /** Flushes outstanding writes, hands over leadership, leaves the cluster, then resolves. */
  shutdown(): Promise<void>;
  /** For Colyseus 0.15 and 0.16 only. */
  createInstance(initial?: object): StoredRoom;
}
