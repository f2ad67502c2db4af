// Tests rooms that move, and rooms that cannot: `node moves.mjs [part of a name]`.
// `moving-load.mjs` measures with many players.
// Invariant: each case has a fleet of its own.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { Room } from "@colyseus/core";
import { Client } from "@colyseus/sdk";
import { attach, movable } from "quorate/colyseus";
import { startFlyProxy } from "./fly-proxy.mjs";
import { finish, step, until, within } from "../../rig/steps.mjs";
import { FORWARDING, Fleet, Player, complaints } from "./moving-fleet.mjs";
import { freePort, startServer } from "../../rig/launch.mjs";
import { embedded } from "./services.mjs";

const PATIENCE_MS = 60_000;
const IMPATIENT = { hangTimeoutMs: 2_000 };
/** Only the packages of the newest line have it. */
const PM2 = "node_modules/pm2/bin/pm2";

const isWanted = (name) => name.includes(process.argv[2] ?? "");

async function play(name, count, place, check) {
  if (!isWanted(name)) return;
  const players = [];
  let fleet;
  const enter = async (...words) => players[players.push(await Player.enter(...words)) - 1];
  const run = async () => {
    fleet = await Fleet.start(count, place);
    await check(fleet, enter, players);
    assert.deepEqual(complaints.splice(0), []);
  };
  await step(
    name,
    () => within(PATIENCE_MS, run()).catch((error) => Promise.reject(new Error(`${error.stack}\n${fleet?.output()}`))),
    2 * PATIENCE_MS,
  );
  players.forEach((player) => player.quit());
  await fleet?.close();
}

/** Ends the process of a player's room, and waits until the room answers from another one. */
async function move(fleet, player, signal) {
  const owner = fleet.byPid((await player.ask("truth", false)).pid);
  owner.signal(signal);
  const { code } = await owner.ended;
  assert.equal(code, signal === "SIGTERM" ? 0 : null);
  await until(async () => (await player.ask("truth", false)).pid !== owner.pid);
}

const counted = async (fleet, key) => Object.values(await fleet.sides[0].ask("hash", key)).join();
const listed = (fleet) => fleet.sides[0].ask("rooms");

for (const signal of ["SIGTERM", "SIGKILL"]) {
  await play(
    `all of a room survives ${signal}, and its hooks run once`,
    4,
    { saveEveryMs: signal === "SIGKILL" ? 300 : 0 },
    async (fleet, enter, players) => {
      const first = await enter(fleet.address, "create", "game", { name: "first", tickMs: 40 });
      const { roomId } = first.room;
      for (const name of ["spy", "third"]) await enter(fleet.address, "joinById", roomId, { name });
      await first.ask("close", { mode: "duel" });
      const before = await first.agrees();
      await first.ask("save");
      await players[2].mature();
      for (let round = 0; round < 2; round++) {
        await move(fleet, first, signal);
        for (const player of players) await player.ask("truth", false);
        const { tick } = first.room.state;
        await until(() => first.room.state.tick > tick + 5);
        for (const player of players) await player.hears();
        for (const player of players) await player.agrees();
        await fleet.whole();
      }
      const after = await first.agrees();
      for (const key of ["secret", "options", "locked", "metadata", "auth", "userData"])
        assert.deepEqual(after[key], before[key], key);
      assert.equal(first.room.state.first, first.own.spot, "an object in two places is still one");
      const [row, ...others] = await listed(fleet);
      assert.deepEqual(
        [row.roomId, row.clients, row.locked, row.maxClients, row.metadata, others],
        [roomId, 3, true, 4, { mode: "duel" }, []],
      );
      assert.deepEqual(await fleet.byPid(after.pid).ask("counts"), { roomCount: 1, ccu: 3 });
      assert.deepEqual([await counted(fleet, "left"), await counted(fleet, "disposed")], ["", ""]);
      for (const player of players) await player.room.leave();
      await until(() => counted(fleet, "disposed"));
      assert.deepEqual([await counted(fleet, "left"), await counted(fleet, "disposed")], ["1,1,1", "1"]);
      assert.deepEqual([await listed(fleet), await fleet.sides[0].ask("saved", roomId)], [[], null]);
    },
  );

  await play(
    `an unused reservation survives ${signal}, and a full room stays locked until a seat is free`,
    3,
    {},
    async (fleet, enter, players) => {
      const first = await enter(fleet.address, "create", "game", { name: "first" });
      const { roomId } = first.room;
      for (const name of ["second", "third"]) await enter(fleet.address, "joinById", roomId, { name });
      await players[2].mature();
      const reservation = await fleet.sides[0].ask("reserve", roomId, { name: "late" });
      await move(fleet, first, signal);
      assert.deepEqual(
        (await listed(fleet)).map((row) => [row.clients, row.locked]),
        [[4, true]],
      );
      const late = await Player.of(await new Client(fleet.address).consumeSeatReservation(reservation));
      assert.deepEqual((await late.agrees()).userData, { name: "late" });
      await late.room.leave();
      await until(async () => (await listed(fleet)).some((row) => row.clients === 3 && !row.locked));
    },
  );
}

