// Compares what the players of one game saw on the two sides.

/** A longer wait within this margin is noise from a busy machine, or from the steps in which clients retry. */
export const WAIT_TOLERANCE_MS = 1500;

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const longestWait = (things) => Math.max(0, ...things.map((thing) => thing.waitMs));
const seconds = (ms) => (ms / 1000).toFixed(1);

/** Counts one side. Some counts depend on the other side, so that both cover the same matches and calls. */
function count(own, other) {
  const succeeded = new Set(other.calls.filter((call) => !call.failure).map((call) => call.name));
  // A match that has ended has lost all of its play, and its players wait for nothing.
  const commonMatches = own.matches.filter((match, role) => !match.endedBy && !other.matches[role].endedBy);
  const commonCalls = own.calls.filter((call) => !call.failure && succeeded.has(call.name));
  return {
    ended: own.matches.filter((match) => match.endedBy).length,
    undone: sum(commonMatches.map((match) => match.undone)),
    lostInputs: sum(commonMatches.map((match) => match.lostInputs)),
    lostMessages: own.lostMessages,
    // Wrong answers are among the failures, so that an error in place of a wrong answer is not worse.
    failed: own.calls.filter((call) => call.failure).length,
    wrong: own.calls.filter((call) => call.isWrong).length,
    failedStarts: own.failedStarts,
    playWaitMs: longestWait(commonMatches),
    callWaitMs: longestWait(commonCalls),
  };
}

const MEASURES = [
  { key: "ended", name: "matches ended" },
  { key: "undone", name: "play undone" },
  { key: "lostInputs", name: "lost inputs" },
  { key: "lostMessages", name: "lost messages" },
  { key: "failed", name: "failed joins or calls" },
  { key: "wrong", name: "wrong answers" },
  { key: "failedStarts", name: "failed starts" },
  { key: "playWaitMs", name: "wait in play", isWait: true },
  { key: "callWaitMs", name: "wait for a join or call", isWait: true },
];

/** The measures in which a row may be worse, by the kind of its entry. */
const ALLOWS = {
  open: () => true,
  "lost inputs": ({ key }) => key === "lostInputs",
  "longer wait": ({ isWait }) => isWait,
};

export const COLUMNS = MEASURES.map(({ name, isWait }) => (isWait ? `${name}, s` : name));

/**
 * Returns the `cells` of a row, its `verdict`, and its `outcome`: "passed", "failed" or "open".
 * `known` has the row's entries among those that may be worse.
 */
export function compare(redis, quorate, known) {
  const onRedis = count(redis, quorate);
  const onQuorate = count(quorate, redis);
  const exceeding = (one, other) =>
    MEASURES.filter(({ key, isWait }) => one[key] > other[key] + (isWait ? WAIT_TOLERANCE_MS : 0));
  const cells = MEASURES.map(({ key, isWait }) =>
    [onRedis[key], onQuorate[key]].map(isWait ? seconds : String).join(" / "),
  );
  const worse = exceeding(onQuorate, onRedis);
  if (worse.length === 0) {
    const verdict = exceeding(onRedis, onQuorate).length > 0 ? "better" : "same";
    const listed = known.length > 0 ? `, though listed as ${known.map(({ kind }) => kind).join(" and ")}` : "";
    return { cells, outcome: "passed", verdict: verdict + listed };
  }
  const names = worse.map(({ name }) => name).join(", ");
  const excuses = worse.map((measure) => known.find(({ kind }) => ALLOWS[kind](measure)));
  if (excuses.includes(undefined)) return { cells, outcome: "failed", verdict: `**WORSE**: ${names}` };
  const reasons = [...new Set(excuses)].map(({ reason }) => reason).join("; ");
  if (excuses.every(({ kind }) => kind === "longer wait")) {
    return { cells, outcome: "passed", verdict: `longer wait: ${reasons}` };
  }
  return { cells, outcome: "open", verdict: `open (${names}): ${reasons}` };
}
