// Whatever ends is freed: each life cycle is repeated, and the resources before and after are compared.
// `QUORATE_TEST_CYCLES=200 QUORATE_TEST_MEBIBYTES=20` is the long run.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { IS_LIGHT, NO_TEST, place, until } from "./cluster.mjs";
import { COLYSEUS, play, startGame } from "./colyseus/games.mjs";

const PROGRAM = fileURLToPath(new URL("life-cycles.mjs", import.meta.url));
const { QUICK_TESTS, QUORATE_TEST_CYCLES = "24", QUORATE_TEST_MEBIBYTES = "6" } = process.env;
const OPTIONS = { skip: IS_LIGHT || (process.platform !== "linux" && "reads /proc") };
/**
 * Makes glibc return freed blocks at once. By default each thread's arena keeps as much as it has ever needed, so resident
 * memory would grow until every thread has had its turn.
 */
const ALLOCATOR = { MALLOC_ARENA_MAX: "1", MALLOC_MMAP_THRESHOLD_: "65536" };
/** A leak adds the data of each cycle, which is several times this. */
const RESIDENT_SLACK_MIB = 5 * QUORATE_TEST_MEBIBYTES + 20;
const CYCLES = [
  "local",
  "fleet",
  "data-folder",
  "presence",
  "worker",
  "terminated-worker",
  "shared-node",
  "subscription",
];

for (const cycle of QUICK_TESTS ? ["subscription"] : CYCLES) {
  test(`the resources stay level over many cycles of the kind '${cycle}'`, OPTIONS, async (t) => {
    const folder = place();
    const env = { ...process.env, ...NO_TEST, QUORATE_RENDEZVOUS: folder, TMPDIR: folder, QUORATE_LOG: "error" };
    Object.assign(env, ALLOCATOR);
    const words = ["--expose-gc", PROGRAM, cycle, QUORATE_TEST_CYCLES, QUORATE_TEST_MEBIBYTES];
    const { stdout } = await promisify(execFile)(process.execPath, words, { env });
    t.diagnostic(stdout.trim());
    const { before, after, addresses } = JSON.parse(stdout);
    for (const name of ["descriptors", "threads", "listeners", "channels"])
      assert.ok(after[name] <= before[name], name);
    assert.ok(after.residentMiB <= before.residentMiB + RESIDENT_SLACK_MIB, "resident memory");
    // The program keeps the JavaScript objects of some nodes.
    assert.ok(after.heapKiB <= before.heapKiB + 500 + 30 * QUORATE_TEST_CYCLES, "heap");
    if (cycle === "fleet") assert.equal(addresses, 1, "each node gets the port of the one before");
  });
}

for (const name of ["plain", "counter"]) {
  test(`nothing remains of the rooms of the type '${name}'`, { skip: OPTIONS.skip || COLYSEUS.skip }, async (t) => {
    const game = await startGame(t, { quorate: { alone: true } }, { NODE_OPTIONS: "--preserve-symlinks --expose-gc" });
    const remains = () =>
      game.run(async ({ node, seen }) => {
        globalThis.gc();
        // A process adds its one field to this hash whenever it begins to defer its counts of clients.
        const markers = "colyseus:deferred";
        const hasOneMarker = (await node.command("HLEN", markers)) <= 1;
        const keys = (await node.command("KEYS", "*")).filter((key) => !(hasOneMarker && String(key) === markers));
        const rooms = seen.filter((room) => room.deref()).length;
        return { rooms, channels: (await node.channels()).map(String).sort(), keys: keys.map(String).sort() };
      });
    const playOnce = async () => {
      const room = await play(t, game, name);
      await room.add();
      await game.run(
        ({ matchMaker, seen }, id) => void seen.push(new WeakRef(matchMaker.getLocalRoomById(id))),
        room.roomId,
      );
      await room.leave();
    };
    // The first room creates keys that all rooms of the process share.
    await playOnce();
    const before = await until("the first room is freed", async () => {
      const now = await remains();
      return now.rooms === 0 && !now.keys.includes("roomcaches") && now;
    });
    for (let round = 0; round < 20; round++) await playOnce();
    let after;
    const isLevel = async () => JSON.stringify((after = await remains())) === JSON.stringify(before);
    await until("the rooms are freed", isLevel, 30_000).catch(() => {});
    assert.deepEqual(after, before);
  });
}
