//! Turns this node from a replica into a *light node*, which has no copy of the state, and back,
//! while it keeps serving.
//!
//! The replicated state records each node's role. This task makes the node match its recorded role,
//! and asks the leader for another when it needs one. `replica/role.rs` defines the roles and their
//! transitions.
//!
//! A node that is *following* gossips and receives the log. While it is light, it serves from its
//! *mirror*: the state of its own session, as a replica (its *gateway*) reports it. The role
//! `Pinned` keeps the leader from demoting a replica.
//!
//! Invariant: a node drops its log only after the leader has confirmed that nothing relies on it.
//!
//! # Promotion
//!
//! The node keeps serving through its gateway while it joins gossip and fetches a snapshot. When
//! its copy is as new as the gateway's reports, it switches to the copy between two entries. If the
//! copy shows that its session has ended, it first waits up to 5 s for a gateway to send what was
//! removed with the session.
//!
//! # Demotion
//!
//! 1. The node sends its own light nodes away, waits for the reads that use its copy, and switches
//!    to a gateway.
//! 2. It stops its Raft engine, and then asks the leader to confirm that it is not in the Raft
//!    group.
//! 3. Only then does it drop its log. A voter that forgot its log and its vote could help to elect
//!    a leader that lacks committed entries.
//!
//! Afterwards the node accepts Raft messages again only once it has a snapshot that is at least as
//! new as that confirmation. Until its journal is removed, it offers the journal as a stored copy.
//! A light node cannot replace a journal that it removes. So it removes none until the voters have
//! been unchanged for a minute, and most of them confirm that they have their own
//! (`node/rendezvous/journal`).

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_base::time::{beat, timeouts};
use quorate_data::command::entry::SessionRole;
use quorate_raft::replica::budget::Demand;
use quorate_raft::replica::peers::REGION_RTT_MAX;
use quorate_raft::replica::role::{LocalRole, RoleEvent};
use quorate_raft::replica::wire::{Call, LightCall};
use tokio::time::{Instant, sleep, timeout};

use super::leader;
use super::shared::Light;
use crate::recovery::machine::change::Change;
use crate::recovery::machine::observation::Observation;

/// How long calls may be held up for one attempt to switch.
const SWITCH_TIMEOUT: Duration = Duration::from_millis(200);
/// The feed is paused only if the copy lacks fewer entries than this.
const SWITCH_LAG_MAX: u64 = 1024;
/// How long light nodes get to move away, and how long a switch must last before the next step.
const SETTLE_TIME: Duration = timeouts::CALL_TIMEOUT;
/// How long a switch to the copy waits for a gateway to report the end of this node's session.
const SESSION_END_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT;
/// How long a light node may take to find the other survivors before a recovery.
const DISCOVERY_TIMEOUT: Duration = timeouts::SILENCE_TIMEOUT.saturating_mul(4);

/// Runs until the node is dropped.
pub(crate) async fn run(shared: Arc<Light>) {
    let replica = &shared.replica;
    let mut switched_at = Instant::now();
    loop {
        let is_changing = replica.state.role.get() == LocalRole::Following;
        tokio::select! {
            biased;
            () = replica.copy.changed.notified() => {}
            () = beat::next(if is_changing { timeouts::STEP_INTERVAL } else { timeouts::IDLE_INTERVAL }) => {}
        }
        let switches = replica.state.role.watch_light();
        let is_settled = switched_at.elapsed() >= SETTLE_TIME;
        step(&shared, is_settled).boxed().await;
        if switches.has_changed().unwrap_or(false) {
            switched_at = Instant::now();
        }
    }
}

/// Takes at most one step towards the recorded role, or asks the leader for another role.
///
/// `is_settled` says that the last switch is at least [`SETTLE_TIME`] old. Only the steps that give
/// up a copy wait for it.
async fn step(shared: &Light, is_settled: bool) {
    let replica = &shared.replica;
    let role = shared.replica.recorded_role();
    let local = replica.state.role.get();
    let has_leader = replica.light_leader().is_some();
    let needs_no_copy = role.is_some_and(|(_, role)| !role.has_copy());
    if local == LocalRole::Following
        && replica.is_member()
        && (!needs_no_copy || !has_leader || replica.votes())
    {
        return switch_to_copy(shared).await;
    }
    let Some((session, role)) = role else {
        return;
    };
    let wanted = match local {
        _ if shared.is_leaving() => return,
        LocalRole::Light | LocalRole::Following if has_leader => role_of_light_node(shared, role),
        LocalRole::Replica if shared.recovery.has_leader() => {
            role_of_replica(shared, role, is_settled)
        }
        LocalRole::Light | LocalRole::Following | LocalRole::Replica | LocalRole::Closing => return,
    };
    if wanted != role {
        leader::call(
            shared,
            Call::Light(LightCall::SetRole { session, from: role, to: wanted }),
            timeouts::RESPONSE_TIMEOUT,
        )
        .await;
    } else if role.has_copy() {
        follow(shared);
    } else if is_settled {
        match local {
            LocalRole::Replica => demote(shared).await,
            LocalRole::Following => drop_copy(shared).await,
            LocalRole::Light | LocalRole::Closing => {}
        }
    }
}

