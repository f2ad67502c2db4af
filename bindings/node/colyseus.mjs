// `quorate/colyseus` for ESM.
import "./lib/process/bundle.cjs";
import { createRequire } from "node:module";
// @ts-ignore: the game installs it
import * as core from "@colyseus/core";
// @ts-ignore: the game installs it
import * as schema from "@colyseus/schema";
import { make } from "./lib/colyseus/index.cjs";
import { versionOf } from "./lib/internals/colyseus/matchmaker.cjs";

// A CommonJS bundle has no `import.meta.url`.
const { resolve } = createRequire(import.meta.url ?? __filename);

export const { attach, defineServer, movable, save, after, every, testMove, wasSetBack } = make(
  core,
  schema,
  versionOf(resolve("@colyseus/core")),
  versionOf(resolve("@colyseus/schema")),
);
