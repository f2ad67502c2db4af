// Asks the node that serves this page, and shows what it tells.
// Owns the elements of the page and the rhythm of questions: none while the page is hidden. Invariant: it only reads.

import { aboutVotes, advice, byName, inOrder, losses, named } from "./advice.js";
import { chart } from "./charts.js";
import { h, icon, s, show, update, write } from "./dom.js";
import { Figures } from "./figures.js";

const PAUSE = 2000;
/** The pause once all has been well for `CALM_AFTER`. */
const CALM_PAUSE = 5000;
const CALM_AFTER = 20_000;
const ROOMS_PAUSE = 10_000;
/** How many rooms are shown at once; the node decides it. */
const ROOMS = 25;
/** For how long a process that is gone is shown. */
const MOURNED = 15 * 60_000;
const ROLES = { leader: "leads", follower: "votes", observer: "follows" };

const at = (id) => document.getElementById(id);
const figures = new Figures();
const rooms = { from: 0, find: "", asked: 0 };
let happenings = -1;
let happened = [];
let calmSince = Date.now();

// Making a format costs far more than using it.
const NUMBERS = [0, 1].map((digits) => new Intl.NumberFormat("en", { maximumFractionDigits: digits }));
const number = (value, digits = 0) => (value == null ? "–" : NUMBERS[digits].format(value));
const rate = (value) => number(value, value < 10 ? 1 : 0);
const size = (bytes) => (bytes == null ? "–" : bytes >= 2 ** 30 ? `${number(bytes / 2 ** 30, 1)} GiB` : `${number(bytes / 2 ** 20)} MiB`);
const time = (ms) => (ms == null ? "–" : ms >= 1000 ? `${number(ms / 1000, 1)} s` : `${number(ms, ms < 10 ? 1 : 0)} ms`);
const clock = new Intl.DateTimeFormat([], { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" }).format;

async function ask(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(5000) });
  if (!answer.ok) throw new Error((await answer.text()).trim() || `status ${answer.status}`);
  return answer.json();
}

function notice({ level, title, cause, remedy }) {
  return h("div", { class: `notice ${level}` }, icon(level), h("div", {}, h("h3", {}, title), cause ? h("p", {}, cause) : null, remedy ? h("p", {}, remedy) : null));
}

function showAdvice(all) {
  if (all.some(({ level }) => level !== "good")) calmSince = Date.now();
  show(at("advice"), all, () => all.map(notice));
}

/** One row for a process: each cell with its name, for narrow screens. */
function row(view, member, hasZones, slow) {
  const known = figures.processes.get(member.id);
  const report = known?.error ? undefined : known?.report;
  const isThere = member.alive && !known?.error;
  const isSlow = slow.some(({ id }) => id === member.id);
  const role = isThere ? ROLES[member.role] ?? "joins" : known?.error && member.alive ? "does not answer" : "gone";
  const cell = (label, text, name = "number") => h("td", { class: name, "data-label": label }, text);
  const host = hasZones && member.host ? h("small", {}, member.host) : null;
  const isOwn = member.id === view.status.node.id;
  const answers = isOwn || !isThere ? null : figures.answersIn(member.id);
  return h("tr", { class: isThere ? undefined : "is-gone", "data-process": member.name },
    h("td", { class: "name", title: `${member.id}, ${member.address}` }, member.name, host),
    h("td", { class: `role${isThere ? "" : " is-bad"}` }, icon(isThere ? member.role ?? "observer" : "bad"), role, view.status.voters.includes(member.id) && !isThere ? ", still has a vote" : ""),
    cell("answers in", isOwn && isThere ? "this one" : time(answers), `number${isSlow ? " is-warn" : ""}`),
    cell("behind", report ? number(Math.max(report.raft.lag, report.lag_entries)) : "–"),
    cell("requests/s", rate(known?.rates?.requests)),
    cell("CPU", known?.rates ? `${number(known.rates.processor)} %` : "–"),
    cell("memory", size(report?.memory)),
    cell("bound", number(member.bound)),
    cell("version", member.version || "–", ""));
}

function showProcesses(view) {
  const { status } = view;
  const hasZones = status.members.some((member) => member.zone);
  const slow = figures.slow();
  const place = (member) => (hasZones ? `Zone ${member.zone || "not named"}` : `Host ${member.host || "not named"}`);
  const groups = Map.groupBy(status.members.toSorted(byName), place);
  const bodies = [...groups].toSorted(([a], [b]) => inOrder(a, b)).map(([name, some]) => {
    const alive = some.filter((member) => member.alive).length;
    const all = alive === some.length ? `${alive} alive` : `${alive} of ${some.length} alive`;
    return h("tbody", {}, h("tr", {}, h("th", { colspan: 9, scope: "rowgroup" }, name, " ", h("span", { class: alive === some.length ? "quiet" : "is-bad" }, all))), some.map((member) => row(view, member, hasZones, slow)));
  });
  const table = at("processes").querySelector("table");
  update(table, table.tHead.cloneNode(true), ...bodies);
  write(at("votes"), aboutVotes(view));
}

