// What the test loads of the duel.
export { DuelRoom as Game } from "./DuelRoom.js";
