// What each host does in a deploy, by its documentation, and what its recipe in docs/fleet sets.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { load } from "js-yaml";

/**
 * `isWarned` says that the settings deserve the warning about the next deploy.
 *
 * @typedef {import("../platform/service.mjs").Platform & { isWarned?: boolean }} Platform
 */

/** An assumption for DNS that spans machines. It outlasts a restart, so a replacement sees the dead address. */
const STALE_SECONDS = 5;

/** Returns the code blocks of a recipe as one text. @param {string} heading @param {string} [page] @param {string} [language] */
function codeOf(heading, page = "hosts", language) {
  const text = readFileSync(new URL(`../../../docs/fleet/${page}.md`, import.meta.url), "utf8");
  const recipe = text.split(/^## /m).find((section) => section.startsWith(`${heading}\n`)) ?? assert.fail(heading);
  return [...recipe.matchAll(/^```(\w+)\n(.*?)^```/gms)]
    .filter(([, own]) => own === (language ?? own))
    .map(([, , code]) => code)
    .join("\n");
}

/** @param {string} code @param {RegExp} pattern */
const find = (code, pattern) => code.match(pattern)?.[1] ?? assert.fail(`the recipe has no ${pattern}`);

/** Leaves the bucket's credentials out, because a folder stands in for it. @param {string} code */
const settingsOf = (code) =>
  Object.fromEntries([...code.matchAll(/\b((?:QUORATE|RAILWAY)_\w+)=([^\s,]+)/g)].map((match) => match.slice(1)));

/** @param {string[]} without the variables to leave out @returns {Platform} */
function railway(without = []) {
  const code = codeOf("Railway");
  const settings = settingsOf(code);
  for (const name of without) delete settings[name];
  const name = "game.railway.internal";
  return {
    settings,
    variables: ({ deploy, number }) => ({
      RAILWAY_ENVIRONMENT_ID: "production",
      RAILWAY_SERVICE_ID: "game",
      RAILWAY_DEPLOYMENT_ID: `deployment-${deploy}`,
      RAILWAY_REPLICA_ID: `replica-${number}`,
      RAILWAY_PRIVATE_DOMAIN: name,
    }),
    command: find(code, /Start Command: +(.+)/),
    port: 8080,
    readiness: { path: find(code, /Healthcheck Path: +(\S+)/) },
    families: [4, 6],
    name,
    staleSeconds: STALE_SECONDS,
    order: "overlap",
    graceSeconds: Number(settings.RAILWAY_DEPLOYMENT_DRAINING_SECONDS ?? 0),
    restarts: "container",
    isWarned: without.length > 0,
  };
}

/** @param {boolean} isFree @returns {Platform} */
function render(isFree) {
  const [service] = load(codeOf("Render")).services;
  const name = "game-discovery";
  return {
    settings: Object.fromEntries(
      service.envVars.filter(({ key }) => key.startsWith("QUORATE_")).map(({ key, value }) => [key, value]),
    ),
    variables: ({ release, number }) => ({
      RENDER: "true",
      RENDER_SERVICE_ID: "srv-game",
      RENDER_INSTANCE_ID: `srv-game-${number}`,
      RENDER_GIT_COMMIT: `commit-${release}`,
      RENDER_CPU_COUNT: isFree ? "0.1" : "0.5",
      RENDER_DISCOVERY_SERVICE: name,
    }),
    command: service.startCommand,
    port: 10000,
    readiness: { path: service.healthCheckPath },
    families: isFree ? [] : [4],
    name,
    staleSeconds: STALE_SECONDS,
    listsOnlyHealthy: true,
    order: "overlap",
    isRolling: true,
    overlapSeconds: 60,
    graceSeconds: service.maxShutdownDelaySeconds ?? 30,
  };
}

/** @param {string} [strategy] in place of the recipe's @returns {Platform} */
function fly(strategy) {
  const code = codeOf("Fly.io");
  const isRolling = (strategy ?? find(code, /strategy = "(bluegreen|rolling)"/)) === "rolling";
  return {
    settings: settingsOf(code),
    variables: ({ release }) => ({
      FLY_APP_NAME: "game",
      FLY_PROCESS_GROUP: "app",
      FLY_IMAGE_REF: `registry.fly.io/game:deployment-${release}`,
    }),
    command: find(code, /\bapp = "(node .+)"/),
    port: Number(find(code, /internal_port = (\d+)/)),
    readiness: { path: find(code, /path = "(.+?)"/), periodSeconds: Number(find(code, /interval = "(\d+)s"/)) },
    families: [6],
    name: "game.internal",
    aliases: ["app.process.game.internal"],
    staleSeconds: STALE_SECONDS,
    order: isRolling ? "stop-first" : "overlap",
    isRolling,
    updatesInPlace: isRolling,
    signal: "SIGINT",
    graceSeconds: Number(code.match(/kill_timeout = (\d+)/)?.[1] ?? 5),
    restarts: "machine",
  };
}

/** @returns {Platform} */
function heroku() {
  const code = codeOf("Heroku");
  return {
    settings: settingsOf(code),
    variables: () => ({ DYNO: "web.1" }),
    command: find(code, /web: ([^'\n]+)/),
    port: 41234,
    families: [],
    order: "together",
    graceSeconds: 30,
  };
}

/** @returns {Platform} */
function cloudRun() {
  const code = codeOf("Cloud Run");
  return {
    settings: settingsOf(code),
    variables: ({ release }) => ({ K_SERVICE: "game", K_CONFIGURATION: "game", K_REVISION: `game-${release}` }),
    command: `${find(code, /--command (\S+)/)} ${find(code, /--args (\S+)/)}`,
    port: 8080,
    readiness: {
      path: find(code, /httpGet\.path=([^\s,]+)/),
      periodSeconds: Number(find(code, /periodSeconds=(\d+)/)),
    },
    families: [],
    order: "overlap",
    // An idle instance may stay for this long.
    overlapSeconds: 900,
    graceSeconds: 10,
  };
}

/** Follows the rollout of `@colyseus/tools`. @returns {Platform} */
function colyseusCloud() {
  const code = codeOf("Colyseus Cloud");
  return {
    settings: settingsOf(code),
    // Colyseus joins the two names to a public address, which is that of the proxy.
    variables: ({ slot }) => ({
      COLYSEUS_CLOUD: "1",
      SUBDOMAIN: "10",
      SERVER_NAME: "77.0.254:8080",
      NODE_APP_INSTANCE: slot,
      PORT: 2567,
    }),
    command: `node ${find(code, /script: "(.+?)"/)}`,
    port: 2567,
    families: [4],
    order: "overlap",
    ignoresFailure: true,
    overlapSeconds: 1.5,
    signal: "SIGINT",
    graceSeconds: 1800,
    restarts: "container",
    isOneMachine: true,
  };
}

/** @returns {Platform} */
function compose() {
  const { game } = load(codeOf("Docker Compose", "self-hosting", "yaml")).services;
  return {
    settings: game.environment,
    command: game.command,
    port: Number(game.ports[0].split(":").at(-1)),
    families: [4],
    name: "game",
    order: "stop-first",
    graceSeconds: parseInt(game.stop_grace_period ?? "10s"),
    restarts: game.restart ? "container" : assert.fail("the recipe must restart a container that crashes"),
    sharesKernel: true,
  };
}

/** @type {Record<string, () => Platform>} */
export const PLATFORMS = {
  railway,
  "railway-bare": () => railway(["RAILWAY_DEPLOYMENT_DRAINING_SECONDS", "QUORATE_STORE"]),
  render: () => render(false),
  "render-free": () => render(true),
  fly,
  "fly-rolling": () => fly("rolling"),
  heroku,
  "cloud-run": cloudRun,
  "colyseus-cloud": colyseusCloud,
  compose,
};
