//! Gets a new node into a cluster: it bootstraps one, starts one from a backup, or joins an
//! existing one.
//!
//! `node/fleet/bootstrap.rs` decides when the node may bootstrap. The *founder* is the node that
//! initiates the bootstrap and writes the first log entry. Invariants: every node that a founder
//! can reach has promised to join it; a member of a cluster gives no such promise.
//!
//! # Joining
//!
//! A newcomer reaches the cluster through a seed, and compares the protocol version, the cluster's
//! name, the feature level and the store. It then takes the shared settings, follows the log of a
//! member, and opens a session. The Raft group does not change.
//!
//! # Starting with several voters
//!
//! With `bootstrap_expect = N`, the cluster begins once N nodes are waiting, and they vote from the
//! start, up to the target number of voters. If more than N nodes start, a second cluster can form
//! among those that are cut off.
//!
//! The nodes' promises last 10 s and are not on disk, so a founder whose start has stalled asks for
//! them again; see `renew_promises`. Such a start stays stalled while a voter is missing, a disk
//! hangs, or a node keeps a promise to a dead founder. The remedy is to restart that node. If it
//! has already voted, and no node was ever ready, the data folders must be emptied.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::future::join_all;
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_base::time::timeouts;
use quorate_data::keyspace::Keyspace;
use quorate_raft::error::Error;
use quorate_raft::replica::history::{History, Origin};
use quorate_raft::replica::record::{ALL_LOST, Kind, Position, Record};
use quorate_raft::replica::wire::{Answer, Call};
use tokio::time::Instant;

use super::driver::copies::Basis;
use super::driver::lease;
use super::machine::Event;
use super::machine::change::{Change, Start};
use super::machine::destination::Destination;
use super::machine::facts::Candidate;
use super::machine::founding::{Asker, Failure, Founding, Grounds};
use super::machine::observation::Observation;
use super::shared::Recovery;
use crate::store::remote::{Found, Remote};

/// How many members are asked for the settings of their cluster at once.
const SETTINGS_FANOUT: usize = 16;

/// The number of nodes and voters that a bootstrap waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expect {
    /// Number of nodes that must be present.
    pub nodes: usize,
    /// Number of initial voters. The other nodes become observers.
    pub voters: usize,
}

/// Starts an empty cluster with this node as sole voter, without asking any other node. Does
/// nothing if this node already has entries.
pub(crate) fn form_alone(shared: &Recovery, origin: Origin) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        if shared.replica.has_entries() {
            return Ok(());
        }
        let formation = shared.new_formation();
        let members = BTreeMap::from([(shared.replica.node, shared.replica.placement.clone())]);
        initialize(shared, formation, origin, members).await
    })
}

/// Enters `formation` and writes its first log entry, which makes `members` the voters.
async fn initialize(
    shared: &Recovery,
    formation: FormationId,
    origin: Origin,
    members: BTreeMap<NodeId, Placement>,
) -> Result<(), Error> {
    let settings = *shared.replica.state.settings.borrow();
    shared.replica.enter(formation, settings);
    shared.learn_history(&History::new(formation, origin));
    if shared.replica.state.is_light() {
        shared.replica.state.await_no_snapshot();
    }
    shared.requests.features.skip_wait(&shared.replica);
    let count = members.len();
    if shared.replica.log.vote().is_some_and(|vote| vote.leader_id.term > 0) {
        shared.driver.change(Change::Initialize { formation, members: members.into() }).await?;
    } else {
        let initialized = shared.replica.raft().initialize(members).await;
        initialized.map_err(|error| Error::Fatal(error.to_string()))?;
    }
    tracing::info!(%formation, voters = count, "formed a cluster");
    check_empty_start(shared);
    Ok(())
}

