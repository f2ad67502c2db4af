// The ESM entry point of the Socket.IO adapter. It re-exports the CommonJS module, so that both share one node.
import adapter from "./socket.io.cjs";

export const { allRooms, attach, createAdapter, roomMembers, roomSize } = adapter;
