// A process joins the fleet that `process.env` names, whenever and wherever the variable is set.
// Invariant: no program here knows that a test has started it, unless the test says so.
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readdirSync, writeFileSync } from "node:fs";
import { after, before, describe, it } from "node:test";
import { fileURLToPath, pathToFileURL } from "node:url";
import { freeUdpPort, runToEnd } from "../../../cluster-tests/rig/launch.mjs";
import { Member, NO_TEST, place } from "./cluster.mjs";

const at = (path) => new URL(`../${path}`, import.meta.url);
const IMPORT = `import { ClusterDriver, ClusterPresence, Node } from "${at("index.mjs")}";`;
const PRESENCE = `${IMPORT} const presence = new ClusterPresence({ cluster: "game" });`;
const REPORT = `console.log(await presence.get("where")); await new ClusterDriver(presence).shutdown();`;
const BIN = fileURLToPath(at("bin/quorate.cjs"));
const NEXT_TICK = "await new Promise(setImmediate);";
// These fleets have no other replica.
delete process.env.QUORATE_COPY;

async function newUrl() {
  const port = await freeUdpPort();
  return `quorate://${randomBytes(32).toString("hex")}@127.0.0.1:${port}/game`;
}

/** Runs Node.js in a new folder that has `files`. */
async function run(words, files, more = {}) {
  const cwd = place();
  for (const [name, text] of Object.entries(files)) writeFileSync(`${cwd}/${name}`, text);
  const env = { ...NO_TEST, QUORATE_RENDEZVOUS: `${cwd}/meeting`, ...more };
  const { code, stdout, stderr } = await runToEnd([process.execPath, ...words], { cwd, env, limitMs: 90_000 });
  return { code, stdout, stderr, cwd };
}

const script = (text, env) => run(["main.mjs"], { "main.mjs": text }, env);
const inWorker = (text, options, env) => {
  const main = `import { Worker } from "node:worker_threads"; new Worker("./worker.mjs", ${JSON.stringify(options)});`;
  return run(["main.mjs"], { "main.mjs": main, "worker.mjs": text }, env);
};

