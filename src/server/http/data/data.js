// Draws the keys under a prefix, or one key with its value. The fragment of the address says which, so the browser's
// history works. Invariants: names and values are only ever text; an answer that comes too late is dropped.
import { h } from "../page/dom.js";

/**
 * @typedef {{ database: number, id: string, label: string, keys: number, bytes: number, kind: string | null }} Row
 * @typedef {{ label: string, keys: number, bytes: number }} Pattern
 * @typedef {object} Listing
 * @property {string} prefix
 * @property {number} keys
 * @property {number} bytes
 * @property {number} row_count
 * @property {number} page_rows
 * @property {Row[]} rows
 * @property {Pattern[]} patterns
 * @typedef {{ rows: string[][], next: string | null }} Page
 * @typedef {object} Key
 * @property {string} name
 * @property {string} kind
 * @property {number | null} expires_ms
 * @property {number | null} length
 * @property {number | null} bytes
 * @property {Record<string, number>} owners
 * @property {Page | null} page
 */

/** The columns of each type's value, and what its length counts. @type {Record<string, [string[], string, string]>} */
const TYPES = {
  string: [["Value"], "byte", "bytes"],
  list: [["Index", "Element"], "element", "elements"],
  set: [["Member"], "member", "members"],
  hash: [["Field", "Value"], "field", "fields"],
  zset: [["Member", "Score"], "member", "members"],
  stream: [["Id", "Fields"], "entry", "entries"],
};
/** The units of a time to live. @type {[string, number][]} */
const TIME_UNITS = [
  ["day", 86400],
  ["hour", 3600],
  ["minute", 60],
  ["second", 1],
];

const view = /** @type {HTMLElement} */ (document.getElementById("data"));
const search = /** @type {HTMLInputElement} */ (document.getElementById("text"));
/** The login for values. It is kept only in memory, because it also allows a backup. */
let authorization = "";
let drawing = new AbortController();

/** @param {number} number @param {string} one @param {string} many */
const count = (number, one, many) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;

/** @param {number} bytes */
function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  return power === 0 ? `${bytes} B` : `${(bytes / 1024 ** power).toFixed(1)} ${"KMGT"[power - 1]}iB`;
}

/** @param {string} text @param {Record<string, string | number>} place */
function link(text, place) {
  const entries = Object.entries(place).map(([name, value]) => [name, String(value)]);
  return h("a", { href: `#${new URLSearchParams(entries.filter(([name, value]) => value || name === "key"))}` }, text);
}

/** @param {Response} response */
async function bodyOf(response) {
  if (!response.ok) throw new Error(await response.text());
  return response.json();
}

/** @param {URLSearchParams} place @param {AbortSignal} signal */
async function listingView(place, signal) {
  /** @type {Listing} */
  const listing = await bodyOf(await fetch(`data/keys?${place}`, { signal }));
  const find = place.get("find") ?? "";
  const scope = [
    listing.prefix && ` that begin with “${listing.prefix}”`,
    place.get("db") && ` in database ${place.get("db")}`,
    find && ` with “${find}” in their name`,
  ];
  const title = h("h2", {}, `Keys${scope.filter(Boolean).join("")}`);
  if (listing.keys === 0) return [title, h("p", {}, "There are none.")];
  /** @param {Row} row */
  const line = ({ database: db, id, label, keys, bytes, kind }) =>
    h(
      "tr",
      {},
      h("td", {}, link(label || "(the empty name)", keys > 1 ? { db, prefix: id, find } : { db, key: id })),
      h("td", { class: "type" }, kind ?? "mixed"),
      [String(db), keys.toLocaleString("en"), size(bytes)].map((text) => h("td", { class: "number" }, text)),
    );
  const heads = ["Name", "Type", "DB", "Keys", "Size"].map((text, at) =>
    h("th", { scope: "col", class: at > 1 && "number" }, text),
  );
  const patterns = listing.patterns.map(({ label, bytes }) => `${label} (${size(bytes)})`).join(", ");
  const from = Number(place.get("from"));
  const end = from + listing.rows.length;
  const here = Object.fromEntries(place);
  const pages = [
    from > 0 ? link("Previous", { ...here, from: Math.max(0, from - listing.page_rows) }) : null,
    h("span", { class: "quiet" }, `Rows ${Math.min(from + 1, end)} to ${end} of ${listing.row_count}`),
    end < listing.row_count ? link("Next", { ...here, from: end }) : null,
  ];
  return [
    title,
    h("p", { class: "quiet" }, `${count(listing.keys, "key", "keys")} with ${size(listing.bytes)}, the largest first.`),
    patterns
      ? h("p", { class: "quiet" }, `The largest patterns, with * for a part that has a digit: ${patterns}.`)
      : "",
    h("table", {}, h("thead", {}, h("tr", {}, heads)), h("tbody", {}, listing.rows.map(line))),
    listing.row_count > listing.page_rows ? h("p", { class: "pages" }, pages) : "",
  ];
}

