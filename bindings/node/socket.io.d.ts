// The public types of `quorate/socket.io`. The options of a node are in `index.d.ts`.

import type { Namespace, Server } from "socket.io";
import type { Adapter } from "socket.io-adapter";
import type { ClusterPresence, Node, NodeOptions } from "./index.js";

export interface AdapterSettings {
  /**
   * The prefix of the adapter's channels and keys, which separates applications that share a cluster. It has 1 to 64
   * letters, digits, `_`, `.` and `-`, and defaults to `socket.io`.
   *
   * Do not use it as a prefix of your own keys, because a flush may keep them.
   */
  key?: string;
  /**
   * Keeps the members of each room in the cluster, so that `roomMembers` and `roomSize` need not ask every process. Set
   * it in every process. Defaults to `false`.
   *
   * The list is bound state, so the sockets of a dead process are removed from it automatically. It costs one write for
   * each join or leave, and two for each connect or disconnect. `await socket.join(room)` waits for that write. The
   * list needs a majority of the voters, and its keys are internal.
   */
  online?: boolean;
  /**
   * How long `fetchSockets` and `serverSideEmit` wait for a process that is alive but does not answer. Defaults to
   * 5,000.
   */
  requestTimeoutMs?: number;
  /** How many bytes of packets are kept for Socket.IO's `connectionStateRecovery`. Defaults to 32 MiB. */
  recoveryBytesMax?: number;
}

