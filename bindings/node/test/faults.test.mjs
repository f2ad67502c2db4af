// The search for a faulty room. `cluster-tests/run compat faulty-rooms` plays it with 50 matches.
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { judge } from "../lib/colyseus/faults/verdict.cjs";
import { Fleet } from "../testing.cjs";
import { randomOf } from "./parity/generate.cjs";
import { LONG, place, until } from "./cluster.mjs";
import { COLYSEUS, play, startGame } from "./colyseus/games.mjs";

/** Returns the number of the crash after which a room is set aside, or 0. `stageAt` says how far the room gets. */
function convictedAt(evidenceOf, stageAt = (stage) => stage) {
  let suspicion = {};
  for (let crash = 1; crash <= 100; crash++) {
    const verdict = judge(suspicion, evidenceOf(crash));
    if (verdict.fault) return crash;
    suspicion = { ...verdict.suspicion, stage: stageAt(verdict.suspicion.stage, crash) };
  }
  return 0;
}

const unknown = () => ({});

test("a room is set aside when its process accuses it, or when five processes end with it", () => {
  const accused = (needsRepeat) => () => ({ accusation: { cause: "it hangs", needsRepeat } });
  assert.equal(convictedAt(accused(false)), 1);
  assert.equal(convictedAt(accused(true)), 2);
  assert.equal(convictedAt(unknown), 5);
});

test("no number of other ends sets a room aside", () => {
  assert.equal(
    convictedAt(() => ({ isExplained: true })),
    0,
  );
  for (const stageAt of [() => undefined, (stage, crash) => (crash % 4 ? stage : undefined)])
    assert.equal(convictedAt(unknown, stageAt), 0);
});

test("rooms that take turns in ending their process cost at most seven", () => {
  for (let seed = 1; seed <= 200; seed++) {
    const { pick } = randomOf(seed);
    const ends = convictedAt(unknown, () => pick(["probation", "waiting"]));
    assert.ok(ends >= 5 && ends <= 7, `seed ${seed}: ${ends}`);
  }
});

/** A module whose function `f` reads beyond its memory. V8 turns that SIGSEGV into an exception. */
const TRAPPING = "0061736d010000000105016000017f030201000503010000070501016600000a0901070041002802000b";
const TRAP = `
  const { f } = new WebAssembly.Instance(new WebAssembly.Module(Buffer.from("${TRAPPING}", "hex"))).exports;
  assert.throws(f, WebAssembly.RuntimeError);`;
/** What a program does, the signal that it ends with, whether a monitor sees that, and what it does first. */
const ENDS = [
  ["process.abort()", "SIGABRT", true],
  ["process.kill(process.pid, 'SIGBUS')", "SIGBUS", true],
  [`${TRAP}; process.kill(process.pid, 'SIGSEGV')`, "SIGSEGV", true],
  ["(function overflow() { overflow(); })()", "SIGSEGV", true],
  [TRAP, null, false],
  ["child_process.execSync(`kill -SEGV ${process.pid}`)", "SIGSEGV", false],
  ["process.on('SIGABRT', () => {}); process.kill(process.pid, 'SIGABRT')", null, false],
  ["process.abort()", "SIGABRT", process.platform === "linux", "process.on('SIGABRT', () => {})"],
  ["addon.releaseCrashes(); process.abort()", "SIGABRT", false],
];

test("a crash waits for the monitor, and keeps its signal", { skip: process.platform === "win32" }, async () => {
  const monitor = `
    const addon = require("../lib/native.cjs");
    setInterval(() => addon.heldCrash() && addon.releaseCrashes(require("node:fs").writeSync(1, "seen")), 5);
    const started = require("node:worker_threads").workerData;
    Atomics.store(started, 0, 1);
    Atomics.notify(started, 0);`;
  for (const [code, signal, isSeen, first = ""] of ENDS) {
    // A thread that is just starting could take a signal that is sent to the whole process.
    const program = `
      const addon = require("../lib/native.cjs");
      const started = new Int32Array(new SharedArrayBuffer(4));
      new worker_threads.Worker(${JSON.stringify(monitor)}, { eval: true, workerData: started }).unref();
      Atomics.wait(started, 0, 0);
      ${first};
      addon.holdCrashes();
      ${code}`;
    // V8 is told of a larger stack than the thread has, so that a recursion overflows it as native code would.
    const script = 'ulimit -c 0; ulimit -s 4096; exec "$0" --stack-size=60000 -e "$1"';
    const options = { cwd: new URL(".", import.meta.url), stdio: ["ignore", "pipe", "ignore"] };
    const child = spawn("/bin/sh", ["-c", script, process.execPath, program], options);
    const [output, end] = await Promise.all([child.stdout.toArray(), once(child, "exit")]);
    assert.deepEqual([output.length > 0, ...end], [isSeen, signal ? null : 0, signal], code);
  }
});

const SLOW = { skip: COLYSEUS.skip || LONG.skip };

