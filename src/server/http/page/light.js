// Chooses which light nodes the page lists, and which ones it asks for their figures.
// Knows no elements. Invariant: one refresh asks a bounded number of nodes, and every node gets its turn.
// Joins, crashes, stalls, problems and moved rooms do not wait for a turn, because light nodes report them to their gateways.
// Slowness and the counters of lost messages do, for about 75 s among 1,000 healthy processes.

/** The most light nodes that one refresh asks. The serving node has the same limit. */
const ASKED_MAX = 100;
/** How many of those may be chosen because they are in trouble. */
const TROUBLED_MAX = 30;
export const PAGE_ROWS = 32;

/** @typedef {import("./names.js").Process} Process */

const inOrder = new Intl.Collator("en", { numeric: true }).compare;

/** A member without `copy` counts as a replica. @param {{ copy?: boolean }} member */
export const isLight = ({ copy }) => copy === false;

/**
 * Returns the processes that match `find`: those in trouble first, then by host and name.
 *
 * @param {Process[]} processes
 * @param {string} find
 * @param {(process: Process) => boolean} isTroubled
 */
export function search(processes, find, isTroubled) {
  const text = find.toLowerCase();
  const matching = processes.filter(({ id, name, host, zone, address }) =>
    [id, name, host, zone, address].some((field) => field?.toLowerCase().includes(text)),
  );
  return matching.sort(
    (a, b) => Number(isTroubled(b)) - Number(isTroubled(a)) || inOrder(a.host, b.host) || inOrder(a.name, b.name),
  );
}

/** Spreads the queries for figures over the refreshes. */
export class Rotation {
  /** All ids, the one that has waited longest first. @type {Set<string>} */
  #queue = new Set();

  /**
   * Returns the ids to ask next: the visible ones, some in trouble, and those that have waited longest.
   *
   * @param {string[]} all
   * @param {Set<string>} visible
   * @param {Set<string>} troubled
   */
  next(all, visible, troubled) {
    const current = new Set(all);
    const queue = [...new Set([...this.#queue, ...all])].filter((id) => current.has(id));
    const urgent = queue.filter((id) => troubled.has(id) && !visible.has(id)).slice(0, TROUBLED_MAX);
    const asked = [...new Set([...queue.filter((id) => visible.has(id)), ...urgent, ...queue])].slice(0, ASKED_MAX);
    this.#queue = new Set(queue);
    for (const id of asked) {
      this.#queue.delete(id);
      this.#queue.add(id);
    }
    return asked;
  }
}
