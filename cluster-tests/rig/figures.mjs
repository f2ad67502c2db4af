// Counts, summarizes and prints the figures of the suites and benchmarks.

/** Returns `count` whole numbers in order. @param {number} count */
export const range = (count, from = 0) => Array.from({ length: count }, (_, at) => from + at);

/** @param {number[]} values */
export const sum = (values) => values.reduce((total, value) => total + value, 0);

/** Returns the value that this share of all lies below. @param {number[]} values @param {number} share */
export const quantile = (values, share) =>
  [...values].sort((a, b) => a - b)[Math.min(values.length - 1, Math.floor(share * values.length))];

/** @param {number[]} values */
export const median = (values) => quantile(values, 0.5);

/** Prints a Markdown table. @param {string[]} header @param {unknown[][]} rows */
export function printTable(header, rows) {
  for (const cells of [header, header.map(() => "---"), ...rows]) console.log(`| ${cells.join(" | ")} |`);
}
