// When joins take the short steps, and what a game can rely on either way.
import assert from "node:assert/strict";
import { cpSync, mkdirSync, readFileSync, readdirSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { place } from "./cluster.mjs";
import { COLYSEUS, EXAMPLE } from "./colyseus/games.mjs";

const PACKAGES = fileURLToPath(new URL("node_modules", EXAMPLE));

/** Runs `code` after a server with the room types "a" and "b" listens. Returns its result, and the warnings. */
async function inGame(code, { before = "", cwd = EXAMPLE, driver = "driver" } = {}) {
  const program = `const { ClusterDriver, ClusterPresence } = await import("quorate");
    const warnings = [];
    process.on("warning", ({ code, message }) => code === "QUORATE_SLOWER_JOINS" && warnings.push(message));
    ${before}
    const { Room, defineRoom, defineServer, matchMaker } = await import("@colyseus/core");
    const presence = new ClusterPresence({ cluster: "steps" });
    const driver = new ClusterDriver(presence);
    class Game extends Room {
      async onCreate(options) {
        this.options = options;
        if (options.fails) await presence.hget("text", "field");
      }
    }
    const rooms = { a: defineRoom(Game).filterBy(["code"]), b: defineRoom(Game) };
    await defineServer({ greet: false, presence, driver: ${driver}, rooms }).listen(0, "127.0.0.1");
    const optionsOf = ({ roomId }) => matchMaker.getLocalRoomById(roomId).options;
    const result = await (async () => { ${code} })();
    await new Promise(setImmediate);
    console.log("result", JSON.stringify({ result, warnings }));
    process.exit(0);`;
  const words = ["--preserve-symlinks", "--input-type=module", "--eval", program];
  const env = { QUORATE_RENDEZVOUS: place() };
  const { output } = await runToEnd([process.execPath, ...words], { cwd, env, limitMs: 60_000 });
  return JSON.parse(output.match(/^result (.*)/m)?.[1] ?? assert.fail(output));
}

/** Returns a project whose matchmaker has gone through `edit`. */
function patchedProject(edit) {
  const project = place();
  mkdirSync(join(project, "node_modules/@colyseus"), { recursive: true });
  const scoped = readdirSync(join(PACKAGES, "@colyseus")).map((name) => `@colyseus/${name}`);
  for (const name of [...readdirSync(PACKAGES).filter((name) => name !== "@colyseus"), ...scoped]) {
    const [from, to] = [join(PACKAGES, name), join(project, "node_modules", name)];
    if (name === "@colyseus/core") cpSync(from, to, { recursive: true });
    else symlinkSync(from, to, "junction");
  }
  const file = join(project, "node_modules/@colyseus/core/build/MatchMaker.mjs");
  writeFileSync(file, edit(readFileSync(file, "utf8")));
  return project;
}

test("the short steps use the lock time that Colyseus has read", COLYSEUS, async () => {
  const before = `process.env.COLYSEUS_MAX_CONCURRENT_CREATE_ROOM_WAIT_TIME = "3";`;
  const code = `await matchMaker.joinOrCreate("a", { code: 1 });
    return driver.handle.seating.internals.lockOf("a", { code: 1 }).seconds;`;
  assert.deepEqual(await inGame(code, { before }), { result: 6, warnings: [] });
});

test("a room gets its creator's options, whatever the game makes of `getFilterOptions`", COLYSEUS, async () => {
  for (const body of [
    "({ league: rating > 1000 })",
    "Object.getPrototypeOf(rooms.a).getFilterOptions.call(rooms.a, {})",
  ]) {
    const { result, warnings } = await inGame(`rooms.a.getFilterOptions = ({ rating }) => ${body};
      await matchMaker.create("b", { password: "secret" });
      await matchMaker.joinOrCreate("a", { rating: 1200 });
      return optionsOf(await matchMaker.joinOrCreate("a", { rating: 1300 }));`);
    assert.deepEqual([result, warnings.length], [{ rating: 1200 }, 1]);
  }
});

test("a crowd fills as many open rooms as single players would", COLYSEUS, async () => {
  const { result } = await inGame(`Game.prototype.onCreate = function () { this.maxClients = 4; };
    const full = [];
    for (const sort of [undefined, { clients: -1 }]) {
      rooms.a.sortBy(sort);
      for (const players of [12, 90]) {
        const options = { code: full.length };
        for (let left = players; left > 0; left--) await matchMaker.create("a", options);
        await Promise.all(Array.from({ length: players }, () => matchMaker.joinOrCreate("a", options)));
        full.push((await matchMaker.query(options)).filter(({ clients }) => clients === 4).length);
      }
    }
    return full;`);
  assert.deepEqual(result, [4, 30, 4, 30]);
});

test("a game that wraps its driver is told that joins take more steps", COLYSEUS, async () => {
  const driver = `new Proxy({}, { get: (_, name) => driver[name]?.bind?.(driver) })`;
  const { result, warnings } = await inGame(`return (await matchMaker.joinOrCreate("b")).name;`, { driver });
  assert.deepEqual([result, warnings.length], ["b", 1]);
});

test("a step that a patch adds to Colyseus runs", COLYSEUS, async () => {
  for (const line of ["const concurrencyKey = getLockId(", "const hkey = getConcurrencyHashKey("]) {
    const cwd = patchedProject((source) => source.replace(line, `globalThis.hasRun = true; ${line}`));
    const { result, warnings } = await inGame(`await matchMaker.joinOrCreate("a"); return globalThis.hasRun;`, { cwd });
    assert.deepEqual([result, warnings.length], [true, 1]);
  }
});

test("the short steps need the field of a room's listing", COLYSEUS, async () => {
  const cwd = patchedProject((source) => source.replaceAll(`["_listing"]`, `["_row"]`));
  const { result, warnings } = await inGame(`return driver.handle.seating === undefined;`, { cwd });
  assert.deepEqual([result, warnings.length], [true, 1]);
});

test("an error of the cluster in the game's code gives the join a status", COLYSEUS, async () => {
  const { result } = await inGame(`await presence.set("text", "x");
    const codeOf = () => matchMaker.controller.invokeMethod("joinOrCreate", "a", { fails: true }).catch(({ code }) => code);
    const codes = [await codeOf()];
    for (const [code, message] of [["CLUSTERDOWN", "CLUSTERDOWN no majority"], ["STOPPED", "this node has stopped"], ["OWN", "OWN fault"]]) {
      presence.hget = () => Promise.reject(Object.assign(new Error(message), { code }));
      codes.push(await codeOf());
    }
    return codes;`);
  assert.deepEqual(result, [500, 503, 503, 523]);
});
