// The client of Rust rooms, against a room that goes back to earlier saves.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

const source = readFileSync(new URL("../../../src/api/room/client.js", import.meta.url), "base64");
const { connect } = await import(`data:text/javascript;base64,${source}`);

/** Connects a client to a room that only lists its inputs, which are the numbers from 0 on. */
function start(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const inputs = [];
  const errors = [];
  let socket;
  let sent = 0;
  globalThis.WebSocket = function WebSocket() {
    return (socket = { send: (text) => inputs.push(JSON.parse(text).input), close() {} });
  };
  const tell = (message) => socket.onmessage({ data: JSON.stringify(message) });
  const welcome = () => tell({ joined: { roomId: "7", saved: inputs.length } });
  const onError = (error) => errors.push(error.code);
  const client = connect("http://game/play", { onOutput() {}, onError, onLeave: assert.fail });
  welcome();
  return {
    inputs,
    errors,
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
