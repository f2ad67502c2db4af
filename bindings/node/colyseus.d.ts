// The public types of `quorate/colyseus`. Only `defineServer` refers to the types of Colyseus, which differ between its
// versions. A "release" here is a deployed version of the game, and a "save" is a snapshot of a room.

import type { RegisteredHandler, Router, Server, ServerOptions } from "@colyseus/core";
import type { KeyOptions, NodeOptions } from "./index.js";

export interface AttachOptions {
  /**
   * What a process does with the players of its movable rooms while it cannot reach a majority of the cluster. With
   * "disconnect", the default, the rooms pause, and the players are disconnected so that they can reconnect to a room's
   * next owner. With "play" they stay, and their progress is lost if another process has taken the room over.
   */
  whenCutOff?: "disconnect" | "play";
  /**
   * How long after SIGTERM a room that cannot move may keep running. Then it is closed, and its `onLeave` and
   * `onDispose` run. `Infinity` is allowed. By default it ends 8 s before the platform's grace period, if PM2, the
   * host's variables or `QUORATE_GRACE_SECONDS` tell that, and otherwise after 12 s.
   */
  drainSeconds?: number;
  /** For development: moves every room this often, within the process if there is no other. Default 0: never. */
  moveEveryMs?: number;
  /** For development: breaks the connections of every room this often, and restores it from its last save. Default 0: never. */
  crashEveryMs?: number;
  /** The `saveEveryMs` of movable rooms that set none. Default 0, and 1,000 with `defineServer`. */
  saveEveryMs?: number;
  /**
   * Whether the listings of movable rooms have the process' `publicAddress`. Default `false`, because a client would
   * keep trying that address after a move. Set it if the address outlasts the process, as that of a load balancer does.
   */
  keepPublicAddress?: boolean;
  /**
   * Whether the process ends when the code of a movable room has not returned for `hangTimeoutMs`, so that its
   * supervisor restarts it. Default `true`.
   */
  exitOnHang?: boolean;
  /**
   * Whether a player's socket is passed to the room's process, if both processes share a Linux machine or container.
   * Default `true`. With `false`, the player's bytes are forwarded, as they are between machines.
   */
  passSockets?: boolean;
  /**
   * Whether Fly.io's proxy is asked to connect a player directly to the room's Machine. That saves CPU time, but
   * no forwarder then helps the player if that Machine freezes, or crashes within 5 s of the join. Default `false`.
   */
  flyReplay?: boolean;
  /**
   * Says whose code a package is, by its name or `"@scope/*"`. Only the timers and module-level data of the game's code
   * move with a room. By default, that includes private packages and those installed from a workspace or a folder.
   */
  packages?: Record<string, "game" | "library">;
}

/**
 * Lets this process accept the players of any room in the fleet, take rooms over, and answer health checks at
 * `/__ready`. Call it once, before `listen`.
 */
export declare function attach(server: object, options?: AttachOptions): void;

/**
 * Colyseus' `defineServer`, with a `ClusterPresence`, a `ClusterDriver` and `attach`. Movable rooms are saved every
 * second, and tests get their own cluster, unless `quorate` says otherwise.
 *
 * `quorate` takes the options of a node and of `attach`. If you pass your own `ClusterPresence` as `presence`, give the
 * node's options to that.
 */
export declare function defineServer<Rooms extends Record<string, RegisteredHandler>, Routes extends Router>(
  options?: ServerOptions & { rooms?: Rooms; routes?: Routes; quorate?: NodeOptions & KeyOptions & AttachOptions },
): Server<Rooms, Routes>;

/** One way in which the data of a saved room does not fit the release that restores it. */
export interface Difference {
  /**
   * - `"removed"`: the release no longer uses a field or variable, and has a new one, so it may have renamed it
   * - `"missing"`: the room lacks a field, key or entry that the release would have made, or the release lacks a
   *   class, constant or callback that the room holds
   * - `"type"`: the release keeps another kind of value there, such as a `Set` for an array. The old value of a
   *   schema field `round` is in `roundBefore`.
   * - `"meaning"`: a member of an enum, a tag or a position in a list stands for something else
   * - `"library"`: an object is from another version of a library
   * - `"timer"`: a timer or listener of `onCreate` cannot be matched to a saved one with certainty. The saved one is
   *   dropped, and the new one runs unless `migrate` clears it; it is in `objects`. Also a new timer that may repeat work,
   *   and a saved one whose callback the release lacks.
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
  /** Whether the room is being restored. If so, its saved data is loaded after `onCreate`. */
  restored?: boolean;
}

