// The public types of `quorate/colyseus`. Only `defineServer` refers to the types of Colyseus, which differ between its
// versions. A "release" here is a deployed version of the game, and a "save" is a snapshot of a room.

import type { RegisteredHandler, Router, Server, ServerOptions } from "@colyseus/core";
import type { KeyOptions, NodeOptions } from "./index.js";

export interface AttachOptions {
  /**
   * What a process does with the players of its movable rooms while it cannot reach a majority of the cluster. With
   * "disconnect", the default, the rooms pause, and the players are disconnected so that they can reconnect to a room's
   * next owner. With "play" they stay, and their progress is lost if another process has taken the room over.
   *
   * With "disconnect", the pause begins half a second after `cluster.session_timeout`. A player who has just joined is
   * disconnected only once the client would reconnect. The room's timers stand still, and its hooks are not called.
   * When the cluster is back, a room that no other process has taken continues where it was.
   *
   * No seat expires during an outage, even if your `onDrop` has set its time. The process also delays its answers to a
   * reconnecting client, so that the client's 15 attempts last for five minutes or more.
   *
   * If the missing voters are provably stopped or dead, no other process can take the rooms, so the players stay
   * connected. A room that holds its output pauses at once. Any other plays on unsaved for 20 s, and then pauses too.
   *
   * With "play", rooms do not hold their output during the outage.
   */
  whenCutOff?: "disconnect" | "play";
  /**
   * How long after SIGTERM a room that cannot move may keep running. At least 1; `Infinity` lets each match finish.
   *
   * ### What happens to such a room
   *
   * 1. It keeps running in the old process, and moves as soon as it can. If a release has refused the room because its
   *    data does not fit, quorate retries with that release only once a minute, and once more 5 s before the time is
   *    up. If the cause is a pending callback, retries are not delayed in this way.
   * 2. After 3 s it is locked, or at once if none of the other processes has its room type and `version`. If your class
   *    defines `onBeforeShutdown`, that runs now, and quorate stops trying to move the room.
   * 3. When the time is up, the room is closed. `onLeave` and `onDispose` run, and the players get the close code 4001.
   *
   * ### The default, and the grace period
   *
   * The grace period is the time between your platform's signal and its kill. If quorate knows it, and it is at least
   * 20 s, the default is all of it but the last 8 s. Otherwise the default is 12 s. Whatever you set, rooms are closed
   * at least 3 s before a known grace period ends, or halfway through one of less than 6 s.
   *
   * quorate reads PM2's `kill_timeout` and Railway's `RAILWAY_DEPLOYMENT_DRAINING_SECONDS`, and knows Heroku's 30 s and
   * Cloud Run's 10 s. On Render it assumes 30 s, unless you set this option. On other platforms, or after raising
   * Render's period, set `QUORATE_GRACE_SECONDS`. If the grace period is unknown and you raise this option, raise your
   * platform's kill timeout by as much, or `onLeave` and `onDispose` cannot run.
   */
  drainSeconds?: number;
  /**
   * For development: moves every room this often, to another process if there is one, and otherwise within its own. At
   * least 500. Default 0: never.
   */
  moveEveryMs?: number;
  /**
   * For development: breaks the connections of every room this often, and restores it from its last save. The process
   * keeps running, and a room is skipped until its players are back from the last time. At least 500. Default 0: never.
   *
   * Turn the server's `simulateLatency` off for this check. It delays frames at a point where no save has them, so a
   * crash loses them. The latency of the SDK's debug panel does no harm.
   */
  crashEveryMs?: number;
  /** The `saveEveryMs` of movable rooms that set none. Default 1,000. */
  saveEveryMs?: number;
  /**
   * Whether the listings of movable rooms have the process' `publicAddress`. Default `false`, because a client would
   * keep trying that address after a move. Players then connect to the address at which they asked to join.
   *
   * Set it only if the address outlasts the process, as that of a load balancer does. `deploy/haproxy-direct.cfg` uses
   * it to send a player's first connection to the room's machine. A player who reconnects, as after a move, goes to any
   * machine and is forwarded from there.
   */
  keepPublicAddress?: boolean;
  /**
   * Whether the process ends when the code of a movable room has not returned for `hangTimeoutMs`, so that its
   * supervisor restarts it. Default `true`. With `false`, another process sets the room aside when it takes the rooms
   * over.
   *
   * A process is never ended while its inspector's port is open, with `hangTimeoutMs: 0`, or for a long job outside
   * movable rooms. A correct call that blocks for that long counts as a hang too, so load large data before `listen`,
   * and not in the first `onCreate`. Without a supervisor, start the process again within the minute for which clients
   * keep reconnecting.
   *
   * ### A room that is set aside
   *
   * Restoring a room also restores its bug. So a room whose code hangs, exits, crashes natively or fills the heap is
   * set aside, and only the other rooms of its process are restored.
   *
   * - Its players get `onLeave` with the code 4002. The room's own `onLeave` and `onDispose` do not run. A singleton is
   *   created anew.
   * - The log has the warning `QUORATE_ROOM_SET_ASIDE`. If the process saw the fault coming, `QUORATE_ROOM_FAULT` has
   *   the stack.
   * - `quorate status` and the status page list up to 25 such rooms, with their causes.
   * - Its last save is kept for 24 hours, and `quorate rehearse --room` replays it.
   *
   * ### What each fault costs
   *
   * - A hang ends one process, or two if a liveness probe kills it first. The stack is logged after 10 s. The process
   *   ends itself with SIGKILL, or exits with 137 if it is process 1 of a container.
   * - `process.exit`, a SIGKILL that the room sends, a native crash and `process.abort` each end one process, which
   *   first waits up to 10 s to set the room aside. They end two during a shutdown, or if the crash comes after an
   *   `await` or in a library's callback. A crash counts against the running room, whatever has damaged the memory.
   * - A room that fills the heap ends one or two. Two kills from outside look the same, if each comes while that room
   *   blocks for 10 s, takes 256 MiB or a third of the heap in one call, or fills the heap.
   * - An error at which the game's own listener exits ends up to three.
   *
   * No evidence is left if the kernel kills a container whose memory fills within a tenth of a second, if native code
   * crashes on another thread or on Windows, or if a listener for SIGABRT was added after `listen`. Nor is a leak found
   * in code after an `await` that calls no method of the room. No room is watched on Bun or Deno, with a bundled
   * quorate, in a worker thread or in a test runner's process. A room that keeps causing such ends is set aside after
   * five to seven, provided that each comes within seconds of its restore.
   */
  exitOnHang?: boolean;
  /**
   * Whether a player's socket is passed to the room's process, if both processes share a Linux machine or container.
   * Default `true`. With `false`, the player's bytes are forwarded, as they are between machines.
   *
   * A player whose socket was passed costs no extra CPU time, and does not notice when the first process ends. Passing
   * works for separate processes and in PM2's cluster mode. Players are forwarded instead if the process terminates TLS
   * itself, between containers with separate networks or host names, with `hangTimeoutMs: 0`, on Bun and Deno, and on
   * other systems than Linux.
   *
   * The first process keeps an idle copy of the socket, which costs a file descriptor. It uses that copy to disconnect
   * the player if the room's process stays frozen, so that the player follows the room. Once the first process has
   * ended, the player waits for a frozen process, like one who has connected directly.
   */
  passSockets?: boolean;
  /**
   * Whether Fly.io's proxy is asked to connect a player directly to the room's Machine, which saves the CPU time of
   * forwarding. Default `false`.
   *
   * The room's process answers a forwarded player with a `fly-replay` header, and the proxy repeats the request at that
   * Machine. That also works after a move. The player is still forwarded if the proxy cannot reach the Machine within a
   * second, or if your service does not use the proxy's HTTP handler.
   *
   * The price is that no forwarding process helps such a player. The player waits if the Machine freezes, and the
   * standard client does not reconnect if it crashes within 5 s of the join. The option was tested against an imitation
   * of the proxy's documented behaviour, and not on Fly.io.
   */
  flyReplay?: boolean;
  /**
   * Says whether a package is part of the game or a library, by its name or `"@scope/*"`. A name takes precedence over
   * its scope. Only the timers and module-level data of the game's code move with a room.
   *
   * By default, a package is part of the game if it is linked, has `"private": true`, or is a `workspace:`, `file:`,
   * `link:` or `portal:` dependency on a folder, also through another such package. That holds even if `node_modules`
   * has a copy of it, as after `pnpm deploy` or `npm install --install-links`. Any other package from a registry, Git
   * or a tarball is a library. Keep the `package.json` files in your image, because quorate reads them.
   *
   * Use this option if you publish your game's rules to a registry, or keep someone else's library in your workspace.
   * Also name your copied packages here if you bundle them, or if Yarn's Plug'n'Play installs them from `file:`.
   *
   * ```js
   * packages: { "@my-game/*": "game", "patched-physics": "library" }
   * ```
   */
  packages?: Record<string, "game" | "library">;
}

