// Makes rates and percentiles out of the totals that processes report, and writes figures as text.
// Owns what this page remembers of earlier answers. Knows no elements. Invariant: a process that restarted starts from nothing.

import { isLight } from "./light.js";

/** How far the charts go back, in milliseconds. */
const CHARTED = 5 * 60_000;
/** How many answers the column Ping goes back. */
const ANSWERS = 8;
/** A light node whose answer takes more milliseconds than this is asked again soon. */
const FAST = 50;

// Making a format costs far more than using it.
const NUMBERS = [0, 1].map((digits) => new Intl.NumberFormat("en", { maximumFractionDigits: digits }));
const SIZES = [["GiB", 2 ** 30], ["MiB", 2 ** 20], ["KiB", 2 ** 10], ["B", 1]];
const SPANS = [["d", 86_400_000], ["h", 3_600_000], ["min", 60_000], ["s", 1000]];

export const number = (value, digits = 0) => (value == null ? "–" : NUMBERS[digits].format(value));
/** A number with a decimal place while it is small. */
export const rough = (value) => number(value, value < 10 ? 1 : 0);
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;
export const time = (ms) => (ms == null ? "–" : ms >= 120_000 ? span(ms) : ms >= 1000 ? `${number(ms / 1000, 1)} s` : `${rough(ms)} ms`);
export const clock = new Intl.DateTimeFormat([], { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" }).format;

const inUnits = (units, format) => (value) => {
  const [name, unit] = units.find(([, least]) => value >= least) ?? units.at(-1);
  return value == null ? "–" : `${format(value / unit)} ${name}`;
};
export const size = inUnits(SIZES, rough);
export const span = inUnits(SPANS, (value) => number(Math.max(0, Math.floor(value))));

/** The time below which so many of the requests stayed, in microseconds; none without requests. */
export function quantile(classes, counts, share) {
  const all = counts.reduce((sum, count) => sum + count, 0);
  if (all <= 0) return null;
  let rest = all * share;
  for (const [place, count] of counts.entries()) {
    const from = place === 0 ? 0 : classes[place - 1];
    const to = classes[place] ?? from * 2;
    if (count > 0 && rest <= count) return from + ((to - from) * rest) / count;
    rest -= count;
  }
  return classes.at(-1) * 2;
}

export class Figures {
  /** What is known of each process, by its id. */
  processes = new Map();
  /** One entry for each answer: time, requests, messages, delivered, median and p99. */
  series = [];
  /** The rooms and players of each process, by its id; those that it had last if it is not running. */
  loads = new Map();

  /** Takes an answer of `/page/cluster` in; `now` is in milliseconds. */
  take(view, now) {
    const sum = { at: now, requests: 0, messages: 0, delivered: 0, classes: view.classes.map(() => 0).concat(0) };
    for (const { id, micros, report, error } of view.nodes) {
      const known = this.processes.get(id) ?? { answers: [] };
      known.answers = error ? [] : [...known.answers, micros / 1000].slice(-ANSWERS);
      known.error = error;
      if (error) known.rates = undefined;
      if (report) this.#compare(known, report);
      this.processes.set(id, known);
    }
    const asked = new Set(view.nodes.map(({ id }) => id));
    const members = view.status.members.filter(({ id, session }) => session || asked.has(id));
    const there = new Set([...asked, ...members.map(({ id }) => id)]);
    for (const [id, known] of this.processes) {
      if (!there.has(id)) Object.assign(known, { error: "it has no session", rates: undefined });
    }
    // Light nodes are asked in turns. Each counts with its last rates, or with the mean until it has some.
    const rated = members.filter(({ id }) => this.processes.get(id)?.rates);
    const answering = members.filter(({ id }) => !this.processes.get(id)?.error);
    const scale = asked.size < there.size ? answering.filter(isLight).length / rated.filter(isLight).length : 1;
    for (const member of rated) {
      const { rates } = this.processes.get(member.id);
      const weight = isLight(member) ? scale : 1;
      for (const name of ["requests", "messages", "delivered"]) sum[name] += rates[name] * weight;
      rates.classes.forEach((rate, place) => { sum.classes[place] += rate * weight; });
    }
    const { classes, ...point } = sum;
    const time = (share) => quantile(view.classes, classes, share);
    if (this.began && scale !== Infinity) this.series = [...this.series, { ...point, median: time(0.5), slow: time(0.99) }].filter(({ at }) => at <= now && now - at <= CHARTED);
    this.began ??= now;
  }

  /** Takes in the rooms by process of an answer of `/page/rooms`. */
  takeRooms(groups, processes) {
    for (const { id, state } of processes) if (state === "running") this.loads.delete(id);
    for (const group of groups) if (group.node) this.loads.set(group.node, group);
  }

  #compare(known, report) {
    const before = known.report;
    known.report = report;
    known.rates = undefined;
    if (!before || before.started_ms !== report.started_ms || report.at_ms <= before.at_ms) return;
    const seconds = (report.at_ms - before.at_ms) / 1000;
    const rate = (of) => Math.max(0, of(report) - of(before)) / seconds;
    known.rates = {
      requests: rate((of) => of.requests.count),
      failed: rate((of) => of.requests.failed),
      processor: rate((of) => of.processor_ms ?? 0) / 10,
      // Not `lost_uncounted`: that grows on all survivors at each death, and need not mean a loss.
      lost: rate((of) => of.subscribers.lost_slow + of.subscribers.lost_link),
      messages: rate((of) => of.messages.published + of.messages.unreliable),
      delivered: rate((of) => of.messages.delivered),
      classes: report.requests.classes.map((_, place) => rate((of) => of.requests.classes[place] ?? 0)),
    };
  }

  /** The slowest of the last answers of a process in milliseconds; none if it gives none now. */
  answersIn(id) {
    const answers = this.processes.get(id)?.answers ?? [];
    return answers.length === 0 ? null : Math.max(...answers);
  }

  /** Returns whether the last answer of a process was late, missing or bad news, so that it should be asked again soon. */
  isSuspect(id) {
    const { answers = [], error, report, rates } = this.processes.get(id) ?? {};
    return Boolean(error) || answers.at(-1) > FAST || report?.problems?.length > 0 || rates?.lost > 0;
  }
}
