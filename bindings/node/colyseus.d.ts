// The types of `quorate/colyseus`.
// Owns: what a game may rely on. Does not own: the types of Colyseus, which differ between its versions.

export interface AttachOptions {
  /**
   * What a process does with the players of its movable rooms while it hears of no majority. With "disconnect", the default, they
   * look for the room's next owner. With "play" they stay, and what they play is lost if another process has taken the room.
   */
  whenCutOff?: "disconnect" | "play";
}

/** Lets this process accept the players of any room in the fleet, and take rooms over. Call it once, before `listen`. */
export declare function attach(server: object, options?: AttachOptions): void;

export interface MovableOptions {
  /** The class of the room's state. Leave it out for a room without a state. */
  state?: new () => object;
  /** How often the room is saved for the case of a crash. Default 0: only when players come and go. */
  saveEveryMs?: number;
  /** For how long the seat of a player is kept whose connection broke. Default 30. */
  reconnectSeconds?: number;
  /** Only a process with the same version takes the room over. Change it with the data of `onCacheRoom`. */
  version?: string | number;
}

/** The optional hooks of a movable room, for what lies outside its state. */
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
