// A game with movable rooms in the tools of its developers, and in trouble: `node tools.mjs [part of a name]`.
// Each step writes a small project in the current folder, so that it finds the packages. Invariant: nothing outlives its step.
import assert from "node:assert/strict";
import { once } from "node:events";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { exitOnSignals, freePort, newFolder, Program } from "../../rig/launch.mjs";
import { finish, step, until, within } from "../../rig/steps.mjs";
import { Client, fragile, heard } from "./players.mjs";

const only = process.argv[2] ?? "";
exitOnSignals();

// Vite's own addon would obey this variable too.
copyFileSync(process.env.NAPI_RS_NATIVE_LIBRARY_PATH, "node_modules/quorate/quorate.linux-x64-gnu.node");
delete process.env.NAPI_RS_NATIVE_LIBRARY_PATH;

const LISTEN = `await server.listen(Number(process.env.PORT), "127.0.0.1"); console.log("listens");`;

const game = ({ release = 1, create = "", options = "", last = LISTEN } = {}) => `
  import { Room, defineRoom, defineServer, matchMaker } from "@colyseus/core";
  import { ClusterDriver, ClusterPresence } from "quorate";
  import { attach, movable, save } from "quorate/colyseus";
  const presence = new ClusterPresence({ cluster: "tools", isolateTests: true });
  class Game extends Room {
    count = 0;
    async onCreate(options, { restored }) {
      this.onMessage("add", async (client) => {
        const count = ++this.count;
        await save(this);
        client.send("added", { count, release: ${release} });
      });
      this.onMessage("break", () => { debugger; });
      ${create}
    }
    onDispose() { console.log("disposed"); }
  }
  export const server = defineServer({
    greet: false, presence, driver: new ClusterDriver(presence), rooms: { game: defineRoom(movable(Game)) }, ${options}
  });
  attach(server);
  ${last}`;

/** A program that starts `game.mjs`, and runs `code` as soon as it has restored the room. */
const whenRestored = ({ roomId }, code) => `
  import { matchMaker } from "@colyseus/core";
  import { setTimeout as sleep } from "node:timers/promises";
  import "./game.mjs";
  while (!matchMaker.stats.local.ccu) await sleep(5);
  const room = matchMaker.getLocalRoomById("${roomId}");
  ${code}`;

/** A project with a port, and a cluster that only its own processes are in. */
class Project {
  folder = resolve(mkdtempSync("project-"));
  meeting = newFolder();
  children = [];
  rooms = [];

  write(name, text) {
    writeFileSync(join(this.folder, name), text);
  }

  /** Runs Node.js. */
  run(words, env = {}) {
    env = { PORT: this.port, QUORATE_RENDEZVOUS: this.meeting, PM2_HOME: this.meeting, ...env };
    this.children.push(new Program([process.execPath, ...words], { cwd: this.folder, env }));
    return this.children.at(-1);
  }

  /** Runs Node.js, and waits until its output matches. */
  async start(words, env = {}, pattern = /listens/) {
    const child = this.run(words, env);
    await child.says(pattern);
    return child;
  }

  async join(how = "create", name = "game") {
    const room = await new Client(`http://127.0.0.1:${this.port}`)[how](name);
    this.rooms.push(room);
    return room;
  }

  async close() {
    this.rooms.forEach(fragile);
    await Promise.all(this.children.map((child) => child.kill()));
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 5 });
  }
}

async function inProject(name, check) {
  if (!name.includes(only)) return;
  const project = Object.assign(new Project(), { port: await freePort() });
  const outputs = () => project.children.map(({ output }) => output).join("\n");
  const fail = (error) => Promise.reject(new Error(`${error.stack}\n${outputs()}`));
  await step(name, () => within(180_000, check(project)).catch(fail), 190_000);
  await project.beforeClose?.();
  await project.close();
}

function add(room) {
  const answer = heard(room, "added");
  room.send("add");
  return answer;
}

const warnings = ({ output }) => output.match(/QuorateWarning: .*/g) ?? [];

await inProject("under Vite the game runs and reloads, with one line in the log", async (project) => {
  project.write("game.mjs", game({ last: "" }));
  project.write(
    "vite.config.mjs",
    `import { colyseus } from "colyseus/vite";
    const server = { port: ${project.port}, host: "127.0.0.1" };
    export default { cacheDir: "cache", server, plugins: [colyseus({ serverEntry: "/game.mjs" })] };`,
  );
  const vite = await project.start([resolve("node_modules/vite/bin/vite.js")], {}, /Server ready/);
  assert.deepEqual(await add(await project.join()), { count: 1, release: 1 });
  project.write("game.mjs", game({ release: 2, last: "" }));
  await vite.says(/Server code reloaded/);
  assert.equal((await add(await project.join())).release, 2);
  assert.equal(warnings(vite).length, 1, vite.output);
});

