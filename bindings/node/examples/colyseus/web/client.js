// Draws the coin game and sends the player's input. It uses the stock Colyseus client, which reconnects by itself.

/** @type {typeof import("@colyseus/sdk")} */
const { Client } = Reflect.get(globalThis, "Colyseus");
/** @type {Record<string, number[]>} */
const ARROWS = { ArrowLeft: [-10, 0], ArrowRight: [10, 0], ArrowUp: [0, -10], ArrowDown: [0, 10] };

/** @param {string} id */
const element = (id) => /** @type {Element} */ (document.getElementById(id));
/** @param {string} text */
const say = (text) => void (element("status").textContent = text);
/** @param {number} value */
const clamp = (value) => Math.max(0, Math.min(100, value));
const field = /** @type {SVGSVGElement} */ (document.querySelector("svg"));
/** The figure of each player, by session id. @type {Map<string, SVGGElement>} */
const figures = new Map();
let owner = "";

const room = await new Client(location.origin).joinOrCreate("coins").catch((error) => {
  say(`Cannot join: ${error.message}`);
  throw error;
});
// By default, a client does not reconnect in its first five seconds.
room.reconnection.minUptime = 0;

/**
 * Returns the figure of a player, and adds it to the field if it is new.
 * @param {string} id
 */
function figureOf(id) {
  let figure = figures.get(id);
  if (!figure) {
    figure = field.appendChild(document.createElementNS("http://www.w3.org/2000/svg", "g"));
    figure.setAttribute("class", id === room.sessionId ? "player own" : "player");
    figure.innerHTML = '<circle r="4"/><text/>';
    figures.set(id, figure);
  }
  return figure;
}

room.onStateChange((state) => {
  if (owner !== state.process) say(`Match ${room.roomId} runs in process ${state.process}.`);
  owner = state.process;
  element("coin").setAttribute("cx", state.coinX);
  element("coin").setAttribute("cy", state.coinY);
  element("score").textContent = state.players.get(room.sessionId)?.coins ?? 0;
  for (const [id, player] of state.players) {
    const figure = figureOf(id);
    figure.style.transform = `translate(${player.x}px, ${player.y}px)`;
    figure.children[1].textContent = player.coins;
  }
  for (const [id, figure] of figures) {
    if (state.players.has(id)) continue;
    figure.remove();
    figures.delete(id);
  }
});
room.onDrop(() => {
  owner = "";
  say("Reconnecting…");
});
room.onLeave(() => say("The match has ended. Reload the page to play again."));

field.addEventListener("pointerdown", (event) => {
  const { x, y } = new DOMPoint(event.clientX, event.clientY).matrixTransform(field.getScreenCTM()?.inverse());
  room.send("go", { x: clamp(x), y: clamp(y) });
});
addEventListener("keydown", (event) => {
  const [step, player] = [ARROWS[event.key], room.state.players?.get(room.sessionId)];
  if (!step || !player) return;
  event.preventDefault();
  room.send("go", { x: clamp(player.x + step[0]), y: clamp(player.y + step[1]) });
});
for (const action of ["replace", "kill"]) {
  element(action).addEventListener("click", () => {
    if (!owner) return;
    say(`Process ${owner} is ending. Keep playing.`);
    room.send(action);
  });
}
addEventListener("pagehide", () => void room.leave());