/// Forms a single-node cluster from a backup.
///
/// A restored cluster replaces only clusters that began before it. So it is dated after `latest`,
/// the start of the newest known cluster in Unix milliseconds, even if the local clock is behind.
///
/// A restore drops the attachment that its backup has. With a store, it waits for the lease, stores
/// its snapshot, and takes the head.
pub(crate) fn restore(
    shared: &Recovery,
    (index, mut keyspace): (u64, Keyspace),
    mut latest: u64,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let replica = &shared.replica;
        if replica.has_entries() {
            let what = "a backup is restored into a new cluster only, and this node's data folder holds one";
            return Err(Error::Fatal(what.to_owned()));
        }
        // No session opens before index 2, so this is a Redis RDB file and the cluster is new.
        if index <= 1 {
            shared.requests.features.skip_wait(&shared.replica);
        }
        let failed = |error: quorate_disk::object_store::Error| {
            Error::Fatal(format!("cannot restore into the store: {error}"))
        };
        let mut store = None;
        if let Some(remote) = shared.store.setting() {
            let found = lease::await_lapse(remote).await.map_err(failed)?;
            latest = latest.max(found.head().map_or(0, |it| it.tenure.founded_at()));
            store = Some((remote, found));
        }
        let now = replica.clock.now().as_millis().max(latest.saturating_add(1_000));
        let formation = FormationId::restored(now, replica.random_u64());
        let copy = first_copy(shared, History::new(formation, Origin::Established), index);
        if let Some((remote, found)) = &store {
            remote.keep_history(true);
            Box::pin(lease::store_first_state(shared, remote, found, &copy, &mut keyspace))
                .await
                .map_err(failed)?;
            remote.keep_history(false);
        }
        if !found_on(shared, copy, keyspace, formation).await? {
            return Err(Error::Fatal("a cluster began while the backup was restored".to_owned()));
        }
        tracing::info!(%formation, index, "formed a cluster with the state of a backup");
        Ok(())
    })
}

/// Begins the next formation of `history` with its state at `index`, without asking any other node.
/// The caller must know that the history has no other member or copy.
pub(crate) fn resume_alone(
    shared: &Recovery,
    (index, keyspace): (u64, Keyspace),
    history: History,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let next = history.formation.next(shared.replica.random_u64());
        if !found_on(shared, first_copy(shared, history, index), keyspace, next).await? {
            return Err(Error::Fatal("a cluster began while the state was loaded".to_owned()));
        }
        tracing::info!(%next, index, "continuing with the state that this machine has kept");
        Ok(())
    })
}

/// Describes a state from outside the cluster, with which a formation of `history` begins.
fn first_copy(shared: &Recovery, history: History, index: u64) -> Record {
    let position = Position { index, ..Position::default() };
    Record::new(shared.replica.node, Kind::Memory, history, position)
}

/// Begins `next` with `keyspace`. Returns `false` if this node has entered a cluster meanwhile.
async fn found_on(
    shared: &Recovery,
    copy: Record,
    keyspace: Keyspace,
    next: FormationId,
) -> Result<bool, Error> {
    let before = shared.replica.links.formation();
    let start = Start { before, next, is_from_outside: true, ..Start::default() };
    shared.driver.change_with(Change::Found(Box::new(start)), Basis::detached(copy, keyspace)).await
}

/// Bootstraps a new cluster with this node as sole voter, unless one of `others` refuses. It begins
/// with `first`, which is a state and its index, or else empty. Returns `true` if it has begun.
pub(crate) async fn bootstrap(
    shared: &Recovery,
    others: &[Candidate],
    origin: Origin,
    first: Option<(u64, Keyspace)>,
) -> Result<bool, Error> {
    let is_free =
        shared.bootstrap_promise.holder().is_none_or(|holder| holder == shared.replica.node);
    if !is_free
        || shared.replica.has_entries()
        || shared.replica.state.awaited_snapshot().is_some()
            && (!shared.replica.state.is_light()
                || shared.with_machine(|it, facts| it.has_left_state(facts)))
    {
        return Ok(false);
    }
    if let Some(remote) = shared.store.setting() {
        return match first {
            Some(first) => Box::pin(bring_to_store(shared, remote, origin, first)).await,
            None => Box::pin(bootstrap_with_store(shared, remote, origin)).await,
        };
    }
    let voters = BTreeMap::from([(shared.replica.node, shared.replica.placement.clone())]);
    let Some(formation) = gather_promises(shared, others, &voters).await else { return Ok(false) };
    // This node's own promise may have expired during a stall.
    let Some(guard) = shared.replica.hold_formation(formation).await else { return Ok(false) };
    let Some((index, keyspace)) = first else {
        return initialize(shared, formation, origin, voters).await.map(|()| true);
    };
    // The others have promised to an empty log. They join its successor, and fetch the state.
    drop(guard);
    let copy = first_copy(shared, History::new(formation, origin), index);
    found_on(shared, copy, keyspace, formation.next(shared.replica.random_u64())).await
}

