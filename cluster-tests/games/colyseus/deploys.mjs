// Deploys that change the game, and rooms that cannot move: `node deploys.mjs [part of a name]`.
// Invariant: each case has a fleet of its own.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import { finish, until } from "../../rig/steps.mjs";
import { FORWARDING, end, isListed, play as playOn } from "./moving-fleet.mjs";
import { Client, mature } from "./players.mjs";

const play = (name, count, place, check) => playOn(name, count, { file: "rooms/cards.mjs", ...place }, check);

function watch(fleet, room) {
  room.answers = [];
  room.onMessage("turned", (answer) => room.answers.push(answer));
  return fleet.watch(room);
}

const join = async (fleet, roomId, address = fleet.address) => watch(fleet, await new Client(address).joinById(roomId));
const enter = async (fleet, side, name) => join(fleet, (await side.ask("create", name)).roomId);

function turn(room) {
  room.send("turn");
  return until(() => room.answers.pop());
}

await play(
  "a match survives a release that inserts fields and types, for old and new players",
  1,
  {},
  async (fleet, first) => {
    const old = await enter(fleet, first, "cards");
    await turn(old);
    const players = [old];
    const plain = (state, hidden) =>
      JSON.parse(JSON.stringify(state, (key, value) => (hidden.includes(key) ? undefined : value)));
    for (let card = 2; card < 8;) {
      const [owner] = fleet.sides;
      const { pid } = await fleet.grow({ isNext: true });
      await end(owner);
      if (players.length === 1) players.push(await join(fleet, old.roomId));
      for (let round = 0; round < 3; round++) {
        const answer = await turn(old);
        assert.deepEqual([answer.pid, answer.card], [pid, card++]);
        await until(() =>
          isDeepStrictEqual(plain(old.state, []), plain(answer.state, ["shop", "weight", "pet", "spell"])),
        );
        await until(() => isDeepStrictEqual(plain(players[1].state, []), answer.state));
      }
    }
  },
);

await play("a game's own signal handler waits for the moves, and then exits", 1, {}, async (fleet, old) => {
  const player = await enter(fleet, old, "cards");
  const codes = [];
  player.onDrop((code) => codes.push(code));
  const [next] = await Promise.all([fleet.grow({}), mature(player), old.ask("handleSignal")]);
  old.kill("SIGTERM");
  assert.equal(await old.ended, 7);
  assert.deepEqual([(await turn(player)).pid, codes], [next.pid, [4010]]);
});

await play("the only process of a deploy creates its rooms itself", 1, {}, async (fleet, old) => {
  const create = async (side) => (await side.ask("matchMaker", "createRoom", "cards", {})).processId;
  await create(old);
  const next = await fleet.grow({ isNext: true });
  const again = await fleet.add({}, { env: { QUORATE_DEPLOYMENT: "second" } });
  await fleet.whole();
  for (const side of [old, next, again])
    for (let count = 0; count < 3; count++) assert.equal(await create(side), side.processId);
  await end(next);
  const twin = await fleet.grow({});
  await until(async () => (await create(old)) === twin.processId);
});

await play(
  "rooms that cannot move play on undisturbed, and end with their hooks",
  1,
  { attach: { drainSeconds: 7 } },
  async (fleet, old) => {
    const players = [await enter(fleet, old, "stuck"), await enter(fleet, old, "cards")];
    const [next] = await Promise.all([fleet.grow({ refuses: true }), mature(players[1])]);
    const ended = end(old);
    await until(() => /Cards\) cannot move: no database/.test(old.output));
    for (const player of players) assert.equal((await turn(player)).pid, old.pid);
    await ended;
    await until(() => players.every(({ left }) => left));
    assert.deepEqual(
      players.map(({ left, drops }) => [left, drops]),
      [
        [4001, 0],
        [4001, 0],
      ],
    );
    assert.deepEqual(await next.ask("hash", "hooks"), {
      "leave stuck": "1",
      "dispose stuck": "1",
      "leave cards": "1",
      "dispose cards": "1",
    });
    assert.deepEqual([await next.ask("query"), old.output.match(/this\.engine is a WeakMap/g).length], [[], 1]);
  },
);

