// Describes what a call came to, as text that is equal for Redis and quorate if a game cannot tell them apart.
import { inspect } from "node:util";

/** The class of an error is that of its library, and JavaScript's own errors are in the words of the engine. */
function ofError(error) {
  if (error instanceof TypeError) return "TypeError";
  return { error: error?.message ?? error, status: typeof error?.code === "number" ? error.code : undefined };
}

/** Returns `value` as text, without the random ids of processes and sessions. */
export function describe(value, processIds) {
  const limits = { depth: 8, maxArrayLength: null, maxStringLength: null, breakLength: Infinity, compact: true };
  const text = inspect(value instanceof Error ? ofError(value) : value, { sorted: true, ...limits });
  const named = processIds.reduce((all, id, at) => all.replaceAll(id, `process${at}`), text);
  // Up to Colyseus 0.16, saving a row makes its inherited `toJSON` an own property.
  return named.replace(/sessionId: '[\w-]+'/g, "sessionId").replaceAll(", toJSON: [Function: toJSON]", "");
}

export const describeFailure = (error, processIds) => `fails with ${describe(ofError(error), processIds)}`;

/** Reads all keys of a database through an ioredis client, and removes them. Leaves out Colyseus' counts, which lag. */
export async function takeKeys(client, database) {
  await client.select(database);
  const keys = (await client.keysBuffer("*")).filter((key) => !/roomcount$|^colyseus:/.test(key));
  const read = async (key) => {
    const type = await client.type(key);
    if (type === "string") return client.getBuffer(key);
    if (type === "list") return client.lrangeBuffer(key, 0, -1);
    if (type === "set") return new Set(await client.smembersBuffer(key));
    if (!String(key).endsWith("roomcaches")) return client.hgetallBuffer(key);
    return new Map(Object.entries(await client.hgetall(key)).map(([id, row]) => [id, JSON.parse(row)]));
  };
  const entry = async (key) => {
    const [value, ttl] = await Promise.all([read(key), client.ttl(key)]);
    return [key.toString("latin1"), { value, expires: ttl >= 0 }];
  };
  // The locks of `joinOrCreate` expire within a second.
  const entries = await Promise.all(keys.filter((key) => !String(key).includes("ch:")).map(entry));
  if (keys.length > 0) await client.del(keys);
  return new Map(entries);
}