function showCharts() {
  const values = (name) => figures.series.map((point) => point[name]);
  const last = figures.series.at(-1) ?? {};
  const common = { ages: values("at").map((when) => (last.at - when) / 60_000) };
  const perSecond = (value) => `${rate(value)}/s`;
  const micros = (value) => time(value == null ? null : value / 1000);
  chart(at("chart-requests"), { ...common, title: "Requests", format: perSecond, lines: [{ name: "answered", values: values("requests"), text: perSecond(last.requests) }] });
  chart(at("chart-messages"), { ...common, title: "Messages", format: perSecond, lines: [
    { name: "published", values: values("messages"), text: perSecond(last.messages) }, { name: "delivered", values: values("delivered"), text: perSecond(last.delivered) }] });
  chart(at("chart-latency"), { ...common, title: "Time of a request", format: micros, lines: [
    { name: "99 of 100", values: values("slow"), text: micros(last.slow) }, { name: "median", values: values("median"), text: micros(last.median) }] });
}

/** A share as a bar; the number beside it says the same. */
const bar = (share) => s("svg", { viewBox: "0 0 100 4", preserveAspectRatio: "none", "aria-hidden": "true" },
  s("rect", { width: 100, height: 4 }), s("rect", { width: Math.max(0.5, share * 100), height: 4 }));

function showKeys({ status }) {
  const kinds = Object.entries(status.keys).toSorted(([, a], [, b]) => b - a);
  const all = kinds.reduce((sum, [, count]) => sum + count, 0);
  show(at("keys").querySelector("dl"), kinds, () =>
    kinds.length === 0 ? [h("dt", { class: "quiet" }, "There are none.")]
      : kinds.flatMap(([kind, count]) => [h("dt", {}, kind), bar(count / all), h("dd", {}, number(count))]));
}

function showLosses(view) {
  const all = losses(view, figures);
  show(at("messages").querySelector("div"), all, () =>
    all.length === 0 ? [h("p", { class: "quiet" }, "None since these processes began: every subscriber got all its messages.")]
      : all.map(({ title, cause, remedy }) => h("article", {}, h("h3", {}, title), h("p", {}, cause), h("p", {}, remedy))));
}

/** Leaves out the processes that are gone for long, left on purpose, or have begun anew under the same name. */
function leaveOutOld({ status }) {
  const current = status.members.filter((member) => member.alive || member.session || status.voters.includes(member.id));
  const names = new Set(current.map((member) => member.name));
  const isFresh = ({ at_ms: when, kind }) => ["died", "gone"].includes(kind) && when > Date.now() - MOURNED;
  const isMissed = ({ name }) => !names.has(name) && happened.some((one) => isFresh(one) && one.text.startsWith(`${name} `));
  // A process that died twice is missed once.
  const missed = new Map(status.members.filter(isMissed).map((member) => [member.name, member]));
  status.members = [...current, ...missed.values()];
}

async function showHistory(view) {
  const count = view.nodes.reduce((sum, node) => sum + (node.report?.happenings ?? 0), 0);
  if (count === happenings) return;
  const all = await ask("page/history");
  [happenings, happened] = [count, all];
  const [items, nothing] = at("history").querySelectorAll("ol, p");
  nothing.hidden = all.length > 0;
  show(items, all, () => all.map(({ at_ms: when, kind, text }) =>
    h("li", { class: kind }, icon(kind), h("div", {}, h("time", { datetime: new Date(when).toISOString() }, clock(when)), named(text, view.status.members)))));
}

async function showRooms() {
  rooms.asked = Date.now();
  const find = rooms.find ? `/${encodeURIComponent(rooms.find)}` : "";
  const told = await ask(`page/rooms/${rooms.from}${find}`);
  at("rooms").hidden = told.total === 0;
  write(at("rooms-summary"), `${number(told.players)} players in ${number(told.total)} rooms: ${told.kinds.slice(0, 8).map(({ name, rooms: count }) => `${number(count)} ${name || "unnamed"}`).join(", ")}`);
  const body = (cells) => h("tr", {}, cells.map(([text, name]) => h("td", { class: name }, text)));
  const state = (room) => [room.locked && "locked", room.private && "private"].filter(Boolean).map((word) => h("small", {}, word));
  const fill = (table, key, rows) => {
    const place = table.tBodies[0] ?? table.appendChild(h("tbody"));
    show(place, key, rows);
  };
  fill(at("rooms-list"), told.rooms, () => told.rooms.map((room) => body([[[h("code", {}, room.id), ...state(room)], "name"], [room.name], [`${number(room.clients)}${room.max ? ` of ${number(room.max)}` : ""}`, "number"], [room.process]])));
  fill(at("rooms-processes"), told.processes, () => told.processes.map((group) => body([[group.name || "not named", "name"], [number(group.rooms), "number"], [number(group.players), "number"]])));
  const last = Math.min(told.from + told.rooms.length, told.found);
  write(at("rooms-place"), told.found === 0 ? "no such room" : `${number(told.from + 1)} to ${number(last)} of ${number(told.found)}`);
  at("rooms-back").disabled = told.from === 0;
  at("rooms-next").disabled = last >= told.found;
}

