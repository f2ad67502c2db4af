//! Settings and tolerances of the checkers.
//!
//! The defaults match the guarantees of a cluster with default settings.

use serde::{Deserialize, Serialize};

use crate::check::history::Nanos;

/// The rules that a history is checked against.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Rules {
    /// Step budget of each linearizability search. Default: 5,000,000.
    pub steps_max: u64,
    /// Tolerance for early or late expiry: a leader tick plus clock skew. Default: 250.
    pub expiry_epsilon_ms: u64,
    /// How long bound state may outlive its process, absent faults: the session timeout, an
    /// election and a margin. Default: 5,000.
    pub bound_gone_within_ms: u64,
    /// Whether a running process must keep its session, absent faults. Default: yes.
    pub sessions_survive_calm: bool,
    /// Whether the history records every session loss of a running process. If not, any fault since
    /// a bind excuses its missing field. Default: yes.
    pub sessions_are_told: bool,
    /// How long a fault may have effects after it ends. Default: 5,000.
    pub settle_ms: u64,
    /// Time after which an undelivered message counts as missing. Default: 5,000.
    pub deliver_within_ms: u64,
    /// Time within which a join or a listing must be answered, absent faults. Default: 5,000.
    pub join_within_ms: u64,
    /// Whether a publisher's messages must stay in order across channels. Default: yes.
    pub order_across_channels: bool,
    /// Whether losses may go unreported if a fault occurred since subscribing. Default: no.
    pub untold_while_apart: bool,
    /// Whether several writes may share a log entry, and thus an index. Default: yes.
    pub entries_hold_many: bool,
    /// Maximum number of detailed findings per checker. Default: 20.
    pub findings_max: usize,
}

impl Default for Rules {
    fn default() -> Self {
        Self {
            steps_max: 5_000_000,
            expiry_epsilon_ms: 250,
            bound_gone_within_ms: 5_000,
            sessions_survive_calm: true,
            sessions_are_told: true,
            settle_ms: 5_000,
            deliver_within_ms: 5_000,
            join_within_ms: 5_000,
            order_across_channels: true,
            untold_while_apart: false,
            entries_hold_many: true,
            findings_max: 20,
        }
    }
}

pub(super) const fn nanos(ms: u64) -> Nanos {
    ms.saturating_mul(1_000_000)
}
