// Finds and updates the elements of the page.
import { rulesOf } from "./rules.js";

/** @param {string} selector @param {ParentNode} parent */
export const find = (selector, parent = document) => /** @type {HTMLElement} */ (parent.querySelector(selector));

/** Returns a new element from a template. @param {string} selector */
export function create(selector) {
  const { content } = /** @type {HTMLTemplateElement} */ (find(selector));
  return find("*", document.importNode(content, true));
}

/**
 * Sets a text only if it has changed, so that a screen reader does not repeat it.
 *
 * @param {HTMLElement} element
 * @param {string | number} text
 */
export function write(element, text) {
  if (element.textContent !== String(text)) element.textContent = String(text);
}

/** Gives an element the colors of a release. @param {HTMLElement} element @param {number} release */
export function tint(element, release) {
  const { color, ground } = rulesOf(release);
  Object.assign(element.style, { color, background: ground });
}
