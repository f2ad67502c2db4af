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
  { key: "failed", name: "failed joins or calls" },
  { key: "wrong", name: "wrong answers" },
  { key: "failedStarts", name: "failed starts" },
  { key: "playWaitMs", name: "wait in play", isWait: true },
  { key: "callWaitMs", name: "wait for a join or call", isWait: true },
];

export const COLUMNS = MEASURES.map(({ name, isWait }) => (isWait ? `${name}, s` : name));

/**
 * Returns the `cells` of a row, its `verdict`, and its `outcome`: "passed", "failed" or "open".
 * `known` is the row's entry among those that may be worse, if it has one.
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
    return { cells, outcome: "passed", verdict: known ? `${verdict}, though listed as ${known.kind}` : verdict };
  }
  const names = worse.map(({ name }) => name).join(", ");
  if (known?.kind === "open") return { cells, outcome: "open", verdict: `open (${names}): ${known.reason}` };
  if (known?.kind === "longer wait" && worse.every(({ isWait }) => isWait)) {
    return { cells, outcome: "passed", verdict: `longer wait: ${known.reason}` };
  }
  return { cells, outcome: "failed", verdict: `**WORSE**: ${names}` };
}
