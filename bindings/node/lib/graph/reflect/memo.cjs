// Remembers the results of the analysis, so that other room types and later starts need not compute them again.
//
// A result is kept for each function, under a digest of its text and of what it names. An edited function has another
// digest, so its old result is never found. One key for the whole game would make each deploy a first start, and a hash
// of the files would miss code that a loader has changed. The price is that each start still walks the game's live
// objects, which is most of what a restart costs. `colyseus/room/analysis-cache.cjs` keeps the results between starts.
//
// Invariants: a result is JSON that nobody changes, and its key is a digest of all that it depends on. A packed copy is
// used only if it is intact, and if the same code of the analysis has written it.
"use strict";

const { createHash } = require("node:crypto");
const { promisify } = require("node:util");
const zlib = require("node:zlib");
const { parse } = require("acorn");
const { firstScopesOf, loadedScripts, scriptOf } = require("../../internals/node/inspector.cjs");

const CHECKSUM_BYTES = 32;
const PARSER_FILE = /[\\/]node_modules[\\/](eslint-scope|esrecurse|estraverse)[\\/]/;

/** The results that this process has needed. @type {Map<string, any>} */
const results = new Map();
/** The results of earlier processes, until this one has started. @type {Array<Map<string, any>>} */
let offered = [];

/**
 * Returns the result under `key`, which is computed if it is missing.
 *
 * @template T
 * @param {string} key
 * @param {() => T} compute
 * @param {(result: T) => boolean} [isValid] checks what a result depends on beyond its key
 * @returns {T}
 */
function remember(key, compute, isValid = () => true) {
  let result = results.get(key) ?? offered.find((earlier) => earlier.has(key))?.get(key);
  if (result === undefined || !isValid(result)) result = compute();
  results.set(key, result);
  return result;
}

/** Returns the hashes of the scripts that compute the results. Each copy of the package has its own. */
function versions() {
  const [own, acorn] = [remember, parse].map((code) => scriptOf(firstScopesOf(code).location?.scriptId ?? ""));
  const graph = own.url.replace(/reflect[\\/]memo\.cjs$/, "");
  const isUsed = (/** @type {string} */ url) =>
    (url.startsWith(graph) && /^(analyze|reflect)[\\/]/.test(url.slice(graph.length))) || PARSER_FILE.test(url);
  const scripts = [own, acorn, ...[...loadedScripts.values()].filter(({ url }) => isUsed(url))];
  return [process.version, ...new Set(scripts.map(({ hash }) => hash).sort())].join();
}

/** @param {Uint8Array} body */
const checksumOf = (body) => createHash("sha256").update(versions()).update(body).digest();

/** Returns the results that this process has needed, and no others. */
async function pack() {
  const body = await promisify(zlib.gzip)(JSON.stringify([...results]), { level: 1 });
  return Buffer.concat([checksumOf(body), body]);
}

/**
 * Offers the results of `pack` to `remember`. Returns their keys, of which there are none if `bytes` are unusable.
 *
 * @param {Buffer} bytes
 * @returns {Set<string>}
 */
function unpack(bytes) {
  const body = bytes.subarray(CHECKSUM_BYTES);
  if (!checksumOf(body).equals(bytes.subarray(0, CHECKSUM_BYTES))) return new Set();
  // gzip ends with the original length. One buffer of that size saves a copy.
  const options = { chunkSize: body.readUInt32LE(body.length - 4) + zlib.constants.Z_MIN_CHUNK };
  const earlier = new Map(JSON.parse(zlib.gunzipSync(body, options).toString()));
  offered.push(earlier);
  return new Set(earlier.keys());
}

/** Returns how many of this process' results are not among `keys`. @param {Set<string>} keys */
const countBeyond = (keys) => [...results.keys()].filter((key) => !keys.has(key)).length;

/** Frees the offered results that this process has not needed. */
function forgetOffered() {
  offered = [];
}

module.exports = { countBeyond, forgetOffered, pack, remember, unpack };
