// The browser's side of the game: it draws the board, and sends moves. quorate's client reconnects by itself.
// It does not know the rules. Invariant: names are shown as text.

import { connect } from "./quorate.js";

/**
 * @typedef {{ columns: number[][], turn: number, is_over: boolean, winner: number | null }} Board
 * @typedef {{ board: Board, names: string[], seat: number, host: string }} View
 * @typedef {{ name: string, token: string, room?: string }} Visit
 */

const COLORS = ["red", "yellow"];
const RETRY_MS = 300;

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const nameInput = /** @type {HTMLInputElement} */ (element("name"));

/** @type {ReturnType<typeof connect> | undefined} */
let room;
let turn = 0;

const columns = Array.from({ length: 7 }, (_, column) => {
  const button = document.createElement("button");
  button.ariaLabel = `Column ${column + 1}`;
  button.disabled = true;
  button.append(...Array.from({ length: 6 }, () => document.createElement("span")));
  button.onclick = () => room?.send({ turn, column });
  return button;
});
element("board").append(...columns);

/** @param {string} text */
function say(text) {
  element("status").textContent = text;
}

/** @param {View} view */
function draw({ board, names, seat }) {
  const hasBegun = names.length === 2;
  const isMine = hasBegun && !board.is_over && board.turn % 2 === seat;
  for (const [column, button] of columns.entries()) {
    const pieces = board.columns[column];
    button.disabled = !isMine || pieces.length === button.children.length;
    for (const [row, cell] of Array.from(button.children).entries()) cell.className = COLORS[pieces[row]] ?? "";
  }
  if (!hasBegun) say("Waiting for an opponent.");
  else if (!board.is_over)
    say(isMine ? `Your turn against ${names[1 - seat]}. You are ${COLORS[seat]}.` : `${names[1 - seat]} is thinking.`);
  else if (board.winner === null) say("A draw.");
  else say(board.winner === seat ? "You win." : `${names[board.winner]} wins.`);
}

/** Ends the visit, and offers another match. */
function leave() {
  room?.leave();
  room = undefined;
  sessionStorage.removeItem("visit");
  element("join").hidden = false;
}

/**
 * Joins a match. The visit is stored, so that a reload returns to it.
 * @param {Visit} visit
 */
function join(visit) {
  element("join").hidden = true;
  const joined = connect(`/play?${new URLSearchParams(visit)}`, {
    onJoin(id) {
      visit.room = id;
      sessionStorage.setItem("visit", JSON.stringify(visit));
    },
    /** @param {View} view */
    onOutput(view) {
      if (room !== joined) return;
      turn = view.board.turn;
      draw(view);
      element("where").textContent = `Room ${visit.room} runs on node ${view.host}.`;
      if (view.board.is_over) leave();
    },
    onDrop() {
      element("where").textContent = "Connecting again.";
    },
    onLeave(error) {
      if (room !== joined) return;
      for (const button of columns) button.disabled = true;
      say(error?.code === "REFUSED" ? error.message : "This match has ended.");
      leave();
    },
  });
  room = joined;
}

element("join").onsubmit = (event) => {
  event.preventDefault();
  join({ name: nameInput.value, token: crypto.getRandomValues(new Uint32Array(4)).join("-").padEnd(16, "-") });
};

/** The browser gives up on an event stream that got an HTTP error, as from a load balancer during a deploy. */
function followLeaderboard() {
  const source = new EventSource("/leaderboard");
  source.onmessage = (event) => {
    /** @type {[string, number][]} */
    const best = JSON.parse(event.data);
    element("leaderboard").replaceChildren(
      ...best.map(([name, wins]) => Object.assign(document.createElement("li"), { textContent: `${name}: ${wins}` })),
    );
  };
  source.onerror = () => {
    source.close();
    setTimeout(followLeaderboard, RETRY_MS);
  };
}

followLeaderboard();
/** @type {Visit | undefined} */
const stored = JSON.parse(sessionStorage.getItem("visit") ?? "null") ?? undefined;
nameInput.value = stored?.name ?? nameInput.value;
if (stored) join(stored);
