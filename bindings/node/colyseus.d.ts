// The types of `quorate/colyseus`.
// Owns: what a game may rely on. Does not own: the types of Colyseus, which differ between its versions.

export interface AttachOptions {
  /**
   * What a process does with the players of its movable rooms while it hears of no majority. With "disconnect", the default, they
   * look for the room's next owner. With "play" they stay, and what they play is lost if another process has taken the room.
   */
  whenCutOff?: "disconnect" | "play";
  /** How long after SIGTERM a room that cannot move may play on. Then it ends with its hooks. Default 12; `Infinity` is allowed. */
  drainSeconds?: number;
  /** For development: moves every room this often, within the process if there is no other. Default 0: never. */
  moveEveryMs?: number;
}

/** Lets this process accept the players of any room in the fleet, and take rooms over. Call it once, before `listen`. */
export declare function attach(server: object, options?: AttachOptions): void;

/** One way in which the data of a saved room does not fit the release that restores it. */
export interface Difference {
  /**
   * - `"removed"`: the release no longer uses a field or variable, and has a new one, so it may have renamed it
   * - `"missing"`: the room lacks a field, key or entry that the release would have made
   * - `"type"`: the release keeps another kind of value there, such as a `Set` for an array
   * - `"meaning"`: a member of an enum, a tag or a position in a list stands for something else
   * - `"library"`: an object is from another version of a library
   * - `"timer"`: a timer or listener of `onCreate` may or may not be a saved one. The saved one is dropped, and the new one runs.
   */
  kind: "removed" | "missing" | "type" | "meaning" | "library" | "timer";
  /** The name of the field, key, variable or library. */
  name: string;
  /** The restored objects that it concerns, such as the records that lack a key. */
  objects: any[];
  /** The words of the warning. */
  message: string;
}

/** The second argument of `onCreate`. In TypeScript it needs a default, as in `{ restored }: Creation = {}`. */
export interface Creation {
  /** Whether a save will be put into the room. */
  restored?: boolean;
}

export interface MovableOptions<Room = any> {
  /** The class of the room's state. With it, a schema that cannot move is refused at the start. */
  state?: new (...args: any[]) => object;
  /** How often the room is saved for the case of a crash. Default 0: only when players come and go. */
  saveEveryMs?: number;
  /** For how long the seat of a player is kept whose connection broke. Default 30. */
  reconnectSeconds?: number;
  /** Only a process with the same version takes the room over. Change it when the room's data changes its meaning. */
  version?: string | number;
  /** With `false`, a broken connection reaches the game at once, and only the game keeps a seat. Default `true`. */
  holdSeats?: boolean;
  /** With `true`, the fleet has one room of this type. Creating another returns the first. */
  singleton?: boolean;
  /**
   * Fields that are not saved: `"field"` of the room, or `"Class.field"`. They keep what `onCreate` gives them.
   * Also the variables of modules, and the libraries with timers, whose loss in a move is accepted.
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

/** A room with one of these hooks carries all that lies outside its typed state by itself. */
export interface MovableHooks<Cached = any> {
  /** Gives plain data for a save. It must not be async. */
  onCacheRoom?(): Cached;
  /** Runs in the next process after `onCreate`, when the state is restored and before any player is back. */
  onRestoreRoom?(cached: Cached): void | Promise<void>;
}

/** Makes a class whose rooms go on in another process when theirs leaves or dies. */
export declare function movable<Game extends new (...args: any[]) => object>(Game: Game, options?: MovableOptions<InstanceType<Game>>): Game;

/** Saves a movable room now. When it resolves, no crash takes the room back before this moment. */
export declare function save(room: object): Promise<void>;

type MethodName<Room> = { [Name in keyof Room]: Room[Name] extends (...args: any[]) => unknown ? Name : never }[keyof Room] & string;
type Timed = { clock: { setTimeout(...args: any[]): unknown } };
type Timer<Room extends Timed> = ReturnType<Room["clock"]["setTimeout"]>;

/** Calls a method of the room once, on its clock. Such a timer moves to any release that has the method. */
export declare function after<Room extends Timed>(room: Room, ms: number, method: MethodName<Room> | (string & {}), ...args: unknown[]): Timer<Room>;

/** Calls a method of the room again and again, as `after` does once. */
export declare function every<Room extends Timed>(room: Room, ms: number, method: MethodName<Room> | (string & {}), ...args: unknown[]): Timer<Room>;

export interface TestMoveOptions {
  /** The SDK's rooms of all players. Without them, the move waits until the newest player has been there for 5 s. */
  clients?: object[];
  /**
   * A module of another build, which must be able to take the room: one that attaches a server with this type of room, or that
   * exports the room's class. A second process loads it, alone and on a free port. Default: the module of this build.
   */
  target?: string | URL;
}

/** Has a second process restore a live room, moves it within this one, and returns the new room. Rejects with the path of whatever cannot move or differs. */
export declare function testMove<Room extends object>(room: Room, options?: TestMoveOptions): Promise<Room>;
