// What a room's own code, and the process around it, can observe of a move.
import assert from "node:assert/strict";
import { test } from "node:test";
import { until } from "./cluster.mjs";
import { COLYSEUS, play, startGame } from "./colyseus/games.mjs";

const SUBJECTS = new URL("colyseus/subjects.mjs", import.meta.url).href;
const PLACES = ["loop", "clock", "timer", "immediate", "patch", "subscription", "listener", "handler"];
const WAYS = ["reject", "reject text", "throw text", "throw"];

/** Starts a server with the rooms of `subjects.mjs`. `ask` calls a function of that module. */
async function start(t, options, events = []) {
  const game = await startGame(t, { quorate: { alone: true }, ...options });
  const ask = (...words) =>
    game.run(async (_, url, name, ...args) => (await import(url))[name](...args), SUBJECTS, ...words);
  await ask("listen", ...events);
  const open = async (name) => {
    const room = await play(t, game, name);
    Object.assign(room.reconnection, { minUptime: 0, minDelay: 5, delay: 5 });
    room.onLeave((code) => (room.left = code));
    await new Promise((resolve) => room.ping(resolve));
    room.move = () => ask("move", room.roomId, room.sessionId);
    room.call = (...words) => ask("call", room.roomId, ...words);
    room.fail = (place, way) => {
      room.send("fail", { place, way });
      return until(`${way} in the ${place} is heard`, () => ask("takeHeard"));
    };
    return room;
  };
  return { game, ask, open };
}

for (const [name, ...events] of [
  ["Faulty", "uncaughtException", "uncaughtExceptionMonitor"],
  ["Catching", "uncaughtException", "uncaughtExceptionMonitor", "unhandledRejection"],
]) {
  test(`the errors of a moved ${name} room go where they went before`, COLYSEUS, async (t) => {
    const { open } = await start(t, { gracefullyShutdown: false }, events);
    const [still, moved] = [await open(name), await open(name)];
    await moved.move();
    for (const place of PLACES) {
      // After a handler has thrown, `ws` reads no more from that connection.
      for (const way of place === "handler" ? ["reject", "throw"] : WAYS)
        assert.deepEqual(await moved.fail(place, way), await still.fail(place, way));
    }
    assert.deepEqual([await moved.call("hasReachedMaxClients"), moved.left], [false, undefined]);
  });
}

for (const [who, gracefullyShutdown, events] of [
  ["Node.js", false, ["uncaughtExceptionMonitor"]],
  ["a tracker", false, []],
  ["Colyseus", true, ["uncaughtExceptionMonitor", "uncaughtException"]],
]) {
  test(`where ${who} would end the process, only a moved room ends`, COLYSEUS, async (t) => {
    const { game, ask, open } = await start(t, { gracefullyShutdown }, events);
    if (who === "a tracker") await ask("track");
    const bystander = await play(t, game, "counter");
    // Colyseus catches the errors of message handlers itself.
    for (const place of gracefullyShutdown ? PLACES.filter((place) => place !== "handler") : ["timer"]) {
      for (const way of ["throw", "reject text"]) {
        const room = await open("Faulty");
        await room.move();
        const heard = (await room.fail(place, way)).filter((text) => text !== "went on");
        const told = way === "throw" ? `${place} uncaughtException` : "ERR_UNHANDLED_REJECTION unhandledRejection";
        const expected = [...events.map((event) => `${event} ${told}`), ...(who === "Node.js" ? [] : [who])];
        assert.deepEqual(heard.sort(), expected.sort());
        assert.equal(await until("the room is closed", () => room.left), 4002);
      }
    }
    assert.equal((await bystander.add()).count, 1);
  });
}

test("the number of a timer clears that timer, and no other, after any number of moves", COLYSEUS, async (t) => {
  const { open } = await start(t);
  const [room, other] = [await open("Numbered"), await open("Numbered")];
  for (const name of ["early", "number", "text", "kept"]) await room.call("begin", name);
  await room.call("end", "early");
  await room.move();
  await room.call("begin", "late");
  await room.move();
  await other.call("begin", "kept");
  await room.call("end", "created", "early", "number", "text", "late");
  await other.call("end");
  assert.deepEqual(await until("ticks", () => room.call("ticking")), ["kept"]);
  assert.deepEqual(await until("ticks", () => other.call("ticking")), ["created", "kept"]);
});
