// A release that passes its probes, and throws an uncaught error some seconds after it has taken over a room.
import { setTimeout as sleep } from "node:timers/promises";
import { matchMaker } from "@colyseus/core";
import "../../../deploy/game/game.mjs";

while (matchMaker.stats.local.roomCount === 0) await sleep(100);
setTimeout(() => {
  throw new Error("a bug of this release");
}, 5000);
