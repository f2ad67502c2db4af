// Starts the game. `app.config.ts` comes from the README of the npm package.
import { listen } from "@colyseus/tools";
import game from "./app.config.js";

await listen(game);
