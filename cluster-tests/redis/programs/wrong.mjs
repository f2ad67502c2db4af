// The first wrong reply of a run that failed, by the notes of the same program's run on redis-server.
// Owns: which difference counts. Invariant: an error that redis-server gives to the same command as well is no wrong reply.

/** Tells the command, the reply, and as a text the whole request with what redis-server replied; nothing if no reply differs in its kind. */
export function wrong(notes, reference = {}) {
  const known = Object.values(reference);
  const differences = Object.entries(notes).flatMap(([key, { name, kinds }]) => {
    const same = reference[key] ? [reference[key]] : known.filter((note) => note.name === name);
    const expected = same.flatMap((note) => Object.entries(note.kinds));
    // What a newer Redis has and the reference lacks is no difference.
    if (expected.some(([kind]) => kind.startsWith("-ERR unknown"))) return [];
    const errors = known.filter((note) => note.name === name).flatMap((note) => Object.keys(note.kinds));
    return Object.entries(kinds)
      .filter(([kind]) => (kind.startsWith("-") ? !errors.includes(kind) : expected.length && !expected.some(([other]) => other === kind)))
      .map(([kind, { at, asked, reply }]) => {
        const other = expected[0]?.[1].reply;
        const text = `${asked} → ${reply}${other === undefined ? "" : `; redis-server: ${other}`}`;
        return { isError: kind.startsWith("-"), at, name, reply: reply.replace(/, with args.*/, "").slice(0, 80), text };
      });
  });
  // What follows from an error is no fault of its own.
  differences.sort((a, b) => b.isError - a.isError || a.at - b.at);
  return differences[0];
}
