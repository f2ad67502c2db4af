export { DuelRoom as Game } from "./DuelRoom.js";
