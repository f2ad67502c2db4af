// The public types of `quorate/client`, which runs in the player's browser. It loads nothing else, and needs no addon.
// Without a bundler, copy `node_modules/quorate/client.js` to your site, load it with a script tag, and take `reliable`
// from the global `quorateClient`.

/**
 * Makes a room of `@colyseus/sdk` survive crashes of its server and broken connections, and returns that room. Call it
 * right after each join and after `client.reconnect()`, as in `reliable(await client.joinOrCreate("cards"))`.
 *
 * - Inputs are kept until they are saved, and repeated in order after a crash, a move or a broken connection. That
 *   covers `send`, `sendBytes`, `request` and `leave`.
 * - Messages that a broken connection has lost are sent again.
 * - The client reconnects from the moment of its join, each second, for five minutes. Values that you have changed in
 *   `room.reconnection` stay.
 *
 * `room.onDrop` gets the code 4010 when the room is moving, and 1006 when the connection has broken, as in a crash. It
 * runs again after each failed attempt to reconnect.
 *
 * If the server's room is not movable, the client works as usual and repeats nothing. It warns in its console if it
 * drops inputs beyond `room.reconnection.maxEnqueuedMessages`. Its greeting counts there as one message towards
 * `maxMessagesPerSecond`.
 *
 * ### On the server
 *
 * The server needs no change, and reliable clients can share a room with others. They make no output wait, and it
 * saves as often as before. But if `saveEveryMs` is 0 or above 5,000, the room is saved about every 5 s while such clients
 * play. With one machine and a store, a join waits for an upload, so that a crash keeps the seat. Unless the room holds
 * its output, those uploads are limited to one a second.
 *
 * A save cannot hold a function that is half done, so the room is saved between its async calls. If handlers keep
 * overlapping for 2 s, new inputs wait until the running ones have ended. Only `await save(room)` saves in the middle
 * of its handler, and a crash right then loses the rest of that handler.
 *
 * ### After a crash
 *
 * A room that holds its output undoes nothing that a player has seen (see `holdOutput` in `colyseus.d.ts`). Any other
 * goes back to its last save, and plays the lost moments again. A repeated input runs its handler again, so
 * make its calls to your database safe to repeat.
 *
 * The client drops the messages of this replay for as long as they equal those that it has seen. If the match goes
 * another way, as when another card is drawn, it delivers them from there on. So a player may get a prompt twice, and
 * your room must ignore a move that comes out of turn.
 *
 * A message from `onReconnect` counts as such a difference, because it may reset the player's screen. The messages of
 * the replay then arrive a second time. To avoid that, send it only if `wasSetBack(room, client)` is true.
 *
 * ### Limits
 *
 * - After a page reload, the unsaved inputs are no longer repeated, and the new page does not get the messages that
 *   were under way. Send it what it needs in `onReconnect`.
 * - If the connection breaks in the first round trip after the join, the player has left, as in plain Colyseus, and
 *   gets `onLeave` with 4003.
 * - Once the room's `onDrop` has run, or while its `onLeave` waits in `allowReconnection`, the player is not in
 *   `this.clients`, and misses broadcasts, as in plain Colyseus. What you send to its `client` object is kept.
 * - After a crash, a player may return more than 8 s after the others, or have no reliable client. Without
 *   held output, the replay then goes on without that player's inputs. The room may ignore moves that followed them,
 *   and then prompts those players again.
 * - A message that was under way arrives after the pause, with any time from `Date.now()` that it carries. A client
 *   that rejects old messages must allow for a restart.
 * - A request that times out, after 10 s by default, can still take effect. Give it a `timeout` that outlasts a
 *   restart.
 * - The inputs of `room.input()` in Colyseus 0.18 are not repeated, because the SDK starts that channel anew.
 * - Unless `holdOutput` is `true`, the join of the first reliable client of a room type does not wait for the store. If
 *   the only machine crashes just then and the seat is lost, the client gets `onLeave` with 4003.
 * - The client gives up an input that was under way in eight crashes, and warns in its console. If the input causes
 *   them, its room is usually set aside before that.
 * - If more than 512 KiB of inputs are unsaved, or about 4,500 small ones, the client forgets the oldest. It warns if
 *   the room lacks them.
 * - If a player has not confirmed 1 MiB of messages, or all players together 256 KiB at a save, the oldest are not sent
 *   again. The server warns if a player lacks them.
 *
 * ### Clients without `reliable`
 *
 * The SDKs for JavaScript, Unity and Haxe follow a move from 0.17 on. Web builds of the native SDK, for Godot and
 * GameMaker, need 0.18, because with 0.17 each move ends the player's match. Only the JavaScript SDK is tested. To make
 * another SDK reliable, implement the protocol in `docs/reference/reliable-protocol.md`. Otherwise a client has
 * these limits:
 *
 * - It queues only its last 10 messages while it reconnects. To keep 10 s of inputs at 60 Hz, set
 *   `room.reconnection.maxEnqueuedMessages` to 600. That option is `Reconnection.MaxEnqueuedMessages` in Unity, and
 *   `max_enqueued_messages` in the native SDK. After a move, the queued messages do not count against
 *   `maxMessagesPerSecond`. A newer message can overtake them, so number your inputs if their order matters.
 * - It does not queue requests, the input channel of Colyseus 0.18, or `room.leave()`. If a player quits between
 *   `onDrop` and `onReconnect`, the room hears of it only when the seat expires. Older SDKs reconnect anyway, so call
 *   `leave()` again in `onReconnect`.
 * - It does not reconnect in the first 5 s after its join (`room.reconnection.minUptime`). A deploy waits for such
 *   players, but a crash loses them.
 * - It stops trying after about a minute, so a game that is down for longer loses its players.
 * - It loses its steps during a pause, so a room that checks a player's speed would ignore that player from then on.
 *   With `holdSeats: false`, a broken connection ends the session instead, as in plain Colyseus. To survive a crash
 *   too, the client needs its position from the room in `onReconnect`.
 */
export declare function reliable<Room extends { connection: object; reconnection: object }>(room: Room): Room;
