// Follows the page of a fleet through a start, a stop, a kill, a halt and a restart, in Chromium, with and without data
// folders: `node life.mjs [FOLDER]`. With a folder, screenshots go there.
//
// Every state that the page draws is checked against what this script has done to the processes. The page may be behind,
// as it is until its next refresh. But it may never claim what has not happened, and once it has shown a failure, it may
// not go back before the repair.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import net from "node:net";
import { setTimeout as pause } from "node:timers/promises";
import { launch, picture, says } from "../../rig/browser.mjs";
import { exitOnSignals, freeUdpPort, killAll, newFolder, runToEnd, startNode } from "../../rig/launch.mjs";

const [shots] = process.argv.slice(2);
const { QUORATE_BIN } = process.env;
const DOWN = ["no answer", "died", "gone", "left"];
const HALT = "Reads and writes are refused";

/**
 * @typedef {{ name: string, state: string, role: string }} Row
 * @typedef {{ titles: string[], advice: string, rows: Row[], events: string[] }} Sample
 * @typedef {{ name: string, end?: "killed" | "stopped", isSeenDown?: boolean, server: any }} Process
 */

/** Runs in the page, and passes each state that it draws to `takeSample`. */
function watch() {
  const { document, MutationObserver, takeSample } = globalThis;
  const all = (selector) => [...document.querySelectorAll(selector)];
  const read = () => ({
    titles: all("#advice h3").map((it) => it.textContent),
    advice: document.getElementById("advice")?.innerText ?? "",
    rows: all("#processes [data-process]").map((row) => ({
      name: row.dataset.process,
      state: row.cells[1].textContent,
      role: row.querySelector("[data-label=Role]")?.textContent ?? "",
    })),
    events: all("#history li span").map((it) => it.textContent),
  });
  const changes = { subtree: true, childList: true, characterData: true };
  new MutationObserver(() => takeSample(read())).observe(document, changes);
}

/** Three machines, each with its own host name and lock files, and the truth about their processes. */
class Fleet {
  /** All that were ever started, by their names on the page. @type {Map<string, Process>} */
  processes = new Map();
  /** The latest process of each machine. @type {Process[]} */
  current = [];
  /** Whether the page has shown the halt. */
  isSeenHalted = false;
  hasLostMajority = false;
  isRepairing = false;
  /** @type {Sample[]} */
  samples = [];
  #folder = newFolder();

  /** @param {number[]} ports @param {boolean} hasData */
  constructor(ports, hasData) {
    this.addresses = ports.map((port) => `127.0.0.1:${port}`);
    this.hasData = hasData;
    const keygen = ["keygen", "--url", `${this.addresses.join(",")}/life`];
    this.url = execFileSync(QUORATE_BIN, keygen, { encoding: "utf8" }).trim();
  }

  /** @param {number} machine */
  async start(machine) {
    const [host, home] = [`machine-${machine + 1}`, `${this.#folder}/${machine}`];
    writeFileSync(`${home}.toml`, `[node]\nlock_dir = "${home}-locks"\n`);
    const flags = ["--config", `${home}.toml`, "--host", host, "--listen", this.addresses[machine]];
    const env = { QUORATE_URL: this.url, QUORATE_RENDEZVOUS: `${home}-state` };
    const server = await startNode(["serve", ...flags, ...(this.hasData ? ["--data-dir", home] : [])], { env });
    const process = { name: `${host} (pid ${server.pid})`, server };
    this.processes.set(process.name, process);
    this.current[machine] = process;
  }

  /** @param {number} machine @param {"killed" | "stopped"} end */
  async end(machine, end) {
    const process = Object.assign(this.current[machine], { end });
    this.hasLostMajority ||= this.current.filter((it) => it.end).length > 1;
    await process.server.kill(end === "killed" ? "SIGKILL" : "SIGTERM");
    return process.name;
  }

