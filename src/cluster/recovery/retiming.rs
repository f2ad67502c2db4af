//! Adapts Raft's timeouts to the round-trip times between the nodes, and restarts the Raft engine
//! when they change, because it reads them only at startup.
//!
//! `replica/restart.rs` honours the read leases that the old engine has promised. Invariant: the
//! leader restarts last and hands over first, so writes wait for at most one planned leader change.
//!
//! If the furthest member of the Raft group is more than 35 ms away, a node's heartbeat interval
//! becomes at least 4/3 of that round trip, and its election timeouts follow. Safety does not
//! depend on all nodes having the same times: with each vote, a voter says for how long it will
//! elect no other leader. It promises a lease of at most 400 ms whatever the settings, which bounds
//! the wait after a restart of its engine.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_base::time::beat;
use quorate_raft::config::{Timing, min_heartbeat};
use quorate_raft::replica::peers::SAMPLE_INTERVAL;
use quorate_raft::replica::restart::PROMISE_MAX;
use tokio::time::{Instant, sleep};

use super::machine::change::Change;
use super::shared::Recovery;
use crate::voters::manager::hand_over;

/// Time that the leader allows for the followers' engine restarts.
const RESTART_GRACE: Duration = Duration::from_millis(100);

/// How long round trips must stay low before the timeouts are shortened.
const SHORTEN_DELAY: Duration = Duration::from_secs(20);

/// Samples round trips and restarts the engine on timing changes, until the node is dropped.
pub(crate) async fn run(shared: Arc<Recovery>) {
    let mut changes = shared.replica.state.settings.subscribe();
    let mut samples = beat::every(SAMPLE_INTERVAL);
    let mut last_needed = Instant::now();
    loop {
        if !shared.replica.engines.timing().same_for_engine(&shared.replica.timing()) {
            retime(&shared).await;
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return },
            _ = samples.tick() => measure(&shared, &mut last_needed),
        }
    }
}

/// Adapts the timeouts to the farthest Raft member. They grow at once, but shrink only
/// `SHORTEN_DELAY` after `last_needed`.
fn measure(shared: &Recovery, last_needed: &mut Instant) {
    let peers = &shared.replica.links.peers;
    peers.sample(shared.replica.links.transport.round_trips());
    let membership = shared.replica.membership();
    // Include future voters: restarting before they vote avoids a leader change.
    let is_small = membership.voter_ids().count() < shared.replica.voting().target.min(3);
    let current = shared.replica.is_member().then(|| shared.replica.links.formation());
    let living = shared.living();
    let arriving =
        living.iter().filter(|it| is_small && (it.formation.is_none() || it.formation == current));
    let arriving = arriving.map(|it| it.node).filter(|node| peers.may_vote(*node));
    let all = membership.nodes().map(|(node, _)| *node).chain(arriving);
    let furthest = all.map(|node| peers.round_trip(node)).max();
    let furthest = furthest.unwrap_or_default();
    let now = min_heartbeat(furthest);
    let before = min_heartbeat(*shared.replica.state.round_trip.borrow());
    if now >= before {
        *last_needed = Instant::now();
    }
    if now > before || now < before && last_needed.elapsed() > SHORTEN_DELAY {
        *last_needed = Instant::now();
        shared.replica.state.round_trip.send_replace(furthest);
        let Timing { heartbeat, election_min, election_max, .. } = shared.replica.timing();
        tracing::info!(round_trip = ?furthest, ?heartbeat, ?election_min, ?election_max, "the times follow the distance to the voters");
    }
}

async fn retime(shared: &Recovery) {
    if shared.replica.is_leader() && shared.replica.voters() != [shared.replica.node].into() {
        // Wait until the restarted followers' promises have expired and they can vote again.
        sleep(RESTART_GRACE + PROMISE_MAX).await;
        let others = shared.replica.successors().into_iter();
        let successor =
            others.min_by_key(|id| shared.replica.last_ack_age(*id).unwrap_or(Duration::MAX));
        if let Some(successor) = successor.filter(|_| shared.replica.is_leader()) {
            hand_over(&shared.voters, successor).await;
        }
    }
    // A new engine would elect itself.
    while shared.holds_election.load(Ordering::SeqCst) {
        sleep(PROMISE_MAX).await;
    }
    // The machine logs a failure.
    let _has_failed = shared.driver.change(Change::Retime).await.is_err();
}
