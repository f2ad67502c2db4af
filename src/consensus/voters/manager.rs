//! The leader's task that changes the voters as the plan says.
//!
//! `sight.rs` builds the plan's input. Invariant: changes are made one at a time, and only to the
//! membership that the plan has seen (compare and set).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Precondition, RaftMetrics};
use tokio::time::timeout;

use super::plan::{Decision, Step, plan};
use super::shared::Voters;
use super::sight::Sight;
use crate::consensus::replica::raft::Types;
use crate::ids::NodeId;
use crate::time::beat;

/// How often the leader looks whether something is to be done.
const LOOK: Duration = Duration::from_millis(100);
/// How soon it looks again while something is expected.
const LOOK_SOON: Duration = Duration::from_millis(5);
/// How soon after a step that failed.
const LOOK_AFTER_FAILURE: Duration = Duration::from_millis(20);
/// How long one step may take before the leader looks again.
const STEP_MAX: Duration = Duration::from_secs(2);

const fn name(step: &Step) -> &'static str {
    match step {
        Step::Rest => "nothing",
        Step::Wait => "waiting",
        Step::Finish => "finishing",
        Step::Readdress(_) => "noting an address",
        Step::Learn(_) => "adding a learner",
        Step::Vote(_) => "moving votes",
        Step::Forget(_) => "dropping learners",
        Step::HandOver(_) => "handing leadership over",
    }
}

/// Notes the decision, and logs it if its step is another one: the reasons of one step differ by their figures alone.
fn note(shared: &Voters, decision: &Decision) {
    let text = format!("{}: {}", name(&decision.step), decision.reason);
    if shared.memory.note(&decision.step, text.clone(), || shared.replica.clock.now()) {
        if decision.step == Step::Rest {
            tracing::debug!(text, "voters");
        } else {
            tracing::info!(text, "voters");
        }
    }
}

/// The manager's task. Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Voters>) {
    loop {
        let pause = look(&shared).await;
        let pause = if pause < LOOK { tokio::time::sleep(pause) } else { beat::next(LOOK) };
        tokio::select! {
            () = pause => {}
            () = shared.memory.wake.notified() => {}
        }
    }
}

/// Looks once, and does what is to be done. Gives how long to wait before the next look.
async fn look(shared: &Voters) -> Duration {
    let Some(sight) = Sight::take(shared) else {
        shared.memory.step_down();
        return LOOK;
    };
    let decision = plan(&sight.view);
    note(shared, &decision);
    match &decision.step {
        Step::Rest => return LOOK,
        Step::Wait => return LOOK_SOON,
        Step::HandOver(heir) => {
            hand_over(shared, *heir).await;
            return LOOK_AFTER_FAILURE;
        }
        Step::Finish | Step::Readdress(_) | Step::Learn(_) | Step::Vote(_) | Step::Forget(_) => {}
    }
    let changed = timeout(STEP_MAX, sight.change(shared, &decision.step)).await;
    shared.memory.mark_looked();
    match changed {
        Ok(Ok(())) => Duration::ZERO,
        Ok(Err(error)) => {
            tracing::debug!(%error, ?decision, "could not change the group");
            LOOK_AFTER_FAILURE
        }
        Err(_) => LOOK_AFTER_FAILURE,
    }
}

/// Brings the heir up to date and lets it lead.
pub(crate) async fn hand_over(shared: &Voters, heir: NodeId) {
    let raft = shared.replica.raft();
    let mut metrics = raft.metrics();
    let last = metrics.borrow_watched().last_log_index;
    let is_up_to_date = |metrics: &RaftMetrics<Types>| {
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(&heir)?);
        matched.map(|id| id.index()) >= last || metrics.replication.is_none()
    };
    let catch_up = async {
        while !is_up_to_date(&metrics.borrow_watched()) {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    // One that does not catch up soon gets its chance all the same: it waits for the rest of the log itself.
    let _late = timeout(shared.replica.timing().election_max, catch_up).await.is_err();
    if !shared.replica.transfer_to(heir).await {
        return;
    }
    let mut metrics = raft.server_metrics();
    let handed_over =
        async { while shared.replica.is_leader() && metrics.changed().await.is_ok() {} };
    let handed_over =
        timeout(shared.replica.timing().election_max.saturating_mul(2), handed_over).await;
    if handed_over.is_err() {
        tracing::warn!(%heir, "it did not take leadership over");
    }
}

impl Sight {
    /// Carries a step out on the membership that was seen.
    async fn change(&self, shared: &Voters, step: &Step) -> Result<(), String> {
        let places = |nodes: &BTreeSet<NodeId>| {
            nodes.iter().filter_map(|node| self.placement(*node)).collect()
        };
        let change = match step {
            Step::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Step::Readdress(node) => ChangeMembers::SetNodes(places(&[*node].into())),
            Step::Learn(nodes) => ChangeMembers::AddNodes(places(nodes)),
            Step::Vote(voters) => ChangeMembers::ReplaceAllVoters(voters.clone()),
            Step::Forget(nodes) => ChangeMembers::RemoveNodes(nodes.clone()),
            Step::Rest | Step::Wait | Step::HandOver(_) => return Ok(()),
        };
        let seen = Precondition::LastMembershipLogId { last_membership_log_id: self.stands_at };
        let changed = shared.replica.raft().change_membership_if(change, true, [seen]).await;
        changed.map(|_| ()).map_err(|error| error.to_string())
    }
}
