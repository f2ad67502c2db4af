export { TableRoom as Game } from "./TableRoom.js";
export { TableState as State } from "./state.js";