  /** Runs `quorate VERB` against the fleet. @param {string} verb */
  command(verb) {
    return runToEnd([QUORATE_BIN, verb], { env: { QUORATE_URL: this.url, QUORATE_RENDEZVOUS: newFolder() } });
  }

  /** Fails if the page states something false. @param {Sample} sample */
  check({ titles, advice, rows, events }) {
    const endOf = (name) => this.processes.get(name)?.end;
    const isStale = titles.some((title) => title.includes("serves this page does not answer"));
    assert.doesNotMatch(advice, /lost_majority|still work|not affected|Check for firewalls/);
    if (!this.hasData) assert.doesNotMatch(advice, /data folder/);
    for (const { name, state } of rows) {
      assert.equal(state === "out of date", isStale, `${name} is ${state}`);
      if (state === "left" || state === "leaving") assert.equal(endOf(name), "stopped", `${name} is ${state}`);
      else if (state === "died" || state === "gone") assert.equal(endOf(name), "killed", `${name} is ${state}`);
      else if (state === "no answer") assert.ok(endOf(name), `${name} runs`);
      const process = this.processes.get(name);
      if (process?.isSeenDown && !isStale) assert.ok(DOWN.includes(state), `${name} is back as ${state}`);
      if (process && DOWN.includes(state)) process.isSeenDown = true;
    }
    for (const event of events) {
      const [, name, how] = event.match(/^(.* \(pid \d+\)) (died|stopped answering|left cleanly)/) ?? [];
      if (name) assert.equal(endOf(name), how === "left cleanly" ? "stopped" : "killed", event);
    }
    if (!this.hasLostMajority) assert.doesNotMatch(events.join(), /refuses reads and writes/);
    const lost = this.current.filter((it) => it.isSeenDown);
    if (lost.length > 0) assert.ok(!titles.includes("All is well"), `${lost[0].name} is still down`);
    const isHalted = titles.some((title) => title.startsWith(HALT));
    if (isHalted) assert.ok(this.hasLostMajority, "most voters run");
    if (isHalted) assert.ok(!rows.some(({ role }) => role === "leader"), "nobody leads in a halt");
    if (this.isSeenHalted && !this.isRepairing) assert.ok(isHalted, "the halt goes on");
    this.isSeenHalted ||= isHalted;
  }
}

/** Returns the first reply to a command on the Redis port. @param {Process} process @param {string} command */
async function ask({ server }, command) {
  const socket = net.connect(server.port, "127.0.0.1");
  socket.write(`${command}\r\n`);
  const [reply] = await once(socket, "data");
  socket.destroy();
  return `${reply}`;
}

/** @param {Process} process @param {string} path */
const get = ({ server }, path) => fetch(`http://${server.http}${path}`);