/** @param {Key} key @param {string} database */
function describe({ kind, length, bytes, expires_ms: expiresMs, owners }, database) {
  const [, one, many] = TYPES[kind];
  const seconds = (expiresMs ?? 0) / 1000;
  const [unit, factor] = TIME_UNITS.find(([, factor]) => seconds >= 2 * factor) ?? ["second", 1];
  const expiry =
    expiresMs === null ? "does not expire" : `expires in ${count(Math.round(seconds / factor), unit, `${unit}s`)}`;
  const names = Object.keys(owners).join(", ");
  const bound = names ? ` It has state that is bound to ${names}.` : "";
  return `A ${kind} of ${count(length ?? 0, one, many)} in database ${database}. It takes about ${size(bytes ?? 0)}, and ${expiry}.${bound}`;
}

/** Returns the form that asks for the proof which a backup needs too. @param {Response} refusal */
function loginView(refusal) {
  const file = refusal.headers.get("quorate-token-file")?.split(", ")[0];
  const input = /** @type {HTMLInputElement} */ (
    h("input", { type: "password", "aria-label": "Password or token", required: "" })
  );
  const form = h("form", {}, input, h("button", {}, "Show the value"));
  form.addEventListener("submit", (/** @type {Event} */ event) => {
    event.preventDefault();
    const password = input.value.replace(/^quorate-http-token \S+ (\S+)\s*$/, "$1");
    authorization = `Basic ${btoa(String.fromCharCode(...new TextEncoder().encode(`:${password}`)))}`;
    void draw();
  });
  const token = file
    ? [", or paste what ", h("code", {}, `cat ${file}`), " prints for the user who runs the node"]
    : [];
  return [
    h(
      "p",
      {},
      authorization ? "That login was refused. " : "",
      "A value needs a login. Enter the password of a port",
      token,
      ".",
    ),
    form,
  ];
}

/** @param {URLSearchParams} place @param {AbortSignal} signal */
async function keyView(place, signal) {
  // Without "omit", the browser would answer a refusal with its own dialog, which cannot say where the token is.
  const response = await fetch(`value?${place}`, {
    signal,
    credentials: "omit",
    headers: authorization ? { authorization } : {},
  });
  /** @type {Key | null} */
  const key = await bodyOf(response.ok ? response : await fetch(`data/key?${place}`, { signal }));
  if (!key) return [h("p", {}, "This key no longer exists.")];
  const head = [h("h2", {}, key.name), h("p", { class: "quiet" }, describe(key, place.get("db") ?? "0"))];
  if (response.headers.has("quorate-token-file")) return [...head, ...loginView(response)];
  if (!key.page)
    return [...head, h("p", {}, "Only the machine of a node sees values, on its HTTP port or with quorate cli.")];
  const heads = TYPES[key.kind][0].map((text) => h("th", { scope: "col" }, text));
  const cell = (/** @type {string} */ text) => h("td", {}, text);
  const rows = key.page.rows.map((row) => h("tr", {}, row.map(cell)));
  const here = Object.fromEntries(place);
  const pages = [
    place.get("cursor") ? link("First page", { ...here, cursor: "" }) : null,
    key.page.next ? link("Next page", { ...here, cursor: key.page.next }) : null,
  ];
  const table = h("table", { class: "value" }, h("thead", {}, h("tr", {}, heads)), h("tbody", {}, rows));
  return [...head, table, h("p", { class: "pages" }, pages)];
}

async function draw() {
  drawing.abort();
  drawing = new AbortController();
  const { signal } = drawing;
  const place = new URLSearchParams(location.hash.slice(1));
  if (!place.has("key")) search.value = place.get("find") ?? "";
  view.setAttribute("aria-busy", "true");
  const failure = (/** @type {Error} */ error) => {
    const reason = error instanceof TypeError ? "its node does not answer" : error.message;
    return [h("p", { class: "is-bad" }, `The page cannot read the data: ${reason}`)];
  };
  const children = await (place.has("key") ? keyView : listingView)(place, signal).catch(failure);
  if (signal.aborted) return;
  view.replaceChildren(...children);
  view.setAttribute("aria-busy", "false");
}

document.getElementById("find")?.addEventListener("submit", (event) => {
  event.preventDefault();
  history.pushState(null, "", `#${new URLSearchParams({ find: search.value })}`);
  void draw();
});
window.addEventListener("hashchange", draw);
void draw();