await inProject("in devMode Colyseus restores a room after a restart", async (project) => {
  project.write("game.mjs", game({ options: "devMode: true" }));
  const first = await project.start(["game.mjs"]);
  const room = await project.join();
  room.reconnection.minUptime = 0;
  await add(room);
  const back = new Promise((resolve) => room.onReconnect(resolve));
  first.kill("SIGTERM");
  await first.finished;
  const second = project.run(["game.mjs"]);
  await back;
  assert.equal((await add(room)).release, 1);
  assert.match(warnings(second).join("\n"), /^[^\n]*do nothing[^\n]*$/);
});

await inProject("a suite of tests ends its rooms, and the next one has none", async (project) => {
  const last = `
    const { boot } = await import("@colyseus/testing");
    const first = await boot(server, ${project.port});
    const player = await first.connectTo(await first.createRoom("game"));
    const left = new Promise((resolve) => player.onLeave(resolve));
    await first.shutdown();
    console.log("left with " + (await left));
    const second = await boot(server, ${project.port});
    await second.createRoom("game");
    console.log("rooms: " + (await matchMaker.query()).length);
    await second.shutdown();`;
  project.write("game.test.mjs", game({ last }));
  const suite = await project.start(["game.test.mjs"], {}, /rooms: \d/);
  assert.match(suite.output, /disposed[^]*left with 4001[^]*rooms: 1/);
  assert.deepEqual(warnings(suite), []);
});

await inProject("the last process saves a room for the next start, and ends one that cannot move", async (project) => {
  project.write("game.mjs", game({ create: "if (options.isStuck) this.stuck = new WeakRef(this);" }));
  const first = await project.start(["game.mjs"]);
  const client = new Client(`http://127.0.0.1:${project.port}`);
  const stuck = await client.create("game", { isStuck: true });
  const room = fragile(await project.join());
  await add(room);
  const left = [stuck, room].map((one) => new Promise((resolve) => one.onLeave(resolve)));
  first.kill("SIGINT");
  assert.equal((await Promise.all(left))[0], 4001);
  assert.equal(await first.finished, 0);
  assert.doesNotMatch(first.output, /finishes here/);
  await project.start(["game.mjs"]);
  // The process restores its rooms after it has begun to listen.
  const back = fragile(await until(() => client.reconnect(room.reconnectionToken).catch(() => undefined)));
  assert.deepEqual(await add(back), { count: 2, release: 1 });
});

await inProject("a room outlives restarts that follow each other before its player is back", async (project) => {
  project.write("game.mjs", game());
  const first = await project.start(["game.mjs"]);
  const room = fragile(await project.join());
  await add(room);
  first.kill("SIGINT");
  await first.finished;
  project.write("hasty.mjs", whenRestored(room, 'process.kill(process.pid, "SIGINT");'));
  const hasty = project.run(["hasty.mjs"]);
  assert.equal(await hasty.finished, 0);
  assert.doesNotMatch(hasty.output, /disposed/);
  // A new room waits for its first player before it can be disposed. A restored one has had them.
  project.write("ending.mjs", whenRestored(room, 'await room.disconnect(); console.log("ended at", room.count);'));
  await project.start(["ending.mjs"], { COLYSEUS_SEAT_RESERVATION_TIME: 3600 }, /ended at 1/);
});

await inProject("a room stays in a process that stands at a breakpoint", async (project) => {
  project.write("game.mjs", game());
  const debugged = await project.start(["--inspect=127.0.0.1:0", "game.mjs"]);
  const room = await project.join();
  await add(room);
  await project.start(["game.mjs"], { PORT: await freePort() });
  const session = new WebSocket(/ws:\S+/.exec(debugged.output)[0]);
  const events = [];
  session.onmessage = ({ data }) => events.push(JSON.parse(data));
  await once(session, "open");
  session.send(JSON.stringify({ id: 1, method: "Debugger.enable" }));
  await until(() => events.some(({ id }) => id === 1));
  room.send("break");
  await until(() => events.some(({ method }) => method === "Debugger.paused"));
  // More than twice the time after which a process counts as hung.
  await sleep(5_000);
  session.close();
  assert.deepEqual(await add(room), { count: 2, release: 1 });
  assert.deepEqual(warnings(debugged), []);
});

