// Finds the timer with which Colyseus sends a room's patches, and tells whether a patch would do anything.
"use strict";

/** @typedef {import("./core.cjs").Room} Room */

/**
 * Restarts a room's patch timer, so that it reports each patch. So does each timer that a new `patchRate` starts.
 *
 * @param {Room} room
 * @param {() => void} beforeChange
 * @param {(timer: NodeJS.Timeout, hasSent: boolean) => void} afterPatch
 */
function followPatchTimer(room, beforeChange, afterPatch) {
  // Later versions of 0.18 define the accessor on the prototype.
  let holder = room;
  while (holder && !Object.hasOwn(holder, "patchRate")) holder = Object.getPrototypeOf(holder);
  const field = (holder && Object.getOwnPropertyDescriptor(holder, "patchRate")) ?? {};
  const { set: setRate, configurable } = field;
  if (!setRate || !configurable) return;
  const set = (/** @type {number | null} */ rate) => {
    beforeChange();
    // The timer is in a private field, so only its creation shows it.
    const { setInterval } = globalThis;
    Reflect.set(globalThis, "setInterval", (/** @type {() => boolean} */ patch, /** @type {number} */ ms) => {
      /** @type {NodeJS.Timeout} */
      const timer = setInterval(() => afterPatch(timer, patch()), ms);
      return timer;
    });
    try {
      setRate.call(room, rate);
    } finally {
      Reflect.set(globalThis, "setInterval", setInterval);
    }
  };
  Object.defineProperty(room, "patchRate", { ...field, set });
  if (room.patchRate) set(room.patchRate);
}

/**
 * Returns whether a new room patches and ticks by Colyseus' own code. `@colyseus/testing` replaces that, as a game may.
 *
 * @param {any} core the module `@colyseus/core`
 * @param {Room} room
 */
const hasPlainPatches = (core, { broadcastPatch, clock }) =>
  broadcastPatch === core.Room.prototype.broadcastPatch &&
  String(broadcastPatch).includes("applyPatches") &&
  clock.tick === core.Clock?.prototype.tick;

/** Watches all that a patch would send, except for broadcasts with `afterNextPatch`, whose queue is private. */
class PatchProbe {
  /**
   * Returns undefined for a room whose patches have an effect even without a change.
   *
   * @param {import("./core.cjs").Internals} internals
   * @param {any} room
   */
  static of(internals, room) {
    const serializer = room._serializer;
    const isKnown = serializer.constructor === internals.core.SchemaSerializer && serializer.encoder;
    if ((room.state && !isKnown) || serializer.hasUnreliableFields) return undefined;
    if (!room.patchRate || internals.loopOf(room) || internals.sendsTime(room)) return undefined;
    return new PatchProbe(room, internals.lateFramesOf(room));
  }

  /** @param {any} room @param {unknown[]} lateFrames */
  constructor(room, lateFrames) {
    this.room = room;
    this.serializer = room._serializer;
    this.hasViews = Boolean(this.serializer.hasFilters);
    /** The encoder, for as long as it must be asked for changes. */
    this.encoder = this.serializer.encoder;
    this.lateFrames = lateFrames;
    /** The clients of a room share this list. @type {unknown[]} */
    this.queue =
      room._afterNextPatchQueue ??
      room.clients.find((/** @type {any} */ client) => client._pendingFrameClients)?._pendingFrameClients ??
      lateFrames;
  }

  /** Calls `notify` at each change of the room's typed state. Returns false if it cannot. @param {() => void} notify */
  reportChanges(notify) {
    const root = this.serializer.encoder?.root;
    // A stream can get a backlog without a change.
    if (!root?.streamTrees?.size) this.encoder = undefined;
    if (!root || Object.hasOwn(root, "enqueueChangeTree")) return true;
    const { enqueueChangeTree } = root;
    if (!enqueueChangeTree) return false;
    root.enqueueChangeTree = (/** @type {unknown[]} */ ...words) => {
      notify();
      return enqueueChangeTree.apply(root, words);
    };
    return true;
  }

  get hasWork() {
    const { room, serializer, encoder } = this;
    if (room._serializer !== serializer || room.onBeforePatch) return true;
    if (this.queue.length > 0 || this.lateFrames.length > 0) return true;
    if (encoder && encoder.hasChanges !== false) return true;
    if (this.hasViews) for (const { view } of room.clients) if (view?.changes.size > 0) return true;
    return false;
  }
}

exports.PatchProbe = PatchProbe;
exports.followPatchTimer = followPatchTimer;
exports.hasPlainPatches = hasPlainPatches;