/** @param {boolean} hasData */
async function follow(hasData) {
  const kind = hasData ? "data-folders" : "in-memory";
  const fleet = new Fleet([await freeUdpPort(), await freeUdpPort(), await freeUdpPort()], hasData);
  const { browser, page, errors } = await launch();
  await page.exposeFunction("takeSample", (sample) => {
    fleet.samples.push(sample);
    try {
      fleet.check(sample);
    } catch (error) {
      errors.push(`${error.message.split("\n")[0]} in ${JSON.stringify(sample)}`);
    }
  });
  await page.evaluateOnNewDocument(watch);
  const open = (machine) => page.goto(`http://${fleet.current[machine].server.http}/`);

  /** Waits for the texts among the notices, and for two more refreshes with them. */
  async function step(name, ...texts) {
    const seen = await says(page, "#advice", ...texts);
    for (let left = 2; left > 0; left -= 1) {
      const count = () => page.evaluate(() => performance.getEntriesByType("resource").length);
      await page.evaluate(() => performance.clearResourceTimings());
      for (const deadline = Date.now() + 60_000; (await count()) === 0; await pause(100))
        assert.ok(Date.now() < deadline, "the page no longer refreshes");
    }
    if (shots) await picture(page, `${shots}/${kind}-${name}`);
    assert.deepEqual(errors, [], "the page must state nothing false, and have no errors");
    console.log(`ok    ${kind}: ${name}\n        ${seen.split("\n").filter(Boolean).join("\n        ")}`);
  }

  async function allRun(name) {
    await says(page, "#processes", "leader", ...fleet.current.map(({ server }) => `pid ${server.pid}`));
    await step(name, "All is well", "3 processes are running");
    assert.doesNotMatch(await says(page, "#processes"), /slow/);
  }

  /** Returns a machine with this role. */
  async function find(role, among) {
    const statusOf = async (machine) => (await get(fleet.current[machine], "/status")).json();
    const roles = await Promise.all(among.map(async (machine) => (await statusOf(machine)).raft.role));
    return among[roles.indexOf(role)];
  }

  try {
    await fleet.start(0);
    await open(0);
    await step("first", "waits for 2 more nodes");
    await Promise.all([fleet.start(1), fleet.start(2)]);
    await allRun("started");
    const room = JSON.stringify({ roomId: "r1", name: "long".repeat(20), clients: 1, processId: "p" });
    assert.match(await ask(fleet.current[0], `HSET roomcaches r1 '${room}'`), /^:1/);
    await says(page, "#data", "Browse the data (1 key)");

    const stopped = await fleet.end(2, "stopped");
    await step("stopped", "One more failure can halt the cluster", fleet.addresses[2]);
    await says(page, "#history", `${stopped} left cleanly`);
    assert.equal((await get(fleet.current[0], "/readyz")).status, 200, "a warning does not fail readiness");
    assert.match(await (await get(fleet.current[0], "/metrics")).text(), /\nquorate_problems [1-9]/);
    const [status, doctor] = await Promise.all([fleet.command("status"), fleet.command("doctor")]);
    assert.match(status.output, /^problem +One more failure can halt the cluster/m);
    assert.match(status.output, new RegExp(`^machine-3 +machine-3 +${fleet.current[2].server.pid} +left`, "m"));
    assert.match(doctor.output, /^warn +One more failure can halt the cluster/m);
    await fleet.start(2);
    await allRun("returned");

    // The page is that of a follower, so that the second kill takes the leader. With data folders, the leader survives.
    const leader = await find("leader", [0, 1, 2]);
    const [first, follower] = [0, 1, 2].filter((machine) => machine !== leader);
    const [survivor, second] = hasData ? [leader, follower] : [follower, leader];
    await open(survivor);
    await says(page, "#advice", "All is well");
    const killed = [await fleet.end(first, "killed")];
    await step("killed", `${killed[0]} is gone`, "One more failure can halt the cluster");

    killed.push(await fleet.end(second, "killed"));
    const advice = hasData ? "with their data folders" : "Leave the survivors running";
    await step("halted", `${HALT}: 1 of 3 voters answers`, ...killed, advice);
    const ready = await get(fleet.current[survivor], "/readyz");
    assert.equal(ready.status, 503);
    assert.match(await ready.text(), new RegExp(`^(?!.*lost_majority).*${advice}`, "s"));
    assert.match(await ask(fleet.current[survivor], "GET a"), /^-CLUSTERDOWN/);

    fleet.isRepairing = true;
    await Promise.all([fleet.start(first), fleet.start(second)]);
    await allRun("restarted");
    await says(page, "#history", "refuses reads and writes", "has a leader again", `${killed[0]} stopped answering`);
    await page.click("#raft");
    await page.reload();
    await says(page, "#votes", "The cluster has 3 voters");

    await fleet.end(survivor, "killed");
    await step("unreachable", "The process that serves this page does not answer");
    console.log(`ok    ${kind}: ${fleet.samples.length} states of the page were checked`);
  } catch (error) {
    console.error(errors, ...fleet.current.map(({ name, server }) => `\n${name}:\n${server.output.slice(-3_000)}`));
    throw error;
  } finally {
    await browser.close();
    await killAll();
  }
}

exitOnSignals();
for (const hasData of [true, false]) await follow(hasData);
process.exit(0);
