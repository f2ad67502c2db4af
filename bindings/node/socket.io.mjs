// The adapter for Socket.IO, for ESM. It is what CommonJS gets, so that both share one node.
// Owns: the list of names. Does not own: anything behind them.
import adapter from "./socket.io.cjs";

export const { allRooms, attach, createAdapter, roomMembers, roomSize } = adapter;
