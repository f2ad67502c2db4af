// The client of Rust rooms, against a room that goes back to earlier saves.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

const source = readFileSync(new URL("../../../src/api/room/client.js", import.meta.url), "base64");
const { connect } = await import(`data:text/javascript;base64,${source}`);

/** Connects a client to a room that only lists its inputs, which are the numbers from 0 on. */
function start(t, { isTimed = false, onLeave = assert.fail } = {}) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const inputs = [];
  const errors = [];
  let socket;
  let sent = 0;
  const times = [];
  const receive = (message) => {
    if ("input" in message) inputs.push(message.input);
    if (!message.resent) return;
    times.push(message.resent[0]);
    inputs.push(message.resent[1]);
  };
  globalThis.WebSocket = function WebSocket() {
    return (socket = { send: (text) => receive(JSON.parse(text)), close() {} });
  };
  const tell = (message) => socket.onmessage({ data: JSON.stringify(message) });
  const welcome = () =>
    tell({ joined: { roomId: "7", saved: inputs.length, known: isTimed }, at: isTimed ? 1 : undefined });
  const onError = (error) => errors.push(error.code);
  const client = connect("http://game/play", { onOutput() {}, onError, onLeave });
  welcome();
  return {
    inputs,
    errors,
    times,
    tell,
    welcome,
    play: (count) => Array.from({ length: count }, () => client.send(sent++)),
    save: () => tell({ saved: inputs.length }),
    crashTo(count) {
      inputs.length = count;
      socket.onclose();
      t.mock.timers.tick(1000);
      welcome();
    },
  };
}

test("each input takes effect once, whichever save the room goes back to", (t) => {
  const { inputs, errors, play, save, crashTo } = start(t);
  for (const unsaved of [0, 1, 3])
    for (let undone = 0; undone < 12; undone++) {
      play(4);
      save();
      play(unsaved);
      const expected = [...inputs];
      crashTo(inputs.length - undone);
      assert.deepEqual(inputs, expected);
    }
  assert.deepEqual(errors, []);
});

for (const [name, played, kept] of [
  ["are too old", 3000, 1],
  ["the room may only have forgotten", 5, 0],
])
  test(`inputs that ${name} are reported, and the player plays on`, (t) => {
    const { inputs, errors, play, save, crashTo } = start(t);
    play(played - 1);
    save();
    play(1);
    crashTo(kept);
    play(2);
    crashTo(kept + 1);
    assert.deepEqual(inputs.slice(kept), [played, played + 1]);
    assert.deepEqual(errors, ["UNDONE"]);
  });

test("inputs are sent again with their times, even if all of them were undone", (t) => {
  const { inputs, errors, times, tell, play, crashTo } = start(t, { isTimed: true });
  play(2);
  tell({ saved: 2, at: 900, arrivals: [300, 700] });
  play(1);
  crashTo(0);
  assert.deepEqual([inputs, times.slice(0, 2), errors], [[0, 1, 2], [300, 700], []]);
  assert.ok(times[2] >= 900);
});

test("a player whose room fails late in a match waits for another release, without its last inputs", (t) => {
  const { inputs, errors, tell, play, welcome } = start(t);
  play(1);
  t.mock.method(Date, "now", () => Number.MAX_SAFE_INTEGER);
  tell({ end: { code: "FAILED", error: "a bug", retry: false, later: true } });
  inputs.length = 0;
  play(1);
  t.mock.timers.tick(6000);
  welcome();
  assert.deepEqual([inputs, errors], [[1], ["FAILED"]]);
});

test("a player gives up a room that fails after each return", (t) => {
  let failures = 0;
  const ends = [];
  const { tell, welcome } = start(t, { onLeave: ({ code }) => ends.push([code, failures]) });
  while (++failures <= 5) {
    if (failures > 1) welcome();
    tell({ end: { code: "FAILED", error: "a bug", retry: false, later: true } });
    t.mock.timers.tick(6000);
  }
  assert.deepEqual(ends, [["FAILED", 5]]);
});