/// Like [`bootstrap_with_store`], for a cluster that begins with a state.
async fn bring_to_store(
    shared: &Recovery,
    remote: &Remote,
    origin: Origin,
    (index, mut keyspace): (u64, Keyspace),
) -> Result<bool, Error> {
    let formation = shared.new_formation();
    let copy = first_copy(shared, History::new(formation, origin), index);
    let stored = lease::store_first_state(shared, remote, &Found::Absent, &copy, &mut keyspace);
    if let Err(error) = Box::pin(stored).await {
        await_store_retry(shared, &error).await;
        return Ok(false);
    }
    found_on(shared, copy, keyspace, formation).await
}

async fn await_store_retry(shared: &Recovery, error: &quorate_disk::object_store::Error) {
    shared.store.notes.lock().bootstrap_failure = Some(error.into());
    tokio::time::sleep(timeouts::UPKEEP_INTERVAL).await;
}

/// Begins an empty cluster by creating the store's head, which only one founder can do.
///
/// The founder stores an empty snapshot, takes the absent head, and begins attached, at feature
/// level 5 (`driver/lease.rs`). If a seed is silent, the new cluster is provisional, as it is
/// without a store.
async fn bootstrap_with_store(
    shared: &Recovery,
    remote: &Remote,
    origin: Origin,
) -> Result<bool, Error> {
    let formation = shared.new_formation();
    let grounds = Grounds::EmptyStore(History::new(formation, origin));
    match shared.driver.found(Founding::new(Asker::Task, grounds, formation, None), None).await {
        Ok(true) => {
            tracing::info!(%formation, store = remote.address, "formed a cluster");
            tracing::warn!(
                store = remote.address,
                "the store has no state, so the fleet begins empty. If it had another store before, stop it and run `quorate restore OLD_STORE`"
            );
            check_empty_start(shared);
            return Ok(true);
        }
        Ok(false) => {}
        Err(Failure::Store(error)) => await_store_retry(shared, &error).await,
        Err(failure) => return Err(failure.into_error()),
    }
    Ok(false)
}

/// Reports the loss if the empty cluster that this node has just begun had a predecessor.
fn check_empty_start(shared: &Recovery) {
    let has_seen_record = shared.machine().discovery.has_seen_record;
    if has_seen_record {
        shared.observe(Observation::RolledBack(ALL_LOST));
    }
}

/// Tells the machine what gossip shows, and follows a successor of this node's formation.
pub(crate) fn see<'a>(shared: &'a Recovery, others: &'a [Candidate]) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let facts = &shared.facts();
        let now = Instant::now();
        shared.observe(Observation::Gossiped { now, facts, others });
        let successor = shared.machine().successor(now, facts);
        if let Some(next) = successor {
            // The machine logs a failure.
            let seen = Event::SuccessorSeen { next, members: others.to_vec() };
            let _has_failed = shared.driver.ask(seen).await.is_err();
        }
    })
}

/// Follows `next`, which `founder` has begun, without waiting for gossip.
pub(super) async fn follow(shared: &Recovery, next: FormationId, founder: (NodeId, Placement)) {
    let (node, placement) = founder;
    let members = [Candidate { node, placement, formation: Some(next), is_forming: false }];
    if shared.driver.ask(Event::SuccessorSeen { next, members: members.to_vec() }).await.is_ok() {
        step(shared, &members, None).await;
    }
}

