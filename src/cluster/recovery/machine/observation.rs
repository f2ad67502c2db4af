//! The events that only inform the recovery's state machine, and cause no action, such as which
//! nodes gossip shows alive.
//!
//! Their senders rely on the order: for example, a node must name the cluster that it moves to
//! before it drops its log. So the driver applies an observation at once, whereas an
//! [`Event`](super::Event) waits in its queue.

use std::collections::BTreeSet;

use quorate_base::ids::{FormationId, NodeId};
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::Record;
use tokio::time::Instant;

use super::Machine;
use super::destination::Destination;
use super::facts::{Candidate, DiscoveryState, Facts};

/// What a task of this node has seen or done.
#[derive(Debug)]
pub(crate) enum Observation<'a> {
    /// The seeds and gossip have given these results.
    Discovered(Box<DiscoveryState>),
    /// Gossip shows exactly `others` alive.
    Gossiped { now: Instant, facts: &'a Facts, others: &'a [Candidate] },
    /// `others` are alive, and some may be in this node's destination.
    Met { facts: &'a Facts, others: &'a [Candidate] },
    /// A round of probes has ended, and proves these nodes `dead`.
    Probed { now: Instant, facts: &'a Facts, dead: BTreeSet<NodeId> },
    /// This node hears a leader, and no process of its machine has died.
    LeaderHeard,
    /// This node knows the ancestry of its formation.
    HistoryLearned(&'a History),
    /// This node, which has no log, enters a formation.
    Entering(Destination),
    /// This node is dropping its log of `before`. `state` stays in its memory.
    Leaving { before: FormationId, state: Option<Box<Record>>, to: Destination },
    /// This node has left a formation, and keeps no state of it.
    Left(FormationId),
    /// This node has freed the state in its memory.
    CopyFreed,
    /// This node no longer gossips or follows the log.
    StoppedFollowing,
    /// The state may lack acknowledged writes, for this reason.
    RolledBack(&'a str),
    /// The node has picked up this warning. A newer one stays.
    WarningTaken(&'a str),
}

impl Machine {
    /// Records `observation`.
    pub(crate) fn observe(&mut self, observation: Observation<'_>) {
        match observation {
            Observation::Discovered(discovery) => self.discovery = *discovery,
            Observation::Gossiped { now, facts, others } => self.see(now, facts, others),
            Observation::Met { facts, others } => self.meet_members(facts, others),
            Observation::Probed { now, facts, dead } => {
                self.proven_dead = dead;
                self.slow_path.leaderless_for(now, facts.has_leader());
            }
            Observation::LeaderHeard => self.leader_heard(),
            Observation::HistoryLearned(history) => self.learn_history(history),
            Observation::Entering(destination) => self.set_destination(destination),
            Observation::Leaving { before, state, to } => {
                self.leave(before, state.map(|it| *it), to)
            }
            Observation::Left(formation) => self.mark_left(formation),
            Observation::CopyFreed => self.forget_former_state(),
            Observation::StoppedFollowing => self.stop_following(),
            Observation::RolledBack(text) => self.report_rollback(text),
            Observation::WarningTaken(text) => {
                self.warning.take_if(|it| it.as_str() == text);
            }
        }
    }
}
