// The start of a Colyseus server: it disturbs no running process, and does its slow work once.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { existsSync, readdirSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";
import { freeUdpPort } from "../../../cluster-tests/rig/launch.mjs";
import { IS_LIGHT, LONG, Member, place, until } from "./cluster.mjs";
import { COLYSEUS, play } from "./colyseus/games.mjs";

const program = fileURLToPath(new URL("colyseus/starting.mjs", import.meta.url));
const PATIENCE_MS = 60_000;
const RULE_COUNT = 400;
const RULES = join(place(), "rules.cjs");
const rule = (_, at) => `function rule${at}(room) { room.gold += ${at + 1}; return room.gold > 1000000; }`;
writeFileSync(RULES, `module.exports = [${Array.from({ length: RULE_COUNT }, rule)}];`);

const IN_FLEET = { skip: COLYSEUS.skip || (IS_LIGHT && "light nodes have no vote") };
/** The gate has time for only the first kind of each test. */
const kinds = (all) => (LONG.skip ? all.slice(0, 1) : all);

function define(t, options, env = {}) {
  const own = { NODE_OPTIONS: "--preserve-symlinks", QUORATE_LOG: "off", TMPDIR: place(), RULES, ...env };
  const game = new Member({ isolateTests: false, ...options }, own, { program, keepsErrors: true });
  t.after(() => game.kill());
  return game;
}

async function listen(game) {
  Object.assign(game, await game.call("listen"));
  game.url = `http://127.0.0.1:${game.port}`;
  await until("the server is ready", async () => (await fetch(`${game.url}/__ready`)).status !== 503, PATIENCE_MS);
  return game;
}

async function freeUrl(query = "") {
  const port = await freeUdpPort();
  return `quorate://${randomBytes(32).toString("hex")}@127.0.0.1:${port}/starts${query}`;
}

const statusOf = (game) => game.run(({ node }) => node.status());
const sessionsOf = async (game) => (await statusOf(game)).members.filter(({ session }) => session).length;

test("the code is analyzed once for all names, before `listen` resolves", COLYSEUS, async (t) => {
  const game = await listen(define(t, { alone: true }));
  assert.ok(game.parsed > RULE_COUNT);
  assert.equal(await game.run(({ counts }) => counts.indexes), 1);
  for (const name of ["zone0", "zone29"]) assert.equal((await (await play(t, game, name)).add()).gold, 1);
  assert.ok((await game.run(({ counts }) => counts.parsed)) - game.parsed < RULE_COUNT / 10);
});

test("a module variable that is set right after `listen` is still watched", COLYSEUS, async (t) => {
  const game = await listen(define(t, { alone: true }, { SETS_LATE: "1" }));
  const room = await play(t, game, "zone7");
  assert.equal((await room.add()).rank, 1);
  const move = ({ matchMaker, require }, id) =>
    require("quorate/colyseus")
      .testMove(matchMaker.getLocalRoomById(id))
      .catch(({ message }) => message);
  assert.match(await game.run(move, room.roomId), /scores\[…\] has changed/);
});

test("a restart uses the results in its folder, unless they are damaged", COLYSEUS, async (t) => {
  const TMPDIR = place();
  const parsedInStart = async () => (await listen(define(t, { alone: true }, { TMPDIR }))).parsed;
  const files = () => {
    const folders = readdirSync(TMPDIR).filter((name) => name.startsWith("quorate-analysis"));
    const paths = folders.flatMap((name) => readdirSync(join(TMPDIR, name)).map((file) => join(TMPDIR, name, file)));
    return paths.filter((path) => /[0-9a-f]{16}$/.test(path));
  };
  assert.ok((await parsedInStart()) > RULE_COUNT);
  const file = await until("the results are kept", () => files()[0], PATIENCE_MS);
  assert.equal(await parsedInStart(), 0);
  writeFileSync(file, "damaged");
  assert.ok((await parsedInStart()) > RULE_COUNT);
  await until("the results are replaced", () => statSync(file).size > 1_000, PATIENCE_MS);
});

