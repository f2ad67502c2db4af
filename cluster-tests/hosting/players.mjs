// What every player of this folder does in a room `counter`, which answers each `add` with `added`.
import { fail } from "./platform/processes.mjs";

// The SDK tells the console of each reconnection, and of each connection that a killed process took along.
console.info = console.warn = () => {};

/** Sends a message, and resolves to its answer. It rejects if the player is lost first. */
export function ask(room, type = "add", answerType = "added", message = undefined) {
  room.send(type, message);
  return new Promise((resolve, reject) => {
    room.onMessage(answerType, resolve);
    room.onLeave((code) => reject(new Error(`lost in ${room.roomId} with the code ${code}`)));
  });
}

/** Makes it a fault if this player is lost, and passes each answer on. */
export function stay(room, onAnswer = () => {}) {
  const player = { room, isLost: false };
  room.onError(() => {});
  room.onMessage("added", onAnswer);
  room.onLeave((code) => {
    player.isLost = true;
    fail(`a player of ${room.roomId} is lost with the code ${code}`);
  });
  return player;
}