/**
 * Lets this process accept the players of any room in the fleet, take rooms over, and answer health checks at
 * `/__ready`. Call it once in every process, before `listen`. `defineServer` calls it for you.
 *
 * Call it yourself if you create the server with a `ClusterPresence` and a `ClusterDriver`, and remove the server's
 * `publicAddress`. `attach(server)` then does the rest of what `defineServer` does.
 *
 * A player who enters at another process than the room's is connected to that one, whether the room is movable or not.
 * So your processes can share one port, behind a round-robin load balancer or in PM2's cluster mode.
 *
 * The header of `lib/hosting/health.cjs` lists the answers of `/__ready`. If the next deploy on your platform would
 * lose matches, the server warns at its start; `lib/hosting/deploy-check.cjs` lists the cases.
 *
 * ### In a deploy
 *
 * On SIGTERM, or the SIGINT that PM2 sends, the process stops listening, provided that other processes can take its
 * players. It hands each movable room to one of them, and prefers those with fewer rooms. The moves are spread over up
 * to 3 s, or longer while the fleet is busy, so that the players do not all reconnect at once.
 *
 * The new process runs `onCreate` while the room still plays in the old one. Then the room pauses, and the new process
 * restores it. If that fails, the room resumes in the old process. Otherwise the players reconnect, and the room
 * resumes when all are back, or after 1 s. Your game sees the following:
 *
 * - The room stays listed. `joinById`, `joinOrCreate`, `reconnect` and `remoteRoomCall` wait until it has arrived.
 * - Players stay in `this.clients`, and `onReconnect` runs for each one who returns. A player who is not back after 8 s
 *   counts as dropped, or has its seat held (see `holdSeats`).
 * - Messages are delayed in both directions, but not lost. For that, the client must acknowledge the closing of its old
 *   connection within 1.5 s, and its queue must be long enough (see `client.d.ts`).
 * - A room that calls `this.presence.subscribe` in `onCreate` gets each message once, including those that were
 *   published during the move.
 *
 * Do not call `process.exit` on SIGTERM, unless you have awaited `server.gracefullyShutdown(false)`. If Colyseus' own
 * handler of the signal came first, the process exits 3 s after that call has resolved, so put longer work into
 * `onShutdown`.
 *
 * `docs/rooms/special-cases.md` has the special cases, such as a deploy without another process.
 *
 * ### In a crash or a stall
 *
 * After a crash, another process restores each movable room from its last save. Calls that were already sent to the
 * dead process fail, and later ones wait up to 5 s for the room. Players who had only just joined reconnect only if
 * their client uses `reliable`.
 *
 * A process that is blocked or stopped keeps its rooms for up to `hangTimeoutMs`, because its copy is newer than any
 * save. If its machine is frozen, it loses them after `cluster.session_timeout`, because that looks like a death. The
 * Colyseus client has no heartbeat and notices neither, so let your load balancer close connections on which the server
 * is silent. When such a process runs again, each room that no other process has opened continues from memory. For the
 * other rooms, it forwards players to the new owner, and overwrites neither the listing nor the save. `hangTimeoutMs`
 * in `index.d.ts` describes the TCP port by which the others tell a stopped process from a dead one.
 *
 * `docs/rooms/special-cases.md` has the special cases, such as a room that cannot be restored.
 *
 * ### In development
 *
 * quorate assumes production with `NODE_ENV=production`, with `QUORATE_URL` or `QUORATE_SECRET`, and under PM2.
 * Otherwise the last process exits without waiting, to keep the restarts of `tsx watch` or `node --watch` fast. It
 * saves its movable rooms for the next start, and closes those that cannot be saved at that moment. A player who has
 * only just joined then does not reconnect. When a test shuts down its only server, the rooms are closed instead of
 * saved, so that the next suite starts without rooms.
 *
 * With Colyseus' plugin for Vite, or with `devMode: true`, Colyseus has its own way to keep rooms across a code change.
 * `attach`, `movable` and `save` then do nothing, apart from one warning, and `onCreate` gets `{ restored: false }`.
 * Under Vite, Colyseus also ignores the presence and the driver. All of them are active in the output of `vite build`.
 * A room that survives an edit in these modes may be unable to move in production, so check it with `testMove`.
 */
export declare function attach(server: object, options?: AttachOptions): void;

/**
 * Colyseus' `defineServer`, with a `ClusterPresence`, a `ClusterDriver` and `attach`. It needs Colyseus 0.17 or 0.18.
 *
 * It also works without any movable room, and still forwards players, so that they need only one address. The code for
 * movable rooms is loaded only once the game has such a room. Until then, it wraps no timer function, and starts no
 * thread or async hook. `ClusterDriver` in `lib/driver.d.ts` describes how joins wait, and where a new room runs.
 *
 * `quorate` takes the options of a node, of a presence and of `attach`. One default differs: `isolateTests` is on unless
 * the node has `seeds`, `secret`, `secretFile`, `dataDir`, `bootstrapExpect` or `config`.
 *
 * The presence is `server.options.presence`. If you pass your own `ClusterPresence` as `presence`, give the node's
 * options to that.
 *
 * ### Replacing other ways to create a server
 *
 * In place of `new Server(…)`, pass the same options, and call `server.define` and `server.listen` as before.
 *
 * In place of `config(…)` of `@colyseus/tools`, pass the result to `listen` as before. The contents of its `options`
 * move to the top level, `beforeListen` stays, `initializeExpress` becomes `express`, and the code of
 * `initializeGameServer` goes after the call.
 *
 * ### Monorepos and bundlers
 *
 * In a monorepo, install quorate in the server's package, as with `npm install --workspace server`. If the server then
 * cannot find `@colyseus/core`, npm has put quorate above it. Uninstall quorate, and install it again with
 * `--install-strategy=nested`.
 *
 * You can bundle your own code, if you do not minify its names (see `version`). Leave quorate and Colyseus out of the
 * bundle, and install them where it runs. With esbuild, use `--packages=external`. With webpack, list `quorate`,
 * `quorate/colyseus`, `colyseus` and each `@colyseus/` package in `externals`. Vite with Colyseus' plugin needs no
 * setting.
 */
