// A TypeScript project with the layout, packages and scripts of Colyseus' template, set up by docs/embed/colyseus.md alone.
// It covers a developer's first day: two terminals, tests, a hang, a second game.
// Invariant: `src/app.config.ts` is that page's block, unchanged.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { test } from "node:test";
import { within } from "../../rig/steps.mjs";
import { freePort } from "../../rig/launch.mjs";
import { until } from "../../../bindings/node/test/cluster.mjs";
import { terminals } from "./terminal.mjs";

const require = createRequire(join(process.cwd(), "package.json"));
const { Client } = require("@colyseus/sdk");
const { ClusterDriver, ClusterPresence } = require("quorate");

const CONFIG = /```ts\n(\/\/ src\/app\.config\.ts\n[^]*?)```/.exec(
  readFileSync(new URL("../../../docs/embed/colyseus.md", import.meta.url), "utf8"),
)[1];

/** Runs a server on a free port; returns its terminal and a client. */
async function serve(start, command) {
  const port = await freePort();
  const terminal = start(`PORT=${port} ${command}`);
  await within(120_000, terminal.says(/Listening on/));
  return { terminal, port, client: new Client(`ws://localhost:${port}`) };
}

test("the manual's set-up", async (t) => {
  const { folder, meeting, start, run } = terminals(t);
  writeFileSync("src/app.config.ts", CONFIG);
  const [one, two] = [await serve(start, "npm start"), await serve(start, "npm start")];
  process.env.QUORATE_RENDEZVOUS = meeting;
  const driver = new ClusterDriver(
    new ClusterPresence({ cluster: "my-game", project: require("./package.json").name }),
  );
  const listed = async ({ port }) =>
    (await driver.query({ publicAddress: `localhost:${port}` })).map(({ roomId }) => roomId);
  const rooms = [];
  const enter = async (joining) => {
    const room = await joining;
    room.reconnection.enabled = false;
    rooms.push(room);
    return room;
  };

  await t.test("has no type errors, and status() has the fields of its type", async () => {
    const status = JSON.stringify(await driver.handle.status());
    writeFileSync("src/status.ts", `import type { Status } from "quorate";\nexport const status: Status = ${status};`);
    await run("tsc");
  });

  await t.test("lets players of two terminals meet in the rooms of both", async () => {
    await until("both have rooms", async () => {
      const { roomId } = await enter(one.client.create("my_room"));
      await enter(two.client.joinById(roomId));
      return (await listed(one)).length > 0 && (await listed(two)).length > 0;
    });
  });

  await t.test("passes its tests beside the running game, and leaves that alone", async () => {
    const before = [await listed(one), await listed(two)];
    assert.match(await run("npm test"), /2 passing/);
    assert.deepEqual([await listed(one), await listed(two)], before);
    await enter(two.client.joinById(before[0][0]));
  });

  await t.test("keeps the rooms of a process while it is blocked, and seats new players elsewhere", async () => {
    const before = await listed(two);
    rooms.find(({ roomId }) => roomId === before[0]).send("hang", join(folder, "wake"));
    await assert.rejects(one.client.joinById(before[0]), /is not available/);
    await enter(one.client.joinOrCreate("my_room"));
    assert.deepEqual((await listed(two)).sort(), before.toSorted());
    writeFileSync(join(folder, "wake"), "");
    await enter(one.client.joinById(before[0]));
  });

  await driver.shutdown();
});

test("two games in one folder that name no cluster both warn", async (t) => {
  const { start } = terminals(t);
  const unnamed = CONFIG.replace(/ClusterPresence\(.*\)/, "ClusterPresence()").replace(
    "my_room",
    "[process.env.ROOM!]",
  );
  writeFileSync("src/app.config.ts", unnamed);
  const games = [await serve(start, "ROOM=arena tsx src/index.ts"), await serve(start, "ROOM=chess tsx src/index.ts")];
  await until("both warn", async () => {
    await games[0].client.create("arena").then(
      (room) => (room.reconnection.enabled = false),
      () => {},
    );
    return games.every(({ terminal }) => /QuorateWarning: another project .*"arena"/.test(terminal.output));
  });
});
