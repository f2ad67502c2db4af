// A game server with a job queue, a rate limit, sessions and the page behind its login. Its only Redis is its own node.
// `kill.test.mjs` calls its routes.
// Invariant: it ends when its parent does.
import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { Redis } from "ioredis";
import { Node } from "quorate";
import { RateLimiterRedis, RateLimiterRes } from "rate-limiter-flexible";
import { createClient } from "redis";
import { answer, readSettings } from "../../rig/answer.mjs";

const { name } = readSettings();
const node = await Node.start({ cluster: "embedded", name, keepStateMs: 0 });

const connection = node.ports.ioredis();
const queue = new Queue("jobs", { connection });
/** A job that hangs in the process that it names, and is quick in the other one. */
async function work({ data }) {
  if (data.hangsIn === name) {
    await node.set("hanging", name);
    await new Promise(() => {});
  }
  await sleep(20);
  return name;
}
// BullMQ's defaults would take a minute to notice the job of a dead worker.
new Worker("jobs", work, {
  connection,
  concurrency: 2,
  lockDuration: 5000,
  stalledInterval: 1000,
  maxStalledCount: 10,
});

const limiter = new RateLimiterRedis({ storeClient: new Redis(node.ports.ioredis()), points: 5, duration: 600 });
const client = await createClient(node.ports.nodeRedis()).connect();

const app = express().use(express.json());
app.use(
  session({
    store: new RedisStore({ client, disableTouch: true }),
    secret: "of a test",
    resave: false,
    saveUninitialized: false,
  }),
);
app.post("/login", (request, response) => {
  request.session.player = request.body.player;
  request.session.cookie.maxAge = request.body.maxAge;
  response.json(true);
});
app.get("/player", (request, response) => response.json(request.session.player ?? null));
app.post("/shoot", async (_request, response) => {
  const refused = (reason) => (reason instanceof RateLimiterRes ? "refused" : Promise.reject(reason));
  response.json(await limiter.consume("ann").then(({ remainingPoints }) => remainingPoints, refused));
});
app.post("/jobs", async (request, response) => response.json((await queue.addBulk(request.body)).map(({ id }) => id)));
app.get("/jobs", async (_request, response) => {
  const done = Object.fromEntries((await queue.getCompleted(0, -1)).map(({ id, returnvalue }) => [id, returnvalue]));
  response.json({ done, failed: await queue.getFailedCount(), hanging: await node.get("hanging") });
});
app.get("/status", async (_request, response) => response.json(await node.status()));
const loggedIn = (request, response, next) => (request.session.player ? next() : response.sendStatus(401));
app.use("/admin/cluster", loggedIn, node.ports.handler());

const server = app.listen(0, "127.0.0.1", () => answer({}, { port: server.address().port }));
