// Records the demo for the README, without cuts: node record.mjs DEMO FILE.gif
// Use a quiet machine, because the recording shows real pauses. The page looks best with the font Inter installed.
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { setTimeout as pause } from "node:timers/promises";
import { encode, thin } from "./gif.mjs";
import { Visit } from "./visit.mjs";

const VIEWPORT = { width: 880, height: 520 };
/** The README's caption names this factor. */
const SPEED = 2;
const FRAME_MS = 160;
const REST_MS = 2_000;
/** A room does not move in a deploy until its newest player has been there this long. */
const JOINED_MS = 5_000;
const BYTES_MAX = 1_000_000;

const [script, file] = process.argv.slice(2);
const visit = new Visit(script);
let frames = [];
let isOver = false;

async function film() {
  while (!isOver) {
    const begin = performance.now();
    const [png] = await Promise.all([visit.page.screenshot({ optimizeForSpeed: true }), pause(FRAME_MS)]);
    frames.push({ png: Buffer.from(png), ms: (performance.now() - begin) / SPEED });
  }
}

/** @param {() => boolean} isDone */
const playUntil = (isDone) =>
  visit.until("the end of a scene", async () => {
    await visit.chase();
    await pause(500);
    return isDone();
  });

/** @param {number} ms */
function playFor(ms) {
  const end = performance.now() + ms;
  return playUntil(() => performance.now() > end);
}

async function act() {
  await playFor(REST_MS);
  for (const action of ["deploy", "kill", "cut"]) {
    await visit.press(action);
    await playUntil(() => !visit.view.action);
    await playFor(REST_MS);
  }
  isOver = true;
}

try {
  await visit.open(VIEWPORT);
  await visit.page.addStyleTag({ content: "footer { display: none }" });
  await playFor(JOINED_MS);
  await Promise.all([film(), act()]);
  assert.equal(visit.view.lost, 0);
} finally {
  await visit.close();
}
let gif = encode(frames);
// A slower machine makes a longer recording, which then gets fewer frames a second.
while (gif.length >= BYTES_MAX) {
  frames = thin(frames, (0.9 * BYTES_MAX) / gif.length);
  gif = encode(frames);
}
const seconds = Math.round(frames.reduce((sum, { ms }) => sum + ms, 0) / 1000);
console.log(`${frames.length} frames, ${seconds} s, ${gif.length} bytes`);
writeFileSync(file, gif);