describe("beside a running fleet", { concurrency: 2 }, () => {
  let fleet, url, setUrl;
  before(async () => {
    const seed = await newUrl();
    url = `${seed}?vote=false`;
    setUrl = `process.env.QUORATE_URL = "${url}";`;
    fleet = new Member({ url: seed }, { QUORATE_RENDEZVOUS: place() });
    await fleet.call("node.set", "where", "fleet");
  });
  after(() => fleet.kill());

  it("uses a URL that is set in the tick of the first call", async () => {
    const { stdout, stderr } = await script(`${PRESENCE} const asked = presence.get("where"); ${setUrl}
      console.log(await asked); ${REPORT}`);
    assert.equal(stdout, "fleet\nfleet\n", stderr);
  });

  it("replaces an unused node when the URL appears later", async () => {
    const query = `await new ClusterDriver(presence).query();`;
    const { stdout, stderr } = await script(`${PRESENCE} ${NEXT_TICK} ${setUrl} ${query} ${REPORT}`);
    assert.equal(stdout, "fleet\n", stderr);
  });

  it("ends a process whose used node gets a URL, with or without another call", async () => {
    for (const rest of [REPORT, "setInterval(() => {}, 1000);"]) {
      const { code, stdout, stderr } = await script(`${PRESENCE} await presence.get("where"); ${setUrl} ${rest}`);
      assert.match(stderr, /QUORATE_URL was set or changed after/);
      assert.deepEqual([code, stdout, stderr.includes(url.slice(10, 30))], [1, "", false]);
    }
  });

  it("ends a process whose used node gets a store", async () => {
    const setStore = `process.env.QUORATE_STORE = "${pathToFileURL(place())}";`;
    const { stderr } = await script(`${setUrl} ${PRESENCE} await presence.get("where"); ${setStore} ${REPORT}`);
    assert.match(stderr, /QUORATE_STORE was set or changed after/);
  });

  it("ignores a change that does not concern the node", async () => {
    const { stdout, stderr } = await script(`${IMPORT} ${setUrl}
      const nodes = [await Node.start(), await Node.start({ url: "${url}" }), await Node.start({ alone: true })];
      delete process.env.QUORATE_URL;
      console.log(await nodes[0].get("where"));
      await nodes.shift().leave();
      process.env.QUORATE_URL = "${await newUrl()}";
      for (const node of nodes) console.log(await node.get("where")), await node.leave();`);
    assert.equal(stdout, "fleet\nfleet\nnull\n", stderr);
  });

  it("fails all calls if the late URL is invalid", async () => {
    const { stderr } = await script(`${PRESENCE} process.env.QUORATE_URL = "redis://host"; ${REPORT}`);
    assert.match(stderr, /does not begin with quorate:/);
  });

  it("gives a worker its own variables, and those of the process that it lacks", async () => {
    const own = await inWorker(`${setUrl} ${PRESENCE} ${REPORT}`, {});
    const inherited = await inWorker(`${PRESENCE} ${REPORT}`, { env: {} }, { QUORATE_URL: url });
    const hidden = await inWorker(`${PRESENCE} ${REPORT}`, { env: { QUORATE_URL: "" } }, { QUORATE_URL: url });
    assert.deepEqual([own.stdout, inherited.stdout, hidden.stdout], ["fleet\n", "fleet\n", "null\n"]);
  });

  it("takes the store, the folder, the log filter and the credentials from a worker's variables", async () => {
    const [store, folder] = [place(), place()];
    const env = { QUORATE_URL: await newUrl(), QUORATE_RENDEZVOUS: folder, QUORATE_LOG: "info" };
    const text = `${PRESENCE} await presence.incr("n"); ${REPORT}`;
    const { stderr } = await inWorker(text, { env: { ...env, QUORATE_STORE: `${pathToFileURL(store)}` } });
    assert.match(stderr, /INFO/);
    assert.ok(readdirSync(store).length > 0 && readdirSync(folder).length > 0);
    const s3 = { QUORATE_STORE: "s3://bucket", AWS_ENDPOINT_URL: "http://127.0.0.1:1", AWS_ACCESS_KEY_ID: "id" };
    const refused = await inWorker(text, { env: { ...env, ...s3, AWS_SECRET_ACCESS_KEY: "" } });
    assert.match(refused.stderr, /AWS_SECRET_ACCESS_KEY is not set/);
  });

  it("lets status and doctor read .env, but no command that writes", async () => {
    const files = { ".env": `# the fleet\r\nPORT=1\r\nexport QUORATE_URL="${url}" # a comment\r\n` };
    for (const command of ["status", "doctor"]) {
      const { code, stdout, stderr } = await run([BIN, command], files);
      assert.deepEqual([code, stderr], [0, "quorate: using QUORATE_URL from .env\n"], stdout + stderr);
    }
    const { code, stderr } = await run([BIN, "restore", "file"], files);
    assert.match(stderr, /restore does not read .env.*set QUORATE_URL/s);
    assert.equal(code, 2);
  });

  it("keeps a test from the fleet in .env, unless it asks for that fleet", async () => {
    const inTest = (file, options) => {
      const text = `${setUrl} ${PRESENCE.replace('cluster: "game"', options)} ${REPORT}`;
      return run(["main.test.mjs"], { "main.test.mjs": text, [file]: `QUORATE_URL=${url}` });
    };
    const unaware = await inTest(".env", 'cluster: "game"');
    assert.match(unaware.stderr, /this test ignores QUORATE_URL/);
    const others = [await inTest(".env", "isolateTests: true"), await inTest(".env", "isolateTests: false")];
    const all = [unaware, ...others, await inTest(".env.test", "")];
    assert.deepEqual(
      all.map(({ stdout }) => stdout.trim()),
      ["null", "null", "fleet", "fleet"],
    );
  });

  it("keeps the game and the check of chaos in the test fleet, whatever they set", async () => {
    const [store, folder] = [place(), place()];
    const overrides = `${IMPORT} ${setUrl}
      Object.assign(process.env, { QUORATE_STORE: "${pathToFileURL(store)}", QUORATE_RENDEZVOUS: "${folder}" });`;
    const [secret, seeds] = /\/\/(.*)@(.*)\//.exec(url).slice(1);
    const options = [{}, { url }, { alone: true, secret, seeds }];
    const files = {
      "game.mjs": `${overrides}
        const node = await Node.start(${JSON.stringify(options)}[process.env.QUORATE_MACHINE]);
        await node.sadd("writers", process.env.QUORATE_MACHINE);
        (await import("node:net")).createServer().listen(process.env.PORT, "127.0.0.1");`,
      "check.mjs": `${overrides}
        const nodes = await Promise.all(${JSON.stringify(options)}.map(Node.start));
        await nodes[0].sadd("writers", "check");
        for (const node of nodes) console.log("sees", await node.scard("writers")), await node.leave();`,
    };
    const check = `"${process.execPath}" check.mjs && "${process.execPath}" "${BIN}" status --url "${url}"`;
    const flags = ["--rounds=1", "--faults=kill", "--hold=100ms", "--wait-for-port", `--check=${check}`];
    const { code, stderr } = await run([BIN, "chaos", ...flags, "--", process.execPath, "game.mjs"], files);
    assert.deepEqual([code, stderr.match(/sees 4/g)?.length], [0, 6], stderr);
    assert.match(stderr, /check \| .*machine-2/);
    assert.deepEqual([await fleet.call("node.scard", "writers"), readdirSync(store), readdirSync(folder)], [0, [], []]);
  });
});

describe("QUORATE_SECRET", () => {
  const secret = "a text of more than thirty-two characters";
  const files = { ".env": `QUORATE_SECRET="${secret}"` };

  it("from .env is hidden from a test, and never printed", async () => {
    const text = `${PRESENCE} await presence.get("a"); console.log(presence.handle.shared.native.isShared);`;
    const { stdout, stderr } = await run(["a.test.mjs"], { ...files, "a.test.mjs": text }, { QUORATE_SECRET: secret });
    assert.match(stderr, /this test ignores QUORATE_SECRET/);
    assert.deepEqual([stdout, stderr.includes(secret)], ["false\n", false]);
  });

  it("in .env is noticed by a command, unless the variables name another fleet", async () => {
    assert.match((await run([BIN, "restore", "file"], files)).stderr, /restore does not read .env/);
    const other = await run([BIN, "restore", "file"], files, { QUORATE_URL: await newUrl() });
    assert.doesNotMatch(other.stderr, /does not read/);
  });

  it("cannot be set once the node is in use", async () => {
    const { stderr } = await script(`${PRESENCE} await presence.get("a"); process.env.QUORATE_SECRET = "${secret}";
      ${REPORT}`);
    assert.match(stderr, /QUORATE_SECRET was set or changed after/);
  });
});
