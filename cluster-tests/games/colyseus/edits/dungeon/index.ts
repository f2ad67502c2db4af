// What the test loads of the dungeon.
export { DungeonRoom as Game } from "./DungeonRoom.js";
export { DungeonState as State } from "./state.js";
