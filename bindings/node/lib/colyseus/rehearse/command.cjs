// `quorate rehearse`: tries a new release of the game on the rooms of the running fleet, or of a backup.
// `sources.cjs` fetches their saves, and `play-copies.cjs` plays them in a second process that is in no cluster.
"use strict";

const { existsSync } = require("node:fs");
const { parseArgs } = require("node:util");
const { NO_FLEET, SecondProcess, pathOf } = require("./trial.cjs");
const { messageOf } = require("../../warnings.cjs");
const { replay } = require("./replay.cjs");
const { reportOf } = require("./report.cjs");
const { samplesOfBackup, samplesOfFleet } = require("./sources.cjs");

const USAGE = `Try a new release of a Colyseus game on the running matches

Usage: quorate rehearse [OPTIONS] <MODULE> [-- ARGUMENTS]

Arguments:
  <MODULE>  The new release's main file, or another module that defines the rooms and calls attach

Options:
      --backup <FILE>      Take the rooms from a backup, and not from the running fleet
      --room <ID>          Replay only this room, which is set aside. The exit code is 1 if it fails again
      --seconds <SECONDS>  How long the rooms play, from 0 to 5 [default: 2]; with --room, up to 600 [default: 10]
  -h, --help               Print help

The exit code is 0 if every room would move, 1 if one would not, and 2 if the rehearsal itself has failed. A room
that throws or gets a NaN counts as one that would not move, and a fleet without rooms gives 0.

Run it on a machine of the fleet, as the game's user and with its QUORATE_URL or QUORATE_SECRET. It joins the fleet
for a moment, which it finds by the options of the game's node, except 'config', and takes a fresh save of every
movable room without pausing it. A second process, which is in no cluster, loads the new release, restores the rooms
and lets them play. The report names each refusal, exception and new NaN, and outlines the 'migrate' that the
release needs.

A backup has each room's last save. For TypeScript sources, run:
  node --import tsx node_modules/quorate/bin/quorate.cjs rehearse src/index.ts

Side effects: The new release starts as usual. It runs onCreate, migrate, onRestoreRoom, and the first part of a
hook that awaits a reconnection, which all reach your real database. Before the rooms play, the process stops
sending on its TCP connections. No seat expires, and onLeave and onDispose do not run. That does not stop native
drivers such as Prisma's or SQLite's, HTTP/2 connections that are already open, files or child processes. If a timer
pays through one of those, check process.env.QUORATE_TRIAL first, or use --seconds 0.

Limits: No player returns or sends a message, so onReconnect and the handlers do not run. The presence has no keys,
so an onCreate that needs some fails although the room would move. A rehearsal sees only the movable rooms and the
phases of play that exist at that moment, and cannot see that a value has changed its meaning.

With --room, it prints the recorded cause and what happens now. A call that takes 5 s counts as a hang. If a message
handler hung, exited or filled the heap, the replay repeats that message, up to about 48 KiB. It has no other inputs
from after the save, and lacks the message if the fault was a native crash, process.abort, or came after an await.`;
const SECONDS = { usual: "2", max: 5 };
const REPLAY_SECONDS = { usual: "10", max: 600 };
/** How many rooms one second process takes. */
const ROOMS_MAX = 200;

/** @param {string[]} words */
function readArguments(words) {
  const { values, positionals } = parseArgs({
    args: words,
    allowPositionals: true,
    options: {
      backup: { type: "string" },
      room: { type: "string" },
      seconds: { type: "string" },
      help: { type: "boolean", short: "h" },
    },
  });
  if (values.help) return undefined;
  const [file, ...rest] = positionals;
  const { usual, max } = values.room === undefined ? SECONDS : REPLAY_SECONDS;
  const seconds = Number((values.seconds ?? usual) || NaN);
  if (!file) throw new Error(`rehearse needs the main file of the new release\n\n${USAGE}`);
  if (!existsSync(pathOf(file))) throw new Error(`there is no file ${pathOf(file)}`);
  if (!(seconds >= 0 && seconds <= max)) throw new Error(`--seconds is from 0 to ${max}, not ${values.seconds}`);
  return { target: pathOf(file), rest, backup: values.backup, roomId: values.room, playMs: seconds * 1000 };
}

/** @param {SecondProcess} second @param {import("./trial.cjs").Request} request @param {number} [ms] */
async function ask(second, request, ms) {
  const answer = await second.ask(request, ms);
  if (answer.error) throw new Error(answer.error);
  return answer;
}

/** @param {NonNullable<ReturnType<typeof readArguments>>} settings */
async function run({ target, rest, backup, roomId, playMs }) {
  // Reading the rooms changes the variables of this process.
  const placeholders = Object.entries(NO_FLEET).filter(([name]) => process.env[name]);
  const env = { ...process.env, ...Object.fromEntries(placeholders) };
  let second = new SecondProcess(target, rest, env);
  const { whereabouts } = await ask(second, { step: "locate" });
  if (!whereabouts) throw new Error(`the quorate that ${target} uses is too old for a rehearsal`);
  const samples = await (backup === undefined ? samplesOfFleet(whereabouts, roomId) : samplesOfBackup(backup, roomId));
  if (roomId !== undefined) return replay(second, samples[0], playMs);
  /** @type {import("./play-copies.cjs").Outcome[]} */
  const outcomes = [];
  const warnings = [];
  for (let at = 0; at < samples.length; at += ROOMS_MAX) {
    if (at > 0) second = new SecondProcess(target, rest, env);
    const some = samples.slice(at, at + ROOMS_MAX);
    const answer = await ask(second, { step: "rehearse", samples: some, playMs }, some.length * 1000);
    second.child.kill("SIGKILL");
    outcomes.push(...(answer.outcomes ?? []));
    warnings.push(...(answer.warnings ?? []));
  }
  return reportOf(outcomes, warnings);
}

/** Runs the command, and returns its exit code. @param {string[]} words */
async function rehearse(words) {
  try {
    const settings = readArguments(words);
    const { text, isGood } = settings ? await run(settings) : { text: USAGE, isGood: true };
    console.log(text);
    return isGood ? 0 : 1;
  } catch (error) {
    console.error(`quorate: ${messageOf(error)}`);
    return 2;
  }
}

module.exports = { rehearse };
