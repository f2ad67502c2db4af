// The types of `quorate/testing` for ESM: those of CommonJS.
export * from "./testing.js";
