// Redis protocol bytes as frames, for the log of what was asked and replied.
// Owns: where a frame ends, and its text. Does not own: which reply belongs to which request.
// Invariant: an incomplete frame is no frame; its bytes are read again with those that follow.

/** How much of a long text is shown. */
const TEXT_MAX = 120;

const short = (text) => (text.length > TEXT_MAX ? `${text.slice(0, TEXT_MAX)}…` : text);
const quoted = (bytes) => JSON.stringify(short(bytes.toString("latin1")));

/** A frame from `at` on: its type, its items or its text, and where it ends. `undefined` if it is not complete. */
export function frame(bytes, at = 0) {
  const end = bytes.indexOf("\r\n", at, "latin1");
  if (end < 0) return undefined;
  const [type, rest] = [String.fromCharCode(bytes[at]), bytes.toString("latin1", at + 1, end)];
  if ("$=!".includes(type)) {
    const length = Number(rest);
    if (length < 0) return { type: "_", text: "nil", end: end + 2 };
    const stop = end + 2 + length;
    if (bytes.length < stop + 2) return undefined;
    const content = bytes.subarray(end + 2, stop);
    return type === "!" ? { type: "-", text: content.toString(), end: stop + 2 } : { type: "$", content, text: quoted(content), end: stop + 2 };
  }
  if ("*~%>|".includes(type)) {
    const count = Number(rest) * ("%|".includes(type) ? 2 : 1);
    if (count < 0) return { type: "_", text: "nil", end: end + 2 };
    const items = [];
    let next = end + 2;
    for (let n = 0; n < count; n++) {
      const item = frame(bytes, next);
      if (!item) return undefined;
      items.push(item);
      next = item.end;
    }
    return { type, items, text: `[${short(items.map((item) => item.text).join(", "))}]`, end: next };
  }
  if ("+-:,#(_".includes(type)) return { type, text: type === "_" ? "nil" : rest, end: end + 2 };
  // An inline request, which no client of these programs sends.
  return { type: "inline", text: bytes.toString("latin1", at, end), end: end + 2 };
}

/** Gives each complete frame to `take`, and keeps the rest for the next bytes. */
export function frames(take) {
  let rest = Buffer.alloc(0);
  return (bytes) => {
    rest = rest.length ? Buffer.concat([rest, bytes]) : bytes;
    let at = 0;
    for (let next = frame(rest, at); next; next = at < rest.length ? frame(rest, at) : undefined) {
      take(next, rest.subarray(at, next.end));
      at = next.end;
    }
    rest = rest.subarray(at);
  };
}
