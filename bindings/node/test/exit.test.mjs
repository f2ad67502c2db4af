// When a process ends: nothing of this package holds it, but a call under way or a Redis port.
// Owns: small programs that are run to their end. Does not own: what they call. Invariant: none may need the time limit.
import assert from "node:assert/strict";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { newFolder, runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { NO_TEST } from "./cluster.mjs";

const folder = fileURLToPath(new URL("..", import.meta.url));

/** Runs a program and gives its exit code and what it printed. */
async function run(program, env) {
  const args = ["--input-type=module", "-e", `import { ClusterDriver, ClusterPresence, Node } from "quorate";\n${program}`];
  const { code, stdout, stderr } = await runToEnd([process.execPath, ...args], { cwd: folder, env, limitMs: 20_000 });
  return { code, out: stdout.trim(), err: stderr.trim() };
}

for (const [what, program, out] of [
  ["a presence that is never used", `new ClusterPresence({ alone: true });`, ""],
  ["calls that have ended, without a leave", `const p = new ClusterPresence({ alone: true }); await p.set("a", "1"); console.log(await p.get("a"));`, "1"],
  ["a subscription", `const p = new ClusterPresence({ alone: true }); await p.subscribe("t", () => {}); console.log("subscribed");`, "subscribed"],
  ["calls that are not awaited are still done", `const p = new ClusterPresence({ alone: true }); p.set("a", "1"); p.get("a").then(console.log);`, "1"],
  ["a leave", `const n = await Node.start({ alone: true }); await n.set("a", 1); await n.leave(); console.log("left");`, "left"],
  ["a shutdown that only marks", `const p = new ClusterPresence({ alone: true }); await p.set("a", "1"); console.log(p.shutdown());`, "undefined"],
  ["an exit in the middle", `const p = new ClusterPresence({ alone: true }); p.set("a", "1"); setTimeout(() => process.exit(0), 50);`, ""],
]) {
  test(`a process ends after ${what}`, async () => {
    assert.deepEqual(await run(program), { code: 0, out, err: "" });
  });
}

test("no signal is handled", async () => {
  const signals = `["SIGINT", "SIGTERM", "SIGUSR2"].map((name) => process.listenerCount(name)).join()`;
  const program = `const n = await Node.start({ alone: true }); console.log(${signals}); process.kill(process.pid, "SIGTERM"); setInterval(() => {}, 1e6);`;
  assert.deepEqual(await run(program), { code: "SIGTERM", out: "0,0,0", err: "" });
});

for (const [what, listen] of [
  ["was removed", `process.on("SIGTERM", last); await n.get("a"); process.off("SIGTERM", last);`],
  ["was removed with all others", `process.on("SIGTERM", last); await n.get("a"); process.removeAllListeners("SIGTERM");`],
  ["acts only if it is the only one", `process.prependListener("SIGTERM", last);`],
]) {
  test(`a signal ends a process whose listener ${what}`, async () => {
    const program = `const n = await Node.start({ alone: true }); setInterval(() => {}, 1e6);
      const last = () => process.listenerCount("SIGTERM") === 1 && process.off("SIGTERM", last).kill(process.pid, "SIGTERM");
      setTimeout(() => process.exit(3), 15_000); ${listen} await n.get("a"); process.kill(process.pid, "SIGTERM");`;
    assert.deepEqual(await run(program), { code: "SIGTERM", out: "", err: "" });
  });
}

for (const [signal, options] of [
  ["SIGTERM", `{ secret: "${"7a".repeat(32)}" }`],
  ["SIGINT", "{ alone: true }"],
  ["SIGUSR2", "{ alone: true }"],
]) {
  test(`a process survives the duplicates of a ${signal} that it handles once, and can raise it again`, async () => {
    // The original `kill` acts like another process.
    const program = `const { kill, pid } = process; const n = await Node.start(${options}); setInterval(() => {}, 1e6);
      process.once("${signal}", async () => {
        kill(pid, "${signal}");
        await new Promise(setImmediate);
        kill(pid, "${signal}");
        await new Promise(setImmediate);
        console.log("survived");
        process.kill(pid, "${signal}");
        console.log("ignored");
      });
      await n.get("a"); kill(pid, "${signal}");`;
    const { code, out } = await run(program);
    assert.deepEqual([code, out], [signal, "survived"]);
  });
}

test("what cannot start rejects, and may be tried again", async () => {
  const program = `import { createSocket } from "node:dgram";
    const s = createSocket("udp4"); await new Promise((r) => s.bind(0, "127.0.0.1", r));
    const options = { alone: true, listen: "127.0.0.1:" + s.address().port };
    const p = new ClusterPresence(options);
    await p.get("a").catch((error) => console.log(error.code)); console.log((await p.set("a", 1)).code);
    await new Promise((r) => s.close(r));
    console.log(await new ClusterPresence(options).set("a", 1));`;
  assert.deepEqual(await run(program), { code: 0, out: "CONFIG\nCONFIG\nnull", err: "" });
});

test("a process that cannot save the state exits with 1", async () => {
  const program = `import fs from "node:fs"; import os from "node:os";
    const folder = (process.env.QUORATE_RENDEZVOUS = fs.mkdtempSync(os.tmpdir() + "/unsaved-"));
    const n = await Node.start({ cluster: "unsaved", isolateTests: false });
    fs.rmSync(folder, { recursive: true }); fs.writeFileSync(folder, "");
    await n.leave(); fs.rmSync(folder, { recursive: true }); process.exit(0);`;
  const { code, err } = await run(program);
  assert.equal(code, 1);
  assert.match(err, /the state is not saved/);
});

for (const [state, options, awaited, out] of [
  ["still waits for its cluster", `{ url: "quorate://${"ab".repeat(32)}@127.0.0.1:" + port + "/absent?join_only=true" }`, "", "ok STOPPED"],
  ["has booted", "{ alone: true }", "await boot;", "ok ok"],
]) {
  test(`the calls of a shutdown do not wait in a Colyseus that ${state}`, async () => {
    const program = `import { createSocket } from "node:dgram"; import { once } from "node:events";
      const silent = createSocket("udp4").bind(0, "127.0.0.1"); await once(silent, "listening");
      const { port } = silent.address();
      const outcome = (call) => call.then(() => "ok", (error) => error.code);
      const signal = once(process, "SIGTERM");
      const p = new ClusterPresence(${options});
      const boot = outcome(new ClusterDriver(p).boot()); ${awaited}
      process.kill(process.pid, "SIGTERM"); await signal;
      console.log(await outcome(p.hdel("roomcount", "id")), await boot); process.exit(0);`;
    const result = await run(program);
    assert.equal(result.out, out, result.err);
  });
}

for (const [what, end] of [
  ["process.exit", "process.exit(0);"],
  ["its natural end", ""],
  ["an uncaught exception", `throw new Error("planted");`],
  ["a signal that it raises", `process.kill(process.pid, "SIGTERM");`],
]) {
  test(`an awaited message of a process on one machine survives ${what}`, async () => {
    const env = { ...NO_TEST, QUORATE_RENDEZVOUS: newFolder() };
    const heard = run(
      `const n = await Node.start(); const timer = setInterval(() => {}, 1e6); let left = 8;
      await n.subscribe("maps", () => --left || clearInterval(timer));`,
      env,
    );
    await run(
      `const p = new ClusterPresence();
      while ((await p.channels("maps")).length === 0) await new Promise((resolve) => setTimeout(resolve, 20));
      for (let n = 0; n < 8; n++) await p.publish("maps", "x".repeat(500_000));
      ${end}`,
      env,
    );
    assert.equal((await heard).code, 0);
  });
}

/** Defines `call`, which sends a command on a connection and returns the reply. */
const CLIENT = `import { once } from "node:events"; import { connect } from "node:net";
  const call = async (socket, line) => (socket.write(line + "\\r\\n"), String(await once(socket, "data")).trim());
  const open = async ({ host, port, password }) => {
    const socket = connect(port, host);
    return (await call(socket, "AUTH " + password), socket);
  };`;

test("the node of a presence stays after its shutdown until its last Redis client has closed", async () => {
  const program = `${CLIENT} const p = new ClusterPresence({ alone: true });
    const clients = [await open(p.ports.ioredis()), await open(p.ports.ioredis())];
    await new ClusterDriver(p).shutdown();
    for (const client of clients) {
      console.log(await call(client, "INCR n"));
      await once(client.end(), "close");
    }
    console.log(Boolean(p.handle.shared.left));`;
  assert.deepEqual(await run(program), { code: 0, out: ":1\n:2\ntrue", err: "" });
});

test("after a signal, a Redis client can connect until the exit, and the node then leaves with its writes", async () => {
  const env = { ...NO_TEST, QUORATE_RENDEZVOUS: newFolder() };
  const program = `${CLIENT} const p = new ClusterPresence(); const login = p.ports.ioredis(); setInterval(() => {}, 1e6);
    process.on("SIGTERM", async () => {
      await new ClusterDriver(p).shutdown();
      console.log(await call(await open(login), "SET job done"));
      process.exit(0);
    });
    await p.get("job"); process.kill(process.pid, "SIGTERM");`;
  const { code, out } = await run(program, env);
  assert.deepEqual([code, out], [0, "+OK"]);
  assert.equal((await run(`console.log(await new ClusterPresence().get("job"));`, env)).out, "done");
});

test("a Redis port keeps its process alive until the node leaves", async () => {
  // A timer without a reference runs only if something else keeps the process alive.
  const program = `const n = await Node.start({ alone: true, redis: 0 });
    setTimeout(() => n.leave().then(() => console.log("left")), 200).unref();`;
  assert.deepEqual(await run(program), { code: 0, out: "left", err: "" });
});
