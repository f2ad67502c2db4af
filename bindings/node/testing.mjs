// A fleet for a game's own tests, for ESM.
import testing from "./testing.cjs";

export const { Fleet } = testing;
