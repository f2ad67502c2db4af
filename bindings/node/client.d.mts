// The types of `quorate/client` for ESM: those of CommonJS.
export * from "./client.js";
