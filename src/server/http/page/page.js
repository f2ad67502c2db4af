// Asks the node that serves this page, and shows what it tells.
// Owns the elements of the page and the rhythm of questions: none while the page is hidden. Invariants: it only reads, and the node does the judging.

import { chart } from "./charts.js";
import { h, icon, s, show, update, write } from "./dom.js";
import { clock, count, Figures, number, rough, size, span, time } from "./figures.js";
import { isLight, PAGE_ROWS, Rotation, search } from "./light.js";
import { losses } from "./losses.js";
import { byName, hasCrashed, inOrder, isUp, named, nameOf, processesOf } from "./names.js";

const PAUSE = 2000;
/** The pause once all has been well for `CALM_AFTER`. */
const CALM_PAUSE = 5000;
const CALM_AFTER = 20_000;
/** How many rooms are shown at once; the node decides it. */
const ROOMS = 25;
/** A replica reads all rooms for each listing, so the page waits this long for each room before it asks again. */
const PAUSE_PER_ROOM = 0.3;
const STATES = { silent: "no answer", unknown: "out of date" };
/** The look of each severity of a notice. */
const LEVELS = { ok: "good", note: "note", warning: "warn", critical: "bad" };
/** The events that only the switch “Raft details” shows: elections, and changes of the voters. */
const isRaft = ({ kind }) => kind === "leader" || kind === "votes";
/** The fragment of the address that keeps that switch on across a reload. */
const RAFT_FRAGMENT = "#raft-details";

const at = (id) => document.getElementById(id);
const figures = new Figures();
const rooms = { from: 0, find: "", asked: 0, dueAt: 0, listing: { processes: [], kinds: [] }, error: "" };
const light = { from: 0, find: "", visible: new Set(), troubled: new Set(), rotation: new Rotation() };
const history = { key: "", events: [], profiles: {} };
/** The last answer of `/page/cluster`, with the events, the rooms and the processes to show. */
let latest;
let calmSince = Date.now();

async function ask(path) {
  const answer = await fetch(path, { signal: AbortSignal.timeout(5000) });
  if (!answer.ok) throw new Error((await answer.text()).trim() || `status ${answer.status}`);
  return answer.json();
}

function notice({ severity, title, cause, remedy }) {
  const level = LEVELS[severity] ?? "warn";
  return h("div", { class: `notice ${level}` }, icon(level), h("div", {}, h("h3", {}, title), cause ? h("p", {}, cause) : null, remedy ? h("p", {}, remedy) : null));
}

function showAdvice(all) {
  if (all.some(({ severity }) => severity !== "ok")) calmSince = Date.now();
  show(at("advice"), all, () => all.map(notice));
}

/** A share as a bar; the number beside it says the same. */
const bar = (share) => s("svg", { class: "bar", viewBox: "0 0 100 4", preserveAspectRatio: "none", "aria-hidden": "true" },
  s("rect", { width: 100, height: 4 }), s("rect", { width: Math.min(100, Math.max(0.5, share * 100)), height: 4 }));

function showTotals({ status, verdict, shown, listing }) {
  const warnsOf = (...subjects) => verdict.health.notices.some(({ subject, severity }) => subjects.includes(subject) && severity !== "note");
  const tile = (name, title, figure, detail, { isWarning, share } = {}) => h("div", { id: `total-${name}`, class: isWarning ? "tile is-warn" : "tile" },
    h("h2", {}, title), h("b", {}, figure), share === undefined ? null : bar(share), h("p", {}, detail));
  const up = shown.filter(isUp);
  const hosts = new Set(up.map(({ host }) => host)).size;
  const unusual = [...Map.groupBy(shown.filter(({ state }) => state !== "running"), ({ state }) => state)];
  const states = unusual.map(([state, all]) => `${number(all.length)} ${state === "silent" ? "not answering" : STATES[state] ?? state}`);
  const kinds = listing.kinds.slice(0, 3).map(({ name, rooms: some }) => `${number(some)} ${name || "unnamed"}`);
  const busiest = Math.max(0, ...listing.processes.map(({ players }) => players));
  const { state_bytes: used, state_max_bytes: limit } = status;
  const share = limit ? used / limit : undefined;
  const game = [
    tile("players", "Players", number(listing.players), busiest > 0 ? `${number(busiest)} on the busiest process` : "nobody is in a room"),
    tile("rooms", "Rooms", number(listing.total), kinds.join(", ") + (listing.kinds.length > kinds.length ? " and more" : "") || "none listed"),
  ];
  const ages = up.flatMap(({ id }) => figures.processes.get(id)?.report?.store_age_ms ?? []);
  const age = Math.min(...ages);
  const store = ages.length > 0 ? [tile("store", "Store", time(age), "the age of its copy")] : [];
  update(at("totals"), ...(listing.is_game ? game : []),
    tile("processes", "Processes", number(up.length), [`on ${count(hosts, "host")}`, ...states].join(", "), { isWarning: warnsOf("process", "margin") }),
    tile("state", "State", size(used), limit ? `${share < 0.01 ? "under 1" : number(Math.floor(share * 100))} % of the ${size(limit)} limit` : "no limit yet", { isWarning: warnsOf("state"), share }), ...store);
}

