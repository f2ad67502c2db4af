// Tries the game: one player enters through each process, and all must count together in one room.
//   node play.mjs http://127.0.0.1:2567 http://127.0.0.1:2568
import { Client } from "colyseus.js";

setTimeout(() => {
  throw new Error("the players did not hear each other within 30 s");
}, 30_000).unref();

const [first = "http://127.0.0.1:2567", ...others] = process.argv.slice(2);
const players = [await new Client(first).create("counter")];
for (const url of others) players.push(await new Client(url).joinById(players[0].roomId));
await Promise.all(players.map((player) => new Promise((resolve) => {
  player.onMessage("count", (count) => count === players.length && resolve());
  player.send("add");
})));
console.log(`${players.length} players counted together in room ${players[0].roomId}`);
await Promise.all(players.map((player) => player.leave()));