await play("a player that has just joined is not lost, and no acknowledged move is", 3, {}, async (fleet, enter) => {
  const player = await enter(fleet.address, "create", "game", { name: "young" });
  const moving = setInterval(() => player.room.send("move"), 2).unref();
  await move(fleet, player, "SIGTERM");
  clearInterval(moving);
  assert.ok(player.acknowledged > 0 && player.pauses.length > 0);
  assert.equal(player.lost, 0);
  await player.agrees();
});

await play(
  "any process accepts any player, with its address, and its death loses none",
  3,
  FORWARDING,
  async (fleet, enter, players) => {
    const [owner, forwarder] = fleet.sides;
    const plain = await owner.ask("create", "plain", {});
    assert.equal((await (await enter(forwarder.address, "joinById", plain.roomId)).ask()).pid, owner.pid);
    const { roomId } = await owner.ask("create", "game", { tickMs: 40 });
    for (const side of fleet.sides) side.isDown = side !== forwarder;
    const player = await enter(fleet.address, "joinById", roomId, { name: "far" });
    assert.match((await player.ask("truth", false)).auth.ip, /127\.0\.0\.1$/);
    const gone = { name: "game", roomId: "none", processId: owner.processId, sessionId: "nobody" };
    await assert.rejects(new Client(fleet.address).consumeSeatReservation(gone), /expired/);
    await player.mature();
    players[0].quit();
    for (const side of fleet.sides) side.isDown = false;
    forwarder.kill();
    await until(() => player.isBack && player.pauses.length > 0);
    const truth = await player.agrees();
    assert.deepEqual([truth.pid, truth.drops, await counted(fleet, "left")], [owner.pid, 1, ""]);
  },
);

await play("a player whose socket was passed outlasts the process that accepted it", 3, {}, async (fleet, enter) => {
  const [owner, ...entrances] = fleet.sides;
  const { roomId } = await owner.ask("create", "game", { tickMs: 40 });
  const plain = await owner.ask("create", "plain", {});
  for (const [entrance, signal] of [
    [entrances[0], "SIGTERM"],
    [entrances[1], "SIGKILL"],
  ]) {
    const player = await enter(entrance.address, "joinById", roomId, { name: "far" });
    const other = await enter(entrance.address, "joinById", plain.roomId);
    await fleet.add();
    await fleet.whole();
    entrance.signal(signal);
    await entrance.ended;
    const truth = await player.ask("truth", false);
    assert.match(truth.auth.ip, /127\.0\.0\.1$/);
    assert.deepEqual([truth.pid, truth.drops, (await other.ask()).pid], [owner.pid, 0, owner.pid]);
    assert.deepEqual([player.pauses, other.pauses], [[], []]);
  }
});