test("a process outlives a long job outside rooms, and a debugger's pause in one", SLOW, async (t) => {
  const game = await startGame(t, { quorate: { alone: true, hangTimeoutMs: 2_000 } });
  const room = await play(t, game, "counter");
  await room.add();
  await game.run(() => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4_000));
  await game.run(async ({ matchMaker, require }, roomId) => {
    require("node:inspector").open(0, "127.0.0.1");
    await new Promise((resolve) =>
      matchMaker
        .getLocalRoomById(roomId)
        .clock.setTimeout(() => resolve(Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 4_000)), 1_000),
    );
  }, room.roomId);
  assert.equal((await room.add()).count, 2);
});

test("a search waits for a blocked process only if its filter stands for one room", SLOW, async (t) => {
  const env = { QUORATE_RENDEZVOUS: place() };
  const options = { quorate: { cluster: "parties" } };
  const [blocked, other] = [await startGame(t, options, env), await startGame(t, options, env)];
  const create = async ({ matchMaker }, code) => {
    const { roomId } = await matchMaker.handleCreateRoom("party", { code });
    matchMaker.getLocalRoomById(roomId).autoDispose = false;
    return roomId;
  };
  const ids = await Promise.all(["friends", "mode", "mode"].map((code) => blocked.run(create, code)));
  const file = join(env.QUORATE_RENDEZVOUS, "go on");
  const block = blocked.run(({ require }, path) => {
    while (!require("node:fs").existsSync(path)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
  }, file);
  const isSilent = ({ matchMaker }, id) => matchMaker.remoteRoomCall(id, "roomId").then(() => false, Boolean);
  await until("the process is blocked", () => other.run(isSilent, ids[0]), 30_000);
  const search = async ({ matchMaker }, code) => (await matchMaker.joinOrCreate("party", { code })).roomId;
  const friend = other.run(search, "friends");
  assert.ok(!ids.includes(await other.run(search, "mode")));
  writeFileSync(file, "");
  await block;
  assert.equal(await friend, ids[0]);
});

test("a room outlives a kill while it loads much data", SLOW, async (t) => {
  const env = { NODE_OPTIONS: "--preserve-symlinks --max-old-space-size=450", QUORATE_RENDEZVOUS: place() };
  const options = { quorate: { cluster: "loading" } };
  const first = await startGame(t, options, env);
  const { roomId } = await play(t, first, "counter");
  const second = await startGame(t, options, env);
  await first.run(({ matchMaker, seen }, id) => {
    const room = matchMaker.getLocalRoomById(id);
    setTimeout(() =>
      room.run(() => {
        seen.push(Buffer.alloc(200 * 2 ** 20, 1));
        for (;;) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 100);
      }),
    );
  }, roomId);
  const isAccused = async ({ node }, id) => /MiB of memory/.test(await node.get(`colyseus:accused:${id}`));
  await until("the room is accused", () => second.run(isAccused, roomId), 30_000);
  await first.kill();
  const isHere = ({ matchMaker }, id) => Boolean(matchMaker.getLocalRoomById(id));
  await until("the room is restored", () => second.run(isHere, roomId), 30_000);
});

for (const code of [0, 1]) {
  test(`an exit with ${code} in onDispose is ${code ? "logged with its room" : "no fault"}`, SLOW, async (t) => {
    const game = await startGame(t, { quorate: { alone: true } }, {}, { keepsErrors: true });
    const room = await play(t, game, "exiting");
    if (code) await room.add();
    room.leave();
    assert.equal(await game.finished, code);
    const faults = game.stderr.match(/(?<=\[QUORATE_ROOM_FAULT\] QuorateWarning: ).*?(?= ends )/g);
    assert.deepEqual(faults, code ? [`the room ${room.roomId} ('exiting')`] : null);
  });
}

const BUGS = [["exit", { message: "add" }], ["loop"], ["crash"], ["heap"]];
for (const [fault, options] of BUGS.slice(0, process.env.QUICK_TESTS ? 1 : undefined)) {
  test(`a room that a test breaks with "${fault}" ends alone`, COLYSEUS, async (t) => {
    const program = fileURLToPath(new URL("colyseus/game.mjs", import.meta.url));
    const flags = ["--preserve-symlinks", "--max-old-space-size=256"];
    const command = [process.execPath, ...flags, program, JSON.stringify({ quorate: { hangTimeoutMs: 2_000 } })];
    const fleet = await Fleet.start(command, { machines: 1 });
    t.after(() => fleet.close());
    await assert.rejects(fleet.breakRoom("id", "typo"), /one of loop, exit, crash, heap/);
    const faulty = await play(t, { url: fleet.url(0) }, "counter");
    const other = await play(t, { url: fleet.url(0) }, "counter");
    for (const room of [faulty, other]) Object.assign(room.reconnection, { minUptime: 0, maxRetries: 1_000 });
    let code;
    faulty.onLeave((given) => (code = given));
    await fleet.breakRoom(faulty.roomId, fault, options);
    faulty.send("add");
    await fleet.until(async () => {
      await fleet.settle().catch(() => fleet.restart(0));
      return code;
    });
    assert.equal(code, 4002);
    assert.equal((await other.add()).count, 1);
  });
}