/// Tries to join or bootstrap a cluster. Call this every few hundred milliseconds.
pub(crate) fn step<'a>(
    shared: &'a Recovery,
    others: &'a [Candidate],
    expect: Option<Expect>,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        discover_members(shared, others).await;
        if shared.replica.is_member() || shared.replica.light_leader().is_some() {
            return;
        }
        // Nodes of an older epoch may not know yet that the cluster has moved on.
        let current = shared.replica.links.formation();
        let formed: OrdSet<_> = others.iter().filter_map(|it| it.formation).collect();
        let formed = formed.into_iter().filter(|it| *it == current || may_join(shared, *it));
        let formed = formed.max_by_key(|formation| (*formation == current, formation.rank()));
        if let Some(formation) = formed {
            join(shared, others, formation).await;
            discover_members(shared, others).await;
            return;
        }
        let Some(expect) = expect.filter(|_| current.epoch <= 1) else {
            return;
        };
        if shared.replica.has_entries() {
            renew_promises(shared, others, expect).await;
            return;
        }
        let waiting: OrdMap<_, _> = others
            .iter()
            .filter(|other| other.is_forming)
            .map(|other| (other.node, other.placement.clone()))
            .chain([(shared.replica.node, shared.replica.placement.clone())])
            .collect();
        // Only the lowest id initiates, so that waiting nodes do not compete for promises.
        let is_first = waiting.keys().next() == Some(&shared.replica.node);
        let is_free =
            shared.bootstrap_promise.holder().is_none_or(|holder| holder == shared.replica.node);
        if waiting.len() >= expect.nodes && is_first && is_free {
            let members: BTreeMap<_, _> = waiting.into_iter().take(expect.nodes.max(1)).collect();
            let Some(formation) = gather_promises(shared, others, &members).await else { return };
            let Some(_guard) = shared.replica.hold_formation(formation).await else { return };
            let voters = members.into_iter().take(expect.voters.max(1)).collect();
            if let Err(error) = initialize(shared, formation, Origin::Established, voters).await {
                tracing::error!(%error, "could not form a cluster");
            }
        }
    })
}

/// Asks the voters of a bootstrap that has stalled for their promises again.
///
/// Promises expire and are not persisted. A voter that has lost its promise refuses to vote, and
/// gossip does not list a formation until it has applied an entry. With a bare majority, the other
/// nodes might have formed a second cluster. So this requires all voters and the expected node
/// count, and a probe (which reserves nothing) must find no node in another formation.
async fn renew_promises(shared: &Recovery, others: &[Candidate], expect: Expect) {
    let replica = &shared.replica;
    if shared.bootstrap_promise.holder().is_some() || others.len() + 1 < expect.nodes {
        return;
    }
    let initiator = replica.node;
    let formation = replica.links.formation();
    let voters: Vec<_> =
        others.iter().filter(|other| replica.is_voter(other.node)).cloned().collect();
    if voters.len() + 1 != replica.voters().len() || !replica.votes() {
        return;
    }
    let is_free = async |other: &Candidate| {
        let report = shared.probe((other.node, &other.placement), &[]).await;
        report.is_some_and(|it| it.formation.or(it.entering).is_none_or(|it| it == formation))
    };
    if join_all(others.iter().map(is_free)).await.contains(&false) {
        return;
    }
    let settings = Box::new(*replica.state.settings.borrow());
    let call = Call::Bootstrap { initiator, formation, settings };
    let ask = async |other: &Candidate| {
        let peer = replica.links.peer(other.node, &other.placement);
        replica.links.call_unformed(&peer, &call, timeouts::CALL_TIMEOUT).await.is_ok()
    };
    join_all(voters.iter().map(ask)).await;
}

/// Returns `true` if this node, which has no cluster, may join `formation`.
fn may_join(shared: &Recovery, formation: FormationId) -> bool {
    let mut records = shared.machine_records();
    records.extend(shared.replica.light_trace());
    shared.with_machine(|it, facts| {
        it.may_enter(facts, formation) && it.may_join(facts, formation, &records)
    })
}

