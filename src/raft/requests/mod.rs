//! Client requests: writes on their way into the log, linearizable reads, sessions, and Unix time.
//!
//! Has both the requesting node's side and the leader's side. Invariant: one node's writes enter
//! the log in the order of their serials.
//!
//! # A write
//!
//! 1. A caller, such as the Redis port, parses a command with `command`, and `node` submits it here
//!    (`submit.rs`), through `src/cluster/calls.rs`.
//! 2. The writer puts the waiting writes into one batch, which carries the node's session and a
//!    serial number, and sends it (`writer.rs`) to the leader's `src/cluster/serve.rs`.
//! 3. The leader stamps the batch with its time and appends it to the log (`propose.rs`). If the
//!    batch has Lua scripts, the leader runs them first (`order.rs`).
//! 4. When a majority has the entry, every replica applies it through `keyspace`. A follower hears
//!    of the commit with the next entries or after at most 10 ms, or at once if one of its callers
//!    may be waiting for it (`replica/outbox.rs`).
//! 5. The node that was asked takes the reply from its own application of the entry
//!    (`session/pending/mod.rs`).
//!
//! After a failure, the writer sends a batch again with the same serial number. The state applies
//! it only once, and a repetition gets the replies of the first time
//! (`src/data/keyspace/session.rs`).
//!
//! # A read
//!
//! Reads are linearizable on every node, and normally add nothing to the log.
//!
//! 1. The node asks the leader for a *read index*: a log position that covers every acknowledged
//!    write. All waiting reads share one such request (`reads.rs`).
//! 2. The leader confirms that it still leads, by asking the voters (`read_index.rs`) or from a
//!    recent confirmation, its *lease* (`lease.rs`).
//! 3. The node waits until its own state has reached the index, and answers from its own memory
//!    (`src/node/calls/reads.rs`).

pub mod departed;
mod eviction;
pub mod features;
pub mod index_queue;
mod inline_scripts;
pub(crate) mod lease;
mod order;
mod path;
pub mod propose;
pub mod read_index;
pub mod reads;
mod script_timer;
pub mod session_clocks;
mod session_ends;
pub mod sessions;
pub mod shared;
pub mod speculative;
pub mod submit;
pub mod unix_time;
pub mod writer;
