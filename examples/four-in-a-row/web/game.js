// The browser's side of the game: it draws the board, sends moves, and connects again when its process ends.
// It does not know the rules. Invariant: a move is sent again until a board has it, and names are shown as text.

/**
 * @typedef {{ columns: number[][], turn: number, is_over: boolean, winner: number | null }} Board
 * @typedef {{ type: "state", board: Board, names: string[], seat: number, host: string }} State
 * @typedef {State | { type: "matched", room: string } | { type: "gone" }} Update
 * @typedef {{ name: string, token: string, room?: string }} Visit
 */

const COLORS = ["red", "yellow"];
const RETRY_MS = 300;

/** @param {string} id */
const element = (id) => /** @type {HTMLElement} */ (document.getElementById(id));
const nameInput = /** @type {HTMLInputElement} */ (element("name"));

/** @type {WebSocket | undefined} */
let socket;
/** @type {{ turn: number, column: number } | undefined} */
let lastMove;
let turn = 0;

const columns = Array.from({ length: 7 }, (_, column) => {
  const button = document.createElement("button");
  button.ariaLabel = `Column ${column + 1}`;
  button.disabled = true;
  button.append(...Array.from({ length: 6 }, () => document.createElement("span")));
  button.onclick = () => {
    lastMove = { turn, column };
    sendMove();
  };
  return button;
});
element("board").append(...columns);

function sendMove() {
  if (lastMove?.turn === turn && socket?.readyState === WebSocket.OPEN) socket.send(JSON.stringify(lastMove));
}

/** @param {string} text */
function say(text) {
  element("status").textContent = text;
}

/** @param {State} state */
function draw({ board, names, seat }) {
  const isMine = !board.is_over && board.turn % 2 === seat;
  for (const [column, button] of columns.entries()) {
    const pieces = board.columns[column];
    button.disabled = !isMine || pieces.length === button.children.length;
    for (const [row, cell] of Array.from(button.children).entries()) cell.className = COLORS[pieces[row]] ?? "";
  }
  if (!board.is_over)
    say(isMine ? `Your turn against ${names[1 - seat]}. You are ${COLORS[seat]}.` : `${names[1 - seat]} is thinking.`);
  else if (board.winner === null) say("A draw.");
  else say(board.winner === seat ? "You win." : `${names[board.winner]} wins.`);
}

/**
 * Goes to the lobby or to a room, or ends the visit. The visit is stored, so that a reload returns to it.
 * @param {Visit} [visit]
 */
function go(visit) {
  if (socket) socket.onclose = socket.onmessage = null;
  socket?.close();
  element("join").hidden = visit !== undefined;
  if (!visit) return sessionStorage.removeItem("visit");
  sessionStorage.setItem("visit", JSON.stringify(visit));
  if (!visit.room) say("Waiting for an opponent.");
  socket = new WebSocket(`${location.origin.replace("http", "ws")}/play?${new URLSearchParams(visit)}`);
  socket.onmessage = (event) => receive(visit, JSON.parse(event.data));
  socket.onclose = () => {
    element("where").textContent = "Connecting again.";
    setTimeout(go, RETRY_MS, visit);
  };
}

/**
 * @param {Visit} visit
 * @param {Update} update
 */
function receive(visit, update) {
  if (update.type === "matched") return go({ ...visit, room: update.room });
  if (update.type === "gone") {
    for (const button of columns) button.disabled = true;
    say("This match has ended.");
    return go();
  }
  turn = update.board.turn;
  draw(update);
  element("where").textContent = `Room ${visit.room} runs on node ${update.host}.`;
  if (update.board.is_over) go();
  else sendMove();
}

element("join").onsubmit = (event) => {
  event.preventDefault();
  lastMove = undefined;
  go({ name: nameInput.value, token: crypto.getRandomValues(new Uint32Array(4)).join("-").padEnd(16, "-") });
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
go(stored);

export {};