/// Returns the role that this light node should have. It accepts a promotion unless it cannot hold
/// a copy.
///
/// It is `Never` with `copy=never` or too little memory, and otherwise `Pinned` if the node needs a
/// copy. Failing that, it is `Never` without the right to vote, and `Reserve` if the node drains or
/// is far from the leader.
fn role_of_light_node(shared: &Light, recorded: SessionRole) -> SessionRole {
    let replica = &shared.replica;
    let uplink = &shared.replica.uplink;
    if let Some(Some(demand)) = replica.with_mirror(|it| Some(it.figures.as_ref()?.demand)) {
        check_memory(shared, demand);
    }
    let is_far = || {
        let settled = uplink.attachment().filter(|it| it.since.elapsed() > SETTLE_TIME * 5);
        let round_trip = settled.and_then(|it| replica.links.transport.min_rtt(&it.gateway));
        uplink.status().is_far || round_trip > Some(REGION_RTT_MAX)
    };
    if shared.copy_obstacle().is_some() {
        SessionRole::Never
    } else if recorded.has_copy() {
        recorded
    } else if replica.copy.is_needed() {
        SessionRole::Pinned
    } else if replica.light_role() == SessionRole::Light && is_far() {
        SessionRole::Reserve
    } else {
        replica.light_role()
    }
}

/// Returns the role that this replica should have.
///
/// It asks for `Pinned` while it needs its copy, which also undoes a demotion. Every new replica
/// starts as `Pinned`, so in a large fleet it must ask for `Replica` before the leader can demote
/// it.
///
/// A node needs its copy with `copy=always`, `lost_majority=continue` or a data folder, for a call
/// that needs one, during a merge, and as the gateway of a far region.
fn role_of_replica(shared: &Light, recorded: SessionRole, is_settled: bool) -> SessionRole {
    let replica = &shared.replica;
    let peers = &shared.replica.links.peers;
    // The oldest replica of a region without the leader stays, as that region's gateway.
    let serves_region = || {
        let is_far = shared.requests.observers.leader().is_some_and(|(id, _)| peers.is_far(id));
        let replicas = replica.state.roster.replicas.borrow();
        is_far
            && !replicas
                .values()
                .take_while(|it| it.node != replica.node)
                .any(|it| peers.is_close(it.node))
    };
    let is_in_group = || replica.membership().get_node(&replica.node).is_some();
    let is_large = replica.state.roster.len() > replica.local.policy.copy.small_fleet();
    if replica.copy.is_needed()
        || shared.recovery.merges.is_merging()
        || serves_region()
        || !recorded.has_copy() && is_in_group()
    {
        SessionRole::Pinned
    } else if recorded == SessionRole::Pinned && is_large && is_settled {
        SessionRole::Replica
    } else {
        recorded
    }
}

/// Records whether this process has memory for a copy.
pub(super) fn check_memory(shared: &Light, demand: Demand) {
    let replica = &shared.replica;
    let replicas = shared.replica.state.roster.replicas.borrow();
    let neighbours = replicas
        .values()
        .filter(|it| it.node != replica.node && it.placement.host == replica.placement.host);
    *replica.copy.too_small.lock() =
        replica.local.budget.check(neighbours.count() + 1, demand).err();
}

/// Makes this node join gossip and follow the log, unless it does already.
pub(crate) fn follow(shared: &Light) {
    let replica = &shared.replica;
    replica.with_mirror(|mirror| {
        if replica.state.is_following() {
            return;
        }
        let formation = mirror.history.formation;
        if replica.links.formation() != formation {
            // No gateway of the formation that a lookup has named was reached.
            replica.links.set_formation(formation);
            replica.links.set_history(&mirror.history);
        }
        if formation.is_some() {
            // Replaying the log could bring back a membership in which this node had a vote.
            replica.state.await_snapshot(mirror.index);
            replica.state.role.apply(RoleEvent::NeedsCopy);
        } else {
            replica.state.role.apply(RoleEvent::JoinsAsNew);
            replica.copy.unblock();
        }
        replica.copy.changed.notify_one();
    });
}

