export { DungeonRoom as Game } from "./DungeonRoom.js";
export { DungeonState as State } from "./state.js";
