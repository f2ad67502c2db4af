// The types of `quorate/testing`: a game's real processes, on a network that a test can cut.

export interface FleetOptions {
  /** How many times to run the game: 1 to 64, by default 3. */
  machines?: number;
  /** The working directory of the processes. */
  cwd?: string | URL;
  /** Added to the environment of each process. */
  env?: Record<string, string | undefined>;
  /**
   * Options for the fleet's URL, such as `lost_majority=continue`. To test with a store, name it here, because the
   * processes ignore `QUORATE_STORE`.
   */
  urlOptions?: string;
  /** Whether `start` and `settle` wait until each process listens at its `PORT`. Default `true`. */
  waitForPort?: boolean;
  /**
   * Whether `start` and `settle` wait for the nodes. Default `true`.
   *
   * Set it to `false` to compare with a version of your game that uses Redis and has no node. `start` and `settle` then
   * wait only for the ports, and `settle` resolves to `undefined`. Kills and stalls work as usual, but network faults
   * do not affect the connections to Redis.
   */
  waitForNodes?: boolean;
  /** How long `start`, `settle`, `stop` and `until` wait. Default 60,000. */
  timeoutMs?: number;
  /** Seeds the loss of packets. */
  rngSeed?: number;
  /** Prints `log` to standard error as it grows. */
  verbose?: boolean;
}

/**
 * A test fleet: several copies of your server on one computer, as if each had its own machine.
 * `docs/testing/your-game.md` has an example. Machines are numbered from 0. The calls take effect in the order in which
 * you make them, and you should await each.
 *
 * The copies are real processes, under these rules:
 *
 * - **Listen on `PORT`.** Each process gets a free TCP port in that variable, and its machine's number in
 *   `QUORATE_MACHINE`.
 * - **Run one node for each machine**, so start the server without PM2 or `node:cluster`. If your game names a folder,
 *   such as `dataDir`, use a different one for each machine.
 * - **No node reaches your real fleet or store.** The test sets `QUORATE_URL`, and also `QUORATE_TEST_FLEET`, which
 *   overrides everything else: the URL, seeds, credentials and `isolateTests` in your code, and `QUORATE_URL`,
 *   `QUORATE_STORE` and `QUORATE_RENDEZVOUS` in a `.env` file. Only a node that is `alone`, with no seeds or
 *   credentials, stays outside the test fleet.
 * - **Network faults affect only the traffic between nodes**, which passes through a local UDP relay. Players and your
 *   database stay reachable.
 * - **Signals also reach child processes**, so `npm start` works as the command. On Windows they do not, and `stop`
 *   kills the process.
 * - **There is no supervisor.** A process that has ended stays down until you call `restart`. All processes end with
 *   the test.
 */
export declare class Fleet {
  private constructor();
  /**
   * Runs a command, such as `["node", "server.mjs"]`, once for each machine, and waits until the fleet has settled.
   * `{port}` and `{machine}` in the arguments are replaced with the machine's port and number.
   *
   * This takes a few seconds. With two machines it takes about 10 s longer, because the second node of a fleet waits
   * that long before it becomes a voter.
   */
  static start(command: string[], options?: FleetOptions): Promise<Fleet>;
  /** The `PORT` of each machine. It stays the same after a restart. */
  readonly ports: readonly number[];
  /** The last million characters of the timeline and of the processes' output. */
  readonly log: string;
  /**
   * Returns `http://127.0.0.1:PORT` of a machine, followed by `path`. No network fault affects connections to it.
   *
   * A Colyseus client reconnects to the address at which it has joined. So to test that a match survives a cut, let the
   * player join through a machine that will keep the majority.
   */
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
  /**
   * Starts a new process, after killing one that still runs. It finds the journal that the previous process has left on
   * that machine. `settle` waits until it is ready.
   */
  restart(machine: number): Promise<void>;
  /**
   * Freezes the process with SIGSTOP, as a paused virtual machine would. Its connections stay open. Rejects on Windows,
   * and if the machine has no process.
   */
  stall(machine: number): Promise<void>;
  /** Lets a stalled process continue, with SIGCONT. */
  resume(machine: number): Promise<void>;
  /**
   * Gives a movable room a bug that follows it into each process, so that you can see your client handle a room that is
   * set aside. The fault is a call that never returns, `process.exit`, a segmentation fault, or a call that fills the
   * heap. It strikes from a timer, or with `message` whenever the room handles a message of that type.
   *
   * Call `restart` or `kill` for each machine whose process it ends, before `settle`. For a short test, give the game a
   * low `hangTimeoutMs` and `--max-old-space-size`.
   */
  breakRoom(roomId: string, fault: "loop" | "exit" | "crash" | "heap", options?: { message?: string | number }): Promise<void>;
  /**
   * Waits until all running nodes are ready under one leader, enough of them are voters, and the sessions of killed and
   * stalled nodes have ended. Returns the number of the leader's machine.
   *
   * A stalled machine does not count as running. If a process has ended by itself, the call rejects with an error that
   * names its machine.
   */
  settle(): Promise<number>;
  /**
   * Calls `condition` until it returns a truthy value, and resolves to that value. An exception counts as "not yet".
   * Rejects after the option `timeoutMs`.
   */
  until<T>(condition: () => T | Promise<T>): Promise<NonNullable<T>>;
  /**
   * Kills the processes and removes their folders. Rejects if a process has exited without being stopped or killed by
   * the test, unless the test has broken a room.
   */
  close(): Promise<void>;
}