for (const [how, place] of Object.entries({ passed: {}, forwarded: FORWARDING })) {
  await play(`a ${how} player that has just joined survives its owner's death`, 3, place, async (fleet, enter) => {
    const [owner, entrance] = fleet.sides;
    const { roomId } = await owner.ask("create", "game", {});
    const player = await enter(entrance.address, "joinById", roomId, { name: "new" });
    owner.kill();
    await until(() => player.isBack && player.pauses.length > 0);
    assert.notEqual((await player.agrees()).pid, owner.pid);
  });

  await play(
    `a ${how} player leaves an owner that stays frozen`,
    3,
    { ...place, ...IMPATIENT },
    async (fleet, enter) => {
      const [owner, entrance] = fleet.sides;
      const { roomId } = await owner.ask("create", "game", {});
      const player = await enter(entrance.address, "joinById", roomId, { name: "far" });
      await player.mature();
      owner.signal("SIGSTOP");
      await until(() => player.isBack && player.pauses.length > 0);
      assert.notEqual((await player.agrees()).pid, owner.pid);
    },
  );
}

await play("a stopping process frees the players that it has passed to a frozen owner", 5, {}, async (fleet, enter) => {
  const [owner, entrance] = fleet.sides;
  const { roomId } = await owner.ask("create", "game", {});
  const player = await enter(entrance.address, "joinById", roomId, { name: "far" });
  await player.mature();
  owner.signal("SIGSTOP");
  entrance.signal("SIGTERM");
  await until(() => !player.isBack);
});

await play("no socket is passed between processes with different host names", 1, {}, async (fleet, enter) => {
  const [owner] = fleet.sides;
  const entrances = [await fleet.add(), await fleet.add({ host: "other" })];
  await fleet.whole();
  const { roomId } = await owner.ask("create", "game", {});
  const areForwarded = [];
  for (const { address } of entrances)
    areForwarded.push(await (await enter(address, "joinById", roomId, { name: "far" })).ask("isForwarded"));
  assert.deepEqual(areForwarded, [false, true]);
});

await play(
  "Fly.io's proxy is sent to the room's Machine, and a failed replay is forwarded",
  1,
  {},
  async (fleet, enter) => {
    const [entrance] = fleet.sides;
    const machines = new Map();
    const attach = { passSockets: false, flyReplay: true };
    for (const id of ["a", "b"])
      machines.set(id, await fleet.add({ attach }, { env: { ...process.env, FLY_MACHINE_ID: id } }));
    await fleet.whole();
    const proxy = await startFlyProxy(entrance, machines);
    const { roomId } = await machines.get("a").ask("create", "game", {});
    const join = (address) => enter(address, "joinById", roomId, { name: "far" });
    const direct = await join(proxy);
    assert.equal(await direct.ask("isForwarded"), false);
    assert.equal(await (await join(entrance.address)).ask("isForwarded"), true, "without the proxy");
    machines.delete("a");
    assert.equal(await (await join(proxy)).ask("isForwarded"), true, "to a Machine that gets no traffic");
    await move(fleet, direct, "SIGTERM");
    await direct.agrees();
    assert.equal(await direct.ask("isForwarded"), false, "after a move");
  },
);

await play("HAProxy sends each player straight to its room, which can still move", 1, {}, async (fleet, enter) => {
  const bind = `127.0.0.1:${await freePort()}`;
  const env = { BIND: bind };
  const sides = [];
  for (const name of ["a", "b", "c"]) {
    const attach = { keepPublicAddress: true, passSockets: false };
    sides.push(await fleet.add({ publicAddress: `${bind}/${name}`, attach }));
    env[`GAME_${name.toUpperCase()}`] = new URL(sides.at(-1).address).host;
  }
  fleet.sides[0].signal("SIGTERM");
  await fleet.sides[0].ended;
  await fleet.whole();
  const file = `${process.env.QUORATE_TEST_DEPLOY}/haproxy-direct.cfg`;
  const haproxy = await startServer(["haproxy", "-W", "-db", "-f", file], /Loading success/, { env });
  try {
    const players = [];
    for (const side of sides) {
      const { roomId } = await side.ask("create", "game", {});
      for (const name of ["one", "two"]) players.push(await enter(`ws://${bind}`, "joinById", roomId, { name }));
    }
    for (const player of players) assert.equal(await player.ask("isForwarded"), false);
    await move(fleet, players[0], "SIGTERM");
    await players[1].agrees();
  } finally {
    await haproxy.terminate();
  }
});

