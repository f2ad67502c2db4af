// Draws a room on a canvas: in detail for the player's own room, and as dots for the small ones.
import { BOTS, HEIGHT, rulesOf, WIDTH } from "./rules.js";

const BOT_COLORS = ["#5fd4ff", "#ff9470", "#6fe8ae"];
const TILE = 8;
const GLIDE_MS = 60;
/** The distances from the middle of a treasure to its corners, clockwise from the top. @type {Record<string, number[]>} */
const SHAPES = {
  coins: Array(24).fill(2),
  gems: [2.8, 2, 2.8, 2],
  stars: Array(5).fill([2.9, 1.3]).flat(),
};

/** @typedef {import("./rules.js").Point} Point */

/** @param {import("./rules.js").Player} player @param {boolean} isOwn */
export const colorOf = ({ bot }, isOwn) => (isOwn ? "#ffffff" : (BOT_COLORS[BOTS.indexOf(bot)] ?? "#b9aaff"));

/** @param {CanvasRenderingContext2D} pen @param {Point} at @param {number} radius @param {string} color */
function disc(pen, { x, y }, radius, color) {
  pen.fillStyle = color;
  pen.beginPath();
  pen.arc(x, y, radius, 0, 2 * Math.PI);
  pen.fill();
}

/** @param {CanvasRenderingContext2D} pen @param {Point} at @param {number[]} radii @param {string} color */
function polygon(pen, { x, y }, radii, color) {
  pen.fillStyle = color;
  pen.beginPath();
  for (const [corner, radius] of radii.entries()) {
    const angle = (2 * Math.PI * corner) / radii.length;
    pen.lineTo(x + radius * Math.sin(angle), y - radius * Math.cos(angle));
  }
  pen.fill();
}

/** Clears a canvas, and returns a context that draws in the units of the game. @param {HTMLElement} element */
function prepare(element) {
  const canvas = /** @type {HTMLCanvasElement} */ (element);
  const width = Math.round(canvas.clientWidth * devicePixelRatio);
  if (canvas.width !== width || !canvas.hasAttribute("height"))
    Object.assign(canvas, { width, height: Math.round((width * HEIGHT) / WIDTH) });
  const pen = /** @type {CanvasRenderingContext2D} */ (canvas.getContext("2d"));
  pen.setTransform(width / WIDTH, 0, 0, canvas.height / HEIGHT, 0, 0);
  pen.clearRect(0, 0, WIDTH, HEIGHT);
  return pen;
}

/** @param {HTMLElement} canvas @param {import("./rules.js").Field} field @param {string} ownId */
export function drawSmall(canvas, field, ownId) {
  const pen = prepare(canvas);
  for (const [id, player] of Object.entries(field.players)) disc(pen, player, 5, colorOf(player, id === ownId));
}

/** @param {HTMLElement} canvas @param {import("./rules.js").Field} field @param {string} ownId */
function drawLarge(canvas, field, ownId) {
  const pen = prepare(canvas);
  const { treasure, color, ground } = rulesOf(field.release);
  pen.fillStyle = ground;
  pen.fillRect(0, 0, WIDTH, HEIGHT);
  pen.fillStyle = "#ffffff30";
  for (let x = (WIDTH % TILE) / 2 + TILE / 2; x < WIDTH; x += TILE)
    for (let y = TILE / 2; y < HEIGHT; y += TILE) pen.fillRect(x, y, 0.4, 0.4);
  const inlay = SHAPES[treasure].map((radius) => radius * 0.55);
  for (const coin of field.coins) {
    polygon(pen, coin, SHAPES[treasure], color);
    polygon(pen, coin, inlay, "#00000030");
  }
  for (const [id, player] of Object.entries(field.players)) {
    disc(pen, player, 3, colorOf(player, id === ownId));
    // The eyes look where the player goes.
    const angle = Math.atan2(player.toY - player.y, player.toX - player.x);
    for (const side of [-0.9, 0.9])
      disc(pen, { x: player.x + side + Math.cos(angle), y: player.y - 0.3 + Math.sin(angle) }, 0.5, ground);
  }
}

/**
 * Draws the player's room in every frame. Players glide to their positions, which arrive only 20 times a second.
 *
 * @param {HTMLElement} canvas
 * @param {() => import("./rules.js").Field | undefined} read returns a copy of the state, once there is one
 * @param {string} ownId
 */
export function animate(canvas, read, ownId) {
  /** @type {Record<string, Point>} */
  let shown = {};
  let shownAt = 0;
  requestAnimationFrame(function draw(now) {
    requestAnimationFrame(draw);
    const field = read();
    if (!field) return;
    const lag = Math.exp((shownAt - now) / GLIDE_MS);
    for (const [id, player] of Object.entries(field.players)) {
      const { x, y } = shown[id] ?? player;
      player.x += (x - player.x) * lag;
      player.y += (y - player.y) * lag;
    }
    shown = field.players;
    shownAt = now;
    drawLarge(canvas, field, ownId);
  });
}