/** The columns with figures. Each `text` gets a process that is up, its last report and its rates. */
const COLUMNS = [
  { title: "Players", only: "game", text: ({ load }) => number(load?.players) },
  { title: "Rooms", only: "game", text: ({ load }) => number(load?.rooms) },
  { title: "CPU", help: "100 % is one core", text: ({ rates }) => (rates ? `${number(rates.processor)} %` : "–") },
  { title: "Memory", text: ({ report }) => size(report?.memory) },
  { title: "Requests/s", help: "Reads and writes of the shared state", text: ({ rates }) => rough(rates?.requests) },
  { title: "Ping", help: "The slowest recent round trip from the process that serves this page", text: ({ id }, view) => (id === view.status.node.id ? "–" : time(figures.answersIn(id))) },
  { title: "Uptime", only: "plain", text: ({ report }) => span(report && report.at_ms - report.started_ms) },
  { title: "Release", only: "releases", help: "The release of the game", text: ({ id }, view) => view.listing.releases[id] ?? "–" },
  { title: "Version", only: "plain", help: "The version of quorate", text: ({ version, report }) => version || report?.version || "–" },
  { title: "Light nodes", only: "gateway", help: "The light nodes that it serves", text: ({ report }) => number(report?.served) },
  { title: "Gateway", only: "light", help: "The replica that serves it", text: ({ report }, view) => (report?.gateway ? nameOf(view, report.gateway) : "–") },
  { title: "Role", only: "replica", help: "The leader and the followers vote. An observer has the whole state, but no vote", text: ({ role }) => role ?? "–" },
  { title: "Lag", only: "log", help: "Log entries that it has yet to apply", text: ({ report }) => number(report && Math.max(report.raft.lag, report.lag_entries)) },
  { title: "Bound", only: "raft", help: "Keys, fields and members that are deleted when this process ends", text: ({ id }, { status }) => (isLight(status.node) ? "–" : number(status.members.find((member) => member.id === id)?.bound)) },
];

/** One row for a process. Each cell has the title of its column, for narrow screens. */
function row(view, process, columns, showsHost) {
  const { id, pid, host, ended_ms: endedAt } = process;
  const [state, isSlow] = view.isStale ? ["unknown", false] : [process.state, process.is_slow];
  const known = figures.processes.get(id);
  const load = state === "stalled" ? undefined : figures.loads.get(id) ?? { rooms: 0, players: 0 };
  const facts = { ...process, report: known?.error ? undefined : known?.report, rates: known?.rates, load };
  const notes = [pid && `pid ${pid}`, showsHost && host !== process.title && host].filter(Boolean).map((note) => h("small", {}, note));
  const had = figures.loads.get(id);
  const last = view.isStale ? "" : [
    endedAt && `at ${clock(endedAt)}`,
    had && `had ${count(had.players, "player")} in ${count(had.rooms, "room")}`,
    process.role === "follower" && "still has a vote",
  ].filter(Boolean).join(", ");
  const cells = isUp({ state }) ? columns.map(({ title, text }) => h("td", { class: "number", "data-label": title }, text(facts, view)))
    : [h("td", { class: "quiet end", colspan: columns.length }, last)];
  const mood = hasCrashed({ state }) || state === "silent" ? "is-bad" : state === "stalled" || isSlow ? "is-warn" : state;
  return h("tr", { class: isUp(process) ? undefined : "is-gone", "data-process": process.name },
    h("td", { class: "name", title: `Node ${id}${process.address ? ` at ${process.address}` : ""}` }, process.title, " ", notes),
    h("td", { class: `state ${mood}` }, icon(isSlow ? "warn" : state), isSlow ? "slow" : STATES[state] ?? state), cells);
}

const hostOf = ({ host }) => (host ? `Host ${host}` : "Unknown host");

function countUp(all) {
  const up = all.filter(isUp).length;
  return up === all.length ? `${up} up` : `${up} of ${all.length} up`;
}

