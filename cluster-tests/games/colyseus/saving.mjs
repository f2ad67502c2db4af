// Measures for how long a save holds the game's thread: `node saving.mjs`.
import { loadavg } from "node:os";
import { median } from "../../rig/figures.mjs";
import { finish, step } from "../../rig/steps.mjs";
import { startGame } from "./processes.mjs";

const SAVES = { table: 500, physics: 50 };

async function measure(type) {
  const game = await startGame({ file: "rooms/saving.mjs", cluster: { alone: true } });
  let roomId;
  for (let seat = 0; seat < 4; seat++) ({ roomId } = await game.client.joinOrCreate(type));
  const saves = [];
  while (saves.length < SAVES[type]) saves.push(await game.ask("timeSave", roomId));
  const ms = median(saves.map((save) => save.ms)).toFixed(2);
  console.log(`figure: ${type}: a save ${ms} ms, ${saves.at(-1).bytes} bytes; load ${loadavg()[0].toFixed(1)}`);
}

for (const type of Object.keys(SAVES)) await step(`saves of the room '${type}'`, () => measure(type), 90_000);
finish();
