// A room without players whose next round has a bug. It runs beside the matches, on both sides.
import { constants } from "node:os";
import { Room } from "@colyseus/core";

/** Before the first wave of calls. The room is saved when it is created. */
const ROUND_MS = 300;

export class FaultyRoom extends Room {
  autoDispose = false;

  onCreate({ bug }) {
    this.bug = bug;
    this.clock.setTimeout(() => this.playRound(), ROUND_MS);
  }

  playRound() {
    if (this.bug === "loop") Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
    if (this.bug === "exit") process.exit(1);
    // Unlike `process.kill`, this gives JavaScript no notice, like a crash in an addon.
    if (this.bug === "native crash") process._kill(process.pid, constants.signals.SIGSEGV);
    if (this.bug === "full heap") for (const all = []; ;) all.push({ cards: new Array(20).fill(0.5) });
  }
}
