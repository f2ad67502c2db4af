// A crowd with real sockets arrives at once at three processes, on quorate and on Redis. benches/README.md has the method.
// Usage: node rush.mjs [--players 5000] [--rounds 3] [--only REGEX]
import { once } from "node:events";
import { request } from "node:http";
import { json } from "node:stream/consumers";
import { parseArgs } from "node:util";
import WebSocket from "ws";
import { embedded, redisServer, startGame } from "../../cluster-tests/games/colyseus/processes.mjs";
import { median, printTable, range, sum } from "../../cluster-tests/rig/figures.mjs";
import { until, within } from "../../cluster-tests/rig/steps.mjs";

const DEFAULTS = { players: "5000", rounds: "3", only: "" };
const options = Object.entries(DEFAULTS).map(([name, text]) => [name, { type: "string", default: text }]);
const given = parseArgs({ options: Object.fromEntries(options) }).values;
const [PLAYERS, PROCESSES] = [Number(given.players), 3];
const SIDES = { Redis: redisServer, quorate: embedded };
/** A player gives up after this time. */
const PATIENCE_MS = 90_000;
const env = { NODE_ENV: "production", QUORATE_ONE_MACHINE: "true" };

/** `name` is a room type of matchmaking-game.mjs, and `open` says how many of its rooms exist at the start. */
const GAMES = [
  { label: "new matches of four", name: "match", open: 0 },
  { label: "open matches of four", name: "match", open: PLAYERS / 4 },
  { label: "rooms of 1,000", name: "table", open: 0 },
].filter(({ label }) => new RegExp(given.only).test(label));
/** The first message of a room, which the client confirms. */
const JOIN_ROOM = 10;

/** Asks for a seat and takes it. With thousands of stock clients, this process would be the bottleneck. */
async function enter({ address }, name) {
  const asking = request(`${address}/matchmake/joinOrCreate/${name}`, {
    method: "POST",
    headers: { "content-type": "application/json" },
    agent: false,
  });
  const [reply] = await once(asking.end(JSON.stringify({ map: "rush" })), "response");
  const { error, publicAddress, processId, roomId, sessionId } = await json(reply);
  if (error) throw new Error(error);
  const socket = new WebSocket(`ws://${publicAddress}/${processId}/${roomId}?sessionId=${sessionId}`);
  const [message] = await once(socket, "message");
  if (message[0] !== JOIN_ROOM) throw new Error(`the room has answered: ${message}`);
  socket.on("error", () => {}).send(Buffer.of(JOIN_ROOM));
}

async function rush(side, { name, open }) {
  const backend = await SIDES[side]();
  const place = { ...backend.place(), file: `${import.meta.dirname}/matchmaking-game.mjs` };
  const games = await Promise.all(range(PROCESSES).map(() => startGame(place, { env })));
  const askAll = (...call) => Promise.all(games.map((game) => game.ask(...call)));
  const hasVoters = async () => (await askAll("status")).every(({ voters }) => voters.length === PROCESSES);
  if (side === "quorate") await until(hasVoters, { limitMs: 60_000 });
  await askAll("openMany", name, Math.ceil(open / PROCESSES));
  await askAll("watchTurns");
  const begin = performance.now();
  const play = (at) => within(PATIENCE_MS, enter(games[at % PROCESSES], name));
  const results = await Promise.allSettled(range(PLAYERS).map(play));
  const seconds = (performance.now() - begin) / 1000;
  const seated = results.filter(({ status }) => status === "fulfilled").length;
  const reports = await askAll("report");
  await Promise.all([...games.map((game) => game.kill()), backend.close()]);
  const unused = sum(reports.map(({ reserved }) => reserved)) - seated;
  const errors = [...new Set(results.flatMap(({ reason }) => (reason ? reason.message : [])))].slice(0, 3);
  return { errors, seated, unused, seconds, turnMs: Math.max(...reports.map(({ turnMs }) => turnMs)) };
}

const rows = [];
let failed = 0;
for (const game of GAMES) {
  const runs = { Redis: [], quorate: [] };
  for (let round = 0; round < given.rounds; round++)
    for (const side of Object.keys(SIDES)) runs[side].push(await rush(side, game));
  for (const [side, all] of Object.entries(runs)) {
    const figures = ["seated", "unused", "seconds", "turnMs"].map((figure) => median(all.map((it) => it[figure])));
    rows.push([game.label, side, ...figures.map(Math.round)]);
  }
  if (runs.quorate.some(({ seated, unused }) => seated < PLAYERS || unused > 0)) {
    console.log(`FAILED  ${game.label}: ${JSON.stringify(runs.quorate)}`);
    failed++;
  }
}
printTable(["game", "side", "seated", "seats for nobody", "seconds", "longest turn, CPU ms"], rows);
console.log(`${GAMES.length - failed} passed, ${failed} failed`);
process.exit(failed === 0 ? 0 : 1);