await inProject("rooms whose onCreate waits hold no other join up", async (project) => {
  const elsewhere = `async selectProcessIdToCreateRoom() {
    return (await matchMaker.stats.fetchAll()).find(({ processId }) => processId !== matchMaker.processId).processId;
  }`;
  const last = `${LISTEN}
    if (process.env.ASKS) {
      await matchMaker.createRoom("game", {});
      const createSlow = () => matchMaker.create("game", { isSlow: true });
      for (let n = 0; n < 40; n++) createSlow();
      setInterval(createSlow, 20);
      await presence.hgetall("roomcount");
      console.log(await matchMaker.joinOrCreate("game").then(() => "got a seat", (error) => "got " + error.code));
    }`;
  project.write(
    "game.mjs",
    game({ options: elsewhere, last, create: "if (options.isSlow) await new Promise(() => {});" }),
  );
  // The slow rooms never come, so no deadline may end them either.
  const env = { COLYSEUS_PRESENCE_SHORT_TIMEOUT: 600_000 };
  await project.start(["game.mjs"], { ...env, PORT: await freePort() });
  assert.match((await project.start(["game.mjs"], { ...env, ASKS: 1 }, /got /)).output, /got a seat/);
});

await inProject(
  "a join that fails in the cluster has a status, also without attach and in the game's code",
  async (project) => {
    const plain = game({ create: `await presence.set("text", "x"); await presence.hget("text", "field");` });
    project.write(
      "game.mjs",
      plain.replace("attach(server);", "").replace("movable(Game)", "Game").replace(", { restored }", ""),
    );
    const post = async () => {
      const request = { method: "POST", headers: { "content-type": "application/json" }, body: "{}" };
      const reply = await fetch(`http://127.0.0.1:${project.port}/matchmake/joinOrCreate/game`, request);
      const { code, error } = await reply.json();
      return [reply.status, code, error.split(" ")[0]];
    };
    await project.start(["game.mjs"]);
    assert.deepEqual(await post(), [500, 500, "WRONGTYPE"]);
    const others = [];
    for (const PORT of [await freePort(), await freePort()]) others.push(await project.start(["game.mjs"], { PORT }));
    await until(async () => {
      const status = project.run([resolve("node_modules/quorate/bin/quorate.cjs"), "status", "--json"]);
      return (await status.finished) === 0 && JSON.parse(status.output).voters.length === 3;
    });
    for (const other of others) other.kill("SIGSTOP");
    await sleep(3_000);
    assert.deepEqual((await post()).slice(0, 2), [503, 503]);
  },
);

await inProject("an unknown line of Colyseus is named at the start", async (project) => {
  const path = "node_modules/@colyseus/core/package.json";
  const original = readFileSync(path, "utf8");
  project.beforeClose = () => writeFileSync(path, original);
  writeFileSync(path, JSON.stringify({ ...JSON.parse(original), version: "0.99.0" }));
  project.write("game.mjs", game().replace("attach(server);", "").replace("movable(Game)", "Game"));
  const server = await project.start(["game.mjs"]);
  await server.says(/QuorateWarning: quorate is made for Colyseus 0.15 to .* @colyseus\/core 0.99.0/);
});

/** A server with a movable room for each entry of `ROOMS` in `source`. `«old|new»` marks an edit between two releases. */
const releaseOf = (source, release) => `
  import { Room, Server } from "@colyseus/core";
  import { schema, t } from "@colyseus/schema";
  import { ClusterDriver, ClusterPresence } from "quorate";
  import { after, attach, every, movable } from "quorate/colyseus";
  ${source.replace(/«(.*?)\|(.*?)»/gs, (_, ...sides) => sides[release])}
  const presence = new ClusterPresence({ cluster: "tools" });
  const server = new Server({ greet: false, presence, driver: new ClusterDriver(presence) });
  for (const [name, [Game, options]] of Object.entries(ROOMS)) server.define(name, movable(Game, options));
  attach(server);
  ${LISTEN}`;

/** Writes both releases, starts the old one, and enters a room of each type. */
async function startOld(project, source, names, env) {
  for (const [release, file] of ["old.mjs", "new.mjs"].entries()) project.write(file, releaseOf(source, release));
  const old = await project.start(["old.mjs"], env);
  const rooms = {};
  for (const name of names) rooms[name] = await project.join("create", name);
  return { old, rooms };
}

