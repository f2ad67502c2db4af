// Delays and cuts the traffic between the servers of a test, with wire.c. It needs a C compiler, and works only below `network enter`.
import { join } from "node:path";
import { newFolder, run, startServer } from "./launch.mjs";

/** Servers listen on the first address, and are reached through the wire at the second. */
export const [NEAR, FAR] = ["10.9.0.1", "10.9.0.2"];

/** Starts the wire, without a delay. */
export async function startWire() {
  if (!process.env.QUORATE_TEST_NETWORK) throw new Error("this needs a network namespace of its own");
  const program = join(newFolder(), "wire");
  await run(["cc", "-O2", "-o", program, join(import.meta.dirname, "wire.c")]);
  await run(["ip", "link", "set", "lo", "mtu", 1500]);
  const { child } = await startServer([program], /./s, { hasInput: true, showsErrors: true });
  return {
    /** @param {number} roundTripMs @param {number[]} [cut] two ports between which all packets are dropped */
    set: (roundTripMs, cut = [0, 0]) => void child.stdin.write(`${roundTripMs * 500} ${cut.join(" ")}\n`),
  };
}