/** Fills a table of processes. `extra` turns on the columns that only this table has. */
function showTable(id, view, extra, groups) {
  const releases = Object.keys(view.listing.releases ?? {}).length > 0;
  const wanted = { game: view.listing.is_game, releases, raft: at("raft").checked, plain: !at("raft").checked, ...extra };
  const columns = COLUMNS.filter(({ only }) => !only || wanted[only]);
  const heads = columns.map(({ title, help }) => h("th", { scope: "col", class: "number" }, help ? h("abbr", { title: help }, title) : title));
  const bodies = groups.map(({ name, note, rows, showsHost }) => {
    const head = h("th", { colspan: columns.length + 2, scope: "rowgroup" }, name, " ", h("span", { class: "quiet" }, view.isStale ? "" : note));
    return h("tbody", {}, h("tr", {}, head), rows.map((process) => row(view, process, columns, showsHost)));
  });
  update(at(id).querySelector("table"), h("thead", {}, h("tr", {}, h("th", { scope: "col" }, "Process"), h("th", { scope: "col" }, "Status"), heads)), ...bodies);
}

/** The state of Raft, and what the leader does about the votes. */
function aboutRaft(view) {
  const { status, voters_target: target, nodes } = view;
  const decision = nodes.map((node) => node.report?.manager).filter(Boolean).toSorted((a, b) => b.at_ms - a.at_ms)[0];
  const [step, ...reason] = decision ? named(decision.decision, view).split(": ") : [];
  return [
    `Term ${number(status.raft.term)}, epoch ${status.cluster.epoch}, ${count(status.sessions, "session")}.`,
    `The cluster has ${count(status.voters.length, "voter")} and aims for ${target}, spread over zones and then over hosts.`,
    decision && status.node.state === "ready" && `${step === "nothing" ? "The leader plans no change" : `The leader's next step is “${step}”`}: ${reason.join(": ")}.`,
  ].filter(Boolean).join(" ");
}

function showProcesses(view) {
  const replicas = view.shown.filter((process) => !isLight(process));
  const hasLight = replicas.length < view.shown.length;
  const hasZones = replicas.some(({ zone }) => zone);
  const place = (process) => (hasZones ? (process.zone ? `Zone ${process.zone}` : "No zone") : hostOf(process));
  const groups = [...Map.groupBy(replicas.toSorted(byName), place)].toSorted(([a], [b]) => inOrder(a, b));
  write(at("processes-title"), hasLight ? "Replicas" : "Processes");
  showTable("processes", view, { replica: true, log: at("raft").checked, gateway: hasLight }, groups.map(([name, rows]) => ({ name, note: countUp(rows), rows, showsHost: hasZones })));
  at("votes").hidden = !at("raft").checked;
  write(at("votes"), aboutRaft(view));
  showLightNodes(view);
}

/** Shows one page of the light nodes: those in trouble, then the others by host. */
function showLightNodes(view) {
  const all = view.shown.filter(isLight);
  const isTroubled = ({ state, is_slow: isSlow }) => isSlow || ["stalled", "silent", "died", "gone"].includes(state);
  const found = search(all, light.find, isTroubled);
  light.from = Math.max(0, Math.min(light.from, (Math.ceil(found.length / PAGE_ROWS) - 1) * PAGE_ROWS));
  const page = found.slice(light.from, light.from + PAGE_ROWS);
  light.visible = new Set(page.map(({ id }) => id));
  light.troubled = new Set(all.filter((process) => isTroubled(process) || figures.isSuspect(process.id)).map(({ id }) => id));
  const hosts = Map.groupBy(all, hostOf);
  const groups = [...Map.groupBy(page, (process) => !isTroubled(process) && hostOf(process))].map(([name, rows]) =>
    name ? { name, note: `${countUp(hosts.get(name))}${rows[0].zone ? `, zone ${rows[0].zone}` : ""}`, rows }
      : { name: "In trouble", note: number(found.filter(isTroubled).length), rows, showsHost: true });
  at("light").hidden = all.length === 0;
  showTable("light", view, { light: true }, groups);
  showPager("light", light.from, page.length, found.length, "No process matches.");
}

function showPager(id, from, rows, found, nothing) {
  write(at(`${id}-place`), found === 0 ? nothing : `${number(from + 1)} to ${number(from + rows)} of ${number(found)}`);
  Object.assign(at(`${id}-back`), { disabled: from === 0, hidden: rows === found });
  Object.assign(at(`${id}-next`), { disabled: from + rows >= found, hidden: rows === found });
}

