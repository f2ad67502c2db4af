// The list of online players of docs/embed/bound-state.md, with the guide's own code on three machines.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { Fleet } from "quorate/testing";
import { io } from "socket.io-client";

const page = readFileSync(new URL("../../../docs/embed/bound-state.md", import.meta.url), "utf8");
const section = page.split("## A list of online players")[1];
const [SERVER, CLIENT] = [...section.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code);
const GAME = `
  import { Node } from "quorate";
  import { createAdapter } from "quorate/socket.io";
  import { Server } from "socket.io";
  const io = new Server(Number(process.env.PORT));
  io.use((socket, next) => {
    socket.data.userId = socket.handshake.auth.userId;
    next();
  });
  ${SERVER}`;
const PLAYERS_EACH = 20;
// This fleet has no other replica.
delete process.env.QUORATE_COPY;

test("the guide's online list is right after a cut, and a crash sends only the difference", async (t) => {
  const cwd = fileURLToPath(new URL("..", import.meta.url));
  const fleet = await Fleet.start([process.execPath, "--input-type=module", "--eval", GAME], { cwd });
  t.after(() => fleet.close());
  const players = [];
  t.after(() => players.forEach(({ socket }) => socket.close()));
  const join = async (machine) => {
    const userId = `player-${players.length}`;
    const socket = io(fleet.url(machine), { transports: ["websocket"], reconnection: false, auth: { userId } });
    const player = { userId, machine, socket, received: [] };
    player.list = new Function("socket", `${CLIENT}; return () => [...online].sort().join();`)(socket);
    socket.onAny((_, value) => player.received.push(value));
    players.push(player);
    await once(socket, "connect");
    return player;
  };
  const connected = () => players.filter(({ socket }) => socket.connected);
  const isRight = () => {
    const expected = connected().map(({ userId }) => userId);
    return connected().every(({ list }) => list() === expected.sort().join());
  };
  for (const machine of [0, 1, 2]) await Promise.all(Array.from({ length: PLAYERS_EACH }, () => join(machine)));
  await fleet.until(isRight);

  await fleet.isolate(0);
  for (const { socket } of players.slice(0, PLAYERS_EACH / 2)) socket.close();
  await join(0);
  (await join(0)).socket.close();
  await fleet.until(() => fleet.log.match(/code: '(UNKNOWN|TRYAGAIN|CLUSTERDOWN)'/g)?.length >= PLAYERS_EACH / 2 + 3);
  await fleet.heal();
  await fleet.settle();
  await fleet.until(isRight);

  const survivor = players.find(({ machine }) => machine === 1);
  survivor.received.length = 0;
  await fleet.kill(2);
  await fleet.until(() => connected().every(({ machine }) => machine !== 2) && isRight());
  assert.deepEqual(
    survivor.received.map(({ joined, left }) => [joined.length, left.length]),
    [[0, PLAYERS_EACH]],
  );
});
