// The seeded comparison under concurrency: `node rounds.mjs embedded|redis [--seeds N | FIRST-LAST]`.
//
// Many players act at once on several processes, with drawn games, delays, cuts, stalls and kills. The results depend
// on timing, so they cannot be compared call by call. Each is checked against what a game relies on instead, and a run
// on Redis confirms that those promises hold there. A seed fixes what is played, but not the order of events, so
// repeat a finding with the whole range of its round.
//
// | file | job |
// | `draw` | draws the fleet, the round and the game of a seed |
// | `scenes`, `play` | what the players do, and what must hold |
// | `fleet`, `game` | the processes and their faults, and the program of each |
import { isDeepStrictEqual, parseArgs } from "node:util";
import { range, sum } from "../../../../rig/figures.mjs";
import { poll, within } from "../../../../rig/steps.mjs";
import { startWire } from "../../../../rig/wire.mjs";
import { fragile, quiet } from "../../players.mjs";
import { parseSeeds } from "../values.mjs";
import { SEEDS_IN_FLEET, SEEDS_IN_ROUND, drawFleet, drawRound, groupOf } from "./draw.mjs";
import { Fleet } from "./fleet.mjs";
import { Play } from "./play.mjs";
import { drawScene } from "./scenes.mjs";

const DEADLINE_MS = 150_000;
/** How long listings and lobbies may take to catch up with their rooms. */
const CATCH_UP_MS = 10_000;

/** Returns what a player in a lobby sees: the count of clients of each room, by its id. */
async function watchLobby(host) {
  const shown = new Map();
  const lobby = fragile(quiet(await host.client.joinById((await host.ask("create", "lobby")).roomId)));
  lobby.onMessage("+", ([roomId, { clients }]) => shown.set(roomId, clients));
  lobby.onMessage("-", (roomId) => shown.delete(roomId));
  return { shown, leave: () => lobby.leave() };
}

/** Checks that the listings, and a lobby if there is one, end up with the seats that the rooms hold. */
async function checkListings(play, rooms, lobby) {
  const held = new Map(rooms.map(({ roomId, seated }) => [roomId, seated.length]));
  const isListed = async () => {
    const rows = await play.healthy[0].ask("query", { name: play.game.name });
    return isDeepStrictEqual(new Map(rows.map(({ roomId, clients }) => [roomId, clients])), held);
  };
  const example = `${rooms.length} rooms`;
  play.expectBeyondRedis(
    await poll(play.fleet.isRedis ? 0 : CATCH_UP_MS, isListed),
    "the listings show the seats",
    example,
  );
  if (!lobby || !play.game.isListed) return;
  const open = rooms.filter(({ seated, maxClients }) => seated.length < maxClients);
  const isShown = () => open.every(({ roomId }) => lobby.shown.has(roomId));
  play.expect(await poll(CATCH_UP_MS, isShown), "a lobby shows the open rooms", example);
}

/** Plays the seeds of one round at once, and returns their plays. */
async function playRound(fleet, seeds) {
  const round = drawRound(seeds[0], fleet.settings);
  await fleet.settle();
  fleet.wire.set(round.roundTripMs);
  await fleet.noteRoles();
  const victims = fleet.chooseVictims(round);
  const plays = seeds.map((seed) => new Play(seed, fleet, round, victims));
  const scenes = plays.map(drawScene);
  const lobby = round.hasLobby && (await watchLobby(plays[0].healthy[0]));
  await Promise.all(plays.map(({ game }) => fleet.askAll("define", game)));
  await Promise.all(scenes.map((scene) => scene.prepare?.()));
  const act = (play, at) =>
    within(DEADLINE_MS, scenes[at].act()).catch((error) => play.expect(false, "each call ends", error.message));
  const played = Promise.all(plays.map(act));
  await Promise.all([played, fleet.disturb(round, victims, played)]);
  const check = async (play) => {
    const rooms = await play.checkRooms();
    if (play.isCalm) await checkListings(play, rooms, lobby);
    await play.leave();
  };
  await Promise.all(plays.map(check));
  if (lobby) await lobby.leave();
  fleet.wire.set(0);
  await fleet.restart();
  return plays;
}

function report({ seed, game, round, victims, fleet, findings }) {
  const hit = victims.map(({ index }) => index).join(" and ");
  const fault = round.fault ? `${round.fault} of ${hit} for ${round.lastsMs} ms` : "no fault";
  for (const [promise, example] of findings) console.log(`FAILED  seed ${seed}: ${promise}: ${example}`);
  console.log(
    `        ${fault}, round trip ${round.roundTripMs} ms, ${JSON.stringify({ ...fleet.settings, ...game })}`,
  );
}

const { values, positionals } = parseArgs({ options: { seeds: { type: "string" } }, allowPositionals: true });
const [first, last] = parseSeeds(values.seeds ?? "1-100");
const groups = (seeds, size) => Map.groupBy(seeds, (seed) => groupOf(seed, size)).values();
const wire = await startWire();
const plays = [];
for (const ofFleet of groups(range(last - first + 1, first), SEEDS_IN_FLEET)) {
  const fleet = new Fleet(drawFleet(ofFleet[0]), positionals[0] === "redis", wire);
  await fleet.start();
  for (const seeds of groups(ofFleet, SEEDS_IN_ROUND)) {
    const played = await playRound(fleet, seeds);
    played.filter(({ findings }) => findings.size > 0).forEach(report);
    plays.push(...played);
  }
  await fleet.stop();
}

const tally = (words) => [...Map.groupBy(words, String)].map(([word, all]) => `${word}: ${all.length}`).join("; ");
const failed = plays.filter(({ findings }) => findings.size > 0);
const joins = sum(plays.map(({ players }) => players.length));
console.log(`figure: ${joins} joins. Seeds by fault: ${tally(plays.map(({ round }) => round.fault ?? "none"))}`);
if (failed.length > 0) console.log(`broken: ${tally(failed.flatMap(({ findings }) => [...findings.keys()]))}`);
console.log(`${plays.length - failed.length} passed, ${failed.length} failed`);
process.exit(failed.length === 0 ? 0 : 1);