function showCharts() {
  const values = (name) => figures.series.map((point) => point[name]);
  const last = figures.series.at(-1) ?? {};
  const common = { ages: values("at").map((when) => (last.at - when) / 60_000) };
  const perSecond = (value) => `${rough(value)}/s`;
  const micros = (value) => time(value == null ? null : value / 1000);
  chart(at("chart-requests"), { ...common, title: "Requests", format: perSecond, lines: [{ name: "answered", values: values("requests"), text: perSecond(last.requests) }] });
  chart(at("chart-messages"), { ...common, title: "Messages", format: perSecond, lines: [
    { name: "published", values: values("messages"), text: perSecond(last.messages) }, { name: "delivered", values: values("delivered"), text: perSecond(last.delivered) }] });
  chart(at("chart-latency"), { ...common, title: "Request latency", format: micros, lines: [
    { name: "p99", values: values("slow"), text: micros(last.slow) }, { name: "median", values: values("median"), text: micros(last.median) }] });
}

function showKeys({ status }) {
  const kinds = Object.entries(status.keys).toSorted(([, a], [, b]) => b - a);
  const all = kinds.reduce((sum, [, some]) => sum + some, 0);
  write(at("data-keys"), `(${count(all, "key")})`);
  show(at("keys").querySelector("dl"), kinds, () =>
    kinds.length === 0 ? [h("dt", { class: "quiet" }, "No keys.")]
      : kinds.flatMap(([kind, some]) => [h("dt", {}, kind), bar(some / all), h("dd", {}, number(some))]));
}

function showLosses(view) {
  const all = losses(view, figures);
  show(at("messages").querySelector("div"), all, () =>
    all.length === 0 ? [h("p", { class: "quiet" }, "None since these processes started.")]
      : all.map(({ title, cause, remedy }) => h("article", {}, h("h3", {}, title), h("p", {}, cause), h("p", {}, remedy))));
}

/** Asks for the events and the light nodes' profiles only when a replica has news, or the sessions have changed. */
async function askHistory({ nodes, status }) {
  const replicas = nodes.filter(({ report }) => report && !isLight(report));
  const key = JSON.stringify([replicas.map(({ report }) => report.happenings), status.members.map(({ session }) => session)]);
  if (key === history.key) return history.events;
  // The page can do without the profiles.
  const [events, profiles] = await Promise.all([ask("page/history"), ask("page/profiles").catch(() => ({}))]);
  // Names stay known when their gateway stops answering.
  for (const [id, profile] of Object.entries(profiles)) if (!(history.profiles[id]?.serial > profile.serial)) history.profiles[id] = profile;
  Object.assign(history, { events, key });
  return events;
}

function showHistory(view) {
  // While the node calls a process silent, its end may still turn out to be a clean leave.
  const isUnsure = ({ kind, node }) => kind === "gone" && view.shown.some(({ id, state, ended_ms: ended }) => id === node && state === "silent" && ended);
  const isShown = (event) => !isUnsure(event) && (at("raft").checked || !isRaft(event));
  const all = view.events.filter(isShown).map(({ at_ms: when, kind, text }) => [when, kind, named(text, view)]);
  const [items, nothing] = at("history").querySelectorAll("ol, p");
  nothing.hidden = all.length > 0;
  show(items, all, () => all.map(([when, kind, text]) =>
    h("li", { class: kind }, icon(kind), h("span", {}, text), h("time", { datetime: new Date(when).toISOString() }, clock(when)))));
}

/** Asks for the rooms, and shows them unless a later question was asked meanwhile. */
async function askRooms() {
  const question = (rooms.asked += 1);
  let listing;
  try {
    listing = await ask(`page/rooms/${rooms.from}${rooms.find ? `/${encodeURIComponent(rooms.find)}` : ""}`);
  } catch (error) {
    // A light node without a gateway can still show the rest.
    rooms.error = error.message;
    return rooms.listing;
  }
  Object.assign(rooms, { listing, error: "", dueAt: performance.now() + listing.total * PAUSE_PER_ROOM });
  if (question !== rooms.asked) return listing;
  if (listing.rooms.length === 0 && rooms.from > 0) {
    rooms.from = Math.max(0, Math.ceil(listing.found / ROOMS) - 1) * ROOMS;
    return askRooms();
  }
  showRooms(listing);
  return listing;
}