export declare function defineServer<Rooms extends Record<string, RegisteredHandler>, Routes extends Router>(
  options?: ServerOptions & { rooms?: Rooms; routes?: Routes; quorate?: NodeOptions & KeyOptions & AttachOptions },
): Server<Rooms, Routes>;

/** One way in which the data of a saved room does not fit the release that restores it. */
export interface Difference {
  /**
   * - `"removed"`: The release no longer uses a field or variable, and has a new one, so it may have renamed it. `name`
   *   is the old name. For a schema field, `objects` has the schema objects, which still have the old field, so copy
   *   its value to the new one.
   * - `"missing"`: The room lacks a field, key or entry that the release would have made. Or the release lacks a class,
   *   constant or callback that the room holds. `objects` then has the instances of that class with their saved fields,
   *   or the objects that hold the value. Replace or remove each, because the room is refused if one is left.
   * - `"type"`: The release keeps another kind of value there, such as a `Set` for an array. For a schema field
   *   `round`, `objects` has the schema objects, and the old value is in their `roundBefore`.
   * - `"meaning"`: A member of an enum, a tag or a position in a list stands for something else.
   * - `"library"`: An object is from another version of a library.
   * - `"timer"`: A timer or listener of `onCreate` cannot be matched to a saved one with certainty, or a new timer may
   *   repeat work. The new one is in `objects`, and runs unless `migrate` clears it. The saved one is dropped. This
   *   kind is also used for a pending timer whose callback the release lacks. That timer is cancelled and `objects` is
   *   empty, so start it again if the match needs it.
   */
  kind: "removed" | "missing" | "type" | "meaning" | "library" | "timer";
  /** The name of the field, key, variable or library. */
  name: string;
  /** The restored objects that it concerns, such as the records that lack a key. */
  objects: any[];
  /** The description of this difference, as it appears in warnings. */
  message: string;
}

/** The second argument of `onCreate`. In TypeScript it needs a default, as in `{ restored }: Creation = {}`. */
export interface Creation {
  /**
   * Whether the room is being restored. If so, its saved data is loaded after `onCreate`.
   *
   * Use it to skip work that must happen only once for each match. That includes a check that the room's code is free,
   * if you keep the codes in a variable, a database or the presence. Do not draw a new code either: a restored room
   * keeps its `roomId`, so nothing would release the new one. A search of the matchmaker needs no guard, because
   * `onCreate` never finds its own room there.
   *
   * Set up handlers, timers, subscriptions and connections without checking the flag. A connection that the room opens
   * later and keeps in a field stops it from moving. Prefer a module-level pool, because no hook runs on the old copy
   * of a room to close a connection of its own.
   */
  restored?: boolean;
}

