// `quorate/testing` and `quorate chaos`, with the shop of the manual as the game.
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { describe, it } from "node:test";
import { fileURLToPath } from "node:url";
import { Fleet } from "quorate/testing";
import { runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { place } from "./cluster.mjs";

const cwd = fileURLToPath(new URL("..", import.meta.url));
const page = readFileSync(new URL("../../../docs/testing/your-game.md", import.meta.url), "utf8");
const SHOP = /\/\/ shop\.mjs\n(.*?)```/s.exec(page)[1];
const program = (text) => [process.execPath, "--input-type=module", "--eval", text];
// These fleets have no other replica.
delete process.env.QUORATE_COPY;

const chaos = (...words) => runToEnd([process.execPath, "bin/quorate.cjs", "chaos", ...words], { cwd });

describe("a test fleet", { concurrency: true }, () => {
  it("shows the manual's mistake, restarts a machine, and leaves nothing behind", async () => {
    const TMPDIR = place();
    // The shell stays as the game's parent, and the game asks for another cluster.
    const game = program(SHOP.replace("Node.start()", 'Node.start({ cluster: "shop", isolateTests: true })'));
    const fleet = await Fleet.start(["sh", "-c", '"$@"; exit', "sh", ...game], { cwd, env: { TMPDIR } });
    const ask = async (machine, path) => (await fetch(fleet.url(machine, path))).json();
    assert.deepEqual([await ask(0, "/open"), await ask(1, "/open")], [true, false]);
    await assert.rejects(fleet.cut([0], [3]), /no machine 3; the fleet has 0 to 2/);
    await assert.rejects(fleet.cut([0], []), /no link/);
    await assert.rejects(fleet.lose([0], [1], 20), /0 to 1, not 20/);
    await assert.rejects(fleet.delay([0], [1], 60_001), /limit of 60s/);
    await assert.rejects(fleet.kill("all"), /wrong arguments/);

    await fleet.cut([0], [1, 2]);
    await fleet.until(() => ask(1, "/open"));
    assert.deepEqual([await ask(0, "/buy"), await ask(1, "/buy")], [true, true]);

    await fleet.kill(0);
    await assert.rejects(ask(0, "/open"));
    await Promise.all([fleet.heal(), fleet.restart(0), fleet.settle()]);
    assert.equal(await ask(0, "/open"), false);
    await fleet.close();
    await assert.rejects(ask(1, "/open"));
    await assert.rejects(fleet.heal(), /has ended/);
    assert.deepEqual(readdirSync(TMPDIR), []);
  });

  it("settles without a stalled machine, and takes it back", async (t) => {
    const fleet = await Fleet.start(program(SHOP), { cwd });
    t.after(() => fleet.close());
    const stalled = await fleet.settle();
    await fleet.stall(stalled);
    assert.notEqual(await fleet.settle(), stalled);
    await fleet.resume(stalled);
    await fleet.settle();
    assert.equal(await (await fetch(fleet.url(stalled, "/open"))).json(), true);
  });

  it("stalls a game without nodes, and ends it while it is stalled", async () => {
    const game = program(`import { createServer } from "node:http";
      process.on("SIGTERM", () => (console.log("graceful"), process.exit()));
      createServer((_, response) => response.end()).listen(process.env.PORT, "127.0.0.1");`);
    // The shell stays as the game's parent.
    const fleet = await Fleet.start(["sh", "-c", '"$@"; exit', "sh", ...game], { machines: 2, waitForNodes: false });
    await fleet.stall(0);
    let isAnswered = false;
    const answer = fetch(fleet.url(0)).then(() => (isAnswered = true));
    assert.equal(await fleet.settle(), undefined);
    await fetch(fleet.url(1));
    assert.equal(isAnswered, false);
    await Promise.all([fleet.heal(), answer]);

    await Promise.all([fleet.stall(0), fleet.stop(0)]);
    await fleet.until(() => fleet.log.includes("0 | graceful"));
    await assert.rejects(fleet.stall(0), /machine 0 has no process/);
    await assert.rejects(fleet.resume(2), /no machine 2/);
    await Promise.all([fleet.stall(1), fleet.restart(1), fleet.settle()]);
    await fetch(fleet.url(1));
    await fleet.stall(1);
    await fleet.close();
    await fleet.until(() => fetch(fleet.url(1)).then(() => false, Boolean));
  });

  it("says why it cannot start", async () => {
    await assert.rejects(Fleet.start(["sh", "-c", "exit 7"]), /has ended by itself \(exit status: 7\)/);
    await assert.rejects(Fleet.start(["./no-such-game"]), /cannot run/);
    await assert.rejects(Fleet.start(["sh"], { machines: 65 }), /1 to 64/);
    await assert.rejects(Fleet.start(["sh"], { size: 3 }), /size is not an option/);
    await assert.rejects(Fleet.start(["sleep", "60"], { timeoutMs: 200 }), /not settled within 200ms/);
  });

  it("ends the game's processes on SIGQUIT", async () => {
    const game = ["sh", "-c", "kill -QUIT $PPID; sleep 20"];
    const { stderr } = await chaos("--machines=1", "--faults=kill", "--", ...game);
    assert.match(stderr, /a signal has ended the run/);
  });

  it("runs a check only when the game listens, also after a restart", async () => {
    const game = program(SHOP.replace("let claim,", "await new Promise((done) => setTimeout(done, 4000)); let claim,"));
    const script = `for (const port of process.env.PORTS.split(" ")) await fetch("http://127.0.0.1:" + port)`;
    const check = `--check="${process.execPath}" --input-type=module --eval '${script}'`;
    const { code, stderr } = await chaos(
      "--machines=1",
      "--rounds=1",
      "--faults=kill",
      "--hold=0s",
      check,
      "--",
      ...game,
    );
    assert.deepEqual([code, stderr.includes("ECONNREFUSED")], [0, false], stderr);
  });

  it("repeats a failed check if the game listens later, and needs no port", async () => {
    const file = `${place()}/checked`;
    const flags = ["--machines=1", "--rounds=1", "--faults=stall", "--hold=0s"];
    const wait = `while (!(await import("node:fs")).existsSync("${file}")) await new Promise((done) => setTimeout(done, 50));`;
    const [late, portless] = await Promise.all([
      chaos(
        ...flags,
        `--check=[ -e ${file} ] || ! touch ${file}`,
        "--",
        ...program(SHOP.replace("let claim,", `${wait} $&`)),
      ),
      chaos(
        ...flags,
        "--check=true",
        "--",
        ...program(SHOP.replace(/createServer\(.*/s, "setInterval(() => {}, 1000);")),
      ),
    ]);
    assert.match(late.stdout, /nothing listened at.*stall machine 0.*resume machine 0.*passed/s);
    assert.deepEqual([portless.code, portless.stdout.match(/for the game to listen/g).length], [0, 1]);
  });

  it("prints a timeline of seeded faults, until the check fails", async () => {
    const file = `${place()}/checks`;
    const check = `echo $PORTS >> ${file}; [ $(wc -w < ${file}) -lt 9 ]`;
    const flags = ["--rng-seed=1", "--hold=100ms", "--faults=cut,one-way", `--check=${check}`];
    const { code, stdout, stderr } = await chaos(...flags, "--", ...program(SHOP));
    assert.match(stderr, /the check has failed .*--rng-seed 1/);
    assert.deepEqual(stdout.match(/cut .*/g), ["cut one way, from [0, 2] to [1]", "cut between [1] and [0, 2]"]);
    assert.equal(code, 1);
  });
});
