// Turns screenshots into a small animated GIF. All frames share one palette, and each holds only the changed pixels.
import gifenc from "gifenc";
import { PNG } from "pngjs";

const COLORS = 127;
const TRANSPARENT = COLORS;
/** How many frames the palette is chosen from. */
const SAMPLES = 16;
/** The disposal method that leaves a frame in place under the next one. */
const KEEP = 1;

/** @param {{ png: Buffer, ms: number }[]} frames screenshots of one size, each with the time to show it */
export function encode(frames) {
  const samples = frames.filter((_, index) => index % Math.ceil(frames.length / SAMPLES) === 0);
  const palette = gifenc.quantize(
    new Uint8Array(Buffer.concat(samples.map(({ png }) => PNG.sync.read(png).data))),
    COLORS,
  );
  // The library's own mapping can give one color different indexes in different frames, which flickers.
  const indexes = new Int8Array(1 << 24).fill(-1);
  const gif = gifenc.GIFEncoder();
  let shown;
  for (const { png, ms } of frames) {
    const { data, width, height } = PNG.sync.read(png);
    const header = shown ? { transparent: true, transparentIndex: TRANSPARENT } : { palette };
    shown ??= new Uint8Array(width * height).fill(TRANSPARENT);
    const changes = new Uint8Array(shown.length);
    for (let pixel = 0, at = 0; pixel < shown.length; pixel++, at += 4) {
      const color = (data[at] << 16) | (data[at + 1] << 8) | data[at + 2];
      if (indexes[color] < 0) indexes[color] = gifenc.nearestColorIndex(palette, data.subarray(at, at + 3));
      changes[pixel] = indexes[color] === shown[pixel] ? TRANSPARENT : indexes[color];
      shown[pixel] = indexes[color];
    }
    gif.writeFrame(changes, width, height, { ...header, delay: ms, dispose: KEEP, colorDepth: 7 });
  }
  gif.finish();
  return gif.bytes();
}

/**
 * Keeps an evenly spread share of the frames. The total time stays the same.
 *
 * @param {{ png: Buffer, ms: number }[]} frames
 * @param {number} share from 0 to 1
 */
export function thin(frames, share) {
  const kept = [];
  for (const [index, { png, ms }] of frames.entries()) {
    const frame = (kept[Math.floor(index * share)] ??= { png, ms: 0 });
    frame.ms += ms;
  }
  return kept;
}