export interface MovableOptions<Room = any> {
  /**
   * The class of the room's state. If you set it, a schema that cannot move is refused at startup. By default, the
   * class is taken from each room.
   */
  state?: new (...args: any[]) => object;
  /**
   * How often the room is saved, so that it can be restored after a crash. At least 20. With 0, it is saved only when
   * players join or leave, or when `save`, held output or a reliable client needs it. The default is the server's
   * `saveEveryMs`, which is 1,000.
   *
   * A room is saved only if it has changed. At this interval, quorate compares the room's values with those of its last
   * save, which costs a small part of a save. So it also finds changes from outside, as by an HTTP route. A running
   * timer does not count as a change. But a room is always saved while it has a fixed timestep, while it keeps a seat
   * for a limited time, and after each firing of an interval that is longer than a second. After a crash, a shorter
   * interval may fire early once. If an idle room has no timer, and its code never mentions `elapsedTime`,
   * `performance`, `hrtime` or `uptime`, its clock can go back by 30 s.
   *
   * The saves that are due together share a write to the cluster. Each save, or its difference from the previous one,
   * goes to every replica.
   *
   * ### Slow saves
   *
   * A save blocks the event loop while it reads the room, so a longer interval makes these pauses rarer, but not
   * shorter. Many objects of one class with the same fields, such as the entities of a collection, are the cheapest to
   * save. That is fastest on the main thread of Node.js 26, and takes up to twice as long elsewhere.
   *
   * If a room's saves keep taking longer than one frame at 60 Hz, the warning `QUORATE_SLOW_SAVE` names the main cause:
   *
   * - **A large field.** Name it in `leaveOut` if `onCreate` rebuilds it without random values, and play does not
   *   change it. Otherwise save less, with `MovableHooks`.
   * - **Many new functions that capture variables**, such as a timer for each bullet. Each costs 0.1 to 0.2 ms, once. A
   *   periodic save reads those of timers beforehand, between ticks, but `save(room)` and the save of a join cannot.
   *   Use a callback that captures nothing, as in `clock.setTimeout((id) => this.remove(id), ms, id)`.
   * - **Many functions that capture a variable which is reassigned.** Each costs that much in every save. Copy the
   *   value into a `const`, or keep it in a field.
   * - **Module-level data that the room's code may change.** Keep less of it, or use `MovableHooks`.
   *
   * A room that cannot move keeps trying to save. After about ten seconds, it spends at most a thirtieth of the time on
   * that, apart from joins and leaves.
   *
   * ### Saves that are too large
   *
   * A save may take 16 MiB (`cluster.value_max`), and without hooks it may have 500,000 objects. A larger room plays
   * on, but cannot move, and a crash ends its match. The warning names its largest field. A field counts with all that
   * it leads to, such as the variables of a closure or the whole buffer of a typed array.
   *
   * A room with hooks warns with `QUORATE_SAVE_FAILED` instead. If its first save is too large, it is not created.
   */
  saveEveryMs?: number;
  /**
   * How long a held seat is kept after the player's connection breaks (see `holdSeats`). From 1 to 86,400; default 30.
   * After a move or a crash, this time starts when the room is restored. It stands still during an outage.
   */
  reconnectSeconds?: number;
  /**
   * A client whose options are larger is refused with the code 413. A character counts as one byte. At least 8,192;
   * default 131,072.
   *
   * Colyseus forgets a client's options after the join. A movable room keeps those of its creation in every save,
   * because `onCreate` runs again in the next process. It also saves those of each reservation until that player
   * connects. So there are three more limits:
   *
   * - Options that are nested more than 100 levels deep are refused too. Like the size, this is checked only for
   *   requests from clients, and not for your own calls of `matchMaker`.
   * - The creation options of all rooms in one process may take a quarter of `cluster.state_max`, not counting those of
   *   up to 8 KiB. A further room with larger options is refused.
   * - The options and `auth` of one room's pending reservations may take an eighth of `cluster.value_max`, which is
   *   2 MiB by default. Beyond that, the largest are not saved, and those joins fail if the room moves before they
   *   connect.
   *
   * A refused client gets an error that names the limit, and the process warns once. No limit applies to the options
   * that you pass to `define`, and a room that is being restored is never refused.
   */
  maxOptionsBytes?: number;
  /**
   * Only a process with the same version takes the room over. Change it for a release that must not restore old rooms.
   *
   * ### Changes that no check can see
   *
   * Neither a deploy nor a rehearsal detects the following changes. Unless you change the version, the room moves and
   * is wrong without a warning.
   *
   * - A value keeps its name and type, but changes its meaning or unit. Examples are a change from seconds to
   *   milliseconds or from `performance.now()` to `Date.now()`, and a grid whose cells grow under the saved positions.
   * - The rules change so that the play so far makes no sense, as when the order of turns is reversed.
   * - A new field needs another value in a running match than its initial one, as `inLobby = true` does.
   * - The changed data is reached only through computed keys.
   * - A renamed tag (see `migrate`) has a space in it, or is only in the room's metadata.
   * - Behaviour moves into a new subclass. Restored objects keep their old class, so they would lack it.
   *
   * ### Changes after which no room can move to the release
   *
   * `migrate` cannot help if a release does one of these things:
   *
   * - It changes `version`, or the minor version of Colyseus, as from 0.17 to 0.18.
   * - It gives the room a state with a schema, or takes that away.
   * - It removes the hooks of `MovableHooks`, or adds them together with `leaveOut` for a field that was saved.
   *
   * Do not minify the names in your server. A minifier assigns its short names differently in each build, so they
   * cannot identify anything. A minified room moves only if its classes, its constants, and the functions whose
   * variables it has captured are all unchanged. With esbuild, use `--minify-whitespace` instead of `--minify`.
   */
  version?: string | number;
  /**
   * Whether quorate keeps a player's seat for `reconnectSeconds` when its connection breaks, in a game that does not
   * handle drops itself. Default `true`. With `false`, the room's `onDrop` or `onLeave` always runs at once, as in
   * plain Colyseus, and players still follow a deploy or a crash.
   *
   * No seat is held for a player who leaves, closes the page or is kicked, or in a `QueueRoom`. Otherwise it depends on
   * the room's code:
   *
   * - If it calls `allowReconnection` anywhere, its `onDrop` or `onLeave` runs at once, and decides whether to keep the
   *   seat.
   * - If it has no `onDrop`, the player stays in `this.clients`, and what you send waits. Then either `onReconnect`
   *   runs, or `onLeave` with the code 1006. Until then, the other players see no notice.
   * - If it has `onDrop`, that runs at once. quorate then calls `allowReconnection` for you, provided that the room has
   *   `onReconnect`, or that you have set this option or `reconnectSeconds`. Otherwise `onLeave` follows at once.
   *
   * ### When a seat is given up early
   *
   * A held seat must not keep another player out, so `onLeave` runs early in these cases:
   *
   * - The room is full, and a player asks for it: with `joinById`, or with `join` or a `filterBy` option that fits no
   *   other room. The same holds for a room that you have locked, if your code ever unlocks it.
   * - A newcomer has the same options and credentials as the absent player, and no other player has those. That
   *   includes a `joinOrCreate` for any room.
   * - A newcomer would find only absent players in the room.
   * - `onAuth` or `onJoin` refuses a newcomer. After an exception, that join runs once more.
   * - You close the player's client, or 1 MiB of messages waits for it.
   *
   * For 8 s after a move or a crash, the seats of players who are still on their way are not given up, and a newcomer
   * who needs one waits. A player who reloads the page then, and joins anew, is in the room twice until that time has
   * passed.
   *
   * A lobby's listing counts held seats. quorate also cannot tell if your game begins a match, or makes a newcomer a
   * spectator, because a seat seems taken. A seat is held even if its client will not retry, as in its first 5 s. If
   * the room's only player then joins it anew by id, the error says "already full" instead of "not found". If any of
   * this matters, set this option to `false`.
   */
  holdSeats?: boolean;
  /**
   * Whether messages, patches and closes wait, in order, until a save covers them, so that a crash undoes nothing that
   * a player has seen. By default they do while the room has no game loop.
   *
   * The room then saves at once when it has something to send, or has handled an input. On several machines, each turn
   * waits for one write to the cluster, and a store gets at most twice its usual requests. On one machine with a store,
   * each turn waits for an upload, which simultaneous turns share. You need no `save` before a broadcast.
   *
   * ### The default
   *
   * A game loop is that of `setSimulationInterval`, `setTimestep` or `setFixedTimestep`, or an interval of at most
   * 100 ms. An interval that starts during play counts after 3 s. The room holds its output again when the loop stops.
   * `LobbyRoom`, `QueueRoom`, `RelayRoom` and their subclasses do not hold their output by default.
   *
   * Set the option to `false` in a real-time game without such a loop, such as one that relays positions. It would
   * otherwise be saved up to 20 times a second, with the warning `QUORATE_OUTPUT_DELAYED`. Set it to `true` in a
   * turn-based game that has a loop. The room then also sends its next patch with each save.
   *
   * ### Async calls
   *
   * A save cannot hold a function that is half done, so what an async handler sends before an `await` waits until the
   * handler ends. That wait lasts at most 1 s, or 5 s with `true` or with reliable clients. If handlers keep overlapping
   * for 100 ms, new inputs wait until the running ones have ended.
   *
   * ### Joins
   *
   * On one machine with a store, a new player's confirmation, first state and messages from `onJoin` do not wait for
   * the upload, so players also join while the store is down. A crash before the upload costs that player's seat. With
   * `true` or with reliable clients, the join waits up to 2 s for the upload.
   *
   * ### When the room cannot be saved
   *
   * While the store is slow or down, or the cluster refuses the save, the output stays held. After 3 s the room pauses,
   * with the warning `QUORATE_OUTPUT_WAITS`, so that no turn expires unseen. If it has to move meanwhile, its next
   * process sends the messages. A player for whom more than 16 MiB wait is disconnected with the code 4002.
   *
   * A room that holds something that cannot move gives up its last save before it sends anything. A crash then ends its
   * match, as in plain Colyseus, until the room can be saved again.
   *
   * ### A move that a crash has swallowed
   *
   * A client without `reliable` does not repeat an input that was under way, and misses a message that was. If its match
   * stands still after a crash, the player is disconnected with the code 4002 and the warning `QUORATE_MATCH_STALLED`.
   * That happens after 30 s without any input or output, or after three times the match's longest time between two
   * inputs if that is more. It does not happen if the room was that silent before the crash, while it has a pending
   * timeout of up to ten minutes, or if its `onReconnect` has sent a message or has asked `wasSetBack`.
   *
   * The same rule applies to a single player whose seat quorate has held through a broken connection.
   */
  holdOutput?: boolean;
  /**
   * Whether an idle room is compared with its last save less often, which saves CPU time but lets a crash lose more.
   * Default `false`.
   *
   * Every movable room sleeps while nothing happens in it, which stops its patch timer. A message, a timer or a call of
   * one of its methods wakes it, and its code sees the same clock as without sleep. A change to its state from outside
   * still reaches the players within one `patchRate`. A room does not sleep while it has a game loop, `onBeforePatch`,
   * a pending async call, an input channel, rewind or unreliable fields.
   *
   * Most of a sleeping room's cost is the comparison with its last save, every `saveEveryMs`. With this option, that
   * happens only after the room has woken, and otherwise every 20 to 30 s. This affects code that uses the room without
   * waking it, such as an HTTP route, another room or a library's callback:
   *
   * - A crash can lose up to 30 s of its direct writes to data outside the typed state.
   * - It finds the room's clock up to a second behind.
   * - If it changes a view or a running timer, replaces the state, or calls `client.send` with `afterNextPatch`, the
   *   effect can be a second off.
   *
   * To avoid all this, let such code call a method of the room's class. A setter, an arrow function in a field and
   * `client.send` do not wake the room.
   *
   * A deploy loses nothing either way, and held output still covers all that players see. A room with `MovableHooks`
   * ignores this option, with the warning `QUORATE_DEEP_SLEEP_IGNORED`.
   */
  deepSleep?: boolean;
  /**
   * Whether the fleet has only one room of this type. Default `false`.
   *
   * Creating a second room returns the existing one, so every process can call `matchMaker.createRoom` at startup. With
   * `autoDispose = false`, the room runs and moves without players. If it cannot move, it is created from scratch.
   */
  singleton?: boolean;
  /**
   * Data that a move may lose: fields that are not saved, module-level variables, and the timers of libraries.
   *
   * ### Fields
   *
   * Write `"field"` for a field of the room, or `"Class.field"`. Such a field keeps the value that `onCreate` gives it.
   * Use this for a cache that `onCreate` rebuilds, or for a client of a service that quorate does not recognize.
   *
   * Also use it for data that `onCreate` loads, such as prices or a map. Otherwise a restored room keeps its saved data
   * even if the new release corrects it, and a room that never ends keeps it for good. quorate cannot tell a correction
   * from a deck that `onCreate` has shuffled again. So if play has not changed a field, and the `onCreate` of another
   * release makes it differently, the room moves with the warning `QUORATE_STALE_ROOM_DATA`. A singleton gets that
   * warning within one release too. The check compares up to 200 fields, down to three levels, and a list or map as a
   * whole. It skips a field that has differed between two rooms of one process, such as a room code.
   *
   * ### Module-level data
   *
   * Module-level variables, static fields and globals stay behind in a move. If play has changed such data and the
   * room's code reads it, the room does not move. quorate copies the data when the process creates its first room of
   * any type, and compares it at each save. So any later change counts, whichever code makes it. A generator cannot be
   * compared, and counts as changed. The warning names each variable that has changed, and the others that the room's
   * code assigns.
   *
   * If the match needs the data, change your code:
   *
   * - Put a number, such as an id counter, into a field of the room.
   * - Put the entries of a list or a map into a field, or into a map under the id of the room or of a player. Use the
   *   presence for what rooms share.
   * - If the room modifies a constant, as it can after `this.deck = [...CARDS]`, give each room a copy with
   *   `structuredClone(CARDS)`.
   * - If an object is made at its first use, make it before the server listens.
   * - If a list gets the room or a callback during play, add them in `onCreate`, or use the room's clock.
   *
   * quorate cannot tell a cache or a statistic from the state of a match. If the match is right without the changes,
   * name the variable or a part of it here, as in `["levelCache", "stats.ticks"]`. If the room has a field of the same
   * name, write `"module.levelCache"`, or that field is left out too. A modified constant that a room holds then moves
   * as a copy, which is not `===` to the original. Naming a map also stops its entries for the room and its players
   * from moving.
   *
   * You need not name what the code only writes, as with `plays++` or `times.push(ms)`, or only prints to the console.
   * The same holds for connections, database pools and loggers such as pino's. A library's object counts only if the
   * code uses one of its results without `await`. A library's own variables do not count, but in a bundle they can look
   * like yours, as `Matter.Common._seed` does. Then name them here.
   *
   * ### Timers of libraries
   *
   * A timer that a library or a service has started, as `_.delay` does, cannot move. If it would call back into the
   * room, the move waits until it has fired. To accept losing the timer instead, add the name from the warning here.
   */
  leaveOut?: string[];
  /** Classes whose instances the room holds, though its code does not name them. */
  classes?: Function[];
  /**
   * Converts a restored room whose data does not fit this release, or throws to refuse it. It runs in the new process
   * before any player is back, and is not called for a room that fits.
   *
   * `saved` has the old room's fields and the local variables of its `onCreate`. `variables` has the local variables of
   * this release's `onCreate`, which you can assign. Throw for every difference that you do not expect, or a `migrate`
   * that you wrote for one release silently accepts the changes of the next.
   *
   * Without `migrate`, a room that does not fit stays in the old process, and one warning says what has changed. After
   * a crash there is no old process, so the room ends with that warning. For a room with `MovableHooks`, only the
   * schema is checked, and `migrate` does not run.
   *
   * ### Changes that need no `migrate`
   *
   * - **Editing handlers and methods**, inserting lines, reordering code, or moving it to another file.
   * - **Editing a callback that the room holds**, such as that of a pending timer. It must stay in the same method with
   *   the same field or call, need no further local variable, and still set the fields and call the methods that it
   *   did. Of several such callbacks, only one may change.
   * - **Editing, moving or renaming a class or a constant.** One release may not both rename and edit it. It must not
   *   be confusable with one of the same name in another module.
   * - **Adding a field to a class**, or a key to an object that `onCreate` creates. The new field has its initial
   *   value, even if the play so far would have changed it. Existing fields keep their saved values.
   * - **Adding schema fields or types**, reordering fields, or changing the format of a number. Players who joined
   *   before the deploy receive only the fields that they know, in the format that they know. A number that does not
   *   fit the old or the new format wraps around for the players.
   * - **Removing a field**, unless the same release adds one that could be its new place. A new field is ruled out only
   *   if it is in another class, has another primitive type, and keeps its initial value during play, while the removed
   *   field has the same value in all objects. If those objects are elements of a collection, such as players,
   *   `onLeave` and `onDrop` may set the new field, also to a timer. For a schema field, its name must be gone from the
   *   code, and the room must have no hooks. Players who joined before the deploy keep its last value.
   * - **Adding a field to `leaveOut`**, or removing it from there. In that move, the field gets its value from
   *   `onCreate`. A private or shared field may get its saved value once more.
   * - **Adding, removing, editing or reordering the handlers, timers or listeners of `onCreate`.** A new timer starts
   *   at the move, and a running one keeps its old delay or period. If one timer disappears and another appears,
   *   quorate tries to match them by their code, their field or their delay. If it cannot, the room needs `migrate`.
   *
   * ### Changes that need `migrate`
   *
   * - Renaming a field, a key or a local variable of `onCreate`, or removing one while adding another that could be its
   *   new place.
   * - Adding a key to records, such as the plain object that you keep for each player. This needs no `migrate` if every
   *   read of the key falls back to its initial value, as in `player.bonus ?? 0`.
   * - Adding a field without an initial value, or a field or map that `onJoin` fills. `onJoin` may reset a field to its
   *   initial value.
   * - Changing the type of a value, such as from an array to a `Set` or from objects to their ids, or changing the size
   *   of a board.
   * - Changing the type or the view tag of a schema field. Players who joined before the deploy get no updates of such
   *   a field, or of a renamed one.
   * - Removing a class, a constant, a callback or a timer's method that the room still holds, or changing it beyond
   *   recognition.
   * - Starting a timer in `onCreate` that ends by itself, and that calls `disconnect`, or runs code or sets data that
   *   the old release had. It could end a running match, or start it again.
   * - Renumbering an enum, renaming a tag, or reordering a list into which the room stores an index. A tag is any
   *   string of one word that the room holds, since clients may compare it too.
   * - Upgrading a library whose objects the room holds. For a library without classes, this applies only if semver
   *   marks the new version as incompatible.
   *
   * `version` lists the changes that no check can see, and those after which no room can move to the release.
   *
   * ### Rolling back
   *
   * A rollback is an ordinary deploy, which you can start halfway through a rollout. A room may first move to another
   * process of the bad release, and moves again when that one stops. A room that does not fit the previous code ends
   * after the bad release's `drainSeconds`. To keep the matches, choose what to deploy by what the bad release has
   * done:
   *
   * - If it has only edited handlers and methods, deploy the previous release.
   * - If it has added schema fields, do the same, with a `migrate` if `quorate rehearse` asks for one. For a room with
   *   hooks, deploy the previous code with the new schema.
   * - If it has added hooks, or a subclass to the schema of which rooms have instances, deploy the previous code with
   *   those hooks or that class.
   * - If it has converted data with `migrate`, deploy the previous code with a `migrate` that converts it back.
   * - If it has changed `version`, deploy a fix that keeps the new `version` and its data format.
   *
   * If a new process crashes during a rollout, an old one may have to restore its rooms. To prepare for both that and a
   * rollback, ship such a class or the reverse `migrate` one release before the change.
   */
  migrate?(room: Room, saved: Record<string, any>, differences: Difference[], variables: Record<string, any>): unknown;
}

