// A program that uses `quorate/socket.io` with its types. `compat socketio` compiles and runs it as ESM and as CommonJS.
import { strictEqual } from "node:assert";
import { Node } from "quorate";
import { allRooms, attach, createAdapter, roomMembers, roomSize } from "quorate/socket.io";
import { Server } from "socket.io";

async function main() {
  const node = await Node.start({ alone: true });
  const servers = [
    new Server<{ hello: () => void }>(0),
    new Server(0, { adapter: createAdapter(node, { online: true }) }),
  ];
  servers[0].adapter(createAdapter(node));
  attach(servers[0]);
  const rooms: Set<string> = await allRooms(servers[0]);
  const members: string[] = await roomMembers(servers[0], "a");
  const size: number = await roomSize(servers[1].of("/other"));
  strictEqual(members.length + size + rooms.size, 0);
  for (const io of servers) await Promise.all([io.close(), io.of("/").adapter.close()]);
  strictEqual(await node.set("the node", "goes on"), true);
  await node.leave();
}

// @ts-expect-error: a setting is no option of a node
void (() => createAdapter({ online: true }));
void main();
