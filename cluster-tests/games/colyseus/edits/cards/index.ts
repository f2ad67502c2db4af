// What the test loads of the card game.
export { TableRoom as Game } from "./TableRoom.js";
export { TableState as State } from "./state.js";
