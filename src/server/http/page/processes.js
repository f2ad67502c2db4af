// Decides which processes the page shows, what they are called, and in which state each one is.
// Owns the step from members, reports and events to that. Knows no elements. Invariant: a process has one state on the whole page.

/** For how long a process that crashed is shown. Gossip remembers it for as long by default. */
export const CRASH_SHOWN_MS = 10 * 60_000;
/** The end of a session without a known cause may still turn out to be a clean leave within this time. */
const UNSURE_MS = 2000;
/** A platform may start the successor of a process this long before it kills that process. */
const OVERLAP_MS = 2 * 60_000;

/**
 * @typedef {"starting" | "running" | "stalled" | "leaving" | "left" | "silent" | "died" | "gone"} State
 * @typedef {{ name: string, host: string, zone?: string, address?: string }} Placement
 * @typedef {Placement & { id: string, alive: boolean, session: string | null, copy?: boolean }} Member
 * @typedef {{ at_ms: number, kind: string, text: string, node?: string, rooms?: number }} Happening
 * @typedef {{ id: string, report: { state: string, stalled_ms?: number | null } | null }} Answer
 * @typedef {{ name: string, pid: number | null, life: State }} Known
 * @typedef {Placement & { pid: number | null, version: string, is_stalled: boolean, is_leaving: boolean }} Profile
 * @typedef {{ status: { members: Member[], voters: string[] }, nodes: Answer[], processes: Record<string, Known> }} View
 * @typedef {Member & { title: string, pid: number | null, state: State, endedAt?: number }} Process
 */

/** @param {{ state: State }} process */
export const isUp = ({ state }) => ["starting", "running", "stalled", "leaving"].includes(state);
/** @param {{ state: State }} process */
export const hasCrashed = ({ state }) => state === "died" || state === "gone";
/** @param {Happening} event @param {number} now */
export const isUnsure = (event, now) => event.kind === "gone" && Math.abs(now - event.at_ms) < UNSURE_MS;

/** @param {View} view @param {string} id */
export const nameOf = ({ processes, status }, id) =>
  processes[id]?.name ?? status.members.find((member) => member.id === id)?.name ?? id;

/** Replaces the ids of nodes in a text by the names of their processes. @param {string} text @param {View} view */
export const named = (text, view) => text.replace(/\b[0-9a-f]{13,}\b/g, (id) => nameOf(view, id));

/**
 * Adds what light nodes have told their gateways to `view`. Those that crashed are known only from the events, as are
 * the processes that crashed before the one that serves the page had started.
 *
 * @param {View} view
 * @param {Record<string, Profile>} profiles
 * @param {Happening[]} events
 */
export function addProfiles({ status, processes }, profiles, events) {
  const members = new Map(status.members.map((member) => [member.id, member]));
  const crashes = events.filter(({ kind }) => kind === "died" || kind === "gone");
  for (const [id, { name, pid, version, is_stalled: isStalled, is_leaving: isLeaving }] of Object.entries(profiles)) {
    const member = members.get(id);
    if (member?.copy && member.session) continue;
    const life = processes[id]?.life ?? "left";
    const reported = isLeaving ? "leaving" : isStalled ? "stalled" : life;
    processes[id] = { name, pid, life: life === "running" ? reported : life };
    if (member) Object.assign(member, { version });
  }
  for (const [id, text] of new Map(crashes.map(({ node, text }) => [node, text]))) {
    if (!id || members.has(id)) continue;
    const { name = text.replace(/ (died|stopped answering .*)$/, ""), host = "", zone, address } = profiles[id] ?? {};
    processes[id] ??= { name, pid: null, life: "left" };
    status.members.push({ id, name, host, zone, address, alive: false, session: null, copy: !profiles[id] });
  }
}

