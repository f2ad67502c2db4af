// Names the processes that the node lists. Only its gateway knows the name of a light node, so the page adds those from
// the profiles. Knows no elements, and changes no state that the node has given.

/**
 * @typedef {"starting" | "running" | "stalled" | "leaving" | "left" | "silent" | "died" | "gone" | "unknown"} State
 * @typedef {{ name: string, pid: number | null, version: string }} Profile
 * @typedef {Profile & { id: string, host: string, zone: string, address: string, copy: boolean, state: State }} Process
 * @typedef {object} View
 * @property {{ processes: Process[] }} verdict
 * @property {Record<string, Profile>} profiles
 * @property {{ members: { id: string, process: string }[] }} status
 */

/** Orders texts so that game-2 comes before game-10. */
export const inOrder = new Intl.Collator("en", { numeric: true }).compare;
/** @param {{ name: string }} a @param {{ name: string }} b */
export const byName = (a, b) => inOrder(a.name, b.name);

/** @param {{ state: State }} process */
export const isUp = ({ state }) => ["starting", "running", "stalled", "leaving"].includes(state);
/** @param {{ state: State }} process */
export const hasCrashed = ({ state }) => state === "died" || state === "gone";

/** @param {View} view @param {string} id */
export const nameOf = ({ verdict, profiles, status }, id) =>
  verdict.processes.find((process) => process.id === id && process.copy)?.name ??
  profiles[id]?.name ??
  status.members.find((member) => member.id === id)?.process ??
  id;

/** Replaces the ids of nodes in a text by the names of their processes. @param {string} text @param {View} view */
export const named = (text, view) => text.replace(/\b[0-9a-f]{13,}\b/g, (id) => nameOf(view, id));

/** Returns the rows of the tables. The `title` of each is its name without the id of the process. @param {View} view */
export const processesOf = ({ verdict, profiles }) =>
  verdict.processes.map((process) => {
    const { name, pid, version } = (!process.copy && profiles[process.id]) || process;
    return { ...process, name, pid, version, title: name.replace(/ \(pid \d+\)$/, "") };
  });
