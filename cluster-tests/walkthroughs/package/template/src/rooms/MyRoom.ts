// A room that can block the event loop of its process, until a file exists.
import { existsSync } from "node:fs";
import { Room } from "colyseus";

export class MyRoom extends Room {
  messages = {
    hang(_client: unknown, file: string) {
      while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
    },
  };
}