await play(
  "a room goes on when its successor dies during the hand-over",
  3,
  { attach: { drainSeconds: 60 }, isStandalone: true },
  async (fleet) => {
    const owner = await fleet.grow({ isStandalone: false });
    const [player, victim] = [await enter(fleet, owner, "cards"), await fleet.grow({ isStandalone: false })];
    await fleet.grow({ isStandalone: false, isBreaking: true });
    await victim.ask("dieAt", "claim");
    const ended = end(owner);
    await victim.ended;
    assert.deepEqual([(await turn(player)).pid, player.drops], [owner.pid, 0]);
    const { pid } = await fleet.add({ isStandalone: false });
    await ended;
    const answer = await turn(player);
    assert.deepEqual([answer.pid, answer.card], [pid, 2]);
  },
);

const LONG_DRAIN = { attach: { drainSeconds: 60 } };
const isUnlisted = async (observer, side) => !(await isListed(observer, side));

/** Plays through several attempts to move the room, and checks that it has stayed. */
async function playsIn(side, player) {
  for (let round = 0; round < 100; round++) {
    player.send("turn");
    await until(() => player.answers.length > 0 || player.drops > 0);
    assert.deepEqual([player.answers.pop()?.pid, player.drops], [side.pid, 0]);
  }
}

await play("a room goes on while its only successor hangs, and then moves", 1, LONG_DRAIN, async (fleet, old) => {
  const player = await enter(fleet, old, "cards");
  const [next] = await Promise.all([fleet.grow({ hangTimeoutMs: 2_000 }), mature(player)]);
  const alarm = `${fleet.folder}/alarm`;
  next.ask("hangUntil", alarm).catch(() => {});
  await until(() => isUnlisted(old, next));
  old.kill("SIGTERM");
  await playsIn(old, player);
  writeFileSync(alarm, "");
  assert.equal(await old.ended, 0);
  assert.equal((await turn(player)).pid, next.pid);
});

await play(
  "a room is saved before the deadline if its only successor still hangs",
  1,
  { attach: { drainSeconds: 6 } },
  async (fleet, old) => {
    const player = await enter(fleet, old, "cards");
    const [next] = await Promise.all([fleet.grow({ hangTimeoutMs: 2_000 }), mature(player), turn(player)]);
    const alarm = `${fleet.folder}/alarm`;
    next.ask("hangUntil", alarm).catch(() => {});
    await until(() => isUnlisted(old, next));
    await end(old);
    writeFileSync(alarm, "");
    const answer = await turn(player);
    assert.deepEqual([answer.pid, answer.card], [next.pid, 2]);
  },
);

await play("a room goes on when the only successor refuses it and dies", 1, LONG_DRAIN, async (fleet, old) => {
  const player = await enter(fleet, old, "cards");
  const [bad] = await Promise.all([fleet.grow({ refuses: true }), mature(player)]);
  old.kill("SIGTERM");
  await until(() => old.output.includes("cannot move: no database"));
  bad.kill();
  await until(() => isUnlisted(old, bad));
  await playsIn(old, player);
  const good = await fleet.add();
  assert.equal(await old.ended, 0);
  assert.equal((await turn(player)).pid, good.pid);
});

await play("the only successor does not hang when many slow rooms arrive", 1, LONG_DRAIN, async (fleet, old) => {
  const players = await Promise.all(Array.from({ length: 24 }, () => enter(fleet, old, "cards")));
  const [next] = await Promise.all([fleet.grow({ createMs: 200, hangTimeoutMs: 2_000 }), ...players.map(mature)]);
  await end(old);
  assert.doesNotMatch(next.output, /the program hangs/);
  for (const player of players) assert.deepEqual([(await turn(player)).pid, player.returns], [next.pid, 1]);
});

await play("a message that a player sends while it reconnects is delivered", 1, {}, async (fleet, old) => {
  const player = await enter(fleet, old, "slow");
  const { pid } = await fleet.grow();
  const ended = end(old);
  await until(() => player.drops > 0 && player.connection.isOpen);
  const answer = await turn(player);
  assert.deepEqual([answer.pid, answer.card], [pid, 1]);
  await ended;
});

