// Plays examples/four-in-a-row in Chromium over two processes, through a SIGTERM and a kill: node play.mjs PROGRAM [FOLDER FOR PICTURES]
// Invariant: it plays by clicks, and judges by what the pages show.
import assert from "node:assert/strict";
import { join } from "node:path";
import { Balancer } from "../../rig/balancer.mjs";
import { launch, PHONE, says } from "../../rig/browser.mjs";
import { folder, freePort, Program } from "../../rig/launch.mjs";

const [program, pictures] = process.argv.slice(2);
const browsers = [];
const clusterPage = `127.0.0.1:${await freePort()}`;

async function start() {
  const env = { QUORATE_RENDEZVOUS: folder(), QUORATE_URL: "" };
  const game = new Program([program, "127.0.0.1:0", clusterPage], { env, showsErrors: true });
  const [, id] = await game.says(/^this is node (\w+)\n/m);
  const [, port] = await game.says(/the game listens on http:.*:(\d+)\n/);
  return Object.assign(game, { id, port: Number(port) });
}

/** Opens the game through a port that leads to `player.server`, as a load balancer's would. */
async function enter(name, server) {
  const { browser, page, errors } = await launch();
  browsers.push(browser);
  const player = { name, server, page, errors, sockets: 0 };
  const route = (path) => {
    if (path.startsWith("/play")) player.sockets++;
    return [{ port: player.server.port }, path];
  };
  await page.setViewport(PHONE);
  await page.goto(await new Balancer(() => [], { isHttp: true, route }).listen());
  await page.type("#name", name);
  await page.click("#join button");
  return player;
}

const board = (player) =>
  player.page.$$eval("#board button", (columns) =>
    columns.map((column) => [...column.children].map((cell) => cell.className[0]).join("")).join("|"),
  );

const roomOf = async (player) => (await says(player.page, "#where", "runs on node")).split(" ")[1];

async function drop(player, column) {
  await says(player.page, "#status", "Your turn");
  await player.page.click(`#board button:nth-child(${column})`);
}

/** Plays one move of each player, and waits until both have seen both. */
async function round(red, yellow) {
  await drop(red, 1);
  await drop(yellow, 2);
  await says(red.page, "#status", "Your turn");
  await says(yellow.page, "#status", "is thinking");
}

/** Ends the process that runs the room. The player of the other process must keep its WebSocket. */
async function endOwner(players, signal) {
  const where = await says(players[0].page, "#where", "runs on node");
  const moved = players.find((player) => where.includes(player.server.id));
  const stays = players.find((player) => player !== moved);
  const [owner, before, sockets, begin] = [moved.server, await board(moved), stays.sockets, performance.now()];
  owner.kill(signal);
  await says(stays.page, "#where", stays.server.id);
  console.log(
    `after ${signal}, the room was seen on the other process within ${Math.round(performance.now() - begin)} ms`,
  );
  assert.equal(await owner.ended, signal === "SIGTERM" ? 0 : signal);
  moved.server = await start();
  await says(moved.page, "#where", stays.server.id);
  assert.deepEqual([await board(moved), await board(stays), stays.sockets], [before, before, sockets]);
}

/** Plays a round in which each player's process ends with that player's move unread. The moves must count. */
async function moveIntoTheVoid(red, yellow) {
  for (const [player, column, signal] of [
    [red, 1, "SIGKILL"],
    [yellow, 2, "SIGTERM"],
  ]) {
    const old = player.server;
    await says(player.page, "#status", "Your turn");
    player.server = await start();
    old.kill("SIGSTOP");
    await drop(player, column);
    old.kill(signal);
    old.kill("SIGCONT");
    await old.ended;
    await says(player.page, "#status", "is thinking");
  }
}

/** The page of the cluster must list the room, and count the players. */
async function checkClusterPage(room) {
  const page = await browsers[0].newPage();
  await page.goto(`http://${clusterPage}`);
  assert.match(await says(page, "#rooms-kinds", "match"), /match\s+1\s+2/);
  await says(page, "#rooms-list", room);
  if (pictures) await page.screenshot({ path: join(pictures, "cluster.png"), fullPage: true });
  await page.close();
}

try {
  const [first, second] = [await start(), await start()];
  const ann = await enter("<b>ann</b>", first);
  await says(ann.page, "#status", "Waiting");
  const players = [ann, await enter("bob", second)];
  await says(players[1].page, "#status", "is thinking");
  await says(ann.page, "#status", "Your turn");
  const firstRoom = await roomOf(ann);
  const [red, yellow] = players;

  await round(red, yellow);
  await endOwner(players, "SIGTERM");
  await round(red, yellow);
  await checkClusterPage(firstRoom);
  await endOwner(players, "SIGKILL");
  await moveIntoTheVoid(red, yellow);
  await red.page.reload();
  await drop(red, 1);
  await says(red.page, "#status", "You win.");
  await says(yellow.page, "#status", `${red.name} wins.`);
  for (const player of players) {
    assert.equal(await board(player), "rrrr|yyy|||||");
    assert.equal(await says(player.page, "#leaderboard", red.name), `${red.name}: 1`);
    if (pictures) await player.page.screenshot({ path: join(pictures, `${player === red ? "red" : "yellow"}.png`) });
  }

  // The finished room moves too. Its win still counts once, and players are still paired.
  for (const player of players) {
    player.server.kill("SIGTERM");
    await player.server.ended;
    player.server = await start();
  }
  for (const player of players) await player.page.click("#join button");
  await Promise.any(players.map((player) => says(player.page, "#status", "Your turn")));
  await Promise.any(players.map((player) => says(player.page, "#status", "is thinking")));
  assert.notEqual(await roomOf(red), firstRoom);
  assert.equal(await roomOf(red), await roomOf(yellow));
  for (const player of players) {
    await player.page.reload();
    assert.equal(await says(player.page, "#leaderboard", red.name), `${red.name}: 1`);
    assert.deepEqual(
      player.errors.filter((text) => !text.startsWith("WebSocket connection")),
      [],
    );
  }
  console.log("one match was played over two processes, through a SIGTERM and a kill");
} finally {
  await Promise.all(browsers.map((browser) => browser.close()));
}
process.exit(0);