const ADDS = `this.onMessage("add", (client) => client.send("added", this.add()));`;

await inProject("a release changes the schema, callbacks, timers and loaded data of running rooms", async (project) => {
  const source = `
    import os from "node:os";
    const read = ({ clock }) => [Date.now(), performance.timeOrigin + performance.now(), clock.elapsedTime + Date.now() - clock.currentTime, performance.now(), Number(process.hrtime.bigint()) / 1e6, process.uptime() * 1000, os.uptime() * 1000];
    class Clocks extends Room {
      onCreate() { this.began = read(this); ${ADDS} }
      add() { return read(this).map((now, at) => now - this.began[at]); }
    }
    const Hero = schema({ «|armour: t.number(),» health: t.«uint8|float32»(), title: t.string() });
    const Party = schema({ heroes: t.map(Hero) });
    class Grown extends Room {
      onCreate() { this.state = new Party(); this.state.heroes.set("ann", new Hero({ health: 9, title: "" })); ${ADDS} }
      add() { const hero = this.state.heroes.get("ann"); hero.title += "x"; return --hero.health; }
    }
    const Mood = schema({ «weather: t.string(),|» cheer: t.number() });
    class Shrunk extends Room {
      onCreate() { this.state = new Mood({ «weather: "rain",|» cheer: 0 }); ${ADDS} }
      add() { return ++this.state.cheer; }
    }
    const Table = schema({ «coins|gold»: t.number(), round: t.«string|number»() });
    class Migrated extends Room {
      starts = 0;
      onCreate() {
        this.state = new Table({ «coins|gold»: 0, round: «String(3)|0» });
        «this.start();|this.clock.setTimeout(() => this.start(), 10);»
        ${ADDS}
      }
      onJoin() { after(this, 60_000, "«close|finish»"); }
      «close|finish»() {}
      start() { this.starts++; }
      add() { return [++this.state.«coins|gold», this.state.round, this.starts, this.seen]; }
    }
    function migrate(room, saved, differences) {
      room.seen = differences.map(({ kind, name }) => kind + " " + name).sort();
      for (const { kind, name, objects } of differences)
        for (const one of objects) {
          if (name === "coins") one.gold = one.coins;
          else if (name === "round") one.round = Number(one.roundBefore);
          else if (kind === "timer") one.clear();
        }
    }
    class Shop extends Room {
      onCreate() { this.prices = JSON.parse('{ "sword": «1|100» }'); this.seed = Math.random(); this.sold = 0; ${ADDS} }
      add() { return ++this.sold; }
    }
    const Level = schema({ n: t.number()«|, left: t.number(), items: t.array("string")» });
    class Hooked extends Room {
      ticks = 0;
      onCreate() { this.state = new Level({ n: 0 }); «|this.state.left = 60; this.state.items = ["key"]; every(this, 10, "tick");» ${ADDS} }
      onCacheRoom() {}
      tick() { this.ticks++; }
      add() { return [++this.state.n, this.state.left, this.state.items?.length, this.ticks > 0]; }
    }
    class Lobby extends Room {
      deals = 0;
      onCreate() { «|this.idle = after(this, 10, "abort"); this.countdown = every(this, 10, "count");» ${ADDS} }
      «|abort() { this.disconnect(); } count() { this.countdown.clear(); this.deal(); }»
      onJoin() { this.deal(); }
      deal() { this.deals++; }
      add() { return [this.deals, this.seen]; }
    }
    const ROOMS = { hooked: [Hooked], lobby: [Lobby, { «|migrate» }], clocks: [Clocks], grown: [Grown], shrunk: [Shrunk], migrated: [Migrated, { «|migrate» }], shop: [Shop] };`;
  const { old, rooms } = await startOld(project, source, [
    "clocks",
    "grown",
    "shrunk",
    "migrated",
    "shop",
    "hooked",
    "lobby",
  ]);
  for (const room of Object.values(rooms)) await add(room);
  const next = await project.start(["new.mjs"], { PORT: await freePort() });
  old.kill("SIGTERM");
  assert.equal(await old.finished, 0);
  assert.deepEqual(warnings(old), []);
  // There is no balancer, so the players return through a third process on the old port.
  await project.start(["new.mjs"]);
  const [byDate, byOrigin, byRoom, ...byOthers] = await add(rooms.clocks);
  assert.ok(Math.abs(byOrigin - byDate) < 100, `${byOrigin} ms by timeOrigin, and ${byDate} ms by the date`);
  // The old process is older than the room, which is 5 s old. So a clock of the new process would be further off.
  for (const ms of byOthers)
    assert.ok(Math.abs(ms - byRoom) < 100, `${ms} ms by a clock, and ${byRoom} ms by the room's`);
  assert.equal(await add(rooms.grown), 7);
  await until(() => rooms.grown.state.heroes.get("ann").title === "xx");
  assert.deepEqual(rooms.grown.state.heroes.get("ann").toJSON(), { health: 7, title: "xx" });
  assert.deepEqual(await add(rooms.migrated), [2, 3, 1, ["removed coins", "timer ", "timer close", "type round"]]);
  assert.equal(await add(rooms.shrunk), 2);
  await until(() => rooms.shrunk.state.cheer === 2);
  assert.equal(await add(rooms.shop), 2);
  assert.deepEqual(await add(rooms.lobby), [1, ["timer ", "timer "]]);
  assert.deepEqual(await add(rooms.hooked), [2, 60, 1, true]);
  assert.match(warnings(next).join("\n"), /'shop' keeps its saved this.seed, this.prices.sword, although/);
});

