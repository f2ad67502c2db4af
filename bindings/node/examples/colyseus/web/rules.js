// What the server, the bots and the page all know about the game.

export const WIDTH = 100;
export const HEIGHT = 64;
export const ROOMS = ["Ash", "Birch", "Cedar", "Elm", "Fir", "Oak"];
export const BOTS = ["Ada", "Bo", "Cy"];

const RELEASES = [
  { treasure: "coins", points: 1, color: "#ffd04d", ground: "#14345c" },
  { treasure: "gems", points: 5, color: "#ff9be0", ground: "#47206b" },
  { treasure: "stars", points: 10, color: "#c8f76b", ground: "#0f4a41" },
];

/** Returns the rules and the look of a release. They repeat after the last one. @param {number} release from 1 */
export const rulesOf = (release) => RELEASES[(release - 1) % RELEASES.length];

/** @typedef {{ x: number, y: number }} Point */
/**
 * `bot` is the name of a bot, and empty for a person.
 *
 * @typedef {Point & { bot: string, toX: number, toY: number, score: number }} Player
 */
/**
 * The state of a room, as JSON.
 *
 * @typedef {object} Field
 * @property {Record<string, Player>} players by session id
 * @property {Point[]} coins
 * @property {number} playedMs
 * @property {string} process
 * @property {number} release
 */

/** @param {Point} from @param {Point[]} points at least one */
export function nearest(from, points) {
  const distance = (/** @type {Point} */ { x, y }) => Math.hypot(x - from.x, y - from.y);
  return points.reduce((best, point) => (distance(point) < distance(best) ? point : best));
}
