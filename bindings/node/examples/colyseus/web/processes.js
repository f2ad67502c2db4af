// Draws each process with its rooms, and animates a room that moves to another one.
import { create, find, tint, write } from "./dom.js";
import { drawSmall } from "./field.js";
import { ROOMS } from "./rules.js";

const PHASES = {
  starting: "starting…",
  running: "running",
  draining: "handing over",
  killed: "killed",
  cut: "cut off",
};
const FLIGHT_MS = 700;

/** @param {import("../demo/supervisor.mjs").ProcessView} process */
export function showProcess({ name, phase, release }) {
  let card = find(`#${name}`);
  if (!card) {
    card = find("#processes").appendChild(Object.assign(create("#process"), { id: name }));
    write(find("h2", card), name);
    // A room has the same slot in each process, which makes it easy to follow.
    find(".slots", card).append(...ROOMS.map(() => document.createElement("div")));
  }
  card.className = `process ${phase}`;
  write(find(".phase", card), PHASES[phase]);
  write(find(".badge", card), `v${release}`);
  tint(find(".badge", card), release);
}

/** @param {import("../demo/bots.mjs").RoomView} room @param {string} ownId the player's session id */
export function showRoom({ title, isPaused, field }, ownId) {
  const tile = find(`#${title}`) ?? Object.assign(create("#room"), { id: title, href: `?room=${title}` });
  const slot = find(`#${field.process} .slots`).children[ROOMS.indexOf(title)];
  const former = tile.parentElement;
  if (former !== slot) {
    slot.append(tile);
    if (former && !matchMedia("(prefers-reduced-motion)").matches) {
      const distance = former.getBoundingClientRect().x - slot.getBoundingClientRect().x;
      const flight = { translate: [`${distance}px`, "0px"], scale: [1, 1.2, 1], zIndex: [2, 2] };
      tile.animate(flight, { duration: FLIGHT_MS, easing: "ease-in-out" });
    }
  }
  tile.ariaCurrent = ownId in field.players ? "true" : null;
  tile.classList.toggle("paused", isPaused);
  write(find("span", tile), title);
  tint(tile, field.release);
  drawSmall(find("canvas", tile), field, ownId);
}