await play(
  "a player that does not come back leaves once, and a wrong token gets no seat",
  3,
  { reconnectSeconds: 3 },
  async (fleet, enter) => {
    const stays = await enter(fleet.address, "create", "game", { name: "stays" });
    const goes = await enter(fleet.address, "joinById", stays.room.roomId, { name: "goes" });
    await goes.mature();
    goes.quit();
    await move(fleet, stays, "SIGKILL");
    const thief = new WebSocket(
      `${fleet.address}/p/${goes.room.roomId}?sessionId=${goes.room.sessionId}&reconnectionToken=wrong`,
    );
    assert.equal((await new Promise((resolve) => (thief.onclose = resolve))).code, 4003);
    await until(async () => (await listed(fleet))[0]?.clients === 1);
    assert.deepEqual(
      [Object.keys((await stays.agrees()).state.players), await counted(fleet, "left")],
      [[stays.room.sessionId], "1"],
    );
  },
);

await play(
  "a game that ends its room hears each leave once, also of players that are away",
  3,
  {},
  async (fleet, enter, players) => {
    const first = await enter(fleet.address, "create", "game", { name: "first" });
    for (const name of ["second", "third", "away"]) await enter(fleet.address, "joinById", first.room.roomId, { name });
    await players[3].mature();
    players[3].quit();
    await move(fleet, first, "SIGTERM");
    await until(() => players.slice(0, 3).every((player) => player.isBack));
    first.room.send("ask", [0, "end"]);
    await until(() => counted(fleet, "disposed"));
    assert.deepEqual([await counted(fleet, "left"), await counted(fleet, "disposed")], ["1,1,1,1", "1"]);
  },
);

await play(
  "a frozen owner that wakes changes neither the listing nor the save",
  3,
  { saveEveryMs: 100, ...IMPATIENT },
  async (fleet, enter) => {
    const player = await enter(fleet.address, "create", "game", { name: "first", tickMs: 40 });
    const owner = fleet.byPid((await player.ask("truth", false)).pid);
    await player.mature();
    owner.signal("SIGSTOP");
    fleet.markDown(owner);
    await until(() => player.isBack && player.pauses.length > 0);
    const successor = fleet.byPid((await player.ask("truth", false)).pid);
    owner.signal("SIGCONT");
    await until(async () => (await owner.ask("counts")).roomCount === 0);
    await fleet.whole();
    assert.deepEqual(
      (await owner.ask("rooms")).map((row) => row.processId),
      [successor.processId],
    );
    assert.deepEqual(
      [(await player.agrees()).pid, await counted(fleet, "left"), await counted(fleet, "disposed")],
      [successor.pid, "", ""],
    );
    assert.ok(fleet.checkSaves() > 0);
  },
);

await play(
  "a former owner that wakes does not refuse the token of its successor",
  3,
  IMPATIENT,
  async (fleet, enter) => {
    const player = await enter(fleet.address, "create", "game", { name: "first" });
    const owner = fleet.byPid((await player.ask("truth", false)).pid);
    await player.mature();
    owner.signal("SIGSTOP");
    fleet.markDown(owner);
    await until(() => player.isBack && player.pauses.length > 0);
    // A move keeps the token, and a broken connection changes it.
    fleet.reroute(fleet.sides.filter((side) => side !== owner));
    await until(() => player.isBack && player.pauses.length > 1);
    await player.hears();
    fleet.reroute([owner]);
    // The request waits in the kernel, so it is the first thing that the former owner sees.
    await until(() => owner.sockets.size > 0);
    owner.signal("SIGCONT");
    await until(() => player.isBack && player.pauses.length > 2);
    assert.notEqual((await player.agrees()).pid, owner.pid);
  },
);

