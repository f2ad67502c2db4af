// The types of the package for ESM: those of CommonJS.
import type { ClusterDriver, ClusterPresence, Node, QuorateError, setLogger } from "./index.js";

export * from "./index.js";
declare const quorate: {
  ClusterDriver: typeof ClusterDriver;
  ClusterPresence: typeof ClusterPresence;
  Node: typeof Node;
  QuorateError: typeof QuorateError;
  setLogger: typeof setLogger;
};
/** All of it as one object. */
export default quorate;