for (const KIND of kinds(["defineServer", "classes"])) {
  test(`a process of ${KIND} gets its vote only when it listens, also after a call`, IN_FLEET, async (t) => {
    const [options, env] = [{ url: await freeUrl() }, { KIND, TMPDIR: place() }];
    const running = await listen(define(t, options, env));
    const [silent, calling] = [define(t, options, env), define(t, options, env)];
    await calling.run(({ presence }) => presence.get("key"));
    const hasJoined = async () => (await sessionsOf(running)) === 3;
    await until("both have joined", hasJoined, PATIENCE_MS);
    const voters = async () => (await statusOf(running)).voters;
    const last = await listen(define(t, options, env));
    const ids = await Promise.all([running, last].map(async (game) => (await statusOf(game)).node.id));
    await until("the last process votes", async () => (await voters()).includes(ids[1]), PATIENCE_MS);
    assert.deepEqual((await voters()).sort(), ids.sort());
    await listen(silent);
    await until("a third one votes", async () => (await voters()).length === 3, PATIENCE_MS);
  });
}

for (const KIND of kinds(["loader", "bootless"])) {
  test(`a process of ${KIND} gets its vote with its first call, or once its port is open`, IN_FLEET, async (t) => {
    const [options, env] = [{ url: await freeUrl() }, { KIND }];
    const running = await listen(define(t, options, env));
    const silent = define(t, options, env);
    await until("it has joined", async () => (await sessionsOf(running)) === 2, PATIENCE_MS);
    const voters = async () => (await statusOf(running)).voters;
    const last = await listen(define(t, options, env));
    const ids = await Promise.all([running, last].map(async (game) => (await statusOf(game)).node.id));
    await until("the last process votes", async () => (await voters()).includes(ids[1]), PATIENCE_MS);
    assert.deepEqual((await voters()).sort(), ids.sort());
    await silent.run(({ require }) => void require("node:http").createServer().listen(0, "127.0.0.1"));
    await until("a third one votes", async () => (await voters()).length === 3, PATIENCE_MS);
  });
}

for (const KIND of kinds(["defineServer", "classes", "loader", "bootless"])) {
  test(`a process of ${KIND} that never listens ends by itself, or quietly at a signal`, IN_FLEET, async (t) => {
    for (const end of [({ child }) => child.disconnect(), (game) => game.kill("SIGTERM")]) {
      const game = define(t, { url: await freeUrl() }, { KIND, STAYS: "1" });
      await game.run(() => {});
      end(game);
      await until("it has ended", () => game.child.exitCode !== null, PATIENCE_MS);
      assert.deepEqual([game.child.exitCode, game.stderr], [0, ""]);
    }
  });
}

test("a process that is still starting keeps the state when the last other one leaves", IN_FLEET, async (t) => {
  const options = { url: await freeUrl() };
  const old = await listen(define(t, options));
  await old.run(({ presence }) => presence.set("key", "kept"));
  const next = define(t, options);
  await until("it has joined", async () => (await sessionsOf(old)) === 2, PATIENCE_MS);
  await old.kill("SIGTERM");
  assert.equal(await (await listen(next)).run(({ presence }) => presence.get("key")), "kept");
});

const PROOF = /the holder of the store's lease has ended/;

test("a container without its files finds the lease free, and the analysis in the store", IN_FLEET, async (t) => {
  if (process.platform !== "linux") return t.skip("needs the locks of Linux");
  const store = place();
  const options = { url: await freeUrl(`?store=${pathToFileURL(store)}`) };
  const first = await listen(define(t, options));
  await first.run(({ presence, node }) => presence.set("key", "kept").then(() => node.durable()));
  await until("the results are stored", () => existsSync(join(store, "head.analysis")), PATIENCE_MS);
  await first.kill();
  const second = await listen(define(t, options, { QUORATE_LOG: "info" }));
  assert.match(second.stderr, PROOF);
  assert.equal(second.parsed, 0);
  assert.equal(await second.run(({ presence }) => presence.get("key")), "kept");
  assert.match((await statusOf(second)).problems.join(), /may be lost/);

  second.kill("SIGSTOP");
  const third = define(t, options, { QUORATE_LOG: "info" });
  const listening = listen(third);
  await until(
    "it waits for a holder that is only paused",
    () => /waiting for the store/.test(third.stderr),
    PATIENCE_MS,
  );
  await second.kill();
  assert.equal(await (await listening).run(({ presence }) => presence.get("key")), "kept");
  assert.doesNotMatch(third.stderr, PROOF);
});