await inProject("a rehearsal lists all differences, but no removed field without a successor", async (project) => {
  const source = `
    const Seat = schema({ «isOnline: t.boolean(),|» points: t.number() });
    const Table = schema({ seats: t.array(Seat)«|, endsAt: t.number().default(0)» });
    class Trimmed extends Room {
      onCreate() { this.state = new Table(); ${ADDS} }
      onJoin() {
        this.state.seats.push(new Seat({ «isOnline: true,|» points: 0 }));
        «|clearTimeout(this.grace); this.grace = undefined; this.state.endsAt = 0;»
      }
      onLeave() { «|this.state.endsAt = Date.now() + 9000; this.grace = setTimeout(() => this.lock(), 9000);» }
      add() { return ++this.state.seats[0].points; }
    }
    const Purse = schema({ «coins|gold»: t.number(), round: t.«string|number»() });
    «class Pet { bark() {} }|»
    class Changed extends Room {
      onCreate() { this.state = new Purse(); }
      onJoin() { this.«bets|stakes» = 1; this.pet = «new Pet()|undefined»; }
    }
    const ROOMS = { trimmed: [Trimmed, { state: Table }], changed: [Changed, { state: Purse }] };`;
  await startOld(project, source, ["trimmed", "changed"]);
  const command = project.run([resolve("node_modules/quorate/bin/quorate.cjs"), "rehearse", "new.mjs", "--seconds=0"]);
  assert.equal(await command.finished, 1, command.output);
  assert.match(command.output, /1 room of 'trimmed' would move/);
  for (const name of ["coins", "round", "bets", "Pet"]) assert.match(command.output, new RegExp(`name === "${name}"`));
});

await inProject("a refused room plays through the grace period, and is offered to a release twice", async (project) => {
  const source = `
    class Game extends Room {
      «coins|gold» = 0;
      onCreate(options, { restored }) { if (restored) console.log("offered"); ${ADDS} }
      add() { return ++this.«coins|gold»; }
      onDispose() { console.log("disposed after", this.add()); }
    }
    const ROOMS = { game: [Game] };`;
  const { old, rooms } = await startOld(project, source, ["game"], { QUORATE_GRACE_SECONDS: 24 });
  const others = [];
  for (let count = 0; count < 2; count++) others.push(await project.start(["new.mjs"], { PORT: await freePort() }));
  old.kill("SIGTERM");
  await old.says(/this.coins is no longer used/);
  const offers = () => others.flatMap(({ output }) => output.match(/offered/g) ?? []).length;
  // The last offer comes 5 s before the end, which would otherwise be 12 s after the signal.
  await until(() => offers() === 2);
  assert.equal(await add(rooms.game), 1);
  assert.equal(await old.finished, 0);
  assert.match(old.output, /disposed after 2/);
  assert.equal(offers(), 2);
});

