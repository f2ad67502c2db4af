// The tests of a game. Each suite boots the server, and `cleanup` clears the listing of rooms.
import assert from "node:assert/strict";
import { boot, type ColyseusTestServer } from "@colyseus/testing";
import { matchMaker } from "colyseus";
import game from "../src/app.config.js";

for (const isFirst of [true, false]) {
  describe(isFirst ? "the first suite" : "a second suite, after a shutdown", () => {
    let server: ColyseusTestServer;
    before(async () => (server = await boot(game)));
    beforeEach(() => server.cleanup());
    after(() => server.shutdown());

    it("has only its own room", async () => {
      const room = await server.createRoom("my_room", {});
      // Colyseus 0.17 answers each request twice when a server listens for the second time, with any presence.
      if (isFirst) assert.equal((await server.connectTo(room)).sessionId, room.clients[0].sessionId);
      assert.deepEqual((await matchMaker.query({})).map(({ roomId }) => roomId), [room.roomId]);
    });
  });
}