/**
 * Returns an adapter to pass to `io.adapter`, which connects the Socket.IO servers of a cluster.
 * `docs/embed/socket.io.md` is the introduction, and lists the differences from the Redis adapter. The adapter supports
 * Socket.IO 4.6 to 4.8, with `socket.io-adapter` 2.5.4 or later.
 *
 * The first argument is the options of a node, an existing `Node`, or a `ClusterPresence`. Adapters and presences with
 * the same options share one node, but a `Node` is shared only if you pass it in. The adapter's own settings go in the
 * second argument. An invalid option or setting throws a `QuorateError` with the code `CONFIG`.
 *
 * Setting the adapter again with the same node and settings has no effect. With a different node or different settings,
 * it replaces the adapter, or throws if you have already called `attach`.
 *
 * ## Broadcasts
 *
 * - **Order.** Sockets in the emitting process get a broadcast during the `emit` call. The broadcasts and `socketsJoin`
 *   calls of one process keep their order.
 * - **Routing.** A broadcast to a room goes only to the processes that have members of that room. A broadcast to more
 *   than 16 rooms goes to all processes.
 * - **Joins.** A socket gets every broadcast that starts after `await socket.join(room)`, or after its client has
 *   learned of the join. To ensure that, the adapter holds back packets to that client until the join is in effect
 *   everywhere. This takes one round trip, or about 1.5 s if a process has just stopped responding.
 *   Volatile packets are held back too, so one that is sent right after a connect is delivered instead of dropped.
 * - **Encoding.** Data is sent as JSON, up to 16 MiB, and binary data grows by a third. Broadcasts and their
 *   acknowledgements keep a `Date`, `NaN` and `Infinity`, if the server's parser does. In `serverSideEmit` and
 *   `fetchSockets`, these arrive as their JSON.
 * - **Subscriptions.** Each room and each socket uses one. A process that needs more than 65,536
 *   (`pubsub.subscriptions_per_subscriber_max`) prints a warning, and receives all broadcasts instead.
 *
 * ## Closing
 *
 * `io.close()` closes the adapter: the server receives nothing more, and the others no longer wait for it. Before
 * Socket.IO 4.8, also call `await io.of("/").adapter.close()`. If the server listens again, the adapter joins again.
 *
 * A closed server can still broadcast and make requests for as long as its process lives, for example from a
 * `disconnect` listener that awaits your database. Such a call keeps the process alive until it is done, or for 30 s
 * while the cluster is unavailable. To wait for these calls before `process.exit`, call
 * `await io.of("/").adapter.close()` once more. A `serverSideEmit` listener may close its server before it answers.
 *
 * When the node leaves the cluster depends on who has started it:
 *
 * - **A node that the adapter has started** leaves when the process ends, or when its closed servers have been garbage
 *   collected. It does not keep the process alive, and a new server with the same options uses it again. `io.close()`
 *   waits until the store has every write, and after a SIGTERM or SIGINT until the node has handed over. The rest of
 *   the leave gets 2 s at `process.exit`.
 * - **A node that you pass in, or that is shared with a presence**, leaves when you tell it to. Call
 *   `await node.leave()` after `io.close()` and after your last emit. Later broadcasts print a warning, and later
 *   requests fail with `STOPPED`. Pass your own `Node` if its port must be free at a certain time, or if its worker
 *   thread is ended with `terminate()`.
 *
 * With a URL or a secret, the node also leaves if the process exits or gets a signal without closing the server. That
 * waits at most 2 s, and skips the adapter's last writes, so it is better to close the server first.
 *
 * ## Failures
 *
 * When a process dies, requests do not wait for their timeout, but end as soon as the cluster detects the death:
 *
 * - A broadcast with acknowledgements fails with the code `GONE` if that process may have had clients that have not
 *   answered. As after a timeout, the callback also gets the answers so far, and `emitWithAck` has them in
 *   `error.responses`. The same holds for `serverSideEmit` with an acknowledgement.
 * - `fetchSockets` returns the sockets of the other processes, as a later call would.
 *
 * A process that is only blocked or stopped does not count as dead for `hangTimeoutMs` (45 s). A request waits for it
 * or times out, and does not succeed without its sockets. A process whose machine is unreachable does count as dead,
 * but only on the side that has the majority. On a process without a majority, `fetchSockets` waits up to 45 s for the
 * cluster and asks again, unless the call has its own `timeout()`.
 *
 * If a node is not serving, for example because it has not joined the cluster, its process closes its clients'
 * connections so that they try another one.
 *
 * When the connection between two processes comes back within 45 s, each fetches the broadcasts that it has missed, in
 * order. For that, every process keeps the last 4 MiB that it has sent. Messages are lost beyond these limits, or if a
 * process falls 32 MiB behind. Each failure prints a warning, unless you handle the `error` event:
 *
 * ```js
 * io.of("/").adapter.on("error", (error) => console.error(error.code, error.message)); // LOST, CLUSTERDOWN, OOM, …
 * ```
 *
 * ## Connection state recovery
 *
 * With Socket.IO's option `connectionStateRecovery`, a client can reconnect to any process, and receives each missed
 * packet once. Packets that are volatile or local, or that ask for an acknowledgement, are not sent again. You can roll
 * the option out one process at a time. Broadcasts then need a majority of the voters.
 *
 * For this, the adapter keeps a log of recent packets and each socket's session in the cluster, which has these costs:
 *
 * - A broadcast, a `socket.emit` or a request is one write to that log, which every process reads. Local sockets get
 *   the packet immediately, and others after the write.
 * - A volatile broadcast needs no write, so it can overtake other broadcasts.
 * - A connect, disconnect, join or leave is one write of the session. `await socket.join(room)` waits for it.
 * - A connected socket causes two writes per `maxDisconnectionDuration`, and one per second while `socket.data`
 *   changes.
 * - Each process needs memory for up to twice `recoveryBytesMax`, for the sessions, and for up to 64 MiB of broadcasts
 *   that wait to be written.
 * - The log may use a sixteenth of the cluster's size limit. Sessions may use an eighth, which is divided equally among
 *   the processes.
 *
 * No packets are lost to a flush, to eviction, or because the cluster has reached its size limit. But recovery fails,
 * and `socket.recovered` is `false`, in these cases:
 *
 * - The client was away for longer than `maxDisconnectionDuration`.
 * - Its missed packets are no longer stored. Packets are kept for that duration plus `pingInterval` and `pingTimeout`,
 *   up to `recoveryBytesMax`. A newly started process has only those that fit the log's space in the cluster.
 * - Its session did not fit the space for sessions. The sessions that have been disconnected longest are dropped first,
 *   and the adapter reports `OOM`.
 * - A packet could not be written to the log, or a process fell behind by `recoveryBytesMax`. The adapter then
 *   disconnects the affected clients.
 * - A worker has emitted, or a Redis emitter may have, while no server with recovery was running.
 * - The last packet that the client received was volatile or asked for an acknowledgement, and its last argument was a
 *   string. The client mistakes that string for its position in the log.
 *
 * A killed process can lose its last broadcasts, joins that it has not awaited, and the latest changes of
 * `socket.data`. A change of `socket.data` is saved within a second if it follows an event of that socket. Otherwise it
 * is saved with the next write of the session.
 *
 * ## Emitting from other programs
 *
 * A worker can emit through a `Server` that has no port. It does not need the recovery option. It counts as a server,
 * so it must answer any `serverSideEmit` that asks for acknowledgements. Close it with
 * `await io.of("/").adapter.close()`, because `io.close()` needs a port.
 *
 * A program outside the cluster can use `@socket.io/redis-emitter` instead. Connect it to any node's Redis port, and
 * give it the adapter's `key`. Both MessagePack and JSON work. Anything else on those channels is reported as an error,
 * including the packets of the Redis adapter. With recovery, one server writes the emitter's packets to the log, and
 * another takes over if that server dies, or hangs for 3 s.
 */
