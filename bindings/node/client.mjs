// `quorate/client` for ESM. A browser can import no name from `client.js`, which is a classic script.
import "./client.js";

export const { reliable } = Reflect.get(globalThis, "quorateClient");
