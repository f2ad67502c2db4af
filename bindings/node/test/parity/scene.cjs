// Plays short scenes, each with one movable room and two players, on the line of Colyseus that the first argument names.
"use strict";

process.env.PARITY_LINE = process.argv[2];

const { World } = require("./world.cjs");
const { join } = require("node:path");
const { matchMaker } = require("./pieces.cjs");
const { Player } = require("./player.cjs");

const world = new World(join(__dirname, "../.."));

/** One room, in which `stays` and `drops` play. It gives a `Player` what a `Play` does. */
class Scene {
  world = world;
  players = [];

  nameSession() {}

  patch() {}

  log(name, ...words) {
    this.players.find((player) => player.name === name).heard.push(words.join(" "));
  }

  get room() {
    return matchMaker.getLocalRoomById(this.roomId);
  }

  get match() {
    return world.part("room/movable-class").matches.get(this.room);
  }

  async enter(method = "joinById", options = {}) {
    const player = Object.assign(new Player(this, `p${this.players.length}`), { heard: [], status: "joining" });
    this.players.push(player);
    const words = { consumeSeatReservation: [options], joinById: [this.roomId, options] }[method] ?? ["game", options];
    player.open(player.client[method](...words), "joining");
    await world.pass();
    return player;
  }

  async begin(Game, options) {
    world.links = () => this.players.flatMap(({ links }) => links);
    world.removeAllListeners().on("link", (name, link) => this.players.find((one) => one.name === name).connect(link));
    world.server.define("game", world.quorate.movable(Game, options)).filterBy(["code"]);
    this.stays = await this.enter("create", { code: "a" });
    this.roomId = this.stays.room.roomId;
    this.drops = await this.enter("joinById", { code: "a" });
  }

  async cut(ms = 0) {
    this.drops.link.break();
    await world.pass(ms);
  }

  async mend(ms = 0) {
    this.drops.status = "returning";
    this.drops.link.isStalled = false;
    await world.pass(ms);
  }

  /** Ends the room without a last save, and waits until it is restored. */
  async crash() {
    const { match } = this;
    await world.finish(match.stop().then(() => match.status.claim.release()));
    await world.until("the restore", () => this.room);
  }

  /** Takes the room's claim away unnoticed, as during a stall of its process. */
  async oversleep() {
    await world.finish(this.match.status.claim.finish());
    const { now } = Date;
    Date.now = () => now() + 60_000;
  }

  /** Makes saves wait, until the returned function is called. */
  stallSaves() {
    const waiting = [];
    this.match.status.claim.save = () => new Promise((resolve) => waiting.push(resolve));
    return () => delete this.match.status.claim.save && waiting.forEach((resolve) => resolve());
  }
}

const scenes = [];
const scene = (name, Game, check, options) => scenes.push({ name, Game, check, options });

async function main() {
  console.info = console.warn = () => {};
  await world.start();
  let failed = 0;
  for (const { name, Game, check, options } of scenes) {
    const it = new Scene();
    try {
      await it.begin(Game, options);
      await check(it);
    } catch (error) {
      failed++;
      console.log(`FAILED ${name}\n${error.stack}`);
    }
    matchMaker.disconnectAll();
    await world.pass(2_000);
  }
  console.log(`${scenes.length - failed} passed, ${failed} failed`);
  process.exit(failed === 0 ? 0 : 1);
}

function playScenes() {
  process.exitCode = 1;
  main().catch((error) => (console.error(error), process.exit(1)));
}

module.exports = { playScenes, scene, world };
