// Gives the Colyseus matches of this process data that is hard to save.
import { matchMaker } from "@colyseus/core";

const LEVELS = 2500;
const SCRATCH_BYTES = 100 * 2 ** 20;

const CHANGES = {
  /** The game keeps scores by name. The player also reserves a seat, which quorate may refuse. */
  async player(room) {
    room.scores = {};
    room.scores["__proto__"] = { points: 0 };
    const options = JSON.parse(`${'{"a":'.repeat(LEVELS)}0${"}".repeat(LEVELS)}`);
    await matchMaker.controller.invokeMethod("joinById", room.roomId, options, {}).catch((error) => {
      if (error.code !== 413) throw error;
    });
  },

  buffer(room) {
    room.scratch = new Uint8Array(SCRATCH_BYTES);
  },
};

export async function addOddData(kind) {
  for (const { roomId } of await matchMaker.query({
    processId: matchMaker.processId,
  })) {
    await CHANGES[kind](matchMaker.getLocalRoomById(roomId));
  }
}
