// All programs on all kinds of servers, some at a time, and the table: `node run.mjs [--on redis|one|three]... [word...]`.
// Owns: the list of programs, and what counts as passed. Does not own: a single run (play.mjs), the judgement of replies (wrong.mjs).
// Invariant: a run that told nothing has failed; what a missing type of data keeps from running is named as left out.
import { execFileSync } from "node:child_process";
import { mkdirSync, readFileSync, rmSync } from "node:fs";
import { wrong } from "./wrong.mjs";
import { runToEnd } from "../../rig/launch.mjs";

/** How many programs run at a time, beside those that wait. */
const JOBS = 4;
const python = "python/bin/python";
const npm = (name) => JSON.parse(readFileSync(`node_modules/${name}/package.json`)).version.replace("v", "");
const pip = (name) => readFileSync("python/installed.txt", "utf8").match(new RegExp(`^${name}==(.*)$`, "m"))[1];
const deb = (name) => execFileSync("dpkg-query", ["--show", "--showformat=${Version}", name], { encoding: "utf8" }).split("+")[0];

/** `waits`: it mostly waits for the lock of a killed worker, and takes no time of others. `needs`: it cannot work without these commands. */
const programs = [
  { name: "bull", title: () => `Bull ${npm("bull")}`, line: ["node", "bull.mjs"], waits: true },
  { name: "bullmq", title: () => `BullMQ ${npm("bullmq")}`, line: ["node", "bullmq.mjs"], waits: true, needs: ["XADD"] },
  { name: "celery", title: () => `Celery ${pip("celery")}`, line: [python, "celery-jobs.py"] },
  { name: "rate-limiter", title: () => `rate-limiter-flexible ${npm("rate-limiter-flexible")}`, line: ["node", "rate-limiter.mjs"] },
  { name: "bottleneck", title: () => `Bottleneck ${npm("bottleneck")}`, line: ["node", "bottleneck.mjs", "bottleneck"] },
  { name: "bottleneck15", title: () => `Bottleneck ${npm("bottleneck15")}`, line: ["node", "bottleneck.mjs", "bottleneck15"] },
  { name: "redlock4", title: () => `redlock ${npm("redlock4")}`, line: ["node", "redlock.mjs", "redlock4"] },
  { name: "redlock5", title: () => `redlock ${npm("redlock5")}`, line: ["node", "redlock.mjs", "redlock5"] },
  { name: "define-command", title: () => `ioredis ${npm("ioredis")}, \`defineCommand\``, line: ["node", "define-command.mjs"] },
  { name: "redis-lock", title: () => `redis-py ${pip("redis")}, \`Lock\``, line: [python, "redis-lock.py"] },
  { name: "register-script", title: () => `redis-py ${pip("redis")}, \`register_script\``, line: [python, "register-script.py"] },
  { name: "django-redis", title: () => `django-redis ${pip("django-redis")}, with \`lock()\``, line: [python, "django-redis.py"] },
  { name: "channels", title: () => `channels_redis ${pip("channels_redis")}, core layer`, line: [python, "channels-layer.py"] },
  { name: "laravel", title: () => `Laravel ${deb("php-illuminate-broadcasting")}, broadcasting`, line: ["php", "laravel.php"] },
  { name: "socketio-streams", title: () => `Socket.IO streams adapter ${npm("@socket.io/redis-streams-adapter")}, with recovery`, line: ["node", "socketio-streams.mjs"], needs: ["XADD"] },
];
const servers = {
  redis: { title: "redis-server", with: ["--redis"] },
  one: { title: "one node", with: ["--nodes", "1"] },
  three: { title: "three nodes, leader killed", with: ["--nodes", "3", "--first-leads"] },
};

const words = process.argv.slice(2);
const on = [];
while (words.includes("--on")) on.push(words.splice(words.indexOf("--on"), 2)[1]);
const columns = Object.keys(servers).filter((name) => !on.length || on.includes(name));
const rows = programs.filter(({ name }) => !words.length || words.some((word) => name.includes(word)));
if (!rows.length || !columns.length) {
  console.error("no such program or server");
  process.exit(2);
}

mkdirSync("runs", { recursive: true });
const file = (name, server) => `runs/${name}.${server}.json`;

/** One program on servers of its own. */
async function play({ name, line, needs = [] }, server) {
  rmSync(file(name, server), { force: true });
  const play = ["play.mjs", server, name, ["EVAL", ...needs].join(), ...line];
  const child = await runToEnd([process.env.QUORATE_TEST_WITH, "with", ...servers[server].with, "--", "node", ...play]);
  try {
    return JSON.parse(readFileSync(file(name, server)));
  } catch {
    return { code: "no result", time: 0, figures: [], lines: child.output.slice(-4000).split("\n"), notes: {} };
  }
}

const results = new Map();
async function playAll(runs) {
  for (let next = runs.shift(); next; next = runs.shift()) {
    const [row, server] = next;
    const result = await play(row, server);
    results.set(`${row.name} ${server}`, result);
    const word = result.code === 0 ? "ok" : result.misses ? "left out" : "FAILED";
    console.log(`${word.padEnd(8)} ${row.name}, ${servers[server].title} (${result.time} s)`);
  }
}
const runs = (some) => some.flatMap((row) => columns.map((server) => [row, server]));
const others = runs(rows.filter(({ waits }) => !waits));
await Promise.all([...runs(rows.filter(({ waits }) => waits)).map((run) => playAll([run])), ...Array.from({ length: JOBS }, () => playAll(others))]);

/** What redis-server replied to a program, in this run or an earlier one. */
function reference(name) {
  try {
    return JSON.parse(readFileSync(file(name, "redis"))).notes;
  } catch {
    return undefined;
  }
}

const count = { passed: 0, failed: 0 };
const details = [];
const table = rows.map((row) => {
  const title = row.title();
  const cells = columns.map((server) => {
    const { code, figures, lines, misses, notes } = results.get(`${row.name} ${server}`);
    for (const figure of figures) details.push(`figure ${title}, ${servers[server].title}: ${figure}`);
    if (code === 0) {
      count.passed += 1;
      return "ok";
    }
    if (misses) {
      details.push(`left out: ${title} on ${servers[server].title}, which has no ${misses}`);
      return `needs ${misses}`;
    }
    count.failed += 1;
    const first = wrong(notes, reference(row.name));
    details.push(`FAILED ${title}, ${servers[server].title}: exit code ${code}`, ...(first ? [`  ${first.text}`] : []), ...lines.slice(-20).map((line) => `  | ${line}`));
    return first ? `\`${first.name}\`: ${first.reply}` : "fails";
  });
  return [title, ...cells];
});
console.log([["program", ...columns.map((server) => servers[server].title)], ["---", ...columns.map(() => "---")], ...table].map((cells) => `| ${cells.join(" | ")} |`).join("\n"));
for (const line of details) console.log(line);
console.log(`${count.passed} passed, ${count.failed} failed`);
process.exit(count.failed ? 1 : 0);
