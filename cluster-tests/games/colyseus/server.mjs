// The Colyseus server of every test game. A game defines its rooms on `newServer()`, and ends with `serve`.
// Invariant: the packages of Colyseus are unmodified, and `quorate/colyseus` is loaded only by a game that asks for it.
import { existsSync } from "node:fs";
import { createRequire } from "node:module";
import { answer, readSettings } from "../../rig/answer.mjs";
import { freePort } from "../../rig/launch.mjs";
import { services } from "./services.mjs";

/** What the test has given to `startGame`. */
export const place = readSettings();
const host = place.ip ?? "127.0.0.1";
/** Under PM2, each instance may have its own port. */
let port = place.ports?.[process.env.NODE_APP_INSTANCE] ?? place.port ?? 0;

// Node.js cannot load the ESM of Colyseus 0.16.0.
const isCommonJs = place.isCommonJs || process.env.QUORATE_TEST_COLYSEUS?.startsWith("0.16.0+");
const require = createRequire(import.meta.url);

/** Loads a module in the game's format, and `quorate` in the game's release. @param {string} name */
export function load(name) {
  const path = name.replace(/^quorate/, place.package ?? "quorate");
  return isCommonJs ? require(path) : import(path);
}

const { Server, matchMaker } = await load("@colyseus/core");
const { WebSocketTransport } = await load("@colyseus/ws-transport");

/** Blocks the event loop without using a core. @param {number} ms */
export const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

/**
 * Makes a server with the presence and the driver of the place.
 *
 * @param {{ isPublic?: boolean, transport?: object }} [options] with `isPublic`, players connect straight to their
 *   room's process. `transport` has the options of the transport, and any others go to the server.
 */
export async function newServer({ isPublic, transport, ...options } = {}) {
  if (isPublic) port ||= await freePort();
  const publicAddress = isPublic ? `${host}:${port}` : place.publicAddress;
  const shared = await services(place, {}, load);
  return new Server({
    greet: false,
    transport: new WebSocketTransport(transport),
    publicAddress,
    ...shared,
    ...options,
  });
}

/** Returns microseconds by a clock that all processes of the machine share. */
export const now = () => Number(process.hrtime.bigint() / 1000n);

/**
 * Reports each acknowledged save of this process, and each of its claims.
 *
 * @param {(claim: any, bytes: Uint8Array, sentAt: number) => void} onSave
 * @param {(claim: any) => void} [onClaim]
 */
export async function watchSaves(onSave, onClaim) {
  const { prototype } = (await load("quorate")).Node;
  const { claim } = prototype;
  prototype.claim = async function (...words) {
    const made = await claim.apply(this, words);
    if (!made) return made;
    onClaim?.(made);
    const { save } = made;
    made.save = async (bytes, ...rest) => {
      const sentAt = now();
      await save.call(made, bytes, ...rest);
      onSave(made, bytes, sentAt);
    };
    return made;
  };
}

let node;
const ownNode = async () => (node ??= new (await load("quorate")).Node(matchMaker.presence));

/** What a test may ask of any game. */
const CALLS = {
  matchMaker: (method, ...args) => matchMaker[method](...args),
  presence: (method, ...args) => matchMaker.presence[method](...args),
  driver: (method, ...args) => matchMaker.driver[method](...args),
  node: async (method, ...args) => (await ownNode())[method](...args),
  status: () => CALLS.node("status"),
  hash: (key) => matchMaker.presence.hgetall(key),
  query: (conditions = {}, sort = undefined) => matchMaker.query(conditions, sort),
  /** Creates a room in this process. */
  create: (name, options = {}) => matchMaker.handleCreateRoom(name, options),
  owns: (roomId) => matchMaker.getLocalRoomById(roomId) !== undefined,
  call: (roomId, method, ...args) => matchMaker.remoteRoomCall(roomId, method, args),
  /** Returns the size of a room's save, or null. */
  saved: async (roomId) => (await CALLS.node("saved", `room:${roomId}`))?.length ?? null,
  cpu: () => process.cpuUsage(),
  /** Blocks the event loop until a file exists. */
  hangUntil(path) {
    while (!existsSync(path)) block(20);
  },
};

/** Listens, and answers the test. @param {any} server @param {Record<string, Function>} [calls] the game's own */
export async function serve(server, calls = {}) {
  await server.listen(port, host);
  if (process.env.pm_id) return void process.send("ready");
  const exit = () => server.gracefullyShutdown(false).then(() => process.exit(0));
  const greeting = { host, port: server.transport.server.address().port, processId: matchMaker.processId };
  answer({ ...CALLS, exit, ...calls }, greeting);
}