/// Requests promises from `others`. Returns the new formation if none refuses and all `needed`
/// nodes reply.
///
/// A node promises one formation at a time, so two founders that reach it cannot both succeed.
/// After a failure the promises are withdrawn, or they would block the next attempt until they
/// expire.
async fn gather_promises(
    shared: &Recovery,
    others: &[Candidate],
    needed: &BTreeMap<NodeId, Placement>,
) -> Option<FormationId> {
    let initiator = shared.replica.node;
    let formation = shared.new_formation();
    let settings = *shared.replica.state.settings.borrow();
    let own = shared.bootstrap_promise.promise(&shared.replica, initiator, formation, settings);
    if !matches!(own, Answer::Done) {
        return None;
    }
    let ask = async |other: &Candidate| {
        let peer = shared.replica.links.peer(other.node, &other.placement);
        let settings = Box::new(*shared.replica.state.settings.borrow());
        let call = Call::Bootstrap { initiator, formation, settings };
        let answer = shared.replica.links.call_unformed(&peer, &call, timeouts::CALL_TIMEOUT).await;
        // An unreachable node must not block the bootstrap, unless it is needed.
        answer.map_or(!needed.contains_key(&other.node), |it| matches!(it, Answer::Done))
    };
    if join_all(others.iter().map(ask)).await.into_iter().all(|is_promised| is_promised) {
        return Some(formation);
    }
    tracing::info!(%formation, "not everybody promised; trying again");
    let withdraw = async |other: &Candidate| {
        let peer = shared.replica.links.peer(other.node, &other.placement);
        let call = Call::Withdraw { formation };
        shared.replica.links.call_unformed(&peer, &call, timeouts::CALL_TIMEOUT).await.is_ok()
    };
    join_all(others.iter().map(withdraw)).await;
    shared.bootstrap_promise.withdraw(&shared.replica, formation);
    // Random backoff, so that competing founders do not collide again.
    tokio::time::sleep(Duration::from_millis(shared.replica.random_u64() % 300)).await;
    None
}

/// Enters an existing cluster's formation. `observers::follow` then fetches its state.
async fn join(shared: &Recovery, others: &[Candidate], formation: FormationId) {
    // The slow path handles a node that already has a log.
    if shared.replica.has_entries() || shared.replica.links.is_formation(formation) {
        return;
    }
    let members = others.iter().filter(|other| other.formation == Some(formation));
    let host = &shared.replica.placement.host;
    let neighbours = members.clone().filter(|other| other.placement.host == *host).count();
    let members = members.take(SETTINGS_FANOUT).map(|other| (other.node, &other.placement));
    let before = shared.replica.links.formation();
    // The cluster's settings determine the effect of its first entries, so fetch them first.
    let Some((settings, demand)) = shared.requests.ask_settings(members).await else { return };
    if let Err(reason) = shared.replica.local.budget.check(neighbours + 1, demand) {
        return shared.replica.fail(reason).await;
    }
    // Check again: during the call, this node may have entered a cluster or become light.
    if let Some(_empty) = shared.replica.lock_if_empty()
        && shared.replica.links.formation() == before
        && shared.replica.state.is_following()
    {
        shared.observe(Observation::Entering(Destination::new(formation, others)));
        shared.replica.enter(formation, settings);
    }
}

/// Registers this formation's members as sources, and learns its ancestry from one of them.
async fn discover_members(shared: &Recovery, others: &[Candidate]) {
    let current = shared.replica.links.formation();
    shared.observe(Observation::Met { facts: &shared.facts(), others });
    let knows_history = shared.machine().knows_history_of(current);
    let same =
        || others.iter().filter(|other| current.is_some() && other.formation == Some(current));
    if !knows_history
        && let Some(member) = same().max_by_key(|_| shared.replica.random_u64())
        && let Some(report) = shared.probe((member.node, &member.placement), &[]).await
    {
        // Prefer the leader's report: a new member may not know the ancestry yet.
        let from_leader = match report.leader.as_ref().filter(|(id, _)| *id != member.node) {
            Some((leader, placement)) => shared.probe((*leader, placement), &[]).await,
            None => None,
        };
        shared.learn_history(&from_leader.unwrap_or(report).history);
    }
    shared.observers.upstream.add_known(same().map(|other| (other.node, other.placement.clone())));
}