/// Joins gossip and waits for the other survivors, because any of them may have a copy.
pub(crate) async fn prepare_recovery(shared: &Light) -> Result<(), String> {
    if let Some(obstacle) = shared.copy_obstacle() {
        return Err(format!("{obstacle}; recover at another node"));
    }
    let _wish = shared.replica.copy.wish();
    follow(shared);
    let settled = async {
        while !shared.recovery.machine().discovery.is_settled && !shared.recovery.has_leader() {
            sleep(timeouts::IDLE_INTERVAL).await;
        }
    };
    timeout(DISCOVERY_TIMEOUT, settled)
        .await
        .map_err(|_| "this node is still searching for the other nodes; try again".to_owned())
}

/// Takes a node that has never been in a cluster out of gossip. Returns `false` if it has been.
pub(crate) fn stand_by(shared: &Light) -> bool {
    let replica = &shared.replica;
    let Some(_empty) = replica.lock_if_empty() else { return false };
    let _mirror = replica.state.mirror.lock();
    if !shared.is_new() || replica.state.role.get() != LocalRole::Replica {
        return false;
    }
    if !replica.copy.block() || !shared.recovery.stop_following(RoleEvent::StandsBy) {
        replica.copy.unblock();
        return false;
    }
    true
}

/// Tries to finish a promotion by serving from the local copy instead of the gateway.
///
/// The copy must have every entry that the feed has shown, or callers would see the state go back.
/// Under steady writes the feed may always be ahead, so it is paused while the copy catches up.
/// After a failure, the next step tries again.
async fn switch_to_copy(shared: &Light) {
    let replica = &shared.replica;
    let state = &shared.replica.state;
    // A snapshot does not show which values an ended session still owned, but a feed does.
    let deadline = Instant::now() + SESSION_END_TIMEOUT;
    while replica.has_missed_session_end() && !replica.votes() && Instant::now() < deadline {
        sleep(timeouts::STEP_INTERVAL).await;
    }
    let formation = replica.links.formation();
    let before = state.mirror.lock().history.formation;
    if replica.cursor(formation).index > state.applied_index().saturating_add(SWITCH_LAG_MAX) {
        return;
    }
    let pause = replica.uplink.pause.lock().await;
    let index = replica.cursor(formation).index;
    let _is_behind =
        timeout(SWITCH_TIMEOUT, state.applied().wait_for(|it| *it >= index)).await.is_err();
    let has_switched = replica.switch_to_copy();
    drop(pause);
    if !has_switched {
        return sleep(SWITCH_TIMEOUT).await;
    }
    replica.copy.unblock();
    replica.uplink.changed.send_replace(());
    if !replica.links.is_formation(before) {
        shared.recovery.observe(Observation::Left(before));
    }
    // The record lists the learners that have a session, and the sessions now come from the copy.
    state.record(|recorder| state.record_position(recorder));
    if let Some(session) = state.pending.session() {
        *shared.requests.last_renewal.lock() = Instant::now();
        // A renewal of its own tells the leader that this node can take a vote.
        leader::call(shared, Call::Renew { session }, timeouts::RESPONSE_TIMEOUT).await;
    }
}

/// Tries to make this replica serve through a gateway. The copy stays until [`drop_copy`].
///
/// Its own light nodes move away first, because each feed holds a guard on the copy. New guards are
/// then refused until the existing ones are gone. If that takes too long, the node stays a replica
/// for now, so that calls are not held up.
async fn demote(shared: &Light) {
    let replica = &shared.replica;
    let feeds = &shared.replica.state.feeds;
    replica.state.role.apply(RoleEvent::CopyNotNeeded);
    let _are_late =
        timeout(SETTLE_TIME, feeds.open.subscribe().wait_for(|it| it.is_empty())).await.is_err();
    feeds.close_all();
    shared.recovery.voters.run_hand_over_hook().await;
    let is_unused = async {
        while !replica.copy.block() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let is_unused = timeout(SWITCH_TIMEOUT, is_unused).await.is_ok();
    // Check again: during the waits, the role may have changed or a call may have needed the copy.
    let is_due = replica
        .recorded_role()
        .is_some_and(|(_, it)| !it.has_copy() && role_of_replica(shared, it, true) == it);
    replica.uplink.expect_leader(shared.requests.observers.leader().map(|(id, _)| id));
    let has_switched =
        is_unused && is_due && shared.recovery.has_leader() && replica.switch_to_light();
    if has_switched {
        replica.uplink.changed.send_replace(());
    } else {
        replica.state.role.apply(RoleEvent::DemotionCancelled);
        replica.copy.unblock();
        sleep(SETTLE_TIME).await;
    }
}

/// Frees the log and the copy of a demoted node, if the leader agrees.
async fn drop_copy(shared: &Light) {
    let replica = &shared.replica;
    let Some(attachment) = replica.uplink.route() else { return };
    // The machine logs a failure.
    let _has_failed =
        shared.recovery.driver.change(Change::DropCopy(attachment.formation)).await.is_err();
    if replica.state.is_following() {
        sleep(timeouts::RESPONSE_TIMEOUT).await;
    }
}
