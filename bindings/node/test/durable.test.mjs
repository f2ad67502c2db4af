// What a game has waited for survives the loss of its only container, and an outage of the store does not end the game.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { renameSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";
import { freeUdpPort } from "../../../cluster-tests/rig/launch.mjs";
import { Bucket } from "../../../cluster-tests/rig/bucket.mjs";
import { IS_LIGHT, Member, NO_TEST, place, until } from "./cluster.mjs";

const program = fileURLToPath(new URL("colyseus/treasury.mjs", import.meta.url));
const OPTIONS = { skip: IS_LIGHT, timeout: 240_000 };
const WAIT_MS = 90_000;
const WAYS = ["room", "claim", "key"];

/** Starts a container with an empty disk, and one process for each value of `QUORATE_COPY` in `copies`. `store` is a folder or a bucket. */
async function container(t, store, copies) {
  const address = store.env?.QUORATE_STORE ?? pathToFileURL(store);
  const url = `quorate://${"5d".repeat(32)}@127.0.0.1:${await freeUdpPort()}/durable?store=${address}`;
  const NODE_OPTIONS = `${process.env.NODE_OPTIONS ?? ""} --preserve-symlinks`;
  const env = { ...NO_TEST, NODE_OPTIONS, QUORATE_URL: url, TMPDIR: place(), QUORATE_RENDEZVOUS: place() };
  const members = [];
  t.after(() => Promise.all(members.map((member) => member.kill())));
  for (const copy of copies) {
    members.push(new Member({}, { ...env, ...store.env, QUORATE_COPY: copy }, { program }));
    assert.equal(await members.at(-1).call("needsUpload"), true);
  }
  return members;
}

const SCENES = [
  ["the only process", "room", ["always"]],
  ["a follower", "claim", ["always", "always"]],
  ["a light node", "key", ["always", "never"]],
];
for (const [who, way, copies] of process.env.QUICK_TESTS === "1" ? SCENES.slice(0, 1) : SCENES)
  test(`a ${way} that ${who} has waited for survives the container`, OPTIONS, async (t) => {
    const store = place();
    const members = await container(t, store, copies);
    const id = await members.at(-1).call("open");
    for (let gold = 1; gold <= 3; gold++) await members.at(-1).call(way, gold);
    await Promise.all(members.map((member) => member.kill()));

    const [successor] = await container(t, store, ["always"]);
    await until(`the ${way} has all gold`, async () => (await successor.call("read", id))[way] === 3, WAIT_MS);
  });

if (process.env.QUICK_TESTS !== "1")
  test("a save waits for a slow upload, while later ones keep the store behind", OPTIONS, async (t) => {
    const bucket = await Bucket.start("127.0.0.1", 0);
    const [member] = await container(t, bucket, ["always"]);
    const id = await member.call("open");
    await member.call("room", 0);
    bucket.transferMs = ({ length }) => (length > 50_000 ? 6_000 : 0);
    const saveMuch = () => member.call("room", randomBytes(100_000).toString("base64"));
    const timer = setInterval(() => saveMuch().catch(() => {}), 1_000);
    await saveMuch().finally(() => clearInterval(timer));
    await member.kill();

    bucket.transferMs = () => 0;
    const [successor] = await container(t, bucket, ["always"]);
    await until("the room has the gold", async () => (await successor.call("read", id)).room, WAIT_MS);
  });

test("while the store is down, a save waits, writes fail, and matchmaking goes on", OPTIONS, async (t) => {
  const store = place();
  const away = join(place(), "away");
  const [member] = await container(t, store, ["always"]);
  await member.call("open");
  renameSync(store, away);
  let isSaved = false;
  const saving = member.call("room", 1).then(() => (isSaved = true));
  // A write that waits for the store holds up neither a later read nor matchmaking.
  let isWritten = false;
  const written = assert.rejects(member.call("key", 1), { code: "UNKNOWN" }).then(() => (isWritten = true));
  await member.call("matchmake");
  assert.equal(isWritten, false);
  await assert.rejects(member.call("room", 2, { strict: true }), { code: "NOTSTORED" });
  await written;
  for (const way of ["claim", "key"]) await assert.rejects(member.call(way, 2), { code: "MISCONF" });
  await assert.rejects(member.call("durable"), { code: "NOTSTORED" });
  await member.call("matchmake");
  await member.call("saveWithoutCatch");
  await until(
    "the failure is reported",
    async () => (await member.call("warnings")).includes("QUORATE_SAVE_FAILED"),
    WAIT_MS,
  );
  assert.equal(isSaved, false);

  renameSync(away, store);
  await saving;
  const succeeds = (way) =>
    member.call(way, 3, { strict: true }).then(
      () => true,
      () => false,
    );
  for (const way of WAYS) await until(`the ${way} is stored`, () => succeeds(way), WAIT_MS);
});
