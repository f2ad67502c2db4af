// Stands in for the cluster and the store under one room, so that a test decides how long a save takes, and which one a
// crash leaves behind. The real cluster gets only that one.
"use strict";

const time = require("./time.cjs");

const UPLOAD_EVERY_MS = 1_000;

const wait = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

class Machine {
  /** The copy of the room that runs. */
  match;
  /** How long a commit or an upload takes. */
  delayMs = () => 0;
  hasStore = false;
  isStoreDown = false;
  /** Whether kills in quick succession make the room a suspect. */
  keepsEvidence = false;
  /** Whether saves wait without an answer. */
  isCut = false;
  /** How many saves were written, and how many uploads were asked for. */
  saves = 0;
  uploads = 0;
  /** The last save that is committed, and the last that is safe. Its `bytes` are null if the match is over. */
  #committed = { number: 0 };
  #safe = this.#committed;
  #uploadedAt = 0;
  #claim;
  #kills = 0;

  constructor(world) {
    this.world = world;
    const machine = this;
    // The monitor's thread would need the addon.
    world.part("faults/monitor").Monitor.prototype.start = async () => () => {};
    const { prototype } = world.part("room/match").Match;
    const { adoptClaim } = prototype;
    prototype.adoptClaim = function (claim) {
      adoptClaim.call(this, machine.#adopt(this, claim));
    };
  }

  #adopt(match, claim) {
    const { fleet } = (this.match = match);
    this.fleet = fleet;
    Object.defineProperty(fleet.durability, "needsUpload", { get: () => this.hasStore, configurable: true });
    fleet.presence.handle.awaitSlowUpload = () => this.upload();
    if (claim.isStandIn) return claim;
    this.#claim = Object.fromEntries(["save", "release", "finish"].map((name) => [name, claim[name].bind(claim)]));
    this.#committed = { bytes: claim.saved, number: ++this.saves };
    // The last save of a move does not reach a store that is down.
    if (!this.isStoreDown) this.#safe = this.#committed;
    const kills = this.#kills;
    const save = async (bytes, options) => {
      await this.#commit(bytes, kills);
      if (options?.durable && this.hasStore) await this.upload();
    };
    return Object.assign(claim, { isStandIn: true, save, finish: () => save(null) });
  }

  /** Resolves when the committed saves are safe. */
  async upload() {
    if (this.#safe === this.#committed || this.match.status.stage === "moved") return;
    this.uploads++;
    if (this.isStoreDown) throw Object.assign(new Error("the store is down"), { code: "NOTSTORED" });
    await this.#upload();
  }

  async #commit(bytes, kills) {
    const travel = async () => {
      await wait(this.delayMs() / 2);
      while (this.isCut && kills === this.#kills) await wait(100);
      if (kills !== this.#kills) throw Object.assign(new Error("the process is dead"), { code: "STOPPED" });
    };
    const number = ++this.saves;
    await travel();
    // The calls of a claim take effect in their order.
    if (number > this.#committed.number) this.#committed = { bytes, number };
    if (!this.hasStore) this.#secure(this.#committed);
    await travel();
  }

  async #upload() {
    const [save, kills] = [this.#committed, this.#kills];
    await wait(this.delayMs());
    if (kills === this.#kills) this.#secure(save);
  }

  #secure(save) {
    if (save.number <= this.#safe.number) return;
    this.#safe = save;
    if (save.bytes === null) this.#claim.finish().catch(() => {});
  }

  /** Starts the store's regular upload if it is due. */
  tick() {
    if (!this.hasStore || this.isStoreDown || time.now() - this.#uploadedAt < UPLOAD_EVERY_MS) return;
    this.#uploadedAt = time.now();
    this.#upload();
  }

  /** Lets the process learn that it has no majority. `isElsewhere` says whether one may be running. */
  halt(isElsewhere) {
    Object.assign(this.fleet.peers, { isOutOfAction: async () => !isElsewhere, isWaking: async () => false });
    this.fleet.node.events.emit("halted");
  }

  heal() {
    this.isCut = false;
    if (this.fleet.outage.isHalted) this.fleet.node.events.emit("resumed");
  }

  /** Removes the room for good. */
  async clear() {
    this.kill();
    await this.#claim.finish().catch(() => {});
  }

  /** Ends the room as a crash would. Returns the function that lets it be restored, from a save that `edit` may change. */
  kill() {
    const { pack, unpack } = this.world.part("save/format");
    const [{ bytes }, claim] = [this.#safe, this.#claim];
    const isBehind = this.isCut || this.#safe !== this.#committed;
    this.#kills++;
    this.#committed = this.#safe;
    for (const link of this.world.links()) link.break();
    this.match.stop();
    this.heal();
    return async (edit = {}) => {
      if (!bytes) return false;
      // The heartbeat is in the real cluster, and would be ahead of such a save.
      const saved = { ...unpack(bytes), ...(isBehind && { owner: undefined }), ...edit };
      if (!this.keepsEvidence) await this.world.part("faults/suspect").acquit(this.fleet.node, this.match.room.roomId);
      await claim.save(bytes);
      await claim.release(pack(saved));
      return true;
    };
  }
}

module.exports = { Machine };