await play("the last message of a player who hears late of a move is delivered", 1, {}, async (fleet, old) => {
  const player = await enter(fleet, old, "cards");
  const { pid } = await fleet.grow();
  await old.ask("delayAtClose", player.roomId, 900);
  const ended = end(old);
  await until(() => old.output.includes("closing late"));
  const answer = await turn(player);
  assert.deepEqual([answer.pid, answer.card], [pid, 1]);
  await ended;
});

await play("with a longer queue, a client that sends at 60 Hz loses no input", 1, {}, async (fleet, old) => {
  const stock = await enter(fleet, old, "racing");
  const patient = await enter(fleet, old, "racing");
  patient.reconnection.maxEnqueuedMessages = 600;
  // They come back when the room plays again, with more messages than it allows in a second.
  for (const player of [stock, patient]) player.reconnection.minDelay = 2_500;
  await Promise.all([fleet.grow(), mature(patient)]);
  const sent = [];
  const timer = setInterval(() => {
    const number = sent.push(sent.length + 1);
    for (const player of [stock, patient]) player.send("steer", number);
  }, 1000 / 60);
  try {
    await end(old);
    await until(() => [stock, patient].every(({ returns, left }) => returns || left));
  } finally {
    clearInterval(timer);
  }
  const received = async (player) => {
    player.send("turn");
    await until(() => player.answers.length > 0 || player.left);
    assert.equal(player.left, undefined);
    return player.answers.pop().inputs.sort((a, b) => a - b);
  };
  assert.deepEqual(await received(patient), sent);
  assert.ok((await received(stock)).length < sent.length, "the default queue is too short");
});

/** Has a client reconnect with `skipHandshake=1`, as the SDKs for Unity, Haxe and C do. */
function imitateOtherSdks({ connection }) {
  const { reconnect } = connection;
  connection.reconnect = (query) => reconnect.call(connection, { ...query, skipHandshake: 1 });
}

for (const name of ["plain", "unheld"])
  await play(
    `a player of another SDK stays in a ${name} room when two forwarders end in a row`,
    3,
    FORWARDING,
    async (fleet, owner, first, second) => {
      const { roomId } = await owner.ask("create", name);
      fleet.reroute([first]);
      const player = await join(fleet, roomId);
      imitateOtherSdks(player);
      second.isDown = false;
      first.kill("SIGTERM");
      await until(() => player.returns > 0);
      await turn(player);
      owner.isDown = false;
      second.kill();
      await until(() => player.returns > 1 || player.left);
      assert.equal(player.left, undefined);
      assert.equal((await turn(player)).card, 2);
    },
  );

for (const name of ["waiting", "cards"])
  await play(
    `a page that was reloaded stays in a ${name} room when its forwarder ends`,
    2,
    FORWARDING,
    async (fleet, owner, forwarder) => {
      const before = await join(fleet, (await owner.ask("create", name)).roomId, owner.address);
      await turn(before);
      before.reconnection.enabled = false;
      before.connection.close(4010);
      fleet.reroute([forwarder]);
      // With the class of the state, a new client says `skipHandshake=1` too. It does not reconnect for 5 s.
      const reload = () => new Client(fleet.address).reconnect(before.reconnectionToken, before.state.constructor);
      const player = watch(fleet, await until(() => reload().catch(() => undefined)));
      assert.match(player.connection.url, /skipHandshake=1/);
      await turn(player);
      owner.isDown = false;
      await end(forwarder);
      await until(() => player.returns > 0 || player.left);
      assert.equal(player.left, undefined);
      assert.equal((await turn(player)).card, 3);
    },
  );

await play("after a crash, a room goes on whole or is given up with a warning", 3, {}, async (fleet, owner, other) => {
  const [stuck, cards] = [await enter(fleet, owner, "stuck"), await enter(fleet, owner, "cards")];
  await turn(cards);
  await join(fleet, cards.roomId);
  const away = await enter(fleet, owner, "patient");
  await turn(away);
  await away.leave(false);
  await mature(away);
  owner.kill();
  await until(() => stuck.left && cards.returns);
  assert.match(fleet.output, new RegExp(`${stuck.roomId} is given up: .*this.engine`));
  assert.deepEqual([(await turn(cards)).card, await other.ask("saved", stuck.roomId)], [2, null]);
  await other.ask("matchMaker", "remoteRoomCall", away.roomId, "giveUp", []);
  await until(async () => (await other.ask("hash", "hooks"))["given up"] === "1");
});

