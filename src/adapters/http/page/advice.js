// Says what is wrong with the cluster, why, and what to do.
// Owns the words. Pure: it looks at data alone. Invariant: each piece of advice names the processes that it is about.

const count = (number, one, many = `${one}s`) => `${number.toLocaleString("en")} ${number === 1 ? one : many}`;
const time = (ms) => (ms >= 1000 ? `${(ms / 1000).toFixed(1)} s` : `${Math.max(1, Math.round(ms))} ms`);

/** Orders texts so that game-2 comes before game-10. */
export const inOrder = new Intl.Collator("en", { numeric: true }).compare;
export const byName = (a, b) => inOrder(a.name, b.name);

/** Names in a sentence. Of many, only the first are named. */
function list(all) {
  const names = all.length > 6 ? [...all.slice(0, 5), `${all.length - 5} others`] : all;
  return names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`;
}

/** Puts the names of processes in place of their ids. */
export const named = (text, members) => text.replace(/\b[0-9a-f]{13,}\b/g, (id) => members.find((member) => member.id === id)?.name ?? id);

/** How a process is called where it stands beside others. */
const called = (member) => (member.zone ? `${member.name} (${member.zone})` : member.name);

/** Tells whether a voter can take part: it lives as far as gossip knows, and answers. */
function takesPart(member, figures) {
  const error = figures.processes.get(member.id)?.error;
  return member.alive && !error;
}

function aboutWrites({ status }, figures) {
  const voters = status.voters.map((id) => status.members.find((member) => member.id === id) ?? { id, name: id, alive: false });
  const gone = voters.filter((voter) => !takesPart(voter, figures)).toSorted(byName);
  const needed = Math.floor(voters.length / 2) + 1;
  const there = voters.length - gone.length;
  if (voters.length > 0 && there < needed) {
    const reports = [...figures.processes].filter(([, known]) => known.report && !known.error);
    const [best] = reports.toSorted(([, a], [, b]) => b.report.raft.applied - a.report.raft.applied);
    const heir = best ? ` on ${best[1].report.name}, which has most of the log (entry ${best[1].report.raft.applied.toLocaleString("en")})` : "";
    return {
      level: "bad",
      title: `Writes are refused: ${there} of ${count(voters.length, "voter")} ${there === 1 ? "answers" : "answer"}, ${needed} are needed`,
      cause: `Missing: ${list(gone.map(called))}. Messages and local reads go on.`,
      remedy: `Start the missing processes again on their machines. If they are gone for good, run “quorate recover”${heir}. With lost_majority=continue, survivors go on by themselves.`,
    };
  }
  if (!status.raft.leader) {
    return {
      level: "bad",
      title: "Writes wait: there is no leader",
      cause: "The voters elect one, which takes less than a second. If this stays, they do not reach each other.",
      remedy: "Look for firewalls between the processes, and for voters that are very slow.",
    };
  }
  if (status.node.state !== "ready" && status.node.state !== "leaving") {
    return { level: "warn", title: `${status.node.name} cannot serve yet`, cause: `Reason: ${status.node.reason ?? status.node.state}.`, remedy: "The others are not affected." };
  }
  return null;
}

function aboutDeaths({ status }, figures, isRefusing) {
  // Missing voters are named with the writes that they stop.
  const isNews = ({ id, session }) => (status.voters.includes(id) ? !isRefusing : session);
  const gone = status.members.filter((member) => (!member.alive || figures.isSilent(member.id)) && isNews(member)).toSorted(byName);
  const zones = [...new Set(status.members.map((member) => member.zone).filter(Boolean))];
  const inZone = (zone) => status.members.filter((member) => member.zone === zone);
  // One death says nothing about a zone.
  const lost = zones.filter((zone) => inZone(zone).length > 1 && inZone(zone).every((member) => !member.alive));
  const advice = lost.map((zone) => ({
    level: "warn",
    title: `Zone ${zone} is gone`,
    cause: `None of its processes answers: ${list(inZone(zone).map((member) => member.name).toSorted(inOrder))}.`,
    remedy: `Check its network and its machines.${isRefusing ? "" : " Its votes move to the other zones by themselves."}`,
  }));
  const others = gone.filter((member) => !lost.includes(member.zone));
  if (others.length > 0) {
    advice.push({
      level: "warn",
      title: `${list(others.map(called))} ${others.length === 1 ? "does" : "do"} not answer`,
      cause: "The process has died or hangs, or the network to it is cut.",
      remedy: "What was bound to it goes when its session ends. Its vote moves to another process if there is one.",
    });
  }
  return advice;
}

function aboutSpeed({ status }, figures) {
  return figures.slow().map(({ id, usual, takes }) => {
    const name = status.members.find((member) => member.id === id)?.name ?? id;
    const processor = figures.processes.get(id)?.rates?.processor;
    const isBusy = processor > 80;
    const answers = takes >= 1000 ? "does not answer within a second" : `takes up to ${time(takes)} to answer`;
    return {
      level: "warn",
      title: `${name} is slow`,
      cause: `It ${answers}; the others take ${time(usual)}. ${isBusy ? `It uses ${Math.round(processor)} % of a core.` : "It uses little processor time, so it is stopped, starved by others on its machine, or far away."}`,
      remedy: isBusy ? "Profile the program, or move work to other processes." : "Look at the load, the swapping and the network of its machine.",
    };
  });
}

function aboutNewLosses({ status }, figures) {
  const losing = [...figures.processes].filter(([, known]) => known.rates?.lost > 0).map(([id]) => status.members.find((member) => member.id === id)?.name ?? id);
  if (losing.length === 0) return [];
  return [{ level: "warn", title: `Subscribers on ${list(losing.toSorted(inOrder))} lose messages`, cause: "See “Messages that did not arrive” below.", remedy: "" }];
}

/** Silent seeds, blocked links and splits, in the words of the processes that see them. */
function aboutNetwork({ status }, figures) {
  const seen = new Map();
  for (const { report, error } of figures.processes.values()) {
    for (const text of (!error && report?.problems) || []) seen.set(text, [...(seen.get(text) ?? []), report.name]);
  }
  return [...seen].slice(0, 5).map(([text, names]) => ({
    level: text.startsWith("the fleet is split") ? "bad" : "warn",
    title: `${list(names.toSorted(inOrder))} ${names.length === 1 ? "reports" : "report"} a problem`,
    cause: `${named(text[0].toUpperCase() + text.slice(1), status.members)}.`,
    remedy: "",
  }));
}

/** Everything that an operator should know now, the worst first; one calm sentence if there is nothing. */
export function advice(view, figures) {
  const writes = aboutWrites(view, figures);
  const all = [writes, ...aboutDeaths(view, figures, writes?.level === "bad"), ...aboutNetwork(view, figures), ...aboutSpeed(view, figures), ...aboutNewLosses(view, figures)].filter(Boolean);
  if (all.length > 0) return all;
  const { status } = view;
  const leader = status.members.find((member) => member.id === status.raft.leader)?.name ?? status.raft.leader;
  const alive = status.members.filter((member) => member.alive).length;
  return [{ level: "good", title: "All is well", cause: `${count(alive, "process serves", "processes serve")}, ${leader} leads, and ${status.voters.length === 1 ? "1 votes" : `${status.voters.length} vote`}.`, remedy: "" }];
}

/** Why processes vote, in one or two sentences. */
export function aboutVotes({ status, voters_target: target, nodes }) {
  const decision = nodes.map((node) => node.report?.manager).filter(Boolean).toSorted((a, b) => b.at_ms - a.at_ms)[0];
  const wanted = `${status.voters.length} of ${target} wanted votes are given. They are spread over zones first, then over hosts.`;
  if (!decision) return wanted;
  const [step, ...reason] = named(decision.decision, status.members).split(": ");
  return `${wanted} ${step === "nothing" ? "No vote moves now" : `The leader's step is “${step}”`}: ${reason.join(": ")}.`;
}

/** What was lost since the processes began, each cause in its own words. */
export function losses({ status }, figures) {
  const name = (id) => status.members.find((member) => member.id === id)?.name ?? id;
  const all = [];
  // What a process has told stays true when it does not answer any more.
  const reports = [...figures.processes.values()].map(({ report }) => report).filter(Boolean).toSorted(byName);
  for (const report of reports) {
    const { subscribers, slow, links } = report;
    if (subscribers.lost_slow > 0 || subscribers.cut > 0) {
      const worst = slow.filter(({ lost, queued }) => lost + queued > 0).map(({ channel, lost, queued }) => `“${channel}” (${lost.toLocaleString("en")} lost, ${queued.toLocaleString("en")} waiting)`);
      all.push({
        title: `${report.name}: ${[
          subscribers.lost_slow > 0 && `slow subscribers lost ${count(subscribers.lost_slow, "message")}`,
          subscribers.cut > 0 && `${count(subscribers.cut, "slow subscriber")} ${subscribers.cut === 1 ? "was" : "were"} cut off`,
        ].filter(Boolean).join(", and ")}`,
        cause: `They read more slowly than messages came, until their queue was full.${worst.length > 0 ? ` Slowest now: ${list(worst)}.` : ""}`,
        remedy: "Do less work for each message, subscribe to fewer channels, or want the latest message only.",
      });
    }
    if (subscribers.lost_link > 0) {
      const from = links.filter(({ missed }) => missed > 0).map(({ peer, missed }) => `${name(peer)} (${missed.toLocaleString("en")})`);
      all.push({
        title: `${report.name}: ${count(subscribers.lost_link, "message was", "messages were")} lost on the way`,
        cause: `A link broke or was too slow${from.length > 0 ? `. Missing from ${list(from)}` : ""}.`,
        remedy: "Look at the network between these processes. Subscribers were told how many they missed.",
      });
    }
  }
  const uncounted = reports.filter(({ subscribers }) => subscribers.lost_uncounted > 0);
  if (uncounted.length > 0) {
    all.push({
      title: `An unknown number of messages was lost on ${list(uncounted.map((report) => report.name))}`,
      cause: "Another process died with messages that it had not sent, or these were out of the cluster for a while.",
      remedy: "Subscribers were told. They should read their state anew, for anything may be missing.",
    });
  }
  return all;
}