/**
 * Hooks with which a room saves its own data, such as that of a WebAssembly physics engine. Defining either one turns
 * the automatic saving of the room's fields off, and quorate no longer warns about data that a move would lose.
 *
 * These still move automatically: the fields of the state that have a schema type, the players with their `auth`,
 * `userData` and `view`, the matchmaking data, and the timers of `after` and `every`. `auth` and `userData` must be
 * plain data, and your schema classes must be constructible without arguments. A move does not wait for the room's
 * running async methods.
 *
 * The handlers, the game loop and the timers that `onCreate` sets up work too, because it runs again. Its ordinary
 * timers start from the beginning. If a release adds an `every` there, that starts at the move, whereas a new `after`
 * does not start. A timer of `after` or `every` that the room already has continues, even if the release no longer
 * starts it.
 *
 * Name the field of an engine in `leaveOut`, so that `testMove` does not compare its pointers, which differ in every
 * copy. `testMove` still reports other fields that your hooks forgot, if they have changed since `onCreate`. Set
 * `version` to the engine's version, because quorate cannot check the format of its snapshot. Keep handles to its
 * objects, such as bodies, because the objects themselves belong to the old engine.
 *
 * ### Adding hooks to a running game
 *
 * In a deploy, the old release saves the room. So a room that cannot move without hooks still ends in the deploy that
 * adds them. A room that was saved without hooks is restored without them, so `onRestoreRoom` does not run in that
 * deploy.
 *
 * If your rooms already move, take three deploys. First change the timers that start during play to `after` and
 * `every`, because hooks do not carry ordinary ones, and let the older matches finish. Then add the hooks, and only
 * after that `leaveOut`. If you add both at once, the running rooms cannot move, because they would lose those fields.
 */
