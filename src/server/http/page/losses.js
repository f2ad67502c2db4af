// Words the counters of the messages that each process has lost since it started. Knows no elements.

import { count, number } from "./figures.js";
import { byName, nameOf } from "./names.js";

/** The most entries that the page shows. */
const LOSSES_MAX = 10;
const list = new Intl.ListFormat("en");

/**
 * @typedef {object} Report
 * @property {{ lost_slow: number, lost_link: number, cut: number }} subscribers
 * @property {{ channel: string, lost: number, queued: number }[]} slow
 * @property {{ peer: string, missed: number }[]} links
 * @typedef {import("./names.js").View} View
 */

/** @param {Report & { name: string }} report */
function ofSlowSubscribers({ name, subscribers: { lost_slow: lost, cut }, slow }) {
  const events = [
    lost > 0 && `slow subscribers lost ${count(lost, "message")}`,
    cut > 0 && `${count(cut, "slow subscriber was", "slow subscribers were")} disconnected`,
  ].filter(Boolean);
  if (events.length === 0) return [];
  const worst = slow
    .filter((one) => one.lost + one.queued > 0)
    .map((one) => `“${one.channel}” (${number(one.lost)} lost, ${number(one.queued)} waiting)`);
  const now = worst.length > 0 ? ` Slowest now: ${list.format(worst)}.` : "";
  return {
    title: `${name}: ${events.join(", and ")}`,
    cause: `Messages arrived faster than they were read, and the queue filled up.${now}`,
    remedy: "Do less work for each message, subscribe to fewer channels, or subscribe to the latest message only.",
  };
}

/** @param {Report & { name: string }} report @param {View} view */
function ofLinks({ name, subscribers: { lost_link: lost }, links }, view) {
  if (!(lost > 0)) return [];
  const from = links
    .filter(({ missed }) => missed > 0)
    .map(({ peer, missed }) => `${number(missed)} from ${nameOf(view, peer)}`);
  return {
    title: `${name}: ${count(lost, "message was", "messages were")} lost in transit`,
    cause: `A connection broke or was too slow${from.length > 0 ? `. Missing: ${list.format(from)}` : ""}.`,
    remedy: "Check the network between these processes. Subscribers were told how many messages they missed.",
  };
}

/**
 * Returns the losses by process and cause. A report stays true when its process no longer answers.
 *
 * @param {View} view
 * @param {{ processes: Map<string, { report?: Report }> }} figures
 */
export function losses(view, figures) {
  const all = [...figures.processes]
    .flatMap(([id, { report }]) => (report ? { ...report, name: nameOf(view, id) } : []))
    .sort(byName)
    .flatMap((report) => [ofSlowSubscribers(report), ofLinks(report, view)].flat());
  const more = all.splice(LOSSES_MAX).length;
  const cause = "The metric quorate_subscribers_lost_total has them all.";
  return more > 0 ? [...all, { title: `And ${number(more)} more`, cause, remedy: "" }] : all;
}
