//! The reasons for which an engine must not stand for election.
//!
//! The engine has one switch for this, and several tasks need it. Invariant: the switch is on only
//! while no task holds it. Holds belong to one engine, and do not stop a triggered election or a
//! leadership transfer.

use std::sync::Arc;

use parking_lot::Mutex;

use super::engine::Raft;

#[derive(Clone, Copy, Debug)]
pub enum Hold {
    /// The engine has just started, and the other holds may not be set yet.
    Start,
    /// A lease that an earlier engine has promised may still hold; see `restart.rs`.
    Promise,
    /// The fleet has not decided yet whether this node's state is the one to continue.
    Fleet,
    /// A leader is heard, or its heartbeats may be unread; see `observers/idle_timer.rs`.
    Leader,
}

/// Whether each [`Hold`] is set.
#[derive(Clone, Debug, Default)]
struct Holds(Arc<Mutex<[bool; 4]>>);

/// Sets or releases one hold on the elections of `raft`.
pub fn hold(raft: &Raft, reason: Hold, is_held: bool) {
    let holds = raft.extension::<Holds>();
    let mut holds = holds.0.lock();
    holds[reason as usize] = is_held;
    let may_elect = !holds.contains(&true);
    // Each use of the switch wakes the engine.
    if raft.runtime_config().is_elect_enabled() != may_elect {
        raft.runtime_config().elect(may_elect);
    }
}
