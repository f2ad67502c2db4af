// The warnings of this package, and what to do about each.
// Invariant: it lists exactly the codes that the package gives, which a test checks.

/**
 * The package reports problems with `process.emitWarning`. Each warning has the name `QuorateWarning`, and one of these
 * codes. Its text may change between releases, but its code does not. `node --disable-warning=CODE` hides the warnings
 * of one code. After `setLogger`, they go to that logger instead, with the field `code`.
 *
 * `QUORATE_IGNORED_OPTION`, `QUORATE_MODULE_COUNTER`, `QUORATE_NO_CALL_LOG`, `QUORATE_OUTPUT_NOT_HELD`,
 * `QUORATE_SAVE_NOT_STORED`, `QUORATE_TURNS_NOT_HELD` and `QUORATE_WALL_CLOCK_STEP` are no longer given, and will not get
 * another meaning.
 */
export type WarningCode =
  // Set-up
  /** A debug build runs with `NODE_ENV=production`. Install the tarball that `npm run pack` makes without `--debug`. */
  | "QUORATE_DEBUG_BUILD"
  /**
   * `@colyseus/schema` is older than your Colyseus asks for, so `movable` has no effect. `holdOutput`, `singleton` and
   * `save(room)` fail. Install the version that it names.
   */
  | "QUORATE_SCHEMA_TOO_OLD"
  /**
   * A room has both `deepSleep` and the hooks, so it is still compared with its save every `saveEveryMs`. Remove the
   * option or the hooks.
   */
  | "QUORATE_DEEP_SLEEP_IGNORED"
  /** Rooms do not move under Vite or `devMode`. That needs no action in development. */
  | "QUORATE_DEV_MODE"
  /**
   * `drainSeconds` exceeds the time after which the platform kills the process. Lower it, or raise the platform's grace
   * period.
   */
  | "QUORATE_DRAIN_TOO_LONG"
  /**
   * A test has changed a variable that chooses the fleet, after its node was used. Outside tests, this throws. Set it
   * before the node is created.
   */
  | "QUORATE_LATE_VARIABLE"
  /**
   * Two games seem to share a fleet. Give each its own `cluster`. If they belong together, give them the same room
   * types.
   */
  | "QUORATE_OTHER_PROJECT"
  /**
   * One process runs two nodes of a cluster, each with its own port and copy of the state. Give both users the same
   * options, or create one presence and pass it on.
   */
  | "QUORATE_SECOND_NODE"
  /**
   * Joins work, but take Colyseus' own steps, which need more round trips. The game has changed how Colyseus finds a
   * room, or has wrapped the presence or the driver. Or Colyseus is in a bundle: mark it as external. Or this release
   * of quorate does not know your Colyseus: upgrade quorate.
   */
  | "QUORATE_SLOWER_JOINS"
  /** A test ignores a fleet or store from a `.env` file. To use it, move it to `.env.test`. */
  | "QUORATE_TEST_IGNORES_VARIABLE"
  /** The next deploy would lose matches. Make the changes that the text lists, from your host's recipe. */
  | "QUORATE_UNSAFE_DEPLOY"
  /**
   * This release of quorate does not know your version of Colyseus, or misses an internal member of Colyseus, Node.js
   * or Socket.IO. Upgrade quorate, or go back to an earlier version.
   */
  | "QUORATE_UNTESTED_VERSION"
  // The cluster
  /**
   * `listen()` or a listing waits for the cluster, or a player got an empty list of rooms. If it lasts, run `npx
   * quorate status`.
   */
  | "QUORATE_CLUSTER_UNAVAILABLE"
  /** A message to a topic of the presence is not JSON. Make its publisher send JSON, or use another topic. */
  | "QUORATE_INVALID_MESSAGE"
  /** More players join than the fleet can take. Add processes or CPU. */
  | "QUORATE_JOINS_REFUSED"
  /**
   * The cluster has refused a room's listing or a process' counts. Remove the cause in the text, such as full memory.
   */
  | "QUORATE_LISTING_NOT_WRITTEN"
  /**
   * A presence has missed messages. For `slow`, do less for each message. For `link`, check the network with `quorate
   * status`.
   */
  | "QUORATE_MESSAGES_LOST"
  /** The process' node has stopped. Remove the cause in the text, and restart the process. */
  | "QUORATE_NODE_STOPPED"
  /**
   * The adapter has an error, and nothing listens for it. Listen for `error` on `io.of("/").adapter`. That error's
   * `code` names the cause. After a crash or a stall, `LOST` means that some broadcasts may not have arrived. A write
   * that has failed in an outage is repeated, and needs no action.
   */
  | "QUORATE_SOCKET_IO_ERROR"
  /**
   * A call has failed in an outage, and nothing catches its error. Catch it, and repeat the call if the game needs it.
   */
  | "QUORATE_UNHANDLED_OUTAGE"
  // Movable rooms
  /** A room was restored from a save made during an async call, whose rest is lost. Make such work safe to repeat. */
  | "QUORATE_CALL_CUT_OFF"
  /** `crashEveryMs` is set. Remove it before you deploy. */
  | "QUORATE_IMITATED_CRASHES"
  /**
   * A room's last messages could not be stored for an absent player. Check the cluster. Keep results where a client can
   * ask for them.
   */
  | "QUORATE_LAST_MESSAGES_LOST"
  /**
   * The results of the analysis cannot be written to the temporary folder or the store, so the next start is as slow as
   * the first. Remove the cause in the text.
   */
  | "QUORATE_ANALYSIS_NOT_KEPT"
  /** The process could not begin to take rooms over. Remove the cause in the text, and restart it. */
  | "QUORATE_NO_TAKEOVER"
  /**
   * More messages were under way to a player than a room keeps, so the player misses the oldest. Put large data in the
   * state, or send it again in `onReconnect`.
   */
  | "QUORATE_MESSAGES_NOT_KEPT"
  /**
   * A player has come back from a crash to a room with a game loop, which has no `onReconnect` or reliable clients. Its
   * screen may show what the crash has undone. Send the prompt again in `onReconnect`, or use `reliable`.
   */
  | "QUORATE_MESSAGES_NOT_UNDONE"
  /** A room is restored from a save of quorate 0.5 or older, which holds less. Its next save is complete. */
  | "QUORATE_OLD_SAVE"
  /**
   * A request has failed, because its options exceed a limit. If your own client has sent them, send less, or raise the
   * limit in the text.
   */
  | "QUORATE_OPTIONS_REFUSED"
  /**
   * In `quorate rehearse`, a room ends itself within seconds of its move. Unless its match was about to end, check the
   * release.
   */
  | "QUORATE_REHEARSAL_DISCONNECT"
  /**
   * A room's held output waits for the store or for a save that fails, so the room pauses. A player for whom too much
   * waits is disconnected. Remove the cause that the warning names.
   */
  | "QUORATE_OUTPUT_WAITS"
  /**
   * A room without a game loop is saved ten times a second or more, because it holds its output. If it is a real-time
   * game, set `holdOutput: false`.
   */
  | "QUORATE_OUTPUT_DELAYED"
  /**
   * A match has stood still since a crash or a broken connection, so players were disconnected. Use `reliable` in the client, or send the
   * prompt again in `onReconnect`.
   */
  | "QUORATE_MATCH_STALLED"
  /**
   * A room's pending reservations are too large to save them all. Send smaller options, return less from `onAuth`, or
   * set `maxClients`.
   */
  | "QUORATE_RESERVATIONS_NOT_SAVED"
  /**
   * This process could not restore a room. It is tried again, up to five times in all. Correct the error in the text,
   * or roll back.
   */
  | "QUORATE_RESTORE_FAILED"
  /**
   * A process ends with movable rooms, and all others have another `db` or `keyPrefix`. Its rooms are saved, and their
   * players wait. Start a process with the former options. Change them only while no match runs.
   */
  | "QUORATE_OTHER_KEYS"
  /**
   * A room holds something that cannot be saved, or does not fit the next release. The documentation of `movable` lists
   * the causes and their remedies.
   */
  | "QUORATE_ROOM_CANNOT_MOVE"
  /**
   * quorate has ended a match, for example after an uncaught error of a restored room. Correct the cause in the text.
   */
  | "QUORATE_ROOM_ENDED"
  /**
   * A room's code has thrown in `onBeforeShutdown`, or after the room had moved or ended. Correct or catch that error.
   */
  | "QUORATE_ROOM_ERROR"
  /**
   * A room's code blocks, ends or fills its process. Correct the code in the stack. Start the process again if no
   * supervisor does.
   */
  | "QUORATE_ROOM_FAULT"
  /**
   * A room has brought a process down, so its match has ended. Replay it with `quorate rehearse --room` within 24
   * hours, and correct the bug.
   */
  | "QUORATE_ROOM_SET_ASIDE"
  /**
   * After three unexplained ends in a row, restored rooms go on at different times. If no room is set aside, find what
   * else kills the processes.
   */
  | "QUORATE_ROOMS_TAKE_TURNS"
  /**
   * The cluster or its store has not taken the evidence about a crash, so a faulty room may cause more of them. Correct
   * the cause in the text.
   */
  | "QUORATE_FAULT_NOT_RECORDED"
  /**
   * The thread that watches the rooms has failed, so a room that hangs is not found. Allow worker threads, and restart
   * the process.
   */
  | "QUORATE_NO_MONITOR"
  /**
   * No process could restore a room after a crash, so its match is lost. If it had a save, that is kept for 24 hours.
   * Correct the cause in the text, and test the move.
   */
  | "QUORATE_ROOM_GIVEN_UP"
  /** A paused room got more messages than it can keep. Publish less to one room, or keep that data in keys. */
  | "QUORATE_ROOM_INBOX_FULL"
  /**
   * A room had no moment between async calls for its save. Start such calls less often from timers, or move them into a
   * service outside the room.
   */
  | "QUORATE_ROOM_NEVER_IDLE"
  /** The process has lost a room in a stall or an outage. Find what has blocked the process or cut it off. */
  | "QUORATE_ROOM_OWNERSHIP_LOST"
  /**
   * A room's final save has failed, so it goes on from an earlier one. Remove the cause in the text. A lower
   * `saveEveryMs` loses less.
   */
  | "QUORATE_ROOM_SET_BACK"
  /**
   * A room has not moved in a deploy. Look for an earlier warning that it cannot move. Raise `drainSeconds` to let it
   * finish.
   */
  | "QUORATE_ROOM_STAYS"
  /**
   * A room's save was not stored, or nothing has caught an error of `save(room)`. Remove the cause in the text, such as
   * an outage or a limit.
   */
  | "QUORATE_SAVE_FAILED"
  /**
   * A new room has the id of a save that no process can restore, which is kept for 24 hours. That is expected after a
   * change of `version`. Otherwise check the release.
   */
  | "QUORATE_SAVE_REPLACED"
  /**
   * The job of `node.singleton` has thrown an error or ignores its signal, or its name cannot be claimed now. The node
   * keeps trying. Remove the cause in the text.
   */
  | "QUORATE_SINGLETON_FAILED"
  /** A singleton room was lost, and its replacement has failed. Correct the error in the text. */
  | "QUORATE_SINGLETON_NOT_CREATED"
  /**
   * A room's saves block the event loop for more than a frame. It names a field, a function or module data. The
   * documentation of `saveEveryMs` has the remedy for each.
   */
  | "QUORATE_SLOW_SAVE"
  /**
   * quorate cannot read a room's encoded state, so returning clients may keep stale data. Report it, with the schema
   * and the version of `@colyseus/schema`.
   */
  | "QUORATE_STALE_CLIENT_STATE"
  /**
   * A room keeps saved data that `onCreate` now makes differently. To get the new value, name its field in `leaveOut`.
   */
  | "QUORATE_STALE_ROOM_DATA";
