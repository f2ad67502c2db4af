// The ESM entry point of `quorate/testing`. `Fleet` runs a cluster of a game's server processes for its tests.
import testing from "./testing.cjs";

export const { Fleet } = testing;