function showRooms(listing) {
  at("rooms").hidden = listing.total === 0;
  const fill = (id, rows) => {
    at(id).hidden = rows.length === 0;
    update(at(id).tBodies[0], ...rows.map((cells) => h("tr", {}, cells.map(([text, name]) => h("td", { class: name }, text)))));
  };
  const flags = (room) => [room.locked && "locked", room.private && "private"].filter(Boolean).map((word) => h("small", {}, word));
  const group = ({ name, rooms: some, players }) => [[name || "unnamed", "name"], [number(some), "number"], [number(players), "number"]];
  fill("rooms-list", listing.rooms.map((room) => [[[h("code", {}, room.id), " ", ...flags(room)], "name"], [room.name, "name"], [`${number(room.clients)}${room.max ? ` of ${number(room.max)}` : ""}`, "number"], [history.profiles[room.process]?.name ?? room.process, "name"]]));
  const obstacle = ({ example, rooms: some, reason }) => [[[h("code", {}, example), some > 1 ? ` and ${number(some - 1)} more` : ""], "name"], [reason, "name"]];
  fill("rooms-obstacles", (listing.obstacles ?? []).map(obstacle));
  fill("rooms-set-aside", (listing.set_aside ?? []).map(({ id, reason }) => obstacle({ example: id, rooms: 1, reason })));
  fill("rooms-kinds", listing.kinds.map(group));
  fill("rooms-processes", listing.processes.filter(({ node }) => !node).map(group));
  showPager("rooms", listing.from, listing.rooms.length, listing.found, "No room matches.");
}

async function look() {
  const ids = latest?.shown.filter((process) => isLight(process) && process.ended_ms === null).map(({ id }) => id) ?? [];
  const view = await ask(`page/cluster${ids.length > 0 ? `?light=${light.rotation.next(ids, light.visible, light.troubled)}` : ""}`);
  const { status } = view;
  view.events = await askHistory(view);
  view.profiles = history.profiles;
  view.shown = processesOf(view);
  // Asked last, so that it has no room of a process whose end the page knows of.
  view.listing = performance.now() < rooms.dueAt ? rooms.listing : await askRooms();
  figures.take(view, Date.now());
  latest = view;
  figures.takeRooms(view.listing.processes, view.shown);
  write(at("cluster"), status.cluster.id);
  document.title = `${status.cluster.id} · quorate`;
  write(at("seen"), `Served by ${nameOf(view, status.node.id)}.`);
  showTotals(view);
  const notices = view.verdict.health.notices.map((one) => ({ ...one, title: named(one.title, view), cause: named(one.cause, view) }));
  const unread = { severity: "note", title: "The rooms cannot be read", cause: `Reason: ${rooms.error}.`, remedy: "The page keeps trying. You can also open the page of a replica." };
  showAdvice(rooms.error ? [...notices, unread] : notices);
  document.querySelector("main").classList.remove("is-stale");
  showProcesses(view);
  showHistory(view);
  showCharts();
  showKeys(view);
  showLosses(view);
}

/** Marks all that the page shows as out of date. */
function showStale(error) {
  write(at("live"), "Not updated.");
  showAdvice([{ severity: "critical", title: "The process that serves this page does not answer", cause: `All that this page shows is out of date. The browser reports: ${error.message}.`, remedy: "The page keeps trying. You can also open the page of another process, or run “quorate status”." }]);
  document.querySelector("main").classList.add("is-stale");
  if (!latest) return;
  latest.isStale = true;
  showProcesses(latest);
}

const pause = () => (Date.now() - calmSince < CALM_AFTER ? PAUSE : CALM_PAUSE);

async function keepLooking() {
  for (;;) {
    if (!document.hidden) {
      try {
        await look();
        write(at("live"), `Updated every ${pause() / 1000} s.`);
      } catch (error) {
        showStale(error);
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
  askRooms();
}

at("raft").checked = location.hash === RAFT_FRAGMENT;
at("raft").addEventListener("change", () => {
  location.replace(at("raft").checked ? RAFT_FRAGMENT : "#");
  if (!latest) return;
  showProcesses(latest);
  showHistory(latest);
});
at("rooms-find").addEventListener("submit", (event) => event.preventDefault());
at("rooms-text").addEventListener("input", (event) => {
  Object.assign(rooms, { from: 0, find: event.target.value.trim() });
  askRooms();
});
at("rooms-back").addEventListener("click", () => turn(-ROOMS));
at("rooms-next").addEventListener("click", () => turn(ROOMS));
at("light-text").addEventListener("input", (event) => {
  Object.assign(light, { from: 0, find: event.target.value.trim() });
  showLightNodes(latest);
});
for (const [id, by] of [["light-back", -PAGE_ROWS], ["light-next", PAGE_ROWS]]) {
  at(id).addEventListener("click", () => {
    light.from += by;
    showLightNodes(latest);
  });
}
keepLooking();
