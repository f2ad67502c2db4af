// The types of `quorate/testing`: a game's real processes, on a network that a test can cut.

export interface FleetOptions {
  /** How many times to run the game: 1 to 64, by default 3. */
  machines?: number;
  cwd?: string | URL;
  /** Added to the environment of each process. */
  env?: Record<string, string | undefined>;
  /** Options for the fleet's URL, such as `lost_majority=continue`. */
  urlOptions?: string;
  /** Whether `start` and `settle` wait until each process listens at its `PORT`. Default `true`. */
  waitForPort?: boolean;
  /**
   * Whether `start` and `settle` wait for the nodes. Default `true`. Set it to `false` for a game that has no node, such
   * as one that uses Redis. `settle` then resolves to `undefined`, and network faults have no effect.
   */
  waitForNodes?: boolean;
  /** How long `start`, `settle`, `stop` and `until` wait. Default 60,000. */
  timeoutMs?: number;
  /** Seeds the loss of packets. */
  rngSeed?: number;
  /** Prints `log` to standard error as it grows. */
  verbose?: boolean;
}

/** Machines, numbered from 0, that each run one process of a game. Steps take effect in the order of the calls. */
export declare class Fleet {
  private constructor();
  /**
   * Runs a command, such as `["node", "server.mjs"]`, once for each machine, and waits until the fleet has settled.
   * Each process gets `QUORATE_URL`, `PORT` and `QUORATE_MACHINE`. `{port}` and `{machine}` in arguments are replaced.
   * Its node joins the test fleet, whatever its options and its `.env` files say.
   */
  static start(command: string[], options?: FleetOptions): Promise<Fleet>;
  /** The `PORT` of each machine. It stays the same after a restart. */
  readonly ports: readonly number[];
  /** The last million characters of the timeline and of the processes' output. */
  readonly log: string;
  /** Returns `http://127.0.0.1:PORT` of a machine, followed by `path`. No fault affects connections to it. */
  url(machine: number, path?: string): string;
  /** Cuts a machine off from all others. */
  isolate(machine: number): Promise<void>;
  /** Drops all packets between two groups of machines. */
  cut(one: number[], other: number[]): Promise<void>;
  /** Drops the packets from one group to another, but not those in the other direction. */
  cutOneWay(from: number[], to: number[]): Promise<void>;
  /** Makes each packet between two groups take a whole number of milliseconds, up to 60,000. */
  delay(one: number[], other: number[], delayMs: number): Promise<void>;
  /** Drops a share, from 0 to 1, of the packets between two groups. */
  lose(one: number[], other: number[], share: number): Promise<void>;
  /** Ends all cuts, delays, losses and stalls. */
  heal(): Promise<void>;
  /** Sends SIGKILL, and waits until the process has ended. */
  kill(machine: number): Promise<void>;
  /** Sends SIGTERM, resumes a stalled process, and waits until the process has ended. */
  stop(machine: number): Promise<void>;
  /** Starts a new process, after killing one that still runs. `settle` waits until it is ready. */
  restart(machine: number): Promise<void>;
  /** Freezes the process with SIGSTOP. Rejects on Windows, and if the machine has no process. */
  stall(machine: number): Promise<void>;
  /** Lets a stalled process continue, with SIGCONT. */
  resume(machine: number): Promise<void>;
  /**
   * Gives a movable room a bug, in whichever process has it now or later: a call that never returns, `process.exit`, a
   * segmentation fault, or a call that fills the heap. It strikes from a timer, or with `message` whenever the room
   * handles a message of that type. Call `restart` or `kill` for each machine whose process it ends, before `settle`.
   */
  breakRoom(roomId: string, fault: "loop" | "exit" | "crash" | "heap", options?: { message?: string | number }): Promise<void>;
  /**
   * Waits until all running nodes are ready under one leader, enough of them are voters, and the sessions of killed
   * and stalled nodes have ended. Returns the number of the leader's machine.
   */
  settle(): Promise<number>;
  /**
   * Calls `condition` until it returns a truthy value, and resolves to that value. An exception counts as "not yet".
   */
  until<T>(condition: () => T | Promise<T>): Promise<NonNullable<T>>;
  /**
   * Kills the processes and removes their folders. Rejects if a process has exited without being stopped or killed by
   * the test, unless the test has broken a room.
   */
  close(): Promise<void>;
}
