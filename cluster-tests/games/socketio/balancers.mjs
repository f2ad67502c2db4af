// Stock clients talk through a round-robin HAProxy and through PM2's cluster mode, over a reload of four processes and a kill.
// `node balancers.mjs [CLIENTS OF EACH KIND] [haproxy|pm2]`. Half of them only poll, and one of the others is Chromium.
// Invariant: it fails by a packet that is missing or comes twice, or by a client that is not recovered, and never by a time.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { io } from "socket.io-client";
import { Servers } from "../../../bindings/node/test/socket.io/servers.mjs";
import { launch } from "../../rig/browser.mjs";
import { range } from "../../rig/figures.mjs";
import { freePort, Program, startServer } from "../../rig/launch.mjs";
import { Pm2 } from "../../rig/pm2.mjs";
import { expect } from "../../rig/steps.mjs";

const CLIENTS = Number(process.argv[2] ?? 200);
const PROCESSES = 4;
const PATIENCE_MS = 120_000;
const APP = join(import.meta.dirname, "app.mjs");

function haproxy(port, folder, env) {
  const [ports, children] = [[], []];
  const run = async (at) => {
    children[at] = await startServer([process.execPath, APP], /listens/, {
      env: { ...env, PORT: ports[at] },
      showsErrors: true,
    });
  };
  return {
    async start() {
      for (const at of range(PROCESSES)) {
        ports[at] = await freePort();
        await run(at);
      }
      const defaults = [
        "defaults",
        "mode http",
        "timeout connect 5s",
        "timeout client 90s",
        "timeout server 90s",
        "retries 3",
        "option redispatch 1",
      ];
      const servers = ports.map((own, at) => `server s${at} 127.0.0.1:${own} check inter 1s`);
      const lines = [
        "global",
        "maxconn 4000",
        ...defaults,
        "listen game",
        `bind 127.0.0.1:${port}`,
        "balance roundrobin",
        ...servers,
        "",
      ];
      writeFileSync(join(folder, "haproxy.cfg"), lines.join("\n"));
      children.push(new Program(["haproxy", "-q", "-db", "-f", join(folder, "haproxy.cfg")], { showsErrors: true }));
    },
    async reload() {
      for (const at of range(PROCESSES)) {
        await children[at].kill("SIGINT");
        await run(at);
      }
    },
    stop: () => Promise.all(children.map((child) => child.kill())),
  };
}

function pm2(port, _folder, env) {
  const daemon = new Pm2({ ...env, PORT: port });
  const app = {
    script: APP,
    exec_mode: "cluster",
    instances: PROCESSES,
    wait_ready: true,
    listen_timeout: PATIENCE_MS,
  };
  return { start: () => daemon.start(app), reload: () => daemon.reload(), stop: () => daemon.stop() };
}

/** Notes what happens to a client. It also runs in the browser. */
function watch(socket) {
  const seen = { worker: [], emitter: [], player: [], connects: 0, fresh: 0 };
  socket.onAny((name, number) => seen[name].push(number));
  socket.on("connect", () =>
    Object.assign(seen, { connects: seen.connects + 1, fresh: seen.fresh + (socket.recovered ? 0 : 1) }),
  );
  return () => ({ ...seen, isConnected: socket.connected, transport: socket.io.engine.transport?.name });
}

async function play(worker, balancer, url, sockets, page) {
  await expect(
    "the balancer answers",
    () =>
      fetch(url).then(
        ({ ok }) => ok,
        () => false,
      ),
    PATIENCE_MS,
  );
  await page.goto(url);
  await page.evaluate(`void (window.look = (${watch})(io()))`);
  sockets.push(
    ...range(2 * CLIENTS - 1).map((at) =>
      io(url, { forceNew: true, ...(at < CLIENTS && { transports: ["polling"] }) }),
    ),
  );
  const looks = sockets.map(watch);
  const all = async () => [...looks.map((look) => look()), await page.evaluate("look()")];
  const everyone = (what, holds) => expect(what, async () => (await sleep(200, await all())).every(holds), PATIENCE_MS);
  let said = 0;
  /** Each client asks for its process, and one of each kind speaks to all. */
  const talk = async () => {
    const ask = (socket) =>
      expect(
        "an answer",
        () =>
          socket.connected &&
          socket
            .timeout(10_000)
            .emitWithAck("pid")
            .catch(() => 0),
        PATIENCE_MS,
      );
    const pids = await Promise.all(sockets.map(ask));
    for (const socket of [sockets[0], sockets.at(-1)]) {
      await socket.timeout(PATIENCE_MS).emitWithAck("say", said++);
      await everyone("all have heard the player", ({ player }) => player.includes(said - 1));
    }
    return [...new Set(pids)];
  };

  await everyone(
    "all are connected, and upgraded",
    ({ isConnected, transport }, at) => isConnected && (at < CLIENTS || transport === "websocket"),
  );
  const first = await talk();
  assert.equal(first.length, PROCESSES);
  assert.ok(
    (await all()).every(({ connects }) => connects === 1),
    "no client reconnects without a fault",
  );
  await worker.run(async ({ io, emitter, seen }) => {
    const senders = Object.entries({ worker: io, emitter: await emitter() });
    seen.timer = setInterval(
      () => seen.push(senders.map(([name, sender]) => sender.to("game").emit(name, seen.length))),
      500,
    );
  });
  await balancer.reload();
  const second = await talk();
  assert.ok(!second.some((pid) => first.includes(pid)));
  process.kill(second[0], "SIGKILL");
  await sleep(3_000);
  await talk();
  const sent = await worker.run(({ seen }) => clearInterval(seen.timer) ?? seen.length);
  await everyone(
    "the last packets have come",
    (seen) => seen.worker.includes(sent - 1) && seen.emitter.includes(sent - 1),
  );
  const results = await all();
  for (const seen of results)
    assert.deepEqual([seen.fresh, seen.worker, seen.emitter, seen.player], [1, range(sent), range(sent), range(said)]);
  const returns = results.reduce((sum, { connects }) => sum + connects - 1, 0);
  return `${results.length} clients had each of ${2 * sent + said} packets once, over ${returns} recoveries (Chromium: ${results.at(-1).connects - 1})`;
}

for (const make of [haproxy, pm2].filter(({ name }) => name === (process.argv[3] ?? name))) {
  const { browser, page } = await launch();
  const [workers, port] = [await Servers.start(1), await freePort()];
  const balancer = make(port, workers.folder, {
    QUORATE_RENDEZVOUS: join(workers.folder, "meeting"),
    QUORATE_LOG: "off",
  });
  try {
    await balancer.start();
    console.log(
      `figure: through ${make.name}, ${await play(workers[0], balancer, `http://127.0.0.1:${port}`, workers.clients, page)}`,
    );
  } finally {
    workers.disconnect();
    await Promise.all([browser.close(), balancer.stop()]);
    await workers.stop();
  }
}
process.exit();
