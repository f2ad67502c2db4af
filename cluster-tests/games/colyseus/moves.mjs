// Tests rooms that move, and rooms that cannot: `node moves.mjs [part of a name]`.
// `moving-load.mjs` measures with many players.
// Invariant: each case has a fleet of its own.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { Room } from "@colyseus/core";
import { attach, movable } from "quorate/colyseus";
import { Balancer } from "../../rig/balancer.mjs";
import { freePort, startServer } from "../../rig/launch.mjs";
import { finish, step, until } from "../../rig/steps.mjs";
import { FORWARDING, Player, play } from "./moving-fleet.mjs";
import { Client, fragile } from "./players.mjs";

const IMPATIENT = { hangTimeoutMs: 2_000 };

/** Ends the process of a player's room, and waits until the room answers from another one. */
async function move(fleet, player, signal) {
  const owner = fleet.byPid((await player.ask("truth", false)).pid);
  assert.equal(await owner.kill(signal), signal === "SIGTERM" ? 0 : signal);
  await until(async () => (await player.ask("truth", false)).pid !== owner.pid);
}

/** Lets further players into a player's room, one after the other. */
async function invite(fleet, { room }, names) {
  const players = [];
  for (const name of names) players.push(await fleet.enter(fleet.address, "joinById", room.roomId, { name }));
  return players;
}

const counted = async (fleet, key) => Object.values(await fleet.sides[0].ask("hash", key)).join();
const listed = (fleet) => fleet.sides[0].ask("query");

