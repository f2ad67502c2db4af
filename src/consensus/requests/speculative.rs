//! The state after all entries that the leader has proposed. The leader's scripts run in it.
//!
//! Holds what carries over from one entry to the next; `order.rs` processes the entries. Invariant:
//! one entry is processed at a time.

use std::sync::Arc;

use tokio::sync::Mutex;
use tokio::time::Instant;

use super::script_timer::ScriptTimer;
use crate::consensus::replica::raft::{LogId, Types};
use crate::consensus::replica::wire::Answer;
use crate::ids::FormationId;
use crate::keyspace::{Interpreter, Keyspace};
use crate::scripts;

pub(super) type LeaderId = openraft::type_config::alias::CommittedLeaderIdOf<Types>;

/// The place where all entries of this node pass, one at a time.
#[derive(Debug, Default)]
pub(crate) struct Sequencer {
    pub(super) state: Mutex<SequencerState>,
    pub(super) script_timer: Arc<ScriptTimer>,
    pub(super) settings: parking_lot::Mutex<Settings>,
}

/// What scripts may use.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The settings of Lua.
    pub lua: scripts::Config,
    /// The longest key that a script may name.
    pub key_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { lua: scripts::Config::default(), key_max: 64 * 1024 }
    }
}

/// What goes from one entry to the next.
#[derive(Debug, Default)]
pub(super) struct SequencerState {
    pub(super) fork: Option<SpeculativeFork>,
    pub(super) engine: Option<Box<dyn Interpreter>>,
}

/// The state behind everything that was proposed.
#[derive(Debug)]
pub(super) struct SpeculativeFork {
    pub(super) keyspace: Keyspace,
    /// Who leads while it is right.
    pub(super) leader: LeaderId,
    /// How far the log goes while it is right.
    pub(super) extent: LogExtent,
    pub(super) formation: FormationId,
    pub(super) created_at: Instant,
    /// When it ran a script last.
    pub(super) last_used: Instant,
}

/// How far the log goes. The engine refuses entries while the leader's lease is over, and the same leader may go on after that: the
/// log is shorter then than a fork that has such an entry. The engine's own entries count as well, so that none makes up for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogExtent {
    pub(super) last: u64,
    pub(super) membership: Option<LogId>,
}

impl Sequencer {
    /// Says what scripts may use from now on.
    pub(crate) fn set_script_settings(&self, settings: Settings) {
        *self.settings.lock() = settings;
    }

    /// Ends the script that runs, if one does.
    pub(crate) fn kill_script(&self) -> Answer {
        if self.script_timer.kill() {
            return Answer::Done;
        }
        Answer::Refused { reason: "no script runs".to_owned() }
    }
}
