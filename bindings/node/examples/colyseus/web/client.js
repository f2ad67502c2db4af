// Plays in one room, and connects the page's buttons. It uses the Colyseus client, which reconnects by itself.
import { find, tint, write } from "./dom.js";
import { animate, colorOf } from "./field.js";
import { showProcess, showRoom } from "./processes.js";
import { HEIGHT, ROOMS, rulesOf, WIDTH } from "./rules.js";

/** @type {typeof import("@colyseus/sdk")} */
const { Client } = Reflect.get(globalThis, "Colyseus");
/** @type {typeof import("quorate/client")} */
const { reliable } = Reflect.get(globalThis, "quorateClient");
/** @type {Record<string, number[]>} */
const ARROWS = { ArrowLeft: [-12, 0], ArrowRight: [12, 0], ArrowUp: [0, -12], ArrowDown: [0, 12] };
/** After this much silence from the room, the page says that it is waiting. */
const SILENCE_MS = 400;

/** @param {string} text */
const notify = (text) => write(find("#notice"), text);
const canvas = find("#field");
const buttons = [...document.querySelectorAll("button")];
const title = ROOMS.find((title) => title === new URLSearchParams(location.search).get("room")) ?? ROOMS[0];

const room = await new Client(location.origin).joinOrCreate("coins", { title }).catch((error) => {
  notify(`Cannot join: ${error.message}. Reload the page to try again.`);
  throw error;
});
// Repeats the inputs that a crash or a cut has lost.
reliable(room);

let playedMs = 0;
let playedAt = performance.now();
/** Counts down the updates after a reconnection. The first may be the saved state of a room that is still paused. */
let updatesToResume = 0;
let hasLeft = false;

/** @param {import("./rules.js").Field} field */
function showMatch(field) {
  const { treasure, points } = rulesOf(field.release);
  const seconds = Math.floor(field.playedMs / 1000);
  write(find("#place"), `Room ${title} on ${field.process}`);
  write(find("#rules"), `v${field.release} · ${treasure} +${points}`);
  tint(find("#rules"), field.release);
  write(find("#clock"), `${Math.floor(seconds / 60)}:${String(seconds % 60).padStart(2, "0")}`);

  const list = find("#scores");
  const players = Object.entries(field.players);
  while (list.children.length > players.length) list.lastChild?.remove();
  for (const [index, [id, player]] of players.entries()) {
    const item = list.querySelectorAll("li")[index] ?? list.appendChild(document.createElement("li"));
    write(item, `${id === room.sessionId ? "You" : player.bot || "Guest"} ${player.score}`);
    item.style.color = colorOf(player, id === room.sessionId);
  }
}

animate(canvas, () => (room.state.process ? room.state.toJSON() : undefined), room.sessionId);
room.onStateChange((state) => {
  showMatch(state.toJSON());
  if (state.playedMs === playedMs) return;
  playedMs = state.playedMs;
  if (updatesToResume > 0) {
    if (--updatesToResume > 0) return;
    write(find("#pause"), `${((performance.now() - playedAt) / 1000).toFixed(1)} s`);
  }
  playedAt = performance.now();
  notify("");
});
room.onDrop(() => (updatesToResume = 2));
room.onLeave(() => {
  hasLeft = true;
  notify("You have lost your seat. Reload the page to play again.");
});
addEventListener("pagehide", () => void room.leave());
addEventListener("pageshow", (event) => event.persisted && location.reload());

/** @param {number} x @param {number} y */
const go = (x, y) => room.send("go", { x: Math.max(0, Math.min(WIDTH, x)), y: Math.max(0, Math.min(HEIGHT, y)) });
canvas.addEventListener("pointerdown", ({ offsetX, offsetY }) =>
  go((offsetX / canvas.clientWidth) * WIDTH, (offsetY / canvas.clientHeight) * HEIGHT),
);
addEventListener("keydown", (event) => {
  const step = ARROWS[event.key];
  const player = room.state.players?.get(room.sessionId);
  if (!step || !player) return;
  event.preventDefault();
  go(player.x + step[0], player.y + step[1]);
});

for (const button of buttons) {
  button.addEventListener("click", async () => {
    const body = JSON.stringify({ action: button.id, process: room.state.process });
    const response = await fetch("/action", { method: "POST", headers: { "Content-Type": "application/json" }, body });
    // After a double click, or a click in another tab, the page shows the action that came first.
    if (!response.ok) console.warn(await response.text());
  });
}

const views = new EventSource("/view");
views.addEventListener("message", ({ data }) => {
  /** @type {import("../demo.mjs").View} */
  const view = JSON.parse(data);
  for (const process of view.processes) showProcess(process);
  for (const other of view.rooms) showRoom(other, room.sessionId);
  for (const button of buttons) {
    button.disabled = view.action !== "" || !room.state.process;
    button.classList.toggle("active", button.id === view.action);
  }
  write(find("#next"), `v${view.action === "deploy" ? view.release : view.release + 1}`);
  write(find("#story"), view.story);
  write(find("#moves"), view.moves);
  write(find("#lost"), view.lost + Number(hasLeft));
  if (!hasLeft && performance.now() - playedAt > SILENCE_MS) notify("Waiting for the room…");
});
views.addEventListener("error", () => {
  for (const button of buttons) button.disabled = true;
  write(find("#story"), "The demo has stopped. Start it again, and reload this page.");
});
