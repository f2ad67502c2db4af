// Compares what the players of one game saw on the two sides.

/** A longer wait within this margin is noise from a busy machine, or from the steps in which clients retry. */
export const WAIT_TOLERANCE_MS = 1500;

const sum = (numbers) => numbers.reduce((total, number) => total + number, 0);
const longestWait = (things) => Math.max(0, ...things.map((thing) => thing.waitMs));
const seconds = (ms) => (ms / 1000).toFixed(1);

/** Counts one side. Some counts depend on the other side, so that both cover the same matches and calls. */
function count(own, other, isExact) {
  const succeeded = new Set(other.calls.filter((call) => !call.failure).map((call) => call.name));
  // A match that has ended has lost all of its play, and its players wait for nothing.
  const commonMatches = own.matches.filter((match, role) => !match.endedBy && !other.matches[role].endedBy);
  const countedMatches = isExact ? own.matches.filter((match) => !match.endedBy) : commonMatches;
  const commonCalls = own.calls.filter((call) => !call.failure && succeeded.has(call.name));
  return {
    ended: own.matches.filter((match) => match.endedBy).length,
    undone: sum(countedMatches.map((match) => match.undone)),
    lostInputs: sum(countedMatches.map((match) => match.lostInputs)),
    wrongScores: own.wrongScores,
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
  { key: "wrongScores", name: "wrong final scores" },
  { key: "lostMessages", name: "lost messages" },
  { key: "failed", name: "failed joins or calls" },
  { key: "wrong", name: "wrong answers" },
  { key: "failedStarts", name: "failed starts" },
  { key: "playWaitMs", name: "wait in play", isWait: true },
  { key: "callWaitMs", name: "wait for a join or call", isWait: true },
];

export const COLUMNS = MEASURES.map(({ name, isWait }) => (isWait ? `${name}, s` : name));

/**
 * Returns the `cells` of a row, its `verdict`, and its `outcome`: "passed" or "failed".
 * `limits` has the `bounds` and the `reason` of each stated limit that applies to the row.
 * With `isExact`, quorate must lose nothing, even where Redis does.
 */
export function compare(redis, quorate, limits, isExact) {
  const onRedis = count(redis, quorate, isExact);
  const onQuorate = count(quorate, redis, isExact);
  const exceeding = (one, other) =>
    MEASURES.filter(({ key, isWait }) => one[key] > other[key] + (isWait ? WAIT_TOLERANCE_MS : 0));
  const cells = MEASURES.map(({ key, isWait }) =>
    [onRedis[key], onQuorate[key]].map(isWait ? seconds : String).join(" / "),
  );
  const goal = { ...onRedis, ...(isExact && { ended: 0, undone: 0, lostInputs: 0, wrongScores: 0 }) };
  const worse = exceeding(onQuorate, goal);
  if (worse.length === 0) {
    const verdict = exceeding(onRedis, onQuorate).length > 0 ? "better" : "same";
    return { cells, outcome: "passed", verdict };
  }
  const limitOf = ({ key }) => limits.find(({ bounds }) => onQuorate[key] - goal[key] <= bounds[key]);
  const namesOf = (measures) => measures.map(({ name }) => name).join(", ");
  const beyond = worse.filter((measure) => !limitOf(measure));
  if (beyond.length > 0) return { cells, outcome: "failed", verdict: `**WORSE**: ${namesOf(beyond)}` };
  const reasons = [...new Set(worse.map(limitOf))].map(({ reason }) => reason).join("; ");
  return { cells, outcome: "passed", verdict: `within its limit (${namesOf(worse)}): ${reasons}` };
}
