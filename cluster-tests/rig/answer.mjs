// The other end of a `Script` of launch.mjs: its settings, and its answers to the test's calls.

/** Returns what the test has given to this script. */
export const readSettings = () => JSON.parse(process.argv[2] ?? "{}");

// A script may remove `process.send`, so that Colyseus does not take the test for PM2.
const send = process.send?.bind(process);

/**
 * Tells the test that this script is ready, and answers its calls from now on. The script ends when the test does.
 *
 * @param {Record<string, Function>} calls
 * @param {object} [greeting] becomes the value of the test's `ready`
 * @param {() => void} [onDisconnect]
 */
export function answer(calls, greeting = {}, onDisconnect = () => process.exit(0)) {
  process.on("message", async ({ call, name, args }) => {
    if (!call) return;
    try {
      send({ call, value: await calls[name](...args) });
    } catch (error) {
      send({ call, error: { message: String(error?.message ?? error), code: error?.code } });
    }
  });
  process.on("disconnect", onDisconnect);
  send({ greeting });
}
