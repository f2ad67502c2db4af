// Says what is wrong with the cluster, why, and what to do.
// Owns the words. Pure: it looks at data alone. Invariant: each piece of advice names the processes that it is about.

import { clock, count, number, size, time } from "./figures.js";
import { isLight } from "./light.js";
import { CRASH_SHOWN_MS, hasCrashed, isUp, named, nameOf } from "./processes.js";

/** For how long a clean leave is news, and a crash of a process that has a successor. */
const NEWS_MS = 60_000;
/** From this share of its limit on, the state is nearly full. The log warns at the same share. */
export const NEARLY_FULL = 0.8;
const FULL = 0.99;
/** The most slow processes, and the most causes of lost messages, that get a notice of their own. */
const SLOW_MAX = 3;
const LOSSES_MAX = 10;

/** Orders texts so that game-2 comes before game-10. */
export const inOrder = new Intl.Collator("en", { numeric: true }).compare;
export const byName = (a, b) => inOrder(a.name, b.name);

/** Names in a sentence. Of many, only the first are named. */
function list(all) {
  const names = all.length > 6 ? [...all.slice(0, 5), `${all.length - 5} others`] : all;
  return names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`;
}

/** How a process is called where it stands beside others. */
const called = (process) => (process.zone ? `${process.name} in zone ${process.zone}` : process.name);
const sentences = (...all) => all.filter(Boolean).join(" ");
const sum = (numbers) => numbers.reduce((all, one) => all + one, 0);

function aboutWrites(view, figures) {
  const { status } = view;
  const isMissing = (id) => !view.shown.some((process) => process.id === id && isUp(process));
  const missing = status.voters.filter(isMissing).map((id) => nameOf(view, id)).toSorted(inOrder);
  const needed = Math.floor(status.voters.length / 2) + 1;
  const there = status.voters.length - missing.length;
  // All queries of a light node pass its gateway, so missing answers prove nothing while it has a leader.
  const isServed = isLight(status.node) && status.node.state === "ready";
  if (status.voters.length > 0 && there < needed && !isServed) {
    const reports = [...figures.processes].filter(([, known]) => known.report && !known.error && !isLight(known.report));
    // A node may hold acknowledged entries that it has yet to apply, so compare the logs.
    const [best] = reports.toSorted(([, { report: { raft: a } }], [, { report: { raft: b } }]) =>
      b.last_log_term - a.last_log_term || b.last_log - a.last_log);
    const heir = best ? ` on ${nameOf(view, best[0])}, which has the most recent state` : "";
    return {
      level: "bad",
      title: `Writes are refused: ${there} of ${count(status.voters.length, "voter")} ${there === 1 ? "answers" : "answer"}, ${needed} are needed`,
      cause: `Missing: ${list(missing)}. Messages and local reads still work.`,
      remedy: `Restart the missing processes on their machines. If they are gone for good, run “quorate recover”${heir}. With lost_majority=continue, the survivors continue by themselves.`,
    };
  }
  if (!status.raft.leader) {
    return {
      level: "bad",
      title: "Writes are waiting: there is no leader",
      cause: "An election usually takes less than a second. If this notice stays, the voters cannot reach each other.",
      remedy: "Check for firewalls between the processes, and for voters that are very slow.",
    };
  }
  if (status.node.state !== "ready" && status.node.state !== "leaving") {
    return { level: "warn", title: `${nameOf(view, status.node.id)} cannot serve yet`, cause: `Reason: ${status.node.reason ?? status.node.state}.`, remedy: "The others are not affected." };
  }
  return null;
}

/** What became of the rooms of processes that crashed. The page knows what they had only if it was open before. */
function aboutRoomsOf(processes, { events }, figures) {
  const had = processes.map(({ id }) => figures.loads.get(id)).filter(Boolean);
  const [rooms, players] = [sum(had.map((load) => load.rooms)), sum(had.map((load) => load.players))];
  const moved = sum(events.filter(({ node }) => processes.some(({ id }) => id === node)).map((event) => event.rooms ?? 0));
  return sentences(
    rooms > 0 && `${processes.length === 1 ? "It" : "They"} had ${count(players, "player")} in ${count(rooms, "room")}.`,
    moved > 0 && `${count(moved, "room has", "rooms have")} moved to other processes.`,
    rooms > moved && `${count(rooms - moved, "room is", "rooms are")} no longer listed.`,
  );
}

/** The words for each way in which a process fails: for one process, and for several. */
const FAILURES = {
  died: { verbs: ["died", "died"], cause: "crashed or was killed", remedy: "Look for an error in the log, and for an out-of-memory kill on the host." },
  gone: { verbs: ["is gone", "are gone"], cause: "stopped answering and was removed from the cluster", remedy: "Check whether it crashed, is frozen, or lost its network." },
  silent: { verbs: ["does not answer", "do not answer"], cause: "has crashed, is frozen, or has lost its network", remedy: "If it stays silent, the cluster removes it with its rooms and bound keys." },
};

function aboutDeaths(view, figures, isRefusing) {
  const { status, shown, crashed, events, now } = view;
  const hasVote = ({ id }) => status.voters.includes(id);
  const isReplaced = (process) => !shown.includes(process) || events.some(({ kind, at_ms: when }) => kind === "joined" && when > process.endedAt);
  const isNews = (process) => hasVote(process) || !isReplaced(process) || now - process.endedAt < NEWS_MS;
  // Silent voters are named with the writes that they stop.
  const silent = shown.filter((process) => process.state === "silent" && !(isRefusing && hasVote(process)));
  const failed = [...new Set([...crashed, ...shown.filter(hasCrashed), ...silent])].filter(isNews).toSorted(byName);
  // One death says nothing about a zone.
  const zones = [...Map.groupBy(shown, (process) => process.zone)].filter(([zone, all]) => zone && all.length > 1 && all.every((process) => !isUp(process) && process.state !== "left"));
  const advice = zones.map(([zone, all]) => ({
    level: "warn",
    title: `Zone ${zone} is gone`,
    cause: sentences(`None of its processes answers: ${list(all.map((process) => process.name).toSorted(inOrder))}.`, aboutRoomsOf(all.filter(hasCrashed), view, figures)),
    remedy: sentences("Check its network and its machines.", !isRefusing && "Its votes move to the other zones by themselves."),
  }));
  const others = failed.filter((process) => !zones.some(([zone]) => zone === process.zone));
  for (const [state, all] of Map.groupBy(others, (process) => process.state)) {
    const { verbs, cause, remedy } = FAILURES[state];
    const [{ host, endedAt }] = all;
    const isOne = all.length === 1;
    const where = host && all.every((process) => process.host === host && process.title !== host) ? ` on ${host}` : "";
    const when = isOne && endedAt ? ` at ${clock(endedAt)}` : "";
    advice.push({
      level: "warn",
      title: `${list(all.map(called))} ${verbs[isOne ? 0 : 1]}`,
      cause: sentences(`${isOne ? "The" : "Each"} process${where} ${cause}${when}.`, state !== "silent" && aboutRoomsOf(all, view, figures)),
      remedy: sentences(remedy, !isRefusing && state !== "silent" && all.some(hasVote) && "Until a new process starts, one more failure may stop writes."),
    });
  }
  return advice;
}

function aboutStalls({ shown }, figures) {
  const stalled = shown.filter(({ state }) => state === "stalled").toSorted(byName);
  if (stalled.length === 0) return [];
  const longest = Math.max(...stalled.map(({ id }) => figures.processes.get(id)?.report?.stalled_ms ?? 0));
  const isOne = stalled.length === 1;
  return [{
    level: "warn",
    title: `${list(stalled.map(called))} ${isOne ? "is" : "are"} stalled`,
    cause: `${isOne ? "Its event loop has" : "Their event loops have"} been blocked${longest > 0 ? ` for ${isOne ? "" : "up to "}${time(longest)}` : ""}. Players there get no answers. After hangTimeoutMs, by default 45 s, movable rooms go to other processes, and the rest are hidden until the code runs again.`,
    remedy: "Look for an endless loop, a long synchronous call, or a breakpoint.",
  }];
}

function aboutSize({ status: { state_bytes: used, state_max_bytes: limit, state_is_evictable: isCache } }) {
  if (!limit || isCache || used < limit * NEARLY_FULL) return [];
  const isFull = used >= limit * FULL;
  return [{
    level: isFull ? "bad" : "warn",
    title: `The state is ${isFull ? "full" : "nearly full"}: ${size(used)} of ${size(limit)}`,
    cause: "At the limit, writes that add data fail with OOM. The eviction policy lets no key go.",
    remedy: "Delete keys, or raise cluster.state_max. The log names the largest keys.",
  }];
}

function aboutSpeed(view, figures) {
  const running = new Set(view.shown.filter(({ state }) => state === "running").map(({ id }) => id));
  const slow = figures.slow().filter(({ id }) => running.has(id));
  if (slow.length > SLOW_MAX) {
    return [{
      level: "warn",
      title: `${list(slow.map(({ id }) => nameOf(view, id)).toSorted(inOrder))} are slow`,
      cause: `They take up to ${time(Math.max(...slow.map(({ takes }) => takes)))} to answer; the others take ${time(slow[0].usual)}.`,
      remedy: "Check whether they share a machine, a zone or a gateway.",
    }];
  }
  return slow.map(({ id, usual, takes }) => {
    const processor = figures.processes.get(id)?.rates?.processor;
    const isBusy = processor > 80;
    const answers = takes >= 1000 ? "does not answer within a second" : `takes up to ${time(takes)} to answer`;
    return {
      level: "warn",
      title: `${nameOf(view, id)} is slow`,
      cause: `It ${answers}; the others take ${time(usual)}. ${isBusy ? `It uses ${Math.round(processor)} % of a core.` : "It uses little CPU, so the cause is its machine or the network."}`,
      remedy: isBusy ? "Profile the program, or move work to other processes." : "Check its machine for high load, swapping and network delay.",
    };
  });
}

function aboutNewLosses(view, figures) {
  const losing = [...figures.processes].filter(([, known]) => known.rates?.lost > 0).map(([id]) => nameOf(view, id));
  if (losing.length === 0) return [];
  return [{ level: "warn", title: `Subscribers on ${list(losing.toSorted(inOrder))} are losing messages`, cause: "See “Lost messages” below.", remedy: "" }];
}

/** Silent seeds, blocked links and splits, in the words of the processes that see them. */
function aboutNetwork(view, figures) {
  const seen = new Map();
  for (const [id, { report, error }] of figures.processes) {
    for (const text of (!error && report?.problems) || []) seen.set(text, [...(seen.get(text) ?? []), nameOf(view, id)]);
  }
  return [...seen].slice(0, 5).map(([text, names]) => ({
    level: text.startsWith("the fleet is split") ? "bad" : "warn",
    title: `${list(names.toSorted(inOrder))} ${names.length === 1 ? "reports" : "report"} a problem`,
    cause: `${named(text[0].toUpperCase() + text.slice(1), view)}.`,
    remedy: "",
  }));
}

function calm({ shown, crashed, events, now }) {
  const left = events.filter(({ kind, at_ms: when }) => kind === "left" && now - when < NEWS_MS).length;
  const running = shown.filter(({ state }) => state === "running").length;
  const cause = sentences(
    `${count(running, "process is", "processes are")} running.`,
    left > 0 && `${number(left)} left cleanly in the last minute.`,
    crashed.length > 0 && `${number(crashed.length)} crashed or dropped out in the last ${CRASH_SHOWN_MS / 60_000} minutes.`,
  );
  return { level: "good", title: "All is well", cause, remedy: "" };
}

/** Everything that an operator should know now, the worst first; one calm notice if there is nothing. */
export function advice(view, figures, roomsError) {
  const writes = aboutWrites(view, figures);
  const others = [aboutSize, aboutDeaths, aboutStalls, aboutNetwork, aboutSpeed, aboutNewLosses].flatMap((about) => about(view, figures, writes?.level === "bad"));
  const rooms = roomsError && { level: "warn", title: "The rooms cannot be read", cause: `Reason: ${roomsError}.`, remedy: "The page keeps trying. You can also open the page of a replica." };
  const all = [writes, ...others, rooms].filter(Boolean);
  return all.length > 0 ? all : [calm(view)];
}

/** The state of Raft, and what the leader does about the votes. */
export function aboutRaft(view) {
  const { status, voters_target: target, nodes } = view;
  const decision = nodes.map((node) => node.report?.manager).filter(Boolean).toSorted((a, b) => b.at_ms - a.at_ms)[0];
  const [step, ...reason] = decision ? named(decision.decision, view).split(": ") : [];
  return sentences(
    `Term ${number(status.raft.term)}, epoch ${status.cluster.epoch}, ${count(status.sessions, "session")}.`,
    `The cluster has ${count(status.voters.length, "voter")} and aims for ${target}, spread over zones and then over hosts.`,
    decision && `${step === "nothing" ? "The leader plans no change" : `The leader's next step is “${step}”`}: ${reason.join(": ")}.`,
  );
}

/** The messages that were lost since the processes started, by cause. */
export function losses(view, figures) {
  const all = [];
  // A report stays true when its process no longer answers.
  const reports = [...figures.processes].filter(([, { report }]) => report).map(([id, { report }]) => ({ ...report, name: nameOf(view, id) })).toSorted(byName);
  for (const { name, subscribers, slow, links } of reports) {
    if (subscribers.lost_slow > 0 || subscribers.cut > 0) {
      const worst = slow.filter(({ lost, queued }) => lost + queued > 0).map(({ channel, lost, queued }) => `“${channel}” (${number(lost)} lost, ${number(queued)} waiting)`);
      all.push({
        title: `${name}: ${[
          subscribers.lost_slow > 0 && `slow subscribers lost ${count(subscribers.lost_slow, "message")}`,
          subscribers.cut > 0 && `${count(subscribers.cut, "slow subscriber was", "slow subscribers were")} disconnected`,
        ].filter(Boolean).join(", and ")}`,
        cause: `Messages arrived faster than they were read, and the queue filled up.${worst.length > 0 ? ` Slowest now: ${list(worst)}.` : ""}`,
        remedy: "Do less work for each message, subscribe to fewer channels, or subscribe to the latest message only.",
      });
    }
    if (subscribers.lost_link > 0) {
      const from = links.filter(({ missed }) => missed > 0).map(({ peer, missed }) => `${number(missed)} from ${nameOf(view, peer)}`);
      all.push({
        title: `${name}: ${count(subscribers.lost_link, "message was", "messages were")} lost in transit`,
        cause: `A connection broke or was too slow${from.length > 0 ? `. Missing: ${list(from)}` : ""}.`,
        remedy: "Check the network between these processes. Subscribers were told how many messages they missed.",
      });
    }
  }
  const more = all.splice(LOSSES_MAX).length;
  if (more > 0) all.push({ title: `And ${number(more)} more`, cause: "The metric quorate_subscribers_lost_total has them all.", remedy: "" });
  if (reports.some(({ subscribers }) => subscribers.lost_uncounted > 0)) {
    all.push({
      title: "The last messages of a failed process may be missing",
      cause: "A process died or dropped out of the cluster. Nobody can count what it had not yet sent or received.",
      remedy: "Subscribers were notified. Code that keeps a copy of shared state should read it again.",
    });
  }
  return all;
}
