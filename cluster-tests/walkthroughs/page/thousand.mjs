// Checks the page in Chromium against a mock fleet of 1,000 processes: `node thousand.mjs PAGE_FOLDER [SHOTS_FOLDER]`.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { launch, picture, says } from "../../rig/browser.mjs";

const [folder, shots] = process.argv.slice(2);
const TYPES = { html: "text/html", js: "text/javascript", css: "text/css", svg: "image/svg+xml" };
const started = Date.now() - 3_600_000;
const all = Array.from({ length: 1000 }, (_, number) => {
  const id = (0xa000000000000 + number).toString(16);
  const [host, copy] = [`rack-${Math.floor(number / 16)}`, number % 200 === 0];
  const profile = { name: `game-${number % 16} (pid ${4000 + number})`, pid: 4000 + number, host, version: "0.4.0" };
  const facts = { zone: "", version: "0.4.0", alive: true, session: `s${number}`, role: "observer", bound: 9 };
  return { id, copy, profile, member: { id, name: id, host, copy, ...facts } };
});
const [dead, stalled, silent] = [all[777], all[555], all[130]];
const living = all.filter((node) => node !== dead);
const replicas = all.filter(({ copy }) => copy);
const byId = (nodes, value) => Object.fromEntries(nodes.map((node) => [node.id, value(node)]));

const failures = new Map([
  [dead, ["died", "died"]],
  [stalled, ["stalled", "is stalled"]],
  [silent, ["silent", "does not answer"]],
]);
// A replica knows most light nodes only by their ids.
const verdict = {
  health: {
    notices: [...failures].map(([{ id }, [, verb]]) => ({ severity: "warning", title: `${id} ${verb}`, cause: "" })),
  },
  processes: all.map((node) => ({
    ...node.member,
    ...(node.copy && node.profile),
    state: failures.get(node)?.[0] ?? "running",
    ended_ms: node === dead ? started : null,
  })),
};

/** Each process answers ten requests a second. */
function answer(node) {
  if (node === silent) return { id: node.id, micros: 1e6, report: null, error: "no reply in time" };
  const now = Date.now();
  const count = (now - started) / 100;
  const report = {
    ...{ state: "ready", stalled_ms: node === stalled ? 4000 : null, at_ms: now, started_ms: started },
    ...{ copy: node.copy, gateway: node.copy ? null : all[200].id, served: 199, raft: { lag: 0 }, lag_entries: 0 },
    ...{ memory: 9e7, processor_ms: count * 12, slow: [], links: [], problems: [], happenings: 1 },
    requests: { count, failed: 0, classes: [count, 0] },
    messages: { published: count, unreliable: 0, delivered: count },
    subscribers: { lost_slow: 0, lost_link: 0 },
  };
  return { id: node.id, micros: 900, report, error: null };
}

const rounds = [];
let historyCalls = 0;
const routes = {
  cluster(query) {
    const asked = query.get("light")?.split(",") ?? all.slice(0, 100).map(({ id }) => id);
    rounds.push(asked);
    const status = {
      ...{ node: { id: all[0].id, state: "ready" }, cluster: { id: "my-game", epoch: 1 }, keys: { hash: 3 } },
      ...{ raft: { leader: all[0].id, term: 1 }, sessions: 999, state_bytes: 2e8, state_max_bytes: 2 ** 30 },
      voters: replicas.slice(0, 3).map(({ id }) => id),
      members: living.map(({ member }) => member),
    };
    const nodes = living.filter(({ id, copy }) => copy || asked.includes(id)).map(answer);
    return { status, voters_target: 3, classes: [1000], nodes, verdict };
  },
  history() {
    historyCalls += 1;
    return [{ at_ms: Date.now() - 5000, kind: "died", about: "end s777", text: `${dead.id} died`, node: dead.id }];
  },
  profiles: () => byId(all, ({ profile }) => profile),
  rooms: () => ({
    ...{ is_game: true, total: 9990, players: 39_960, from: 0, found: 1 },
    processes: living.map(({ id }) => ({ name: id, node: id, rooms: 10, players: 40 })),
    kinds: [{ name: "arena", rooms: 9990, players: 39_960 }],
    rooms: [{ id: "r1", name: "arena", clients: 4, process: all[1].id }],
  }),
};
const server = createServer((request, response) => {
  const { pathname, searchParams } = new URL(request.url, "http://localhost");
  const name = pathname.split("/")[2] ?? "page.html";
  response.setHeader("content-type", TYPES[name.split(".")[1]] ?? "application/json");
  response.end(routes[name] ? JSON.stringify(routes[name](searchParams)) : readFileSync(`${folder}/${name}`));
});
await once(server.listen(0, "127.0.0.1"), "listening");

const { browser, page, errors } = await launch();
try {
  await page.goto(`http://127.0.0.1:${server.address().port}/`);
  await says(page, "#advice", "(pid 4777) died", "(pid 4555) is stalled", "(pid 4130) does not answer");
  await says(page, "#processes", "Replicas", "pid 4800");
  await says(page, "#light tbody", "In trouble", "pid 4777", "pid 4555", "pid 4130");
  await says(page, "#light", "Host rack-0", "1 to 32 of 995");
  await says(page, "#rooms-list", "game-1 (pid 4001)");
  await says(page, "#chart-requests", "9,980/s");
  if (shots) await picture(page, `${shots}/thousand`);
  await page.click("#light-next");
  await says(page, "#light", "33 to 64 of 995");
  await page.type("#light-text", "rack-61");
  await says(page, "#light", "1 to 16 of 16", "pid 4976", "86 MiB");
  assert.equal(Math.max(...rounds.map((ids) => ids.length)), 100);
  assert.equal(historyCalls, 1);
  assert.deepEqual(errors, []);
  console.log("the page shows 1,000 processes, and asks 100 at a time");
} finally {
  await browser.close();
  server.close();
}
