// Measures what forwarding adds to the round trip of an event and its acknowledgement: `node delay.mjs [ROUNDS]`.
// Invariant: the direct and the forwarded client take turns, so that both meet the same load.
import { until } from "../../../bindings/node/test/cluster.mjs";
import { Servers, through } from "../../../bindings/node/test/socket.io/servers.mjs";

const ROUNDS = Number(process.argv[2] ?? 2_000);
const WARM_UP = 300;

const servers = await Servers.start(2, { isAttached: true });
try {
  for (const transports of [["polling", "websocket"], ["polling"]]) {
    const clients = await Promise.all(
      servers.map((via) => servers.connect(servers[0], { transports, agent: through(servers[0], [via]) })),
    );
    await until("they have their transport", () =>
      clients.every((client) => client.io.engine.transport.name === transports.at(-1)),
    );
    const times = [[], []];
    for (let round = -WARM_UP; round < ROUNDS; round += 1) {
      for (const [at, client] of clients.entries()) {
        const began = performance.now();
        await client.emitWithAck("echo", "x".repeat(100));
        if (round >= 0) times[at].push(performance.now() - began);
      }
    }
    const [direct, forwarded] = times.map((all) =>
      [0.5, 0.99].map((part) => all.sort((a, b) => a - b)[Math.floor(ROUNDS * part)].toFixed(2)).join(" and "),
    );
    console.log(
      `figure: ${transports.at(-1)}, median and 99th percentile of a round trip: ${direct} ms directly, ${forwarded} ms forwarded`,
    );
  }
} finally {
  await servers.stop();
}
process.exit();