export interface MovableHooks<Cached = any> {
  /**
   * Returns the data for a save, which must be plain data, as for `structuredClone`. It must not be async.
   *
   * It runs for every save, so do not free anything here. No hook runs on the old copy of a room after a move, so its
   * WebAssembly memory may stay allocated until that process exits.
   */
  onCacheRoom?(): Cached;
  /**
   * Runs in the next process after `onCreate`, and before any player is back. By then the saved state has replaced
   * `this.state`, so do not keep references into the state that `onCreate` has built.
   */
  onRestoreRoom?(cached: Cached): void | Promise<void>;
}

/**
 * Returns a subclass of `Game` whose rooms continue in another process when their process shuts down or dies. Colyseus'
 * own `LobbyRoom`, `QueueRoom` and `RelayRoom` can be movable too.
 *
 * To restore a room, the next process runs `onCreate` with the original options, and writes the saved data into the
 * objects that it has made. A save contains no source code: that process looks each callback up in its own code.
 * `attach` describes a deploy and a crash, and `migrate` says which changes to your code a room survives.
 *
 * ### What moves
 *
 * - **`this.state`**, including fields without a schema type, subclasses of collections, and classes whose constructors
 *   need arguments.
 * - **The fields of the room and of its clients**: plain data of any depth, maps, sets, dates, errors, regular
 *   expressions, typed arrays, class instances, private fields, circular references, and references to the state and to
 *   clients.
 * - **Timers** of `this.clock` and of Node.js with their remaining time, and the game loop.
 * - **Clocks.** `performance.now()`, `process.hrtime()`, `process.uptime()` and `os.uptime()` stand still while the
 *   room is paused, in a move or an outage, so the times that it has stored stay right. `Date.now()` is not adjusted.
 *   The header of `lib/colyseus/tasks/clocks.cjs` has the finer points.
 * - **Callbacks**, with the variables that they have captured: handlers, presence subscriptions, and listeners on a
 *   module-level `EventEmitter`.
 * - **Players**: seats, views, unused seat reservations, and pending `allowReconnection` calls.
 * - **Matchmaking data**: the lock, `maxClients`, `autoDispose`, the metadata and the rest of the listing.
 * - **Entries of a module-level `Map` or object** whose key is the id of the room or of one of its players. The map may
 *   also be a field of a manager object.
 * - **Id counters** in a static field or a module-level object, if they are named like `nextId`, `lastUnitId` or
 *   `idCounter`, and only rise. A restore raises the counter past the ids that the room brings.
 *
 * ### What stays with the process
 *
 * The restored room uses its new process' module-level constants and services, the options passed to `define` there,
 * and the sockets, loggers and database clients that `onCreate` sets up. `leaveOut` has the rule for other module-level
 * data.
 *
 * - **A module-level `setInterval`.** If it ticks a `Set` of rooms, add each room in `onCreate`, also when it is
 *   restored. The old copy stays in the old process' set, but the methods of your class no longer run on it. With
 *   `MovableHooks` they still do, so give such a room its own timer with `every`.
 * - **Bound state.** A move does not call `onJoin`, so bind it again in `onReconnect`. If the old process ends before a
 *   player is back, as in a crash, that player's data is missing in between.
 * - **Rewind history**, which starts empty after a move.
 *
 * quorate cannot see the following data, so a move loses it without a warning:
 *
 * - **State inside libraries** (see `packages`). In a module-level object from a library, quorate compares numbers and
 *   the entries of lists, maps and sets. It misses other fields, and the library's own variables, such as the counter
 *   of `_.uniqueId` or the state of a module-level `seedrandom()`. It also misses the timers of a library that stored
 *   `setTimeout` before `attach` ran.
 * - **Data that the room's code does not name.** quorate finds module-level data through the variables in the game's
 *   functions. It misses a variable that only a getter of a plain object, a bound function or a function on an
 *   `EventEmitter` uses. It also misses the variables of a module that a function loads with `import()`, data on a
 *   prototype, and a global with a computed name.
 *
 * ### What cannot move
 *
 * The first save or move that meets a problem prints the warning `QUORATE_ROOM_CANNOT_MOVE`, with all causes that exist
 * at that time. In a deploy, look for it in the old process. The status page lists the room until it can move again,
 * and `drainSeconds` says what happens to it in a deploy. A player who joins while the room cannot be saved is lost if
 * the process dies before the next save. One who only reconnects keeps the old token, and is not affected.
 *
 * Data:
 *
 * - Play has changed a module-level variable or a static field that the room reads. See `leaveOut`.
 * - The room's data does not fit the new release. See `migrate`.
 * - The save would be too large. See `saveEveryMs`.
 * - The room holds a native or WebAssembly object, a proxy, a generator or a weak collection. If `onCreate` rebuilds
 *   it, name the field in `leaveOut`. Otherwise use `MovableHooks`.
 * - The room holds resizable, shared or detached memory, a `DOMException`, or a subclass of `RegExp`, `URL`, `Promise`
 *   or a typed array. Use the plain type.
 * - The room holds a small `Buffer` together with a `subarray` of it. Copy one of them with `Buffer.from`.
 * - The room holds the `buffer` of a small `Buffer`, or a typed array over it, which has unrelated data of the process.
 *   Copy the bytes with `new Uint8Array(bytes)`.
 * - The room holds another room. Store that room's id, and use `remoteRoomCall`.
 * - An object was created after `onCreate`, and its class has both `#private` members and constructor arguments. Use
 *   ordinary fields and methods, or give the arguments defaults.
 * - The schema has a custom type, or a stream of `@colyseus/schema` 5.
 * - Colyseus' rewind was attached after `onCreate`. Call `attachAll` in `onCreate`.
 *
 * Code:
 *
 * - An async function runs for more than a second, as with `await this.clock.duration(…)`. Split it into methods, and
 *   schedule them with `after`.
 * - The room waits for a database query for more than a second, with `await`, `then` or `catch`. It moves afterwards,
 *   if the query ends within `drainSeconds`.
 * - A field holds a promise that is rejected, or pending for more than a second. The room is not saved while it is
 *   pending. Store its result instead, or name the field in `leaveOut`.
 * - `onCreate` throws in the next process, for example because its room code is taken. Guard that code with `restored`.
 * - A callback uses `#private` names or `super`. Make it a method, and use `after` or `every`.
 * - quorate cannot tell what a callback's `this` is, as when a helper's constructor starts a timer and does not store
 *   it. Store the timer in a field of that helper, or use `after` or `every`.
 * - Two functions from the same place in the code each change a captured variable, and the values are equal just now,
 *   so quorate cannot tell whether they share it. Keep the value in a field.
 *
 * Runtimes and versions:
 *
 * - The server runs on Bun, or quorate is inside its bundle. quorate reads closures through `node:inspector`, without
 *   opening a port, and cannot do that there. Use `MovableHooks`. Rooms do not move between Bun and Node.js.
 * - Node.js runs with `--permission`. Add `--allow-inspector`. The package also needs `--allow-addons` and
 *   `--allow-worker`.
 * - `@colyseus/schema` is older than your Colyseus asks for, which is 4 for 0.17, and 5 for 0.18. quorate also uses
 *   private fields of Colyseus, so `movable` and `attach` refuse a version that they do not know, and an unknown major
 *   version of the schema package.
 *
 * ### Differences from a plain room
 *
 * Apart from crashes, outages and the following, a game and its players see the same hooks, `this.clients`, errors,
 * messages, close codes and state callbacks as without `movable`. At any time:
 *
 * 1. The seat of a player whose connection breaks may be held. See `holdSeats`.
 * 2. A join, a leave and a disposal wait for the cluster, as they would for Redis. A new room's wait for its first
 *    player begins only once it is listed. If its creation hangs, it is disposed of after ten minutes. The output of a
 *    room without a game loop waits for a save, and so for the end of an async call (see `holdOutput`).
 * 3. A returning player is sent only what differs, and the others get a patch just before that.
 *    `docs/rooms/special-cases.md` describes the callbacks. A return also succeeds if it comes before a slow `onDrop`
 *    has kept the seat, or if its connection breaks again.
 * 4. The room's clock and loop stop even if `onDispose` throws. An `unlock` during its disposal emits no event, and
 *    `getLocalRoomById` does not find the room again. While the room sleeps (see `deepSleep`), code outside its
 *    methods, handlers and timers may read its clock one patch late.
 * 5. Very large or deep options are refused (see `maxOptionsBytes`), and a `MapSchema` accepts keys such as
 *    `constructor`. If `onCreate` sets a number as the `roomId`, it becomes a string afterwards. Without `singleton`,
 *    creating a room with the id of a movable room fails, even while that room is between processes.
 *
 * In a move:
 *
 * 6. The room waits for slow hooks and for seats that are about to expire, sends a patch, and pauses. Clients get
 *    `onDrop` and `onReconnect`, their pending requests fail, and the room gets `onReconnect`. If a client without
 *    `reliable` calls `leave()` just then, a recent SDK ends at once, and misses what `onLeave` sends to it.
 * 7. The room type emits `create` and `dispose`. `onCreate` runs again, but `onJoin` and `onDispose` are not called. If
 *    `onDrop` or `onLeave` is awaiting `allowReconnection` and has code after that, its first part runs again, so a
 *    database write there happens twice. What that run does to the room is undone. If the hook has taken objects out of
 *    the state that it may need, the room cannot move during the wait. If such a hook waits for a player who has left
 *    or was kicked, the move closes that player's connection.
 * 8. Colyseus' own records start anew: its timeouts for reservations and empty rooms, its count of clients and the lock
 *    that follows from it, and the order of the objects in a new player's first state.
 * 9. Once a room has been restored, an uncaught error of its code that would end the process ends only that room.
 *    Otherwise a bad save could crash every process that restores it.
 *
 * ### Effects on the process
 *
 * Before the server listens, quorate analyzes all code that the movable rooms can reach, so leave `movable` off the
 * types that cannot move anyway. The header of `lib/colyseus/room/analysis-cache.cjs` says where the results are kept.
 *
 * To track what a room starts, quorate uses promise hooks and an async hook, and wraps `setTimeout`, `setInterval`,
 * `clearTimeout`, `clearInterval`, `process.emit` and those methods of your game that start timers. If a paused or
 * restored room reads `performance.now`, `hrtime` or `uptime`, those are wrapped too.
 *
 * `Number(setInterval(…))` still clears its timer after a move. That number has 53 bits, so do not truncate it, and do
 * not pass it to a `clearInterval` that was stored before `attach` ran.
 *
 * Colyseus 0.18 reads the global `WebSocket` in each reconnection. If a flag of Node.js has removed it, `attach` defines
 * it as the class of the package `ws`.
 */
