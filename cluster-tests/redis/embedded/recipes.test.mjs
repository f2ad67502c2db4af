// The samples of "What else games keep in Redis" in docs/embed/colyseus.md, in a Colyseus game on three machines.
// Invariant: the game contains that section's code unchanged.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { Client } from "@colyseus/sdk";
import { Fleet } from "quorate/testing";

const page = readFileSync(process.env.QUORATE_TEST_GUIDE, "utf8");
const section = page.split("## What else games keep in Redis")[1].split("\n## ")[0];
const SAMPLES = [...section.matchAll(/```js\n(.*?)```/gs)].map(([, code]) => code).join("\n");
const GAME = `
  import { Room, Server } from "@colyseus/core";
  import { WebSocketTransport } from "@colyseus/ws-transport";
  import { ClusterDriver, ClusterPresence } from "quorate";

  const presence = new ClusterPresence({ cluster: "my-game", isolateTests: true });
  const sendMail = (userId) => node.rpush("sent", userId);
  const server = new Server({
    presence,
    driver: new ClusterDriver(presence),
    transport: new WebSocketTransport(),
    publicAddress: "127.0.0.1:" + process.env.PORT,
    express: (app) => app.get("/run", async ({ query }, reply) => reply.json((await eval(query.code)) ?? null)),
  });
  ${SAMPLES}
  server.define("game", Game);
  await server.listen(Number(process.env.PORT), "127.0.0.1");`;
const MACHINES = [0, 1, 2];

test("the guide's samples", async (t) => {
  const fleet = await Fleet.start([process.execPath, "--input-type=module", "--eval", GAME]);
  t.after(() => fleet.close());
  const run = async (machine, code) =>
    (await fetch(fleet.url(machine, `/run?${new URLSearchParams({ code })}`))).json();
  const runOnAll = (code) => Promise.all(MACHINES.map((machine) => run(machine, code)));
  const online = async (machine) => run(machine, "whoIsOnline().then((all) => [...all].sort().join())");
  const enter = async (machine, token) => {
    const client = new Client(fleet.url(machine));
    client.auth.token = token;
    const roomId = await run(
      machine,
      `import("@colyseus/core").then(async (it) => (await it.matchMaker.handleCreateRoom("game", {})).roomId)`,
    );
    const room = await client.joinById(roomId);
    room.reconnection.enabled = false;
    return room;
  };

  await t.test("the leaderboard counts the wins of all processes", async () => {
    await Promise.all([runOnAll(`addWin("ann")`), run(1, `addWin("bob")`)]);
    assert.deepEqual(await run(2, "topTen()"), [
      { member: "ann", score: 3 },
      { member: "bob", score: 1 },
    ]);
  });

  await t.test("a login holds on every process until the player logs out", async () => {
    const token = await run(0, `logIn("ann")`);
    await (await enter(1, token)).leave();
    await run(2, `logOut("${token}")`);
    await assert.rejects(enter(1, token), /onAuth failed/);
    await assert.rejects(enter(1, undefined), /onAuth failed/);
  });

  await t.test("the rate limit allows five of nine concurrent messages, and expires", async () => {
    const answers = await Promise.all(MACHINES.map(() => runOnAll(`mayChat("ann")`)));
    assert.equal(answers.flat().filter(Boolean).length, 5);
    await fleet.until(() => run(0, `mayChat("ann")`));
  });

  await t.test("each job of the queue runs once, also if a process is restarted", async () => {
    await Promise.all(MACHINES.map((machine) => run(machine, `welcome("player ${machine}").then(() => {})`)));
    await fleet.stop(2);
    await fleet.restart(2);
    await fleet.settle();
    await fleet.until(async () => (await run(0, "queue.getCompletedCount()")) === MACHINES.length);
    assert.deepEqual((await run(0, `node.lrange("sent")`)).sort(), ["player 0", "player 1", "player 2"]);
  });

  await t.test("three processes schedule one job, which ends the season", async () => {
    const due = await run(0, "queue.getDelayed().then((all) => all.map(({ opts }) => opts.prevMillis))");
    assert.equal(due.length, 1);
    assert.match(new Date(due[0]).toUTCString(), /^Mon, .* 00:00:00 GMT$/);
    await run(0, "queue.promoteJobs()");
    await fleet.until(async () => (await run(1, "topTen()")).length === 0);
  });

  await t.test("the online list loses a player who leaves, and those of a killed process", async () => {
    const names = ["ann", "bob", "cy"];
    const rooms = await Promise.all(names.map(async (name, at) => enter(at, await run(at, `logIn("${name}")`))));
    assert.equal(await online(0), "ann,bob,cy");
    await rooms[1].leave();
    await fleet.kill(2);
    await fleet.until(async () => (await online(1)) === "ann");
  });
});
