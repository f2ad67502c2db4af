// The log of a process: on standard error, and through `setLogger`.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setLogger } from "quorate";
import { Program } from "../../../cluster-tests/rig/launch.mjs";
import { NO_TEST, place, until } from "./cluster.mjs";

/** `say` makes the native node log a warning. */
const PRELUDE = `
  import { Node, setLogger } from "quorate";
  import { warn } from "../lib/warnings.cjs";
  const start = () => Node.start({ cluster: "game" });
  const say = (node, text) => node.command("EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", 0, text);
  const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
  const each = (write) => ({ error: write, warn: write, info: write, debug: write });
`;

function start(source, { env, flags = [] } = {}) {
  return new Program([process.execPath, ...flags, "--input-type=module", "-e", PRELUDE + source], {
    cwd: new URL(".", import.meta.url),
    env: { ...NO_TEST, QUORATE_RENDEZVOUS: place(), QUORATE_LOG: undefined, QUORATE_COPY: undefined, ...env },
  });
}

async function run(source, options) {
  const program = start(source, options);
  await until("the program has ended", () => !program.isRunning, 60_000);
  return Object.assign(program, { code: await program.finished });
}

const objectsIn = (text) =>
  text
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
const USE = `
  const node = await start();
  await say(node, "100 %d");
  warn("QUORATE_INVALID_MESSAGE", "80 %s full");
  await node.leave();
`;

for (const [name, create, [text, info, warning]] of [
  ["pino", "pino()", ["msg", 30, 40]],
  ["winston", "winston.createLogger({ transports: [new winston.transports.Console()] })", ["message", "info", "warn"]],
]) {
  test(`${name} gets the start, a warning of the node and one of the package, each with its fields`, async () => {
    const { code, stdout, stderr } = await run(`import ${name} from "${name}"; setLogger(${create}); ${USE}`);
    assert.deepEqual([code, stderr], [0, ""]);
    const lines = objectsIn(stdout);
    const find = (start) => lines.find((line) => line[text].startsWith(start));
    assert.equal(lines.length, 3, stdout);
    assert.equal(find("the cluster 'game' has 1 member").level, info);
    assert.deepEqual([find("a script says").level, find("a script says").quorate.line], [warning, "100 %d"]);
    assert.deepEqual(find("80 %s full").quorate, { code: "QUORATE_INVALID_MESSAGE" });
  });
}

test("the console gets one string for each line", async () => {
  const { stdout, stderr } = await run(`setLogger(console); ${USE}`);
  assert.match(stdout, /^quorate: the cluster 'game' has .*\n$/);
  assert.match(stderr, /^quorate: a script says line="100 %d" /m);
  assert.match(stderr, /^quorate: 80 %s full code="QUORATE_INVALID_MESSAGE"$/m);
});

test("a disabled warning does not reach the logger, and null restores standard error", async () => {
  const flags = ["--disable-warning=QUORATE_INVALID_MESSAGE"];
  const { stdout, stderr } = await run(
    `setLogger(each(console.log)); warn("QUORATE_INVALID_MESSAGE", "hidden"); setLogger(null); ${USE}`,
    { flags },
  );
  assert.equal(stdout, "");
  assert.match(stderr, /^\S+ +INFO quorate::start: .*\n\S+ +WARN .* a script says .*\n$/);
});

test("what is no logger is refused", () => {
  for (const wrong of [undefined, console.log, { info() {} }]) assert.throws(() => setLogger(wrong), TypeError);
});

for (const fail of ["() => { throw new Error('full disk'); }", "async () => { throw new Error('full disk'); }"]) {
  test(`the lines of the logger ${fail} go to standard error`, async () => {
    const { code, stderr } = await run(`setLogger(each(${fail})); ${USE}`);
    assert.equal(code, 0, stderr);
    assert.equal(stderr.match(/loggerError="Error: full disk"/g).length, 3, stderr);
    assert.match(stderr, /a script says .*100 %d/);
  });
}

test("a slow logger leaves the game its turns, loses the oldest lines of a flood, and is told how many", async () => {
  const { code, stdout } = await run(`
    const node = await start();
    await node.get("the start is logged");
    const lines = [];
    let turns = 0;
    const timer = setInterval(() => turns++, 1);
    const { promise: last, resolve } = Promise.withResolvers();
    setLogger(each((line) => {
      block(10);
      lines.push(line);
      if (line.includes('"300 ')) resolve();
    }));
    await node.command("EVAL", "for n = 1, 300 do redis.log(redis.LOG_WARNING, n .. ' ' .. string.rep('x', 50000)) end", 0);
    await last;
    clearInterval(timer);
    const lost = lines.reduce((sum, line) => sum + Number(/are lost.* count=(\\d+)/.exec(line)?.[1] ?? 0), 0);
    console.log(JSON.stringify({ lost, kept: lines.filter((line) => line.includes("a script says")).length, turns }));
  `);
  const { lost, kept, turns } = JSON.parse(stdout);
  assert.deepEqual([code, lost + kept], [0, 300]);
  assert.ok(lost > 0 && turns >= kept / 2, stdout);
});

/** Has the node log a line while the event loop is blocked, and waits until the line is there. */
const BLOCKED = `
  import { Worker } from "node:worker_threads";
  const node = await start();
  const { host, port, password } = node.ports.ioredis();
  const done = new Int32Array(new SharedArrayBuffer(4));
  const client = \`
    const { workerData: { host, port, password, done } } = require("node:worker_threads");
    const socket = require("node:net").connect(port, host);
    socket.write("AUTH " + password + '\\\\r\\\\nEVAL "redis.log(3, [[last words]]) return 7" 0\\\\r\\\\n');
    socket.on("data", (reply) => reply.includes(":7") && (Atomics.store(done, 0, 1), Atomics.notify(done, 0)));
  \`;
  await node.get("ready");
  new Worker(client, { eval: true, execArgv: [], workerData: { host, port, password, done } });
  Atomics.wait(done, 0, 0);
`;

for (const [end, code] of [
  ["process.exit(3)", 3],
  ["throw new Error('a bug')", 1],
  ["process.kill(process.pid, 'SIGTERM')", "SIGTERM"],
]) {
  test(`pino gets the line that waits at ${end}`, async () => {
    // pino flushes its buffer at an exit, but not at a signal.
    const isSync = code === "SIGTERM";
    const program = await run(
      `import pino from "pino"; setLogger(pino(pino.destination({ sync: ${isSync} }))); ${BLOCKED} ${end};`,
    );
    assert.equal(program.code, code, program.stderr);
    assert.ok(
      objectsIn(program.stdout).some((line) => line.quorate.line === "last words"),
      program.stdout,
    );
  });
}

test("the lines of a process that hangs go to standard error", async (t) => {
  const program = start(`setLogger(each(() => {})); ${BLOCKED} block(Infinity);`);
  t.after(() => program.kill());
  await until("the line is written", () => program.stderr.includes("last words"), 60_000);
});

test("QUORATE_LOG_FORMAT=json writes objects, and a wrong level is reported", async () => {
  const env = { QUORATE_LOG_FORMAT: "json", QUORATE_LOG: "warning" };
  const { stderr } = await run(`await (await start()).leave();`, { env });
  const [wrong, started] = objectsIn(stderr);
  assert.match(wrong.message, /'warning' is no level/);
  assert.deepEqual([started.level, started.target], ["INFO", "quorate::start"]);
});