/** The state of a process that has a session, or has not had one yet. @param {Member} member @param {View} view @param {boolean} isSilent */
function stateOf(member, view, isSilent) {
  const report = view.nodes.find(({ id }) => id === member.id)?.report;
  // Gossip learns of a new process after the log does.
  const life = view.processes[member.id]?.life ?? (member.alive ? "starting" : "silent");
  if (report?.stalled_ms != null) return "stalled";
  if (report?.state === "leaving") return "leaving";
  if (report?.state === "ready" && (life === "starting" || life === "stalled")) return "running";
  if (life === "leaving" && !member.session) return "left";
  return life === "running" && member.session && isSilent ? "silent" : life;
}

/**
 * Returns the crashed processes that have no successor. That is a process with the same name on the same host. Where the
 * name or the host is unknown, it can also be any process that has started for it.
 *
 * @param {Process[]} crashed the earliest first
 * @param {Process[]} current
 * @param {Happening[]} events the latest first
 */
function withoutSuccessor(crashed, current, events) {
  const joins = new Map(events.filter(({ kind }) => kind === "joined").map(({ node, at_ms: when }) => [node, when]));
  /** @param {Process} process */
  const joinedAt = ({ id }) => joins.get(id) ?? -Infinity;
  /** A process without a name is called after its host. @param {Process} process */
  const isNamed = ({ title, host }) => title !== host;
  /** @param {Process} old @param {Process} next */
  const isNamesake = (old, next) =>
    isNamed(old) && isNamed(next) && old.title === next.title && [next.host, ""].includes(old.host);
  const newcomers = current.filter((next) => !crashed.some((old) => isNamesake(old, next)));
  newcomers.sort((a, b) => joinedAt(a) - joinedAt(b) || 0);
  return crashed.filter((old, at) => {
    if ([...current, ...crashed.slice(at + 1)].some((next) => isNamesake(old, next))) return false;
    if (old.endedAt === undefined || (isNamed(old) && old.host)) return true;
    // The processes that have started together with it are not its successors. The first process has no event of its join.
    const isOld = joins.has(old.id) ? joinedAt(old) < old.endedAt - 2 * OVERLAP_MS : crashed.length >= current.length;
    const { endedAt } = old;
    /** @param {Process} next */
    const leadMs = (next) => (isOld && next.host !== old.host ? OVERLAP_MS : UNSURE_MS);
    const index = newcomers.findIndex((next) => joinedAt(next) > Math.max(endedAt - leadMs(next), joinedAt(old)));
    if (index >= 0) newcomers.splice(index, 1);
    return index < 0;
  });
}

/**
 * The processes that are in the cluster, still have a vote, or crashed of late and have no successor.
 *
 * @param {View} view
 * @param {Happening[]} events the latest first
 * @param {(id: string) => boolean} isSilent
 * @param {number} now
 * @returns {{ shown: Process[], crashed: Process[] }} `crashed` also has those with a successor
 */
export function processesOf(view, events, isSilent, now) {
  const all = view.status.members.flatMap((member) => {
    const { name = member.name, pid = null } = view.processes[member.id] ?? {};
    const last = member.session ? undefined : events.find(({ node, kind }) => node === member.id && kind !== "moved");
    const end = last?.kind === "joined" ? undefined : last;
    if (end && isUnsure(end, now)) return [];
    const state = /** @type {State} */ (end?.kind ?? stateOf(member, view, isSilent(member.id)));
    return [
      {
        ...member,
        name,
        title: name.replace(pid ? ` (pid ${pid})` : / \(pid \d+\)$/, ""),
        pid,
        state,
        endedAt: end?.at_ms,
      },
    ];
  });
  const crashed = all.filter((process) => hasCrashed(process) && now - (process.endedAt ?? now) < CRASH_SHOWN_MS);
  crashed.sort((a, b) => (a.endedAt ?? now) - (b.endedAt ?? now));
  /** @param {Process} process */
  const isCurrent = (process) =>
    isUp(process) || process.session || (process.state !== "left" && view.status.voters.includes(process.id));
  const current = all.filter(isCurrent);
  return {
    shown: [
      ...current,
      ...withoutSuccessor(
        crashed.filter((process) => !isCurrent(process)),
        current,
        events,
      ),
    ],
    crashed,
  };
}
