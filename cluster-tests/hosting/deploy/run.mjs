// Runs the steps of one platform while players play, and checks them after each: `node run.mjs PLATFORM FOLDER PLAYERS PODS MINUTES [STEP]`.
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { finish, step } from "../harness.mjs";
import { Network } from "../machines.mjs";
import { compose, pm2 } from "./hosts.mjs";
import { kubernetes } from "./kubernetes.mjs";
import { Players } from "./players.mjs";
import { ADDRESS, faults } from "./processes.mjs";
import { soak } from "./soak.mjs";

const STEP_TIMEOUT_MS = 400_000;

const [platform, folder, count, pods, minutes, only = ""] = process.argv.slice(2);
const players = new Players(ADDRESS);
let steps = {};

async function start() {
  const options = { players, peak: Number(pods), minutes: Number(minutes) };
  const all = await { kubernetes, compose, pm2, soak }[platform](new Network(folder), options);
  await promisify(execFile)("node", ["play.mjs", ADDRESS]);
  await players.join(Number(count));
  steps = all;
}
await step(`${count} players join at one address`, start, STEP_TIMEOUT_MS);

for (const [name, act] of Object.entries(steps)) {
  if (!name.includes(only)) continue;
  const run = async () => {
    const figures = await players.playDuring(act);
    if (faults.length > 0) throw new Error(`${figures}\n${faults.splice(0).slice(0, 20).join("\n")}`);
    return figures;
  };
  await step(name, run, STEP_TIMEOUT_MS + (platform === "soak" ? 60_000 * minutes : 0));
}
finish();
