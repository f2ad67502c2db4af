// `quorate/colyseus` for ESM.
import "./lib/process/bundle.cjs";
import { createRequire } from "node:module";
// @ts-ignore: the game installs it
import * as core from "@colyseus/core";
// @ts-ignore: the game installs it
import * as schema from "@colyseus/schema";
import { make } from "./lib/colyseus/index.cjs";
import { versionOf } from "./lib/internals/colyseus/matchmaker.cjs";

export const { attach, defineServer, movable, save, after, every, testMove, wasSetBack } = make(
  core,
  schema,
  versionOf(createRequire(import.meta.url).resolve("@colyseus/core")),
  versionOf(createRequire(import.meta.url).resolve("@colyseus/schema")),
);
