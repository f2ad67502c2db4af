// The types of `quorate/socket.io` for ESM: those of CommonJS.
export * from "./socket.io.js";
