// The public types of `quorate/socket.io`. The options of a node are in `index.d.ts`.

import type { Namespace, Server } from "socket.io";
import type { Adapter } from "socket.io-adapter";
import type { ClusterPresence, Node, NodeOptions } from "./index.js";

export interface AdapterSettings {
  /** Separates applications that share a cluster: 1 to 64 letters, digits, `_`, `.` and `-`. Default `socket.io`. */
  key?: string;
  /** Keeps the members of all rooms in the cluster's state, for `roomMembers` and `roomSize`. Each join and leave is then a write. Default false. */
  online?: boolean;
  /**
   * How long `fetchSockets` and `serverSideEmit` wait for a process that is alive but does not answer. Default 5,000.
   */
  requestTimeoutMs?: number;
  /** With `connectionStateRecovery`: how many bytes of packets are kept. Default 32 MiB. */
  recoveryBytesMax?: number;
}

/**
 * Returns the adapter factory to pass to `io.adapter`. Without a node or options, the processes of this user on this
 * machine find each other. Throws a `QuorateError` with the code `CONFIG` when an option or a setting is wrong.
 */
export declare function createAdapter(
  node?: NodeOptions | Node | ClusterPresence,
  settings?: AdapterSettings,
): (nsp: Namespace<any, any, any, any>) => Adapter;

/**
 * Forwards each request and upgrade to the process that has its session, so that the balancer need not be sticky.
 * It also answers health checks at `/__ready`, and sends the clients to the successor in a hand-over through the store.
 * Call it in every process, after `io.adapter`. Throws a `TypeError` if the server has another adapter or uses uWebSockets.js.
 */
export declare function attach(server: Server<any, any, any, any>): void;
export declare function attach(server: Server<any, any, any, any>, options: AttachOptions): void;

export interface AttachOptions {
  /**
   * Whether a WebSocket for another process of the same Linux machine is passed to it, instead of being forwarded byte
   * by byte. Default true.
   */
  passSockets?: boolean;
}

/** A server stands for its main namespace. */
type Target = Server<any, any, any, any> | Namespace<any, any, any, any>;

/** Gives the ids of the sockets in a room on all processes; without a room, those of the whole namespace. */
export declare function roomMembers(target: Target, room?: string): Promise<string[]>;

/** Returns the number of sockets in a room across all processes, or in the whole namespace if no room is given. */
export declare function roomSize(target: Target, room?: string): Promise<number>;

/**
 * Returns the rooms on all processes, including the room of each socket. Also available as the adapter's `allRooms`
 * method.
 */
export declare function allRooms(target: Target): Promise<Set<string>>;

export {};