export declare function movable<Game extends new (...args: any[]) => object>(
  Game: Game,
  options?: MovableOptions<InstanceType<Game>>,
): Game;

/**
 * Saves a movable room now. When it resolves, no crash takes the room back before this moment, so await it before you
 * tell players a result that must stay. The sections below say which losses of machines the save survives, and when it
 * rejects.
 *
 * A restored room has the saved data, but does not resume the method that was waiting here. So use a timer to retry the
 * work that comes after the save. In a deploy, a room stays paused for up to 6 s, so that a method that awaits `save`
 * can end.
 *
 * ### What it waits for
 *
 * - On several machines, of which none has a majority of the votes, it waits until a majority has the save. The save
 *   then survives the loss of any one machine. Containers on one kernel count as one machine.
 * - With a store, on one machine or on several of which one has that majority, it waits for an upload, which starts at
 *   once. The save then survives the loss of all machines.
 * - On one machine without a store, it waits until that machine's processes have the save, which then survives as much
 *   as the rest of the state.
 *
 * ### Outages and errors
 *
 * While the store is slow or down, or the cluster has no majority, `save` keeps waiting. It rejects only if waiting is
 * of no use: the room holds something that cannot be saved, the room has ended or left this process, the node has
 * stopped, or the room has had to move for 5 s. If nothing catches that error, the process goes on with the warning
 * `QUORATE_SAVE_FAILED`.
 *
 * With `{ strict: true }`, it does not wait through an outage. If the store is slow or down, it rejects with `NOTSTORED`
 * within about 5 s. Use that in a timer that tries again, whose calls would otherwise pile up.
 *
 * ### Why rewards do not belong in `onLeave` or `onDispose`
 *
 * - `onLeave` runs again if the process crashes between that call and the save that follows it.
 * - `onLeave` can run in two processes if your code calls `disconnect()` or `kickClient()` in the first seconds of a
 *   network partition, before its process has noticed.
 * - `onDispose` never runs if the process crashes just before it, or if the room cannot be restored.
 *
 * `docs/rooms/crashes.md` shows how to pay exactly once, with the match's id as a unique key in your database. That key
 * also prevents a second payment after a split of the cluster or a restored backup. With `MovableHooks`, save the id
 * and the result yourself. In PostgreSQL, with `match_id` as the primary key of `payouts`, the query is:
 *
 * ```sql
 * WITH paid AS (
 *   INSERT INTO payouts (match_id, user_id, coins) VALUES ($1, $2, $3)
 *   ON CONFLICT (match_id) DO NOTHING RETURNING user_id, coins
 * )
 * UPDATE users SET coins = users.coins + paid.coins FROM paid WHERE users.id = paid.user_id
 * ```
 */
