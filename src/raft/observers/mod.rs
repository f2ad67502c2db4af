//! Observers: replicas that follow the committed log from outside the Raft group, without a vote.
//!
//! Only a few nodes vote, and every other replica is an observer. It gets the entries from one
//! other node at a time, its *source*, and passes them to its own Raft engine. So it reads and
//! writes like any other node, and can become a voter at any time.
//!
//! ```text
//! leader ══ Raft ══► voter ── committed entries ──► observer ──► observer
//! ```
//!
//! Raft's learners could follow the log too, but each learner costs the leader work for every
//! write, and needs log entries to join and to leave. The price of observers is a lag of some
//! milliseconds, and that each frame must be checked, because the engine stops at one that no
//! leader could have sent (`intake.rs`).
//!
//! 1. The observer chooses a source: a voter that does not lead, or else another observer, or else
//!    the leader (`sources.rs`). It leaves a voter in another region as soon as its links show one
//!    in its own region.
//! 2. It tells the source what it has applied. The source sends the entries after that, or first a
//!    snapshot in chunks (`relay.rs`). If a stream breaks inside a snapshot, the next stream
//!    continues with the missing chunk.
//! 3. The source encodes each frame once for all its followers. Under load, it collects entries for
//!    `relay_pause`, which is 2 ms by default.
//! 4. As often as an idle leader sends a heartbeat, the source reports how far the log is
//!    committed, and how long ago it heard of a leader.
//! 5. If the source is silent or has not heard of a leader lately, the observer switches to another
//!    one (`follow.rs`). It does not switch while parts of a large frame keep arriving.
//!
//! An observer that has no source itself feeds only nodes without a state, as their last resort.
//! That lets it pass on the last copy of the state before it leaves.
//!
//! A voter that is removed, or that hears no leader, begins to follow a source by itself. So does a
//! leader whose hand-over gets no answer: it sends no more heartbeats, and would otherwise never
//! learn that the next leader has removed it.

pub(crate) mod compaction;
pub(crate) mod contact;
pub mod follow;
pub(crate) mod followers;
pub mod idle_timer;
pub mod intake;
pub mod lag;
pub mod relay;
pub mod ring_buffer;
pub mod shared;
pub mod sources;
pub(crate) mod upstream;
