//! Lists the reasons to replace this node's Raft engine, such as restarting the cluster, moving to
//! another one, or adopting new timeouts.
//!
//! Changes wait in a queue, so this file also checks whether one is still due, and updates the
//! recovery's state machine after it. `driver/engine.rs` performs them.

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_data::command::entry::Attachment;
use quorate_raft::error::Error;
use quorate_raft::replica::history::History;
use quorate_raft::replica::raft::Membership;
use quorate_raft::replica::settings::AdoptedSettings;

use super::destination::Destination;
use super::facts::Facts;
use super::loss::MajorityLoss;
use super::{Action, EventContext, Machine};

/// What the driver does between the stop of one engine and the start of the next.
#[derive(Debug)]
pub(crate) enum Change {
    /// Continue as the only voter of a new formation.
    Found(Box<Start>),
    /// Discard the log, and await a snapshot of a successor. The old state stays readable.
    Follow(Destination),
    /// The same for another cluster, into which the old state may be merged.
    Yield(Box<Move>),
    /// Write a cluster's first entry by hand, because openraft refuses to initialize a node that
    /// has voted in a failed bootstrap. The vote is kept, so the first election has a later term.
    Initialize { formation: FormationId, members: Membership },
    /// Keep the log, and take over new timeouts.
    Retime,
    /// Free the log and the copy of a light node, if the leader agrees.
    DropCopy(FormationId),
    /// Stop for good, and report this reason to the program.
    Fail(String),
}

/// A formation that this node begins.
#[derive(Clone, Debug, Default)]
pub(crate) struct Start {
    pub(crate) before: FormationId,
    pub(crate) next: FormationId,
    /// Whether this node had no state of `before` when it decided.
    pub(crate) is_from_outside: bool,
    /// The only other voter, if it is alive but silent; see `fast_path`.
    pub(crate) rival: Option<NodeId>,
    /// The only other voter, if only DNS shows that it has ended.
    pub(crate) removed: Option<NodeId>,
    /// The nodes with a session that DNS shows to have ended.
    pub(crate) ended: Vec<NodeId>,
    /// Why it begins. `None` for the first formation of a lineage, which is not announced.
    pub(crate) reason: Option<String>,
    /// The attachment of a loaded state. Without one, it would serve without a permit.
    pub(crate) attachment: Option<Attachment>,
    /// Why the state may lack acknowledged writes.
    pub(crate) warnings: Vec<&'static str>,
}

/// A move to another cluster.
#[derive(Debug)]
pub(crate) struct Move {
    pub(crate) from: History,
    pub(crate) to: History,
    /// The leader of that cluster, unless only the store has told of it.
    pub(crate) leader: Option<(NodeId, Placement)>,
    /// The first index at which this node is no member there. The snapshot must be as new.
    pub(crate) index: u64,
    /// The settings of that cluster, once its leader has sent them.
    pub(crate) settings: Option<AdoptedSettings>,
}

impl Machine {
    pub(super) fn change(&mut self, context: &mut EventContext<'_>, change: Change) {
        self.changes += 1;
        context.actions.push(Action::Change(change));
    }

    /// Returns `true` if `change` is still due. An earlier change may have made it obsolete.
    pub(crate) fn allows(&self, facts: &Facts, change: &Change) -> bool {
        let current = facts.formation();
        match change {
            // A node that has dropped its copy is still in its formation, but outside gossip.
            Change::Found(_) | Change::Follow(_) | Change::Yield(_)
                if current.is_some() && !facts.is_following =>
            {
                false
            }
            // The snapshot has arrived since, so the cluster that this node was entering runs.
            Change::Found(start) if start.is_from_outside && facts.is_member => false,
            Change::Found(start) => start.before == current,
            // A repeated request must not discard the new state.
            Change::Follow(Destination { formation, .. }) => {
                formation.follows(current) && !self.has_left(*formation)
            }
            Change::Yield(it) => it.from.formation == current,
            Change::Initialize { formation, .. } => *formation == current && !facts.has_entries,
            Change::DropCopy(formation) => *formation == current && facts.is_light,
            Change::Retime | Change::Fail(_) => true,
        }
    }

    pub(super) fn on_changed(
        &mut self,
        context: &mut EventContext<'_>,
        change: Change,
        result: &Result<bool, Error>,
    ) {
        debug_assert!(self.changes > 0, "each change must end once");
        self.changes = self.changes.saturating_sub(1);
        let is_done = match result {
            Ok(is_done) => *is_done,
            Err(error) => return tracing::error!(%error, "could not {}", change.purpose()),
        };
        match change {
            Change::Found(start) if is_done => {
                start.warnings.iter().for_each(|text| self.report_rollback(text));
                if start.reason.is_some() {
                    self.entered(context, start.reason);
                    context.actions.push(Action::Announce(start.next));
                }
            }
            Change::Found(start) => {
                if let Some(other) = start.rival {
                    tracing::info!(%other, "not going on without it");
                    self.loss.silence.restart(context.now);
                }
            }
            Change::Follow(_) if is_done => self.entered(context, None),
            Change::Yield(it) if is_done => {
                let before = it.from.formation;
                self.entered(
                    context,
                    it.leader.map(|_| format!("cluster {before} has yielded to it")),
                );
            }
            Change::Follow(_)
            | Change::Yield(_)
            | Change::Initialize { .. }
            | Change::Retime
            | Change::DropCopy(_)
            | Change::Fail(_) => {}
        }
    }

    /// Forgets the troubles of the last formation, and records why this node is in another.
    fn entered(&mut self, context: &mut EventContext<'_>, origin: Option<String>) {
        self.loss = MajorityLoss::with_origin(origin);
        self.slow_path.verdict = None;
        context.actions.push(Action::ResumeVoting);
    }
}

impl Change {
    const fn purpose(&self) -> &'static str {
        match self {
            Self::Found(_) => "form the cluster anew",
            Self::Follow(_) => "follow the new formation",
            Self::Yield(_) => "join the other cluster",
            Self::Initialize { .. } => "write the cluster's first entry",
            Self::Retime => "take over the new heartbeat and election times",
            Self::DropCopy(_) => "drop this node's copy",
            Self::Fail(_) => "stop",
        }
    }
}