await play("a player that reconnects while saves fail survives the owner's death", 3, {}, async (fleet, enter) => {
  const player = await enter(fleet.address, "create", "game", { name: "first" });
  await player.ask("spoilSaves");
  await player.mature();
  fleet.reroute(fleet.sides);
  await until(() => player.isBack && player.pauses.length > 0);
  await move(fleet, player, "SIGKILL");
  await player.agrees();
  assert.match(fleet.output(), /is not saved: unsavable/);
});

await play("a room that is locked while it waits for its move stays locked", 2, {}, async (fleet, enter) => {
  const player = await enter(fleet.address, "create", "game", { name: "young" });
  const owner = fleet.byPid((await player.ask("truth", false)).pid);
  owner.signal("SIGTERM");
  await until(() => owner.ask("isShuttingDown").catch(() => true));
  await player.ask("close", {});
  await owner.ended;
  assert.equal((await player.agrees()).locked, true);
});

await play(
  "a release with another schema takes no room, and the match finishes where it is",
  1,
  {},
  async (fleet, enter) => {
    const player = await enter(fleet.address, "create", "game", { name: "first" });
    const [old] = fleet.sides;
    const next = await fleet.add({ isNextSchema: true });
    await fleet.whole();
    old.signal("SIGTERM");
    await until(() => old.output().includes("finishes here"));
    await player.hears();
    assert.deepEqual([(await player.agrees()).pid, player.pauses], [old.pid, []]);
    await player.room.leave();
    assert.equal((await old.ended).code, 0);
    assert.deepEqual([await next.ask("counts"), await counted(fleet, "disposed")], [{ roomCount: 0, ccu: 0 }, "1"]);
  },
);

await play("the only process leaves its rooms to the next one that starts", 1, {}, async (fleet, enter) => {
  const player = await enter(fleet.address, "create", "game", { name: "first" });
  await player.hears();
  // Outside production, the last process does not wait until a new player would reconnect.
  player.room.reconnection.minUptime = 0;
  fleet.sides[0].signal("SIGTERM");
  await fleet.sides[0].ended;
  await fleet.add();
  await until(() => player.isBack && player.pauses.length > 0);
  assert.equal((await player.agrees()).state.players[player.room.sessionId].moves, 1);
});

await play("a room that no process can restore is given up", 3, {}, async (fleet) => {
  const [owner, other] = fleet.sides;
  const { roomId } = await owner.ask("create", "game", { poison: true, stays: true });
  owner.kill();
  await until(() => fleet.output().includes(`${roomId} is given up`));
  await until(async () => (await other.ask("saved", roomId)) === null);
  assert.deepEqual([await listed(fleet), await counted(fleet, "disposed")], [[], ""]);
});

await play("an unchanged room is not saved again, even if its timers run", 1, { saveEveryMs: 50 }, async (fleet) => {
  const [side] = fleet.sides;
  const create = async (name, options) => (await side.ask("create", name, options)).roomId;
  const quiet = await create("quiet", { timeoutMs: 600_000 });
  const busy = await create("game", { stays: true, tickMs: 20 });
  const savesLater = async () => {
    const before = await side.ask("saves", busy);
    await until(async () => (await side.ask("saves", busy)) > before + 5);
    return side.ask("saves", quiet);
  };
  const first = await savesLater();
  assert.equal(await savesLater(), first);
  await side.ask("change", quiet);
  assert.equal(await savesLater(), first + 1);
  await side.ask("save", quiet);
  assert.equal(await savesLater(), first + 2);
});

