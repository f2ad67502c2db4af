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

export interface MovableOptions {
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
  /** Fields that are not saved: `"field"` of the room, or `"Class.field"`. They keep what `onCreate` gives them. */
  leaveOut?: string[];
  /** Classes whose instances the room holds, though its code does not name them. */
  classes?: Function[];
}

/** A room with one of these hooks carries all that lies outside its typed state by itself. */
export interface MovableHooks<Cached = any> {
  /** Gives plain data for a save. It must not be async. */
  onCacheRoom?(): Cached;
  /** Runs in the next process after `onCreate`, when the state is restored and before any player is back. */
  onRestoreRoom?(cached: Cached): void | Promise<void>;
}

/** Makes a class whose rooms go on in another process when theirs leaves or dies. */
export declare function movable<Game extends new (...args: any[]) => object>(Game: Game, options?: MovableOptions): Game;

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
}

/** Moves a live room within this process, and returns the new one. Rejects with the path of whatever cannot move or differs. */
export declare function testMove<Room extends object>(room: Room, options?: TestMoveOptions): Promise<Room>;