export declare function save(room: object, options?: { strict?: boolean }): Promise<void>;

/**
 * Returns whether this copy of the room was restored after a crash, and so may have lost its last moments. It works
 * from `onCreate` on.
 *
 * With a `client`, for `onReconnect`, it returns whether that player is back for the first time since a crash, and
 * needs its prompt again, such as the message that says whose turn it is. That is false for a client that uses
 * `reliable`, unless its page was reloaded.
 *
 * If a second prompt does no harm, send it in every `onReconnect`, which also covers page reloads and broken
 * connections. A prompt is not enough if the client builds its screen from a series of messages. Such a game needs
 * held output.
 */
export declare function wasSetBack(room: object, client?: { sessionId: string }): boolean;

type MethodName<Room> = {
  [Name in keyof Room]: Room[Name] extends (...args: any[]) => unknown ? Name : never;
}[keyof Room] &
  string;
type Timed = { clock: { setTimeout(...args: any[]): unknown } };
type Timer<Room extends Timed> = ReturnType<Room["clock"]["setTimeout"]>;

/**
 * Calls a method of the room once, after `ms` milliseconds. It returns a timer of the room's clock, with `clear()` and
 * `pause()`.
 *
 * Ordinary timers move too, but if a release changes a callback beyond recognition, the room cannot move until that
 * timer has fired. This timer moves to any release that has the method, so prefer it for long waits. In `onCreate`,
 * call it without checking `restored`, because a restored room does not get the timer twice.
 */
export declare function after<Room extends Timed>(
  room: Room,
  ms: number,
  method: MethodName<Room> | (string & {}),
  ...args: unknown[]
): Timer<Room>;

/** Like `after`, but calls the method every `ms` milliseconds. */
export declare function every<Room extends Timed>(
  room: Room,
  ms: number,
  method: MethodName<Room> | (string & {}),
  ...args: unknown[]
): Timer<Room>;

export interface TestMoveOptions {
  /**
   * The room objects that the client SDK has returned, one for each player. Without them, the move waits until the
   * newest player has been there for 5 s.
   */
  clients?: object[];
  /**
   * A module of another build, which must be able to take the room. Its path is absolute, or relative to the working
   * directory. It must either define this type of room on an attached server, or export the room's class. To test
   * `migrate` with an exported class, export the one that `movable` returns.
   *
   * A second process loads the module with the test's Node.js options. That process joins no cluster, and listens only
   * on a free loopback port. The module's other side effects do happen, such as connecting to a database.
   *
   * By default, it loads the file that called `defineServer` or `attach`, or the file of the room's class. That is
   * impossible if the file is the test itself, or if only the test runner can load it. `testMove` then says so, and
   * tests the move only within its own process. A room with `MovableHooks` gets a second process only with a `target`.
   */
  target?: string | URL;
}

/**
 * Tests that a live room can move: restores its save in a second process, then moves it within this process, and
 * returns the new room. If the room cannot move, it rejects with the warning that a deploy would print. If a value
 * differs after the move, it rejects with the path of that value.
 *
 * The returned room runs this process' code even with a `target`. So check converted values inside `migrate`, and throw
 * if they are wrong.
 *
 * ### Checking a release in CI
 *
 * The old code saves and the new code restores, so run the test in a checkout of the deployed release, and copy it
 * there if that release lacks it. Let it import the built game, as production does. If the test takes its `target` from
 * `NEXT_BUILD`, run this in the new checkout:
 *
 * ```sh
 * npm ci && npm run build
 * export NEXT_BUILD=$PWD/build/app.config.js
 * git worktree add ../deployed "$DEPLOYED_TAG"   # a shallow clone must fetch that tag first
 * cd ../deployed && npm ci && npm run build && node --test test/move.test.mjs
 * ```
 *
 * Each build uses its own `node_modules`. To check a rollback, swap the two checkouts. If the deployed release cannot
 * save a room, this check fails even for the release that fixes it, and such rooms end in that deploy.
 */
export declare function testMove<Room extends object>(room: Room, options?: TestMoveOptions): Promise<Room>;