export interface MovableOptions<Room = any> {
  /** The class of the room's state. With it, a schema that cannot move is refused at the start. */
  state?: new (...args: any[]) => object;
  /**
   * How often the room is saved, so that it can be restored after a crash. With 0, it is saved only when players come
   * and go. Default 1,000 with `defineServer`, and otherwise 0.
   */
  saveEveryMs?: number;
  /** How long a player's seat is kept after its connection breaks. Default 30. */
  reconnectSeconds?: number;
  /** A client whose options are larger is refused with the code 413. At least 8,192; default 131,072. */
  maxOptionsBytes?: number;
  /** Only a process with the same version takes the room over. Change it when the room's data changes its meaning. */
  version?: string | number;
  /**
   * Whether quorate keeps a player's seat when its connection breaks, in a game that does not handle drops itself.
   * The player stays in `clients` until the game is told. Default `true`.
   */
  holdSeats?: boolean;
  /**
   * Whether messages, patches and closes wait until a save covers them, so that a crash undoes nothing that a player has
   * seen. Each then costs a save, and with one container an upload to the store. Default `false`.
   */
  holdOutput?: boolean;
  /**
   * Whether a waiting room is searched for changes only every 30 s. A crash can then lose that much
   * of what outside code has written directly to its untyped fields. Default `false`.
   */
  deepSleep?: boolean;
  /** With `true`, the fleet has one room of this type. Creating another returns the first. */
  singleton?: boolean;
  /**
   * Fields that are not saved: `"field"` of the room, or `"Class.field"`. They keep what `onCreate` gives them. You can
   * also name a module-level variable, or a library that starts timers, to accept that a move loses its data or timers.
   * `"module.name"` names only the variable, and not a field of the same name.
   */
  leaveOut?: string[];
  /** Classes whose instances the room holds, though its code does not name them. */
  classes?: Function[];
  /**
   * Fixes a restored room whose data does not fit this release, or throws to refuse it. It is not called for a room that fits.
   * `saved` has the room's former fields and the variables of its `onCreate`. `variables` sets those of this release.
   */
  migrate?(room: Room, saved: Record<string, any>, differences: Difference[], variables: Record<string, any>): unknown;
}

/**
 * If a room defines either hook, its own fields are not saved automatically. It must use these hooks to save and
 * restore the data outside its schema state.
 */
export interface MovableHooks<Cached = any> {
  /** Gives plain data for a save. It must not be async. */
  onCacheRoom?(): Cached;
  /** Runs in the next process after `onCreate`, when the state is restored and before any player is back. */
  onRestoreRoom?(cached: Cached): void | Promise<void>;
}

/** Returns a subclass of `Game` whose rooms continue in another process when their process shuts down or dies. */
export declare function movable<Game extends new (...args: any[]) => object>(
  Game: Game,
  options?: MovableOptions<InstanceType<Game>>,
): Game;

/**
 * Saves a movable room now. When it resolves, no crash takes the room back before this moment. On a single machine with
 * a store, it waits for an upload. While that store is down, it resolves with a warning, or rejects if it is `strict`.
 */
export declare function save(room: object, options?: { strict?: boolean }): Promise<void>;

/**
 * Returns whether the room was restored in this process after a crash, and so may have lost its last moments.
 *
 * With a `client`, for `onReconnect`: whether that player is back for the first time since a crash, and needs its prompt
 * again. That is false for a client that uses `reliable`, unless its page was reloaded.
 */
export declare function wasSetBack(room: object, client?: { sessionId: string }): boolean;

type MethodName<Room> = {
  [Name in keyof Room]: Room[Name] extends (...args: any[]) => unknown ? Name : never;
}[keyof Room] &
  string;
type Timed = { clock: { setTimeout(...args: any[]): unknown } };
type Timer<Room extends Timed> = ReturnType<Room["clock"]["setTimeout"]>;

/** Calls a method of the room once, on its clock. Such a timer moves to any release that has the method. */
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
   * A module of another build, which must be able to take the room: one that attaches a server with this type of room, or that
   * exports the room's class. A second process loads it, alone and on a free port. Default: the module of this build.
   */
  target?: string | URL;
}

/**
 * Tests that a live room can move: restores its save in a second process, then moves it within this process, and
 * returns the new room. Rejects with the path of any value that cannot move, or that differs after the move.
 */
export declare function testMove<Room extends object>(room: Room, options?: TestMoveOptions): Promise<Room>;
