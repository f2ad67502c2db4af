//! The leader's speculative state, on which scripts run. Includes all proposed entries.
//!
//! `order.rs` applies entries to this state, one at a time.

use std::sync::Arc;

use quorate_base::ids::FormationId;
use quorate_data::keyspace::{Interpreter, Keyspace};
use quorate_data::lua;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::inline_scripts::InlineScripts;
use super::script_timer::ScriptTimer;
use crate::replica::raft::{LogId, Types};
use crate::replica::wire::Answer;

pub(super) type LeaderId = openraft::type_config::alias::CommittedLeaderIdOf<Types>;

/// Serializes all entries that this node proposes.
#[derive(Debug, Default)]
pub struct Sequencer {
    pub(super) state: Mutex<SequencerState>,
    pub(super) script_timer: Arc<ScriptTimer>,
    pub(super) settings: parking_lot::Mutex<Settings>,
}

/// Limits for scripts.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The Lua settings.
    pub lua: lua::Config,
    /// The longest key that a script may name.
    pub key_max: usize,
}

impl Default for Settings {
    fn default() -> Self {
        Self { lua: lua::Config::default(), key_max: 64 * 1024 }
    }
}

#[derive(Debug, Default)]
pub(super) struct SequencerState {
    /// Boxed, because it is large and each proposal moves it out and back, even if it is `None`.
    pub(super) fork: Option<Box<SpeculativeFork>>,
    pub(super) engine: Option<Box<dyn Interpreter>>,
    pub(super) inline: InlineScripts,
}

/// A fork of the keyspace with all proposed entries applied, committed or not.
#[derive(Debug)]
pub(super) struct SpeculativeFork {
    pub(super) keyspace: Keyspace,
    /// The leadership under which the fork is valid.
    pub(super) leader: LeaderId,
    /// The end of the log that the fork expects.
    pub(super) extent: LogExtent,
    pub(super) formation: FormationId,
    pub(super) created_at: Instant,
    pub(super) last_used: Instant,
}

/// The end of the log, compared to detect entries that only the fork has.
///
/// The engine drops proposals while the leader's lease has lapsed, even if that leader later
/// recovers. Comparing `membership` detects a membership entry that took a dropped one's index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LogExtent {
    pub(super) last: u64,
    pub(super) membership: Option<LogId>,
}

impl Sequencer {
    pub fn set_script_settings(&self, settings: Settings) {
        *self.settings.lock() = settings;
    }

    pub fn kill_script(&self) -> Answer {
        if self.script_timer.kill() {
            return Answer::Done;
        }
        Answer::Refused { reason: "no script runs".to_owned() }
    }
}
