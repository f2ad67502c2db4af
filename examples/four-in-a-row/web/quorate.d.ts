// The server sends quorate's client under this name.
export * from "../../../src/api/room/client.js";
