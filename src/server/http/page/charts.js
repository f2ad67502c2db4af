// Draws a line chart of the last minutes.
// Owns its shape. Knows no requests or messages. Invariant: what the lines show stands in words beside them.

import { h, s, update } from "./dom.js";

const WIDTH = 300;
const HEIGHT = 88;

/** The next round number above, so that the scale does not jump with each value. */
function roundUp(most) {
  const step = 10 ** Math.floor(Math.log10(most));
  return [1, 2, 5, 10].map((times) => times * step).find((round) => round >= most * 0.999);
}

/** Points with gaps where there is no value. */
function line(values, x, top) {
  const y = (value) => HEIGHT - (value / top) * HEIGHT;
  let pen = "M";
  return values.map((value, place) => {
    if (value === null) return (pen = "M"), "";
    const point = `${pen}${x(place).toFixed(1)} ${y(value).toFixed(1)}`;
    pen = "L";
    return point;
  }).join("");
}

/** The shortest of these spans, in minutes, that holds all values. */
const SPANS = [1, 2, 5];

/**
 * Draws `lines` (the first is the main one), each `{ name, values, text }`, into a figure. `ages` has the age of each value in
 * minutes, `format` makes a text of one.
 */
export function chart(figure, { title, lines, ages, format }) {
  const [first, ...others] = lines;
  const minutes = SPANS.find((span) => span >= (ages[0] ?? 0)) ?? ages[0];
  const x = (place) => (1 - ages[place] / minutes) * WIDTH;
  const most = Math.max(...lines.flatMap(({ values }) => values.map((value) => value ?? 0)), 0);
  const top = most > 0 ? roundUp(most) : 1;
  const path = line(first.values, x, top);
  const from = x(0).toFixed(1);
  const isWhole = first.values.length > 1 && !first.values.includes(null);
  const label = `${title}: ${lines.map(({ name, text }) => `${name} ${text}`).join(", ")}; at most ${format(most)} within ${minutes} min`;
  const legend = lines.map(({ name, text }, place) => h("span", {}, h("i", { class: place === 0 ? "key-line" : "key-line second" }), place === 0 ? name : `${name} ${text}`));
  update(figure,
    h("figcaption", {}, h("span", { class: "quiet" }, title), h("b", {}, first.text)),
    h("div", { class: "axis", "aria-hidden": "true" }, h("span", {}, most > 0 ? format(top) : "")),
    s("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": label },
      s("line", { x1: 0, x2: WIDTH, y1: 0, y2: 0 }), s("line", { x1: 0, x2: WIDTH, y1: HEIGHT, y2: HEIGHT }),
      isWhole ? s("path", { class: "under", d: `${path}L${WIDTH} ${HEIGHT}L${from} ${HEIGHT}Z` }) : null,
      others.map(({ values }) => s("path", { class: "second", d: line(values, x, top) })),
      s("path", { d: path })),
    h("div", { class: "axis" }, h("span", { "aria-hidden": "true" }, `${minutes} min ago`), h("span", { class: "legend" }, legend), h("span", { "aria-hidden": "true" }, "now")),
  );
}