const KINDS = { string: "bytes", list: "elements", set: "members", hash: "fields", zset: "members", stream: "entries" };

/** What a key is, in sentences. */
function describe({ name, keys, room }) {
  const all = keys.map(({ database, kind, expires_ms: left, length, bytes, owners }) => {
    const names = Object.entries(owners).toSorted(([, a], [, b]) => b - a);
    const bound = names.length === 0 ? "It belongs to no process: it stays until it is deleted."
      : kind === "string" ? `It belongs to ${names.map(([owner]) => owner).join(", ")}, and is gone when that ends.`
        : `Parts of it belong to ${names.slice(0, 10).map(([owner, count]) => `${owner} (${number(count)})`).join(", ")}${names.length > 10 ? " and others" : ""}, and are gone when these end.`;
    return {
      title: `${name}: a ${kind}${database > 0 ? ` in database ${database}` : ""}`,
      cause: `${length == null ? "" : `${number(length)} ${KINDS[kind] ?? "elements"}, about ${number(bytes)} bytes in memory. `}${left == null ? "It does not expire." : `It expires in ${time(left)}.`}`,
      remedy: bound,
    };
  });
  if (room) all.push({ title: `${name}: a room`, cause: `It lives in ${room}, and is taken off the list when that ends.` });
  return all.length > 0 ? all : [{ title: `${name}: no such key`, cause: "No database has it, and no room is called so." }];
}

async function findKey(event) {
  event.preventDefault();
  const name = at("key").value;
  const found = at("found");
  found.hidden = false;
  try {
    const all = describe(await ask(`page/key/${encodeURIComponent(name)}`));
    found.replaceChildren(...all.map((one) => notice({ level: "plain", ...one })));
  } catch (error) {
    found.replaceChildren(notice({ level: "bad", title: "The search failed", cause: error.message }));
  }
}

async function look() {
  const view = await ask("page/cluster");
  await showHistory(view);
  leaveOutOld(view);
  figures.take(view, Date.now());
  const { status } = view;
  write(at("cluster"), status.cluster.id);
  document.title = `${status.cluster.id} · quorate`;
  const alive = status.members.filter((member) => member.alive).length;
  write(at("summary"), `${alive} ${alive === 1 ? "process" : "processes"}, ${number(status.sessions)} in session, term ${number(status.raft.term)}, epoch ${status.cluster.epoch}`);
  write(at("seen"), `As ${status.node.name} sees it.`);
  showAdvice(advice(view, figures));
  showProcesses(view);
  showCharts();
  showKeys(view);
  showLosses(view);
  if (Date.now() - rooms.asked >= ROOMS_PAUSE) await showRooms();
}

const pause = () => (Date.now() - calmSince < CALM_AFTER ? PAUSE : CALM_PAUSE);

async function keepLooking() {
  for (;;) {
    if (!document.hidden) {
      try {
        await look();
        write(at("live"), `Live, every ${pause() / 1000} s.`);
      } catch (error) {
        write(at("live"), "Not live.");
        showAdvice([{ level: "bad", title: "The node that serves this page does not answer", cause: `${error.message}. What stands below is old.`, remedy: "Open the page of another node, or run “quorate status”." }]);
      }
    }
    await new Promise((resolve) => {
      if (!document.hidden) setTimeout(resolve, pause());
      document.onvisibilitychange = resolve;
    });
  }
}

function turn(by) {
  rooms.from = Math.max(0, rooms.from + by);
  showRooms();
}

at("find").addEventListener("submit", findKey);
at("rooms-find").addEventListener("submit", (event) => event.preventDefault());
at("rooms-text").addEventListener("input", (event) => {
  Object.assign(rooms, { from: 0, find: event.target.value.trim() });
  showRooms();
});
at("rooms-back").addEventListener("click", () => turn(-ROOMS));
at("rooms-next").addEventListener("click", () => turn(ROOMS));
keepLooking();
