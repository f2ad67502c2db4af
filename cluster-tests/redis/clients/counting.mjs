// Counts through a client while its node is killed, and judges what came of it.
// Owns: the loops, the kill, the verdict and the line that tells it. Does not own: how a client is opened.
// Invariant: each counter has one loop with one command under way, so that its replies tell of every increment that is lost or doubled.
import net from "node:net";
import tls from "node:tls";

const list = (text) =>
  text.split(",").map((address) => {
    const [host, port] = address.split(":");
    return { host, port: Number(port) };
  });
const data = list(process.env.QUORATE_TEST_RESP);
/** Where the servers are; every quorate node is a Sentinel, too. */
export const servers = { data, sentinels: list(process.env.QUORATE_TEST_SENTINELS ?? process.env.QUORATE_TEST_RESP) };
const [username, password] = process.env.QUORATE_TEST_LOGIN?.split(":") ?? [];
/** The user and password, if the servers need them and TLS. */
export const login = username && { username, password };
const flavour = process.env.QUORATE_TEST_FLAVOUR ?? "quorate";

const LOOPS = 12;
/** After how many replies on every counter, and how much load, the node is killed; the same must follow. */
const REPLIES = 30;
const LOAD = 500;
const DEADLINE = 60_000;
const sleep = (time) => new Promise((resolve) => setTimeout(resolve, time));

/** Asks one server by a connection of its own; gives the reply as text. */
export function admin({ host, port }, ...words) {
  return new Promise((resolve, reject) => {
    const socket = (login ? tls : net).connect(port, host);
    let text = "";
    socket.setTimeout(5_000, () => socket.destroy(new Error(`no answer from ${host}:${port}`)));
    socket.on("error", reject);
    socket.on("data", (bytes) => (text += bytes));
    socket.on("close", () => resolve(login ? text.replace("+OK\r\n", "") : text));
    const request = words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("");
    if (login) socket.write(`AUTH ${username} ${password}\r\n`);
    socket.end(`*${words.length}\r\n${request}*1\r\n$4\r\nQUIT\r\n`);
  });
}

/** The server that the client uses: the master, or in a cluster one of those that have slots. */
async function victim(mode) {
  if (mode === "cluster") return data[process.pid % data.length];
  const [, , host, , port] = (await admin(servers.sentinels[0], "SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")).split("\r\n");
  return { host, port: Number(port) };
}

/** One counter: increments it until `state.ends`, one command after the other. */
async function count(client, key, state) {
  const counter = { key, last: 0, replies: 0, lost: 0, doubled: 0, unanswered: 0, errors: 0, pause: 0, after: 0 };
  state.counters.push(counter);
  let [answered, failed, wasAlive] = [performance.now(), 0, true];
  while (!state.ends) {
    try {
      const value = Number(await client.incr(key));
      const now = performance.now();
      // What failed may have been counted all the same, and so may what was under way when the node died: clients send that again.
      const mayBeMore = failed + (wasAlive && state.killed ? 1 : 0);
      const more = value - counter.last - 1;
      if (more < 0) counter.lost -= more;
      counter.unanswered += Math.min(Math.max(more, 0), mayBeMore);
      counter.doubled += Math.max(more - mayBeMore, 0);
      if (state.killed) {
        counter.pause = Math.max(counter.pause, now - Math.max(answered, state.killed));
        counter.after += 1;
      }
      counter.last = value;
      counter.replies += 1;
      [answered, failed, wasAlive] = [now, 0, !state.killed];
    } catch (error) {
      state.reasons.add(`${error?.name}: ${error?.message}`.slice(0, 100));
      counter.errors += 1;
      failed += 1;
      await sleep(10);
    }
  }
  return counter;
}

async function until(state, what, check) {
  while (!state.counters.every(check)) {
    if (performance.now() > DEADLINE) throw new Error(`${what}: not within ${DEADLINE} ms; ${JSON.stringify([...state.reasons])}`);
    await sleep(5);
  }
}

/** Opens a client, counts, kills its node and counts on; ends the process with 0 if nothing was lost or doubled. */
export async function run(name, mode, open) {
  const state = { counters: [], reasons: new Set(), killed: 0, ends: false };
  try {
    const client = await open();
    const loops = Array.from({ length: LOOPS }, (_, at) => count(client, `count:${process.pid}:${at}`, state));
    await until(state, "counting", (counter) => counter.replies >= REPLIES);
    await sleep(LOAD);
    const info = await admin(await victim(mode), "INFO", "server");
    const pid = Number(/process_id:(\d+)/.exec(info)[1]);
    state.killed = performance.now();
    process.kill(pid, "SIGKILL");
    await until(state, "counting after the kill", (counter) => counter.after >= REPLIES);
    await sleep(LOAD);
    state.ends = true;
    await Promise.all(loops);
    const sum = (field) => state.counters.reduce((total, counter) => total + counter[field], 0);
    const pause = Math.round(Math.max(...state.counters.map((counter) => counter.pause)));
    const figures = { pause, errors: sum("errors"), lost: sum("lost"), doubled: sum("doubled"), unanswered: sum("unanswered"), replies: sum("replies") };
    console.log(`failover ${name} ${mode} ${flavour} ${Object.entries(figures).map((pair) => pair.join("=")).join(" ")}`);
    for (const reason of state.reasons) console.log(`  error ${reason}`);
    process.exit(flavour === "quorate" && figures.lost + figures.doubled > 0 ? 1 : 0);
  } catch (error) {
    console.error(`${name} ${mode} ${flavour}: ${error?.stack ?? error}`);
    process.exit(1);
  }
}
