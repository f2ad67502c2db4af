// Keys of all types, and their comparison on two servers.
// Owns: what is written, and a digest that does not depend on a server's order or encoding. Invariant: every key is compared.
import assert from "node:assert/strict";

const FILL = `
  for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    local key, value, kind = 'data:' .. n, 'value ' .. n, n % 10
    if kind == 0 then redis.call('HSET', key, 'a', value, 'b', n)
    elseif kind == 1 then redis.call('SADD', key, n, n % 20 == 1 and value or -n)
    elseif kind == 2 then redis.call('RPUSH', key, value, n)
    elseif kind == 3 then redis.call('ZADD', key, n / 4, value, -n, 'b')
    elseif n % 100 == 4 then redis.call('XADD', key, n, 'f', value)
    else redis.call('SET', key, value) end
    if n % 7 == 0 then redis.call('PEXPIREAT', key, ARGV[3]) end
    if n <= 10000 then
      redis.call('HSET', 'data:hash', n, value) redis.call('SADD', 'data:set', value) redis.call('RPUSH', 'data:list', value)
      redis.call('ZADD', 'data:zset', n, value) redis.call('XADD', 'data:stream', n, 'f', value)
    end
  end`;

const DIGEST = `
  local function sorted(all) table.sort(all) return all end
  local read = {
    none = function() return false end,
    string = function(key) return redis.call('GET', key) end,
    list = function(key) return redis.call('LRANGE', key, 0, -1) end,
    set = function(key) return sorted(redis.call('SMEMBERS', key)) end,
    zset = function(key) return redis.call('ZRANGE', key, 0, -1, 'WITHSCORES') end,
    stream = function(key) return redis.call('XRANGE', key, '-', '+') end,
    hash = function(key)
      local all, joined = redis.call('HGETALL', key), {}
      for at = 1, #all, 2 do joined[#joined + 1] = redis.sha1hex(all[at] .. '=' .. all[at + 1]) end
      return sorted(joined)
    end,
  }
  local all = {}
  for at, key in ipairs(KEYS) do
    all[at] = {read[redis.call('TYPE', key).ok](key), math.floor(redis.call('TTL', key) / 86400)}
  end
  return redis.sha1hex(cjson.encode(all))`;

/** Writes the profiles of some players, or with a third argument counts those that are right. */
const PROFILES = `
  local right = 0
  for n = tonumber(ARGV[1]), tonumber(ARGV[2]) do
    local key, words = 'player:' .. n, {}
    for at = 1, 10 do words[2 * at - 1], words[2 * at] = 'field' .. at, tostring(n + at) end
    if not ARGV[3] then redis.call('HSET', key, unpack(words))
    elseif table.concat(redis.call('HGETALL', key), ' ') == table.concat(words, ' ') then right = right + 1 end
  end
  return right`;

const STEP = 500;

async function visitProfiles(client, count, ...words) {
  let right = 0;
  for (let first = 1; first <= count; first += STEP) right += await client.eval(PROFILES, 0, first, Math.min(count, first + STEP - 1), ...words);
  return right;
}

/** Writes `count` hashes of ten fields. */
export const fillProfiles = (client, count) => visitProfiles(client, count);

export const checkProfiles = async (client, count) => assert.equal(await visitProfiles(client, count, "check"), count);

/** Writes `count` small keys, and a large one of each type. */
export async function fill(client, count) {
  const deadline = Date.now() + 2.5 * 86_400_000;
  for (let first = 1; first <= count; first += STEP) await client.eval(FILL, 0, first, Math.min(count, first + STEP - 1), deadline);
  await client.xgroup("CREATE", "data:stream", "group", 0);
  await client.xreadgroup("GROUP", "group", "consumer", "COUNT", 7, "STREAMS", "data:stream", ">");
}

/** Digests of all that `fill` has written. */
export async function digests(client, count) {
  const all = [await client.xpending("data:stream", "group")];
  for (const type of ["hash", "set", "list", "zset", "stream"]) all.push(await client.eval(DIGEST, 1, `data:${type}`));
  for (let first = 1; first <= count; first += STEP) {
    all.push(await client.eval(DIGEST, STEP, Array.from({ length: STEP }, (_, at) => `data:${first + at}`)));
  }
  assert.equal(new Set(all).size, all.length, "keys are missing");
  return all;
}