await play("a save that no process can read blocks no id, and expires", 1, {}, async (fleet, old) => {
  await old.ask("create", "hall");
  const { roomId } = await enter(fleet, old, "cards");
  const next = await fleet.grow({ isBreaking: true });
  old.kill();
  await until(async () => (await next.ask("query")).length === 0);
  await until(() => next.ask("create", "hall").catch(() => false));
  assert.match(next.output, /hall replaces a save/);
  await until(async () => !(await next.ask("saved", roomId)));
  await until(() => next.output.includes(`${roomId} is given up: no process can read`));
});

await play("a singleton that cannot move is created anew", 1, { attach: { drainSeconds: 2 } }, async (fleet, old) => {
  await old.ask("create", "only");
  const next = await fleet.grow({ isBreaking: true });
  assert.equal((await next.ask("create", "only")).processId, old.processId);
  await end(old);
  await until(async () => String((await next.ask("query")).map(({ processId }) => processId)) === next.processId);
});

await play(
  "forwarded players look like direct ones, and stay in a plain room when their forwarder ends",
  3,
  FORWARDING,
  async (fleet, owner, ...forwarders) => {
    const { roomId } = await owner.ask("create", "plain");
    await join(fleet, roomId, owner.address);
    const direct = await owner.ask("request");
    fleet.reroute([forwarders[0]]);
    const player = await join(fleet, roomId);
    assert.deepEqual(await owner.ask("request"), direct);
    for (const [at, signal] of ["SIGTERM", "SIGKILL"].entries()) {
      (forwarders[at + 1] ?? owner).isDown = false;
      await forwarders[at].kill(signal);
      await until(() => player.returns > at);
      const { card, state } = await turn(player);
      assert.equal(card, at + 1);
      await until(() => isDeepStrictEqual(player.state.toJSON(), state));
    }
    assert.deepEqual(await owner.ask("hash", "hooks"), {});
  },
);

await play("players whose socket is passed look like direct ones", 2, {}, async (fleet, owner, entrance) => {
  const { roomId } = await owner.ask("create", "plain");
  await join(fleet, roomId, owner.address);
  const direct = await owner.ask("request");
  await join(fleet, roomId, entrance.address);
  assert.deepEqual(await owner.ask("request"), direct);
});

await play(
  "with moveEveryMs a room goes back and forth, stays listed, and gets each call once",
  2,
  { attach: { moveEveryMs: 500 } },
  async (fleet, ...sides) => {
    const player = await enter(fleet, sides[0], "cards");
    const { roomId } = player;
    const [counts, owners] = [[], []];
    await mature(player);
    await Promise.all(
      sides.map((side) =>
        until(async () => {
          const [count, seat, [row]] = await Promise.all([
            side.ask("matchMaker", "remoteRoomCall", roomId, "count", []),
            side.ask("matchMaker", "joinOrCreate", "cards"),
            side.ask("query"),
          ]);
          assert.deepEqual([seat.roomId, row?.roomId], [roomId, roomId]);
          counts.push(count);
          if (side === sides[0] && owners.at(-1) !== row.processId) owners.push(row.processId);
          return owners.length > 6;
        }),
      ),
    );
    assert.deepEqual(
      counts.sort((a, b) => a - b),
      counts.map((_, at) => at + 1),
    );
  },
);

await play("a room with hooks goes to an appended schema", 1, { file: "rooms/arena.mjs" }, async (fleet, old) => {
  const player = await fleet.enter(fleet.address, "create", "game", { name: "spy", tickMs: 40 });
  const { secret } = await player.ask("truth", false);
  const [{ pid }] = await Promise.all([fleet.grow({ isAppended: true }), player.mature()]);
  await end(old);
  const { tick } = (await player.ask("truth", false)).state;
  await until(() => player.room.state.tick > tick + 2);
  const truth = await player.agrees();
  assert.deepEqual([truth.pid, truth.secret], [pid, secret]);
});
finish();
