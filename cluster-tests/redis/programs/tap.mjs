// A tap between a program and a Redis server: passes on every byte, and notes what was asked and replied.
// Owns: the connections, which reply belongs to which request, and the notes. Does not own: judging them.
// Invariant: what SENTINEL tells of a server is the address of its tap, so that a client which follows it stays in sight.
import net from "node:net";
import { frame, frames } from "./resp.mjs";

const SUBSCRIPTIONS = /^[ps]?(un)?subscribe$/i;
const EVENTS = /^([ps]?(un)?subscribe|[ps]?message)$/;

/** What was asked and replied: one note for each request that differs in more than its numbers, with each kind of reply. */
export class Notes {
  #notes = new Map();
  #count = 0;

  add(words, reply) {
    const key = words.map(({ text }, at) => (at > 3 ? "" : plain(text))).join(" ").trim();
    const kind = reply.type === "-" ? `-${plain(reply.text)}` : reply.type;
    const note = this.#notes.get(key) ?? { name: name(words), kinds: {} };
    this.#notes.set(key, note);
    const asked = words.map(({ text }) => text.replace(/^"([\w.:-]+)"$/, "$1")).join(" ");
    this.#count += 1;
    note.kinds[kind] ??= { at: this.#count, asked: asked.length > 300 ? `${asked.slice(0, 300)}…` : asked, reply: `${reply.type === "-" ? "-" : ""}${reply.text}` };
  }

  toJSON() {
    return Object.fromEntries(this.#notes);
  }
}

/** The same text for the same request of another run: without numbers, hashes and random names. */
const plain = (text) => text.replace(/[0-9a-f]{8,}(-[0-9a-f]+)*|\d+(\.\d+)?/gi, (found) => (found.length === 40 ? found : "#"));

const CONTAINERS = /^(client|cluster|command|config|function|memory|object|pubsub|script|sentinel|xgroup|xinfo)$/i;
/** The name of a command, with its subcommand. */
function name(words) {
  const text = (at) => words[at]?.content?.toString("latin1").toUpperCase() ?? words[at]?.text ?? "";
  return CONTAINERS.test(text(0)) ? `${text(0)} ${text(1)}` : text(0);
}

/** Opens a tap for each of `servers`, and gives their addresses. */
export async function tap(servers, notes) {
  const taps = servers.map((address) => {
    const [host, port] = address.split(":");
    const connections = new Set();
    const tap = net.createServer({ noDelay: true }, (client) => {
      const server = net.connect({ port: Number(port), host, noDelay: true });
      connect(client, server, notes, told);
      connections.add(client);
      client.on("close", () => connections.delete(client));
      // Whoever comes after the death of a server is refused, as by the server itself.
      server.on("error", (error) => error.code === "ECONNREFUSED" && tap.close());
    });
    return tap;
  });
  await Promise.all(taps.map((tap) => new Promise((resolve) => tap.listen(0, "127.0.0.1", resolve))));
  const ports = new Map(taps.map((tap, at) => [servers[at].split(":")[1], String(tap.address().port)]));
  const told = (bytes) => {
    const text = bytes.toString("latin1").replace(/\$5\r\n(\d{5})\r\n|(?<= )(\d{5})\b/g, (found, port, word) => found.replace(port ?? word, ports.get(port ?? word) ?? port ?? word));
    return Buffer.from(text, "latin1");
  };
  return taps.map((tap) => `127.0.0.1:${tap.address().port}`);
}

function connect(client, server, notes, told) {
  const open = [];
  let asksSentinel = false;
  const request = frames(({ items, text }) => {
    const words = items ?? [{ text }];
    if (!words.length) return;
    const word = words[0].content?.toString("latin1") ?? text;
    asksSentinel ||= /^sentinel$/i.test(word) || words.some(({ content }) => content?.equals(SWITCH));
    open.push({ words, replies: SUBSCRIPTIONS.test(word) ? Math.max(words.length - 1, 1) : 0 });
  });
  const reply = frames((frame, bytes) => {
    if (asksSentinel) client.write(told(bytes));
    const event = frame.items?.[0]?.content?.toString("latin1");
    if (frame.type === ">" || (frame.type === "*" && EVENTS.test(event))) {
      const at = open.findIndex(({ replies }) => replies > 0);
      if (!SUBSCRIPTIONS.test(event) || at < 0) return;
      if (--open[at].replies === 0) notes.add(open.splice(at, 1)[0].words, frame);
      return;
    }
    const asked = open.shift();
    if (asked) notes.add(asked.words, frame);
  });
  client.on("data", (bytes) => {
    request(bytes);
    server.write(bytes);
  });
  server.on("data", (bytes) => {
    if (!asksSentinel) client.write(bytes);
    reply(bytes);
  });
  for (const [from, to] of [[client, server], [server, client]]) {
    from.on("end", () => to.end());
    from.on("error", () => to.destroy());
    from.on("close", () => to.destroy());
  }
}

const SWITCH = Buffer.from("+switch-master");
