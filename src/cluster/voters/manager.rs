//! The leader's task that changes the Raft membership. It asks `plan` for the next step, such as
//! adding a learner or replacing a voter, and executes it.
//!
//! The task plans five times a second while the leader has a quorum, ten times a second while that
//! is in doubt, and at once when a node announces its leave.
//!
//! Invariant: changes are made one at a time, by compare-and-set on the planned membership. A step
//! therefore has no effect if the membership has changed since the leader observed it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use openraft::{ChangeMembers, Precondition, RaftMetrics};
use quorate_base::ids::NodeId;
use quorate_base::time::{beat, timeouts};
use quorate_raft::replica::raft::Types;
use tokio::time::{Instant, timeout};

use super::observation::Observation;
use super::plan::{Decision, Step, dispensable_voters, plan};
use super::shared::Voters;

/// Poll interval during [`Step::Wait`].
const FAST_POLL_INTERVAL: Duration = Duration::from_millis(5);

const fn step_name(step: &Step) -> &'static str {
    match step {
        Step::Idle => "nothing",
        Step::Wait => "waiting",
        Step::Finish => "finishing",
        Step::UpdateAddress(_) => "noting an address",
        Step::AddLearners(_) => "adding a learner",
        Step::SetVoters(_) => "moving votes",
        Step::RemoveLearners(_) => "dropping learners",
        Step::HandOver(_) => "handing leadership over",
    }
}

/// Records the decision, but logs it only if the step has changed, to avoid repeated lines.
fn log_decision(shared: &Voters, decision: &Decision) {
    let text = format!("{}: {}", step_name(&decision.step), decision.reason);
    if shared.tracker.record_decision(&decision.step, text.clone(), || shared.replica.clock.now()) {
        if decision.step == Step::Idle {
            tracing::debug!(text, "voters");
        } else {
            tracing::info!(text, "voters");
        }
    }
}

pub(crate) async fn run(shared: Arc<Voters>) {
    let open_locks = Arc::default();
    *shared.open_locks.lock() = Arc::downgrade(&open_locks);
    loop {
        let members = shared.replica.membership();
        open_locks.lock().retain(&|node| members.get_node(&node).is_some());
        let pause = run_step(&shared).await;
        let pause = if pause < timeouts::POLL_INTERVAL {
            tokio::time::sleep(pause)
        } else {
            beat::next(shared.observers.poll_interval())
        };
        tokio::select! {
            () = pause => {}
            () = shared.tracker.wake.notified() => {}
        }
    }
}

/// Plans and executes one step. Returns the delay before the next.
async fn run_step(shared: &Voters) -> Duration {
    let Some(observation) = Observation::capture(shared) else {
        shared.tracker.step_down();
        return timeouts::POLL_INTERVAL;
    };
    let decision = plan(&observation.view);
    if let Step::SetVoters(goal) = &decision.step {
        let view = &observation.view;
        debug_assert!(view.configs.len() == 1, "a change of voters must wait for the previous one");
        debug_assert!(
            view.configs.iter().chain([goal]).all(|voters| view.has_quorum(voters)),
            "the old and the new voters must each have a responsive quorum"
        );
    }
    log_decision(shared, &decision);
    let is_idle = decision.step == Step::Idle;
    shared.tracker.set_kept_drainers(dispensable_voters(&observation.view, is_idle));
    match &decision.step {
        Step::Idle => return timeouts::POLL_INTERVAL,
        Step::Wait => return FAST_POLL_INTERVAL,
        Step::HandOver(successor) => {
            hand_over(shared, *successor).await;
            return timeouts::STEP_INTERVAL;
        }
        Step::Finish
        | Step::UpdateAddress(_)
        | Step::AddLearners(_)
        | Step::SetVoters(_)
        | Step::RemoveLearners(_) => {}
    }
    let result = timeout(timeouts::CALL_TIMEOUT, observation.execute(shared, &decision.step)).await;
    shared.tracker.mark_polled();
    match result {
        Ok(Ok(())) => Duration::ZERO,
        Ok(Err(error)) => {
            tracing::debug!(%error, ?decision, "membership change failed");
            timeouts::STEP_INTERVAL
        }
        Err(_) => timeouts::STEP_INTERVAL,
    }
}

/// Waits for `successor` to catch up, then transfers leadership to it.
///
/// A transfer to a node that lags fails, and another voter wins the election. That one starts the
/// successor's replication over, so on a slow link the votes would go round without an end.
pub(crate) async fn hand_over(shared: &Voters, successor: NodeId) {
    super::leave::pass_on_leavers(shared, successor).await;
    let raft = shared.replica.raft();
    let mut metrics = raft.metrics();
    let last = metrics.borrow_watched().last_log_index;
    let is_up_to_date = |metrics: &RaftMetrics<Types>| {
        let matched = metrics.replication.as_ref().and_then(|all| *all.get(&successor)?);
        matched.map(|id| id.index()) >= last || metrics.replication.is_none()
    };
    let deadline = Instant::now() + timeouts::CATCH_UP_TIMEOUT;
    while !is_up_to_date(&metrics.borrow_watched()) {
        let has_stopped =
            matches!(timeout(timeouts::POLL_INTERVAL, metrics.changed()).await, Ok(Err(_)));
        if has_stopped
            || Instant::now() >= deadline
            || !shared.replica.is_alive(successor, timeouts::RESPONSE_TIMEOUT)
        {
            return;
        }
    }
    if !shared.replica.transfer_to(successor).await {
        return;
    }
    let mut metrics = raft.server_metrics();
    let handed_over =
        async { while shared.replica.is_leader() && metrics.changed().await.is_ok() {} };
    let handed_over =
        timeout(shared.replica.timing().election_max.saturating_mul(2), handed_over).await;
    if handed_over.is_err() {
        tracing::warn!(%successor, "leadership transfer timed out");
    }
}

impl Observation {
    /// Executes `step`, unless the membership has changed since this observation.
    async fn execute(&self, shared: &Voters, step: &Step) -> Result<(), String> {
        let placements = |nodes: &BTreeSet<NodeId>| {
            nodes.iter().filter_map(|node| self.placement(*node)).collect()
        };
        let change = match step {
            // An empty change makes openraft leave the joint configuration.
            Step::Finish => ChangeMembers::AddVoterIds(BTreeSet::new()),
            Step::UpdateAddress(node) => ChangeMembers::SetNodes(placements(&[*node].into())),
            Step::AddLearners(nodes) => ChangeMembers::AddNodes(placements(nodes)),
            Step::SetVoters(voters) => {
                return shared.replica.set_voters(voters.clone(), self.membership_log_id).await;
            }
            Step::RemoveLearners(nodes) => ChangeMembers::RemoveNodes(nodes.clone()),
            Step::Idle | Step::Wait | Step::HandOver(_) => return Ok(()),
        };
        let precondition =
            Precondition::LastMembershipLogId { last_membership_log_id: self.membership_log_id };
        let result = shared.replica.raft().change_membership_if(change, true, [precondition]).await;
        result.map(|_| ()).map_err(|error| error.to_string())
    }
}
