//! The replicated data, the commands that change it, and Redis' formats.
//!
//! | folder | owns |
//! |---|---|
//! | `rdb` | reading and writing Redis' formats: `DUMP` payloads and RDB files |
//! | `command` | commands, replies and log entries as data; the table of commands |
//! | `resp` | Redis protocol bytes ↔ frames |
//! | `keyspace` | the replicated data, and what a log entry does to it |
//! | `lua` | the Lua sandbox: libraries, calls of commands, limits |
//! | `colyseus_keys.rs` | the warning about imported keys of Colyseus that have a prefix or another database |
//!
//! | where is | place |
//! |---|---|
//! | what is HSET | words: `src/data/command/hashes/hash.rs`; effect: `src/data/keyspace/hashes/hash.rs`; tests: `cluster-tests/redis/scripts/hashes.txt` |
//! | HyperLogLog, GEO | Redis' bytes: `src/data/keyspace/strings/sketch.rs`; positions as scores: `src/data/command/sorted_sets/geohash.rs`; a search: `src/data/keyspace/sorted_sets/geo_search.rs` |
//! | the list of all commands | `src/data/command/table.rs` |
//! | an error text that Redis clients know | `src/data/command/reply.rs` |
//! | the feature level, the shared settings | the levels: `src/data/command/level.rs`; in the state: `src/data/keyspace/cluster.rs`; who raises it: `src/raft/requests/features`; who is refused: `src/net/transport/capabilities.rs` |
//! | the size of the state, `OOM` | the formula: `src/data/keyspace/cost/footprint.rs`; refusals: `src/data/keyspace/cost/quota.rs`; the default: `src/raft/replica/budget.rs`; the warning: `src/node/monitoring/memory.rs` |
//! | the keys of Colyseus and Socket.IO in a full state or a flush | `src/data/keyspace/protected.rs` |
//! | `CLIENT TRACKING` | what has changed: `src/data/keyspace/changes.rs`; who is told: `src/raft/session/tracking.rs`; when: `src/server/resp/tracking.rs`; a lost leader: `src/node/redis_clients/cache.rs` |
//! | following a hash | what has changed: `src/data/keyspace/follow.rs`; the queues: `src/raft/session/followers.rs`; gaps and light nodes: `src/node/follow`; the types: `src/api/follower.rs` |
//! | a claim | owner, epoch and saved state: `src/data/keyspace/claims.rs`; the calls: `src/node/ownership/claims.rs`; saves as differences: `src/data/command/extensions/delta.rs`; its loss: `src/node/ownership/local_claims.rs` |
//! | users and their rights | rules: `src/data/command/users`; in the state and the log: `src/data/keyspace/users.rs`; the file, and nodes that are cut off: `src/node/redis_clients/users.rs`; a connection: `src/server/resp/login.rs` |
//! | a Lua script | words: `src/data/command/script.rs`; who runs it, and when: `src/raft/requests/order.rs`; what it can call: `src/data/keyspace/lua/speculative_run.rs`; Lua: `src/data/lua` |
//! | `FUNCTION`, `FCALL` | words: `src/data/command/function.rs`; the state: `src/data/keyspace/lua/libraries.rs`; Lua: `src/data/lua/library.rs` |
//! | `PUBSUB` in a script | the exchange: `src/data/command/subscribers.rs`; the caller's node: `src/node/redis_clients/script_pubsub.rs`; the leader: `src/data/keyspace/lua/script_pubsub.rs` |
//! | an RDB file, `DUMP`, `RESTORE` | the formats: `src/data/rdb`; values on their way in and out: `src/data/keyspace/keys/dump.rs` |

#![expect(
    missing_debug_implementations,
    unnameable_types,
    reason = "some types are public only for the layers above"
)]

#[doc(hidden)]
pub mod colyseus_keys;
#[doc(hidden)]
pub mod command;
#[doc(hidden)]
pub mod keyspace;
#[doc(hidden)]
pub mod lua;
#[doc(hidden)]
pub mod rdb;
#[doc(hidden)]
pub mod resp;
