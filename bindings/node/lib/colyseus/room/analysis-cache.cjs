// Keeps the results of the analysis for the next start: in a file, and in the fleet's store, because a new container has
// no files. `graph/reflect/memo.cjs` decides which results are valid.
//
// The files are in the folder `quorate-analysis-UID` of the temporary directory, which keeps those of 16 games. The
// store keeps one copy. Both are safe to delete. A later release analyzes only the functions that have changed.
//
// Invariant: a failure here costs only time. The results quote the game's source, so only its own user can read them.
"use strict";

const { randomUUID } = require("node:crypto");
const fs = require("node:fs/promises");
const { tmpdir } = require("node:os");
const { join } = require("node:path");
const { countBeyond, pack, unpack } = require("../../graph/reflect/memo.cjs");
const { within } = require("../wait.cjs");
const { warnOnce } = require("../../warnings.cjs");

/** A copy that lacks fewer results is not worth replacing. Some depend on constants that differ in each process. */
const MISSING_MIN = 100;
/** The folder keeps the files of this many games. */
const FILES_MAX = 16;
/** How long a start waits for a slow store. The results are still used if they come later. */
const STORE_WAIT_MS = 5_000;

/** Returns the folder of the files. Throws if another user could have written to it. */
async function privateFolder() {
  const user = process.getuid?.();
  const folder = join(tmpdir(), `quorate-analysis-${user ?? "user"}`);
  await fs.mkdir(folder, { recursive: true, mode: 0o700 });
  const stats = await fs.lstat(folder);
  if (!stats.isDirectory() || (user !== undefined && (stats.uid !== user || stats.mode & 0o077)))
    throw new Error(`${folder} is not a private folder of this user`);
  return folder;
}

/** @param {string} name @param {Buffer} bytes */
async function writeFile(name, bytes) {
  const folder = await privateFolder();
  const temporary = join(folder, randomUUID());
  try {
    await fs.writeFile(temporary, bytes, { mode: 0o600 });
    await fs.rename(temporary, join(folder, name));
  } finally {
    await fs.rm(temporary, { force: true });
  }
  const files = [];
  for (const file of await fs.readdir(folder)) {
    const stats = await fs.stat(join(folder, file)).catch(() => undefined);
    if (stats?.isFile()) files.push({ path: join(folder, file), time: stats.mtimeMs });
  }
  for (const { path } of files.sort((a, b) => b.time - a.time).slice(FILES_MAX)) await fs.rm(path, { force: true });
}

class AnalysisCache {
  #shared;
  #name;
  /** The keys of the results in each copy. @type {{ file: Set<string>, store: Set<string> }} */
  #keys = { file: new Set(), store: new Set() };
  #storeRead = Promise.resolve();
  /** @type {Buffer | undefined} */
  #packed;

  /** @param {any} shared the game's node @param {string} name that of the file, which the releases of a game share */
  constructor(shared, name) {
    this.#shared = shared;
    this.#name = name;
  }

  get #hasStore() {
    return this.#shared.native.hasStore;
  }

  /** @param {(call: number) => void} begin */
  #ask(begin) {
    return this.#shared.servers.inBackground(() => this.#shared.ask(begin));
  }

  /** Offers the results of earlier processes to this one. */
  async load() {
    const reading = privateFolder().then((folder) => fs.readFile(join(folder, this.#name)));
    const local = await reading.catch(() => undefined);
    if (local) this.#keys.file = unpack(local);
    if (!this.#hasStore) return;
    this.#storeRead = this.#ask((call) => this.#shared.native.readCache(call)).then(
      (/** @type {Buffer | null} */ bytes) => {
        if (bytes) this.#keys.store = local?.equals(bytes) ? this.#keys.file : unpack(bytes);
      },
      // The node reports a store that fails.
      () => {},
    );
    if (this.#keys.file.size === 0) await within(this.#storeRead, STORE_WAIT_MS);
  }

  /** @param {"file" | "store"} place @param {(bytes: Buffer) => Promise<unknown>} write */
  async #save(place, write) {
    if (countBeyond(this.#keys[place]) < MISSING_MIN) return;
    await write((this.#packed ??= await pack()));
  }

  /** Never rejects. A process that has a store does not need the file. */
  saveToFile() {
    return this.#save("file", (bytes) => writeFile(this.#name, bytes)).catch(
      (error) => this.#hasStore || warnOf(error),
    );
  }

  /** Call this once the node serves. Never rejects. */
  async saveToStore() {
    await this.#storeRead;
    const write = (/** @type {Buffer} */ bytes) => this.#ask((call) => this.#shared.native.writeCache(call, bytes));
    if (this.#hasStore) await this.#save("store", write).catch((error) => error.code === "STOPPED" || warnOf(error));
  }
}

/** @param {Error} error */
const warnOf = (error) =>
  warnOnce(
    "QUORATE_ANALYSIS_NOT_KEPT",
    `the next start must analyze the game's code again, because the results cannot be kept: ${error.message}`,
  );

exports.AnalysisCache = AnalysisCache;
