// The public types of `quorate/client`, which runs in the player's browser.

/**
 * Makes a room of `@colyseus/sdk` survive crashes of its server and broken connections, and returns that room. It repeats
 * inputs until they are saved, drops messages that it has seen, and reconnects for five minutes. Call it right after the
 * join, as in `reliable(await client.joinOrCreate("cards"))`.
 *
 * If the server's room is not movable, it only sets the options for reconnecting.
 */
export declare function reliable<Room extends { connection: object; reconnection: object }>(room: Room): Room;
