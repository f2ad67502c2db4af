// Makes and changes elements. All text goes in as text, never as HTML: names come from other machines.
// Owns nothing of the cluster. Invariant: what did not change is left alone, so that focus and selection stay.

const SVG = "http://www.w3.org/2000/svg";

/** Makes an element: `h("p", { class: "quiet" }, "text", child)`. */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** The same for SVG. */
export function s(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

function fill(element, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined && value !== false) element.setAttribute(name, value);
  }
  element.append(...children.flat().filter((child) => child !== undefined && child !== null));
  return element;
}

/** Puts children into an element if `key`, which names their content, is another than before. */
export function show(element, key, children) {
  const text = JSON.stringify(key);
  if (element.shown === text) return;
  element.shown = text;
  element.replaceChildren(...children().flat());
}

/** Makes the children of an element equal to these, and changes only what differs: the browser then lays out and paints only that. */
export function update(element, ...children) {
  children.forEach((child, place) => {
    const old = element.childNodes[place];
    if (!old) element.append(child);
    else if (old.isEqualNode(child)) return;
    else if (old.nodeName !== child.nodeName) old.replaceWith(child);
    else if (old.nodeType === Node.TEXT_NODE) old.data = child.data;
    else {
      for (const name of old.getAttributeNames()) if (!child.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of child.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      update(old, ...child.childNodes);
    }
  });
  while (element.childNodes.length > children.length) element.lastChild.remove();
}

/** Puts a text into an element if it is another one. */
export function write(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

// Shapes in a box of 16 by 16, for states that colour alone must not tell.
const SHAPES = {
  good: "M2.5 8.5 6 12l7.5-8",
  bad: "M3.5 3.5l9 9m0-9-9 9",
  warn: "M8 2 1.5 14h13zM8 6.5v3.5M8 11.8v.4",
  leader: "M8 1.5 14.5 8 8 14.5 1.5 8zM8 5.5v5M5.5 8h5",
  follower: "M8 2a6 6 0 1 0 .01 0zM8 6.5a1.5 1.5 0 1 0 .01 0z",
  observer: "M8 2a6 6 0 1 0 .01 0z",
  joined: "M8 3v10M3 8h10",
  left: "M3 8h10",
  moved: "M2 8h11.5M9.5 4l4 4-4 4",
  note: "M8 1.5a6.5 6.5 0 1 0 .01 0zM8 7.5v4M8 4.7v.4",
  plain: "M7 2.5a4.5 4.5 0 1 0 .01 0zM10.3 10.3 14 14",
};
SHAPES.died = SHAPES.gone = SHAPES.silent = SHAPES.bad;
SHAPES.trouble = SHAPES.stalled = SHAPES.warn;
SHAPES.running = SHAPES.good;
SHAPES.leaving = SHAPES.left;
SHAPES.votes = SHAPES.follower;
SHAPES.formed = SHAPES.starting = SHAPES.joined;

/** The shape of a state. The words beside it say the same. */
export function icon(name) {
  const line = { fill: "none", stroke: "currentColor", "stroke-width": 1.8, "stroke-linecap": "round", "stroke-linejoin": "round" };
  return s("svg", { viewBox: "0 0 16 16", "aria-hidden": "true" }, s("path", { d: SHAPES[name] ?? SHAPES.observer, ...line }));
}
