// A forwarded connection behaves the same whether the addon or JavaScript copies its bytes.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect, createServer as createTcpServer } from "node:net";
import { PassThrough } from "node:stream";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { Node } from "quorate";
import { forwardUpgrade, receiveUpgrade } from "../lib/forwarding/requests.cjs";
import { read } from "../lib/forwarding/frames.cjs";
import { watchOwner } from "../lib/forwarding/socket-passing.cjs";
import { readSign } from "../lib/client/life-sign.cjs";
import { until } from "./cluster.mjs";

/** Returns the player's socket, the forwarder's socket and the owner's stream. The player has sent "head early". */
async function forwarded(t, copier) {
  const [node, server] = [await Node.start({ alone: true }), createServer()];
  await once(server.listen(0, "127.0.0.1"), "listening");
  const player = connect({ port: server.address().port, host: "127.0.0.1", allowHalfOpen: true });
  t.after(() => (player.destroy(), server.close(), node.leave()));
  player.write("GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: a\r\n\r\nhead");
  const [request, socket, head] = await once(server, "upgrade");
  socket.on("error", () => {});
  // A timeout needs JavaScript to see the traffic.
  if (copier === "JavaScript") socket.setTimeout(600_000);
  player.write(" early");
  await until("bytes that wait at the forwarder", () => socket.readableLength > 0);
  let owner;
  await node.listen("owner", async (stream) => {
    await receiveUpgrade((owner = stream.on("error", () => {})));
    stream.write("!");
  });
  assert.ok(await forwardUpgrade(await node.connect((await node.status()).node.id, "owner"), request, socket, head));
  assert.equal(`${await read(owner, 10)}${await read(player, 1)}`, "head early!");
  return { node, player, socket, owner };
}

for (const copier of process.platform === "win32" ? ["JavaScript"] : ["the addon", "JavaScript"]) {
  test(`${copier} copies all bytes in order, also after the player's end`, async (t) => {
    const { player, socket, owner } = await forwarded(t, copier);
    const sent = randomBytes(2 << 20);
    owner.pipe(owner);
    assert.ok(sent.equals(await buffer(player.end(sent))));
    assert.equal(socket.bytesRead > sent.length, copier === "JavaScript");
    await until("the close", () => socket.destroyed);
  });

  test(`${copier} slows the owner down for a player that does not read`, async (t) => {
    const { player, owner } = await forwarded(t, copier);
    owner.end(Buffer.alloc(32 << 20));
    await sleep(200);
    assert.ok(owner.writableLength > 0);
    assert.equal((await buffer(player)).length, 32 << 20);
  });

  test(`${copier} delivers the owner's last bytes and closes`, async (t) => {
    const { player, socket, owner } = await forwarded(t, copier);
    owner.write(Buffer.alloc(0));
    owner.write("bye");
    owner.destroy();
    await until("the close", () => socket.destroyed);
    assert.equal(`${await buffer(player)}`, "bye");
  });

  for (const [what, end] of Object.entries({
    "the player resets": ({ player }) => player.resetAndDestroy(),
    "the forwarder drops the player": ({ socket }) => socket.destroy(),
    "the node leaves": ({ node }) => node.leave(),
  })) {
    test(`${copier} ends both sides when ${what}`, async (t) => {
      const parts = await forwarded(t, copier);
      const ends = [parts.player.resume(), parts.owner.resume()];
      await end(parts);
      await until("the ends", () => parts.socket.destroyed && ends.every((it) => it.destroyed || it.readableEnded));
    });
  }
}

test("a passed socket stays open for a young player whose owner has just been seen running", async () => {
  const owner = createTcpServer((socket) => socket.end("owner running\n"));
  await once(owner.listen(0, "127.0.0.1"), "listening");
  const sign = { host: "127.0.0.1", port: owner.address().port, node: "owner", limitMs: 60_000 };
  await until("the owner's answer", async () => (await readSign(sign)) === "running");
  owner.close();
  const [stream, socket] = [new PassThrough(), new PassThrough()];
  watchOwner(stream, socket, sign, performance.now() + 3_600_000);
  await once(stream.destroy(), "close");
  await until("the owner's death", async () => (await readSign(sign)) === "gone");
  assert.equal(socket.destroyed, false);
});