for (const signal of ["SIGTERM", "SIGKILL"]) {
  await play(
    `all of a room survives ${signal}, and its hooks run once`,
    4,
    { saveEveryMs: signal === "SIGKILL" ? 300 : 0 },
    async (fleet) => {
      const first = await fleet.enter(fleet.address, "create", "game", { name: "first", tickMs: 40 });
      const { roomId } = first.room;
      const players = [first, ...(await invite(fleet, first, ["spy", "third"]))];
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
    async (fleet) => {
      const first = await fleet.enter(fleet.address, "create", "game", { name: "first" });
      const { roomId } = first.room;
      const players = [first, ...(await invite(fleet, first, ["second", "third"]))];
      await players[2].mature();
      const reservation = await fleet.sides[0].ask("matchMaker", "joinById", roomId, { name: "late" });
      await move(fleet, first, signal);
      assert.deepEqual(
        (await listed(fleet)).map((row) => [row.clients, row.locked]),
        [[4, true]],
      );
      const late = await Player.of(fleet.watch(await new Client(fleet.address).consumeSeatReservation(reservation)));
      assert.deepEqual((await late.agrees()).userData, { name: "late" });
      await late.room.leave();
      await until(async () => (await listed(fleet)).some((row) => row.clients === 3 && !row.locked));
    },
  );
}

await play("a player that has just joined is not lost, and no acknowledged move is", 3, {}, async (fleet) => {
  const player = await fleet.enter(fleet.address, "create", "game", { name: "young" });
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
  async (fleet) => {
    const [owner, forwarder] = fleet.sides;
    const plain = await owner.ask("create", "plain", {});
    const guest = await fleet.enter(forwarder.address, "joinById", plain.roomId);
    assert.equal((await guest.ask()).pid, owner.pid);
    const { roomId } = await owner.ask("create", "game", { tickMs: 40 });
    for (const side of fleet.sides) side.isDown = side !== forwarder;
    const player = await fleet.enter(fleet.address, "joinById", roomId, { name: "far" });
    assert.match((await player.ask("truth", false)).auth.ip, /127\.0\.0\.1$/);
    const gone = { name: "game", roomId: "none", processId: owner.processId, sessionId: "nobody" };
    await assert.rejects(new Client(fleet.address).consumeSeatReservation(gone), /expired/);
    await player.mature();
    fragile(guest.room);
    for (const side of fleet.sides) side.isDown = false;
    forwarder.kill();
    await player.comesBack();
    const truth = await player.agrees();
    assert.deepEqual([truth.pid, truth.drops, await counted(fleet, "left")], [owner.pid, 1, ""]);
  },
);

await play("a player whose socket was passed outlasts the process that accepted it", 3, {}, async (fleet) => {
  const [owner, ...entrances] = fleet.sides;
  const { roomId } = await owner.ask("create", "game", { tickMs: 40 });
  const plain = await owner.ask("create", "plain", {});
  for (const [entrance, signal] of [
    [entrances[0], "SIGTERM"],
    [entrances[1], "SIGKILL"],
  ]) {
    const player = await fleet.enter(entrance.address, "joinById", roomId, { name: "far" });
    const other = await fleet.enter(entrance.address, "joinById", plain.roomId);
    await fleet.grow();
    await entrance.kill(signal);
    const truth = await player.ask("truth", false);
    assert.match(truth.auth.ip, /127\.0\.0\.1$/);
    assert.deepEqual([truth.pid, truth.drops, (await other.ask()).pid], [owner.pid, 0, owner.pid]);
    assert.deepEqual([player.pauses, other.pauses], [[], []]);
  }
});

for (const [how, place] of Object.entries({ passed: {}, forwarded: FORWARDING })) {
  await play(`a ${how} player that has just joined survives its owner's death`, 3, place, async (fleet) => {
    const [owner, entrance] = fleet.sides;
    const { roomId } = await owner.ask("create", "game", {});
    const player = await fleet.enter(entrance.address, "joinById", roomId, { name: "new" });
    owner.kill();
    await player.comesBack();
    assert.notEqual((await player.agrees()).pid, owner.pid);
  });

  await play(`a ${how} player leaves an owner that stays frozen`, 3, { ...place, ...IMPATIENT }, async (fleet) => {
    const [owner, entrance] = fleet.sides;
    const { roomId } = await owner.ask("create", "game", {});
    const player = await fleet.enter(entrance.address, "joinById", roomId, { name: "far" });
    await player.mature();
    owner.kill("SIGSTOP");
    await player.comesBack();
    assert.notEqual((await player.agrees()).pid, owner.pid);
  });
}

await play("a stopping process frees the players that it has passed to a frozen owner", 5, {}, async (fleet) => {
  const [owner, entrance] = fleet.sides;
  const { roomId } = await owner.ask("create", "game", {});
  const player = await fleet.enter(entrance.address, "joinById", roomId, { name: "far" });
  await player.mature();
  owner.kill("SIGSTOP");
  entrance.kill("SIGTERM");
  await until(() => !player.isBack);
});

await play("no socket is passed between processes with different host names", 1, {}, async (fleet) => {
  const [owner] = fleet.sides;
  const entrances = [await fleet.add(), await fleet.add({ host: "other" })];
  await fleet.whole();
  const { roomId } = await owner.ask("create", "game", {});
  const areForwarded = [];
  for (const { address } of entrances)
    areForwarded.push(await (await fleet.enter(address, "joinById", roomId, { name: "far" })).ask("isForwarded"));
  assert.deepEqual(areForwarded, [false, true]);
});

await play("Fly.io's proxy is sent to the room's Machine, and a failed replay is forwarded", 1, {}, async (fleet) => {
  const [entrance] = fleet.sides;
  const machines = new Map();
  const attach = { passSockets: false, flyReplay: true };
  for (const id of ["a", "b"]) machines.set(id, await fleet.grow({ attach }, { env: { FLY_MACHINE_ID: id } }));
  const proxy = await new Balancer(() => [entrance], { isHttp: true, flyMachines: machines }).listen();
  const { roomId } = await machines.get("a").ask("create", "game", {});
  const join = (address) => fleet.enter(address, "joinById", roomId, { name: "far" });
  const direct = await join(proxy);
  assert.equal(await direct.ask("isForwarded"), false);
  assert.equal(await (await join(entrance.address)).ask("isForwarded"), true, "without the proxy");
  machines.delete("a");
  assert.equal(await (await join(proxy)).ask("isForwarded"), true, "to a Machine that gets no traffic");
  await move(fleet, direct, "SIGTERM");
  await direct.agrees();
  assert.equal(await direct.ask("isForwarded"), false, "after a move");
});

await play("HAProxy sends each player straight to its room, which can still move", 1, {}, async (fleet) => {
  const bind = `127.0.0.1:${await freePort()}`;
  const env = { BIND: bind };
  const sides = [];
  for (const name of ["a", "b", "c"]) {
    const attach = { keepPublicAddress: true, passSockets: false };
    sides.push(await fleet.add({ publicAddress: `${bind}/${name}`, attach }));
    env[`GAME_${name.toUpperCase()}`] = new URL(sides.at(-1).address).host;
  }
  await fleet.sides[0].kill("SIGTERM");
  await fleet.whole();
  const file = `${process.cwd()}/deploy/haproxy-direct.cfg`;
  const haproxy = await startServer(["haproxy", "-W", "-db", "-f", file], /Loading success/, { env });
  try {
    const players = [];
    for (const side of sides) {
      const { roomId } = await side.ask("create", "game", {});
      for (const name of ["one", "two"]) players.push(await fleet.enter(`ws://${bind}`, "joinById", roomId, { name }));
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
  async (fleet) => {
    const stays = await fleet.enter(fleet.address, "create", "game", { name: "stays" });
    const goes = await fleet.enter(fleet.address, "joinById", stays.room.roomId, { name: "goes" });
    await goes.mature();
    fragile(goes.room);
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

await play("a game that ends its room hears each leave once, also of players that are away", 3, {}, async (fleet) => {
  const first = await fleet.enter(fleet.address, "create", "game", { name: "first" });
  const players = [first, ...(await invite(fleet, first, ["second", "third", "away"]))];
  await players[3].mature();
  fragile(players[3].room);
  await move(fleet, first, "SIGTERM");
  await until(() => players.slice(0, 3).every((player) => player.isBack));
  first.room.send("ask", [0, "end"]);
  await until(() => counted(fleet, "disposed"));
  assert.deepEqual([await counted(fleet, "left"), await counted(fleet, "disposed")], ["1,1,1,1", "1"]);
});

await play(
  "a frozen owner that wakes changes neither the listing nor the save",
  3,
  { saveEveryMs: 100, ...IMPATIENT },
  async (fleet) => {
    const player = await fleet.enter(fleet.address, "create", "game", { name: "first", tickMs: 40 });
    const owner = fleet.byPid((await player.ask("truth", false)).pid);
    await player.mature();
    owner.kill("SIGSTOP");
    fleet.markDown(owner);
    await player.comesBack();
    const successor = fleet.byPid((await player.ask("truth", false)).pid);
    owner.kill("SIGCONT");
    await until(async () => (await owner.ask("counts")).roomCount === 0);
    await fleet.whole();
    assert.deepEqual(
      (await owner.ask("query")).map((row) => row.processId),
      [successor.processId],
    );
    assert.deepEqual(
      [(await player.agrees()).pid, await counted(fleet, "left"), await counted(fleet, "disposed")],
      [successor.pid, "", ""],
    );
    assert.ok(fleet.checkSaves() > 0);
  },
);

await play("a former owner that wakes does not refuse the token of its successor", 3, IMPATIENT, async (fleet) => {
  const player = await fleet.enter(fleet.address, "create", "game", { name: "first" });
  const owner = fleet.byPid((await player.ask("truth", false)).pid);
  await player.mature();
  owner.kill("SIGSTOP");
  fleet.markDown(owner);
  await player.comesBack();
  // A move keeps the token, and a broken connection changes it.
  fleet.reroute(fleet.sides.filter((side) => side !== owner));
  await player.comesBack(2);
  await player.hears();
  fleet.reroute([owner]);
  // The request waits in the kernel, so it is the first thing that the former owner sees.
  await until(() => fleet.balancer.leadsTo(owner));
  owner.kill("SIGCONT");
  await player.comesBack(3);
  assert.notEqual((await player.agrees()).pid, owner.pid);
});

// A room that holds its output would give up its last save instead.
const UNHELD = { holdOutput: false };
await play("a player that reconnects while saves fail survives the owner's death", 3, UNHELD, async (fleet) => {
  const player = await fleet.enter(fleet.address, "create", "game", { name: "first" });
  await player.mature();
  await player.ask("spoilSaves");
  fleet.reroute(fleet.sides);
  await player.comesBack();
  await move(fleet, player, "SIGKILL");
  await player.agrees();
  assert.match(fleet.output, /is not saved: unsavable/);
});

await play("a room that is locked while it waits for its move stays locked", 2, {}, async (fleet) => {
  const player = await fleet.enter(fleet.address, "create", "game", { name: "young" });
  const owner = fleet.byPid((await player.ask("truth", false)).pid);
  owner.kill("SIGTERM");
  await until(() => owner.ask("isShuttingDown").catch(() => true));
  await player.ask("close", {});
  await owner.ended;
  assert.equal((await player.agrees()).locked, true);
});

await play("a release with another schema takes no room, and the match finishes where it is", 1, {}, async (fleet) => {
  const player = await fleet.enter(fleet.address, "create", "game", { name: "first" });
  const [old] = fleet.sides;
  const next = await fleet.grow({ isNextSchema: true });
  old.kill("SIGTERM");
  await until(() => old.output.includes("finishes here"));
  await player.hears();
  assert.deepEqual([(await player.agrees()).pid, player.pauses], [old.pid, []]);
  await player.room.leave();
  assert.equal(await old.ended, 0);
  assert.deepEqual([await next.ask("counts"), await counted(fleet, "disposed")], [{ roomCount: 0, ccu: 0 }, "1"]);
});

await play("the only process leaves its rooms to the next one that starts", 1, {}, async (fleet) => {
  const player = await fleet.enter(fleet.address, "create", "game", { name: "first" });
  await player.hears();
  // Outside production, the last process does not wait until a new player would reconnect.
  player.room.reconnection.minUptime = 0;
  await fleet.sides[0].kill("SIGTERM");
  await fleet.add();
  await player.comesBack();
  assert.equal((await player.agrees()).state.players[player.room.sessionId].moves, 1);
});

await play("a room that no process can restore is given up", 3, {}, async (fleet) => {
  const [owner, other] = fleet.sides;
  const { roomId } = await owner.ask("create", "game", { poison: true, stays: true });
  owner.kill();
  await until(() => fleet.output.includes(`${roomId} is given up`));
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
  async (fleet) => {
    const player = await fleet.enter(fleet.address, "create", "game", { name: "first" });
    const [side] = fleet.sides;
    const rows = (row) => Object.fromEntries(Array.from({ length: 1_000 }, (_, at) => [`other${at}`, row(at)]));
    await side.ask(
      "node",
      "hset",
      "colyseus:processes",
      rows(() => JSON.stringify({ kinds: [], rooms: 0 })),
    );
    await side.ask(
      "node",
      "hset",
      "roomcount",
      rows((at) => `${at + 2},0`),
    );
    // Only a sample can miss the real processes, which have the fewest rooms.
    await until(async () => /^other\d\d$/.test(await side.ask("matchMaker", "selectProcessIdToCreateRoom")));
    assert.ok((await side.ask("stats")).length >= 1_000);
    await player.mature();
    await move(fleet, player, "SIGKILL");
    await move(fleet, player, "SIGTERM");
    await player.agrees();
  },
);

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
