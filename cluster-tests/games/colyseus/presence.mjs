// Plays `plays.mjs` on two and on four processes: `node presence.mjs embedded|redis`.
import { finish } from "../../rig/steps.mjs";
import { playAll } from "./plays.mjs";
import { embedded, redisServer } from "./processes.mjs";

for (const count of [2, 4]) await playAll(count, process.argv[2] === "redis" ? await redisServer() : embedded());
finish();