await inProject("a rehearsal tries a release on the rooms of the fleet, and of a backup", async (project) => {
  let calls = 0;
  const bank = createServer((_, reply) => reply.end(String(++calls))).listen(0, "127.0.0.1");
  await once(bank, "listening");
  project.beforeClose = () => bank.close();
  const source = `
    class Base extends Room {
      onCreate() { this.setSimulationInterval(() => this.tick(), 20); ${ADDS} }
      tick() {}
      add() { return (this.count = (this.count ?? 0) + 1); }
    }
    class Good extends Base { tick() { «|fetch("http://127.0.0.1:${bank.address().port}").catch(() => {});» } }
    class Renamed extends Base { add() { return (this.«coins|gold» = 1); } }
    class Throws extends Base { tick() { «|this.missing.field;» } onUncaughtException() {} }
    class Counts extends Base { total = 0; tick() { this.total += «1|Number("x")»; } }
    const ROOMS = { good: [Good], renamed: [Renamed], throws: [Throws], counts: [Counts] };`;
  const { old, rooms } = await startOld(project, source, ["good", "renamed", "throws", "counts"]);
  // No save in the cluster has this.
  await add(rooms.renamed);
  const quorate = async (code, ...words) => {
    const command = project.run([resolve("node_modules/quorate/bin/quorate.cjs"), ...words]);
    assert.equal(await command.finished, code, command.output);
    return command.output;
  };
  assert.match(await quorate(0, "rehearse", "old.mjs", "--seconds", "0.2"), /every movable room would move/);
  const report = await quorate(1, "rehearse", "new.mjs");
  assert.match(report, /1 room of 'good' would move/);
  assert.match(report, /'renamed', such as \S+ cannot move: .*this.coins is no longer used/);
  assert.match(report, /if \(kind === "removed" && name === "coins"\)/);
  assert.match(report, /'throws', such as \S+ would move, and then throw TypeError/);
  assert.match(report, /'counts', such as \S+ would move, and then have NaN in this.total/);
  assert.deepEqual([calls, await add(rooms.good), warnings(old)], [0, 1, []]);
  await quorate(0, "backup", "--cluster", "tools", "game.backup");
  old.kill("SIGTERM");
  await old.finished;
  assert.match(await quorate(1, "rehearse", "new.mjs", "--backup", "game.backup"), /2 of 4 rooms would end or break/);
  assert.match(await quorate(2, "rehearse", "new.mjs", "--backup", "old.mjs"), /the backup cannot be opened/);
  assert.match(await quorate(2, "rehearse", "new.mjs"), /no running fleet has answered/);
  await project.start(["old.mjs"]);
  assert.equal(await add(rooms.good), 2);
});

await inProject("PM2's processes share the port, and a broken release stops at the first", async (project) => {
  const last = `await (await import("@colyseus/tools")).listen(server);`;
  const options = `express: (app) => void app.get("/pid", (_, reply) => reply.set("connection", "close").json(process.pid))`;
  const release = (number, first = "") => project.write("game.mjs", first + game({ release: number, options, last }));
  for (const name of ["ecosystem.config.cjs", "pm2-deploy.mjs"])
    copyFileSync(join("deploy/game", name), join(project.folder, name));
  const quiet = { PM2_DISCRETE_MODE: "true", PM2_DISABLE_VERSION_CHECK: "true", WATCH_SECONDS: 2 };
  const pm2 = (...words) => project.run([resolve("node_modules/pm2/bin/pm2"), ...words], quiet).finished;
  project.beforeClose = () => pm2("kill");
  const deploy = async (code, pattern, ...flags) => {
    const script = project.run(["pm2-deploy.mjs", "game", ...flags], quiet);
    assert.equal(await script.finished, code, script.output);
    assert.match(script.output, pattern);
  };
  const pids = new Set();
  release(1);
  await pm2("start", "ecosystem.config.cjs");
  await until(async () => pids.add(await (await fetch(`http://127.0.0.1:${project.port}/pid`)).json()).size === 2);
  const room = await project.join();
  await add(room);
  release(2, `throw new Error("a setting is missing");`);
  await deploy(1, /a setting is missing[^]*FAILED: in its trial/);
  for (const pid of pids) process.kill(pid, 0);
  project.write("game.mjs", game({ options, last }).replaceAll("count", "total"));
  await deploy(1, /this.count is no longer used[^]*FAILED: this release would end matches/);
  for (const pid of pids) process.kill(pid, 0);
  release(3);
  await deploy(0, /process 0 runs the new release/);
  assert.deepEqual(await add(room), { count: 2, release: 3 });
  // This one passes its trial, which runs outside PM2.
  release(4, `if (process.env.pm_id) throw new Error("only in the fleet");`);
  await deploy(1, /FAILED: the new process \d /);
  assert.deepEqual(await add(room), { count: 3, release: 3 });
  release(5);
  await deploy(0, /^(?![^]*would move)[^]*runs the new release/, "--force");
  assert.deepEqual(await add(room), { count: 4, release: 5 });
});

finish();
