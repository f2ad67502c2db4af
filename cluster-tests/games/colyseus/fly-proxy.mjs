// Imitates how Fly.io's proxy handles the response header `fly-replay`, by its documentation.
import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";

/** Sends the start of a request to a process, with more header lines. */
function send({ address }, request, lines) {
  const { hostname: host, port } = new URL(address);
  const onward = connect({ host, port, noDelay: true }).on("error", () => {});
  onward.write(request.replace("\r\n", ["", "Fly-Forwarded-Port: 443", ...lines, ""].join("\r\n")), "latin1");
  return onward;
}

/** Returns the proxy's address. Each request goes to `entrance` first. `machines` has the reachable processes by their ids. */
export async function startFlyProxy(entrance, machines) {
  const pass = (socket, request, side, lines) => {
    const onward = send(side, request, lines);
    const close = () => socket.destroySoon();
    socket.once("close", () => onward.destroy()).pipe(onward);
    onward.once("close", close).once("data", (reply) => {
      const id = /^fly-replay: prefer_instance=(\w+)/im.exec(reply)?.[1];
      if (!id) {
        socket.write(reply);
        return void onward.pipe(socket);
      }
      assert.deepEqual(lines, [], "a request is replayed twice");
      socket.unpipe(onward.off("close", close));
      if (machines.has(id)) pass(socket, request, machines.get(id), ["Fly-Replay-Src: instance=entrance"]);
      else pass(socket, request, entrance, [`Fly-Preferred-Instance-Unavailable: ${id}`]);
    });
  };
  const server = createServer({ noDelay: true }, (socket) =>
    socket.on("error", () => {}).once("data", (request) => pass(socket, request.toString("latin1"), entrance, [])),
  );
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `ws://127.0.0.1:${server.address().port}`;
}