await play(
  "among 1,000 listed processes, rooms are placed and find the few that can take them",
  3,
  {},
  async (fleet, enter) => {
    const player = await enter(fleet.address, "create", "game", { name: "first" });
    const [side] = fleet.sides;
    const rows = (row) => Object.fromEntries(Array.from({ length: 1_000 }, (_, at) => [`other${at}`, row(at)]));
    await side.ask(
      "hset",
      "colyseus:processes",
      rows(() => JSON.stringify({ kinds: [], rooms: 0 })),
    );
    await side.ask(
      "hset",
      "roomcount",
      rows((at) => `${at + 2},0`),
    );
    // Only a sample can miss the real processes, which have the fewest rooms.
    await until(async () => /^other\d\d$/.test(await side.ask("choose")));
    assert.ok((await side.ask("stats")).length >= 1_000);
    await player.mature();
    await move(fleet, player, "SIGKILL");
    await move(fleet, player, "SIGTERM");
    await player.agrees();
  },
);

if (existsSync(PM2) && isWanted("pm2 reload")) {
  const [home, port] = [mkdtempSync(join(tmpdir(), "quorate-pm2-")), await freePort()];
  const args = [JSON.stringify({ ...embedded().place(), ip: "127.0.0.1", port })];
  const pm2 = (...words) =>
    promisify(execFile)(process.execPath, [PM2, ...words], { env: { ...process.env, PM2_HOME: home } });
  writeFileSync(
    join(home, "game.json"),
    JSON.stringify({
      apps: [
        { name: "game", script: "rooms/arena.mjs", args, exec_mode: "cluster", instances: 2, kill_timeout: 15_000 },
      ],
    }),
  );
  const players = [];
  await step(
    "pm2 reload of processes that share one port loses no player and no move",
    async () => {
      await pm2("start", join(home, "game.json"));
      await until(() => fetch(`http://127.0.0.1:${port}/`).catch(() => false));
      while (players.length < 8)
        players.push(
          await Player.enter(`ws://127.0.0.1:${port}`, "joinOrCreate", "game", { name: "any", tickMs: 100 }),
        );
      const moving = setInterval(() => players.forEach((player) => player.room.send("move")), 100).unref();
      await pm2("reload", "game");
      clearInterval(moving);
      // The last moves of all players must have arrived before one of them compares.
      await Promise.all(players.map((player) => player.ask("ping")));
      for (const player of players) await player.agrees();
      assert.deepEqual(
        players.map((player) => [player.pauses.length > 0, player.lost]),
        players.map(() => [true, 0]),
      );
    },
    2 * PATIENCE_MS,
  );
  players.forEach((player) => player.quit());
  await pm2("kill");
  rmSync(home, { recursive: true });
}

await step("mistakes and unknown versions are refused at the start", async () => {
  const Game = class extends Room {};
  assert.throws(() => movable(Game, { saveEvery: 1 }), /no option 'saveEvery'/);
  assert.throws(() => movable(Game, { saveEveryMs: 1 }), /at least 20/);
  assert.throws(() => movable(Game, { state: {} }), /extends Schema/);
  assert.throws(() => movable(movable(Game)), /not movable already/);
  assert.throws(() => movable(Game, { leaveOut: "db" }), /array of names/);
  assert.throws(() => movable(Game, { holdSeats: 0 }), /true or false/);
  assert.throws(() => attach({}, { drainSeconds: "9" }), /at least 1/);
  assert.throws(() => attach({}), /needs a Server/);
  const require = createRequire(import.meta.url);
  assert.deepEqual(Object.keys(require("quorate/colyseus")), [
    "attach",
    "defineServer",
    "movable",
    "save",
    "after",
    "every",
    "testMove",
    "wasSetBack",
  ]);
  const [core, schema] = [require("@colyseus/core"), require("@colyseus/schema")];
  const { make } = require("../../../node_modules/quorate/lib/colyseus/index.cjs");
  assert.throws(() => make(core, schema, "0.19.0").movable(Game), /0\.19\.0: it knows 0\.17 and 0\.18/);
  const version = require("@colyseus/core/package.json").version;
  assert.throws(() => make({ ...core, matchMaker: {} }, schema, version).movable(Game), /lacks handleCreateRoom/);
});
finish();
