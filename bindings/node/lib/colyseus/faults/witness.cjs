// Records how this process ends, which tells a crash in native code from a kill. Only Linux shows that.
//
// The *witness* is a shell that waits for the end of a pipe from this process. It then copies the process' line of `/proc`
// into the call log. That line has the fatal signal, but it vanishes as soon as the supervisor has seen the end.
//
// Invariant: a witness that comes too late reports nothing, and never something wrong.
"use strict";

const { spawn } = require("node:child_process");
const fs = require("node:fs");
const { constants } = require("node:os");

const SHELL = "/bin/sh";
/** Begins the witness' line. JSON never contains this character. */
const MARK = "\x01";
const SCRIPT = `read -r _; read -r stat <&3; printf '\\001%s\\n' "$stat"`;
/** The indexes of `flags` and `exit_code` among the fields after the process' name. See proc_pid_stat(5). */
const FIELD = { flags: 6, status: 49 };
/** `PF_DUMPCORE`. Only the thread that has crashed gets this flag, even if no core is written. */
const HAS_CRASHED = 0x200;
const SIGNAL_BITS = 0x7f;
const CRASHES = /** @type {const} */ (["SIGSEGV", "SIGABRT", "SIGBUS", "SIGILL", "SIGFPE", "SIGTRAP", "SIGSYS"]);

/**
 * How a process has ended. Both fields are missing after an exit, after a crash of another thread, and if the witness came
 * too late.
 *
 * @typedef {object} End
 * @property {string} [crash] the signal with which the game's thread has crashed
 * @property {boolean} [wasKilled] whether the signal was one that no crash causes
 */

/**
 * Gives the witness time to read. Linux closes the files of a process from the highest descriptor down before it tells the
 * supervisor, and sleeps for some milliseconds over a watch. So this must be called before the pipe is opened.
 */
function prolongEnd() {
  try {
    return fs.watch(SHELL, { persistent: false }).on("error", () => {});
  } catch {
    // The user has no watch to spare. The witness then comes too late more often.
    return undefined;
  }
}

/**
 * Starts a witness where the system can have one. Returns the function that stops it.
 *
 * @param {string} path the file to which it appends
 * @param {(error: unknown) => void} onError
 */
function startWitness(path, onError) {
  if (process.platform !== "linux" || !fs.existsSync(SHELL)) return () => {};
  const watch = prolongEnd();
  /** @type {number[]} */
  const files = [];
  /** @type {import("node:child_process").ChildProcess | undefined} */
  let shell;
  try {
    files.push(fs.openSync(path, "a"));
    files.push(fs.openSync("/proc/self/stat", "r"));
    // In a session of its own, it outlives a signal to the game's process group.
    shell = spawn(SHELL, ["-c", SCRIPT, "quorate-witness"], {
      stdio: ["pipe", files[0], "ignore", files[1]],
      detached: true,
      cwd: "/",
      env: {},
    });
    shell.on("error", onError).unref();
  } catch (error) {
    onError(error);
  }
  for (const file of files) fs.closeSync(file);
  return () => {
    shell?.stdin?.destroy();
    watch?.close();
  };
}

/** Returns what a witness has appended to a text, or undefined if none has. @param {string} text @returns {End | undefined} */
function parseEnd(text) {
  const line = text.split(MARK)[1];
  if (!line?.endsWith("\n")) return undefined;
  const fields = line.slice(line.lastIndexOf(") ") + 2).split(" ");
  const signal = Number(fields[FIELD.status]) & SIGNAL_BITS;
  const crash = CRASHES.find((name) => constants.signals[name] === signal);
  if (crash) return Number(fields[FIELD.flags]) & HAS_CRASHED ? { crash } : {};
  return signal ? { wasKilled: true } : {};
}

module.exports = { parseEnd, startWitness };
