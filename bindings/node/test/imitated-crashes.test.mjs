// The setting `crashEveryMs`, in a real server.
import assert from "node:assert/strict";
import { test } from "node:test";
import { reliable } from "../client.mjs";
import { until } from "./cluster.mjs";
import { COLYSEUS, play, startGame } from "./colyseus/games.mjs";

test("an imitated crash breaks the connection, and a reliable client loses nothing", COLYSEUS, async (t) => {
  const game = await startGame(t, { quorate: { alone: true, crashEveryMs: 1_000 } }, { NODE_NO_WARNINGS: "1" });
  const room = reliable(await play(t, game, "unscheduled"));
  const codes = [];
  room.onDrop((code) => codes.push(code));
  for (const count of [1, 2]) {
    assert.equal((await room.add()).count, count);
    codes.length = 0;
    assert.equal(await until("the room crashes", () => codes[0], 60_000), 1006);
  }
});