export declare function createAdapter(
  node?: NodeOptions | Node | ClusterPresence,
  settings?: AdapterSettings,
): (nsp: Namespace<any, any, any, any>) => Adapter;

/**
 * Lets any process accept any client, so that the load balancer need not have sticky sessions. Call it in every
 * process, after `io.adapter`. Throws a `TypeError` if the server has another adapter, or uses uWebSockets.js.
 *
 * ## Forwarding
 *
 * Each session id starts with a prefix that identifies its process, and the other processes forward polling requests
 * and WebSocket upgrades there. When you add `attach` to a running game, keep sticky sessions on until the rollout is
 * complete.
 *
 * - Middleware sees the client's original headers and address.
 * - A custom `generateId` still works. Its result follows the prefix.
 * - A client has to reconnect when its own process stops, and also when a process that forwards it does. Turn on
 *   `connectionStateRecovery`, so that it gets the packets that it has missed.
 * - WebTransport is not forwarded.
 *
 * With sticky sessions, or with `transports: ["websocket"]`, nothing is forwarded, and you avoid the extra network hop.
 *
 * On a platform whose containers cannot reach each other, the old container hands over through the store. It then
 * closes its clients' connections and refuses new ones, so that they reconnect to the new container.
 *
 * ## Health checks
 *
 * The server answers `GET /__ready` on its own port, before any route of yours. `lib/hosting/health.cjs` lists the
 * answers.
 *
 * For separate probes, or without `attach`, give the node the option `http: "0.0.0.0:7380"`, and keep that port
 * private. With one process in each container, use its `/readyz` for readiness, and its `/healthz` for startup and
 * liveness. `/healthz` does not notice a blocked event loop.
 */
export declare function attach(server: Server<any, any, any, any>): void;
export declare function attach(server: Server<any, any, any, any>, options: AttachOptions): void;

export interface AttachOptions {
  /**
   * Whether a WebSocket for another process of the same Linux machine is passed to it, instead of being forwarded byte
   * by byte. Default true. `passSockets` in `colyseus.d.ts` lists the cases in which it is forwarded anyway.
   */
  passSockets?: boolean;
}

/** A server stands for its main namespace. */
type Target = Server<any, any, any, any> | Namespace<any, any, any, any>;

/**
 * Returns the ids of the sockets in a room across all processes, or in the whole namespace if no room is given.
 *
 * It asks every process, through `fetchSockets`, unless the adapter has the setting `online`. So does `roomSize`.
 */
export declare function roomMembers(target: Target, room?: string): Promise<string[]>;

/** Returns the number of sockets in a room across all processes, or in the whole namespace if no room is given. */
export declare function roomSize(target: Target, room?: string): Promise<number>;

/**
 * Returns the rooms on all processes, including the room of each socket. It always asks every process. Also available
 * as the adapter's `allRooms` method.
 */
export declare function allRooms(target: Target): Promise<Set<string>>;

export {};
