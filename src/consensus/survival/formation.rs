//! Bootstraps a cluster, or joins an existing one.
//!
//! Has the steps of a node that is in no cluster. `node/fleet/bootstrap.rs` decides when it may
//! bootstrap. Invariants: a founder has the promise of every node that it can reach; a member of a
//! cluster gives no promise.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::rebase::Basis;
use super::shared::Survival;
use crate::consensus::error::Error;
use crate::consensus::replica::history::{History, Origin};
use crate::consensus::replica::record::{Kind, Position, Record};
use crate::consensus::replica::wire::{Answer, Call};
use crate::ids::{FormationId, NodeId, Placement};
use crate::keyspace::Keyspace;

/// How long one call of a bootstrap may take.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// How many members are asked for the settings of their cluster at once.
const SETTINGS_FANOUT: usize = 16;

/// What a bootstrap waits for, and how many of those vote; the others follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expect {
    /// How many nodes must be there.
    pub nodes: usize,
    /// How many of them vote.
    pub voters: usize,
}

/// Forms a cluster of this node alone.
pub(crate) async fn form_alone(shared: &Survival) -> Result<(), Error> {
    if shared.replica.has_entries() {
        return Ok(());
    }
    let formation = shared.new_formation();
    let members = BTreeMap::from([(shared.replica.node, shared.replica.placement.clone())]);
    initialize(shared, formation, Origin::Established, members).await
}

async fn initialize(
    shared: &Survival,
    formation: FormationId,
    origin: Origin,
    members: BTreeMap<NodeId, Placement>,
) -> Result<(), Error> {
    let settings = *shared.replica.state.settings.borrow();
    shared.replica.enter(formation, settings);
    shared.learn_history(&History::new(formation, origin));
    shared.requests.features.skip_wait();
    let count = members.len();
    if shared.replica.log.vote().is_some_and(|vote| vote.leader_id.term > 0) {
        shared.initialize_after_vote(members.into()).await?;
    } else {
        let initialized = shared.replica.raft().initialize(members).await;
        initialized.map_err(|error| Error::Fatal(error.to_string()))?;
    }
    tracing::info!(%formation, voters = count, "formed a cluster");
    Ok(())
}

/// Forms a cluster of this node alone from a backup. It replaces every lineage that began until now,
/// or until `latest`, which another machine's clock may have given.
pub(crate) async fn restore(
    shared: &Survival,
    (index, keyspace): (u64, Keyspace),
    latest: u64,
) -> Result<(), Error> {
    let replica = &shared.replica;
    if replica.has_entries() {
        let what =
            "a backup is restored into a new cluster only, and this node's data folder holds one";
        return Err(Error::Fatal(what.to_owned()));
    }
    // No log has opened a session before index 2: this is the file of a Redis.
    if index <= 1 {
        shared.requests.features.skip_wait();
    }
    let now = replica.clock.now().as_millis().max(latest.saturating_add(1_000));
    let formation = FormationId::restored(now, replica.random_u64());
    let (history, position) =
        (History::new(formation, Origin::Established), Position { index, ..Position::default() });
    let copy = Record::new(replica.node, Kind::Memory, history, position);
    if !shared
        .rebase(replica.links.formation(), Basis::Loaded(Box::new((copy, keyspace))), formation)
        .await?
    {
        return Err(Error::Fatal("a cluster began while the backup was restored".to_owned()));
    }
    tracing::info!(%formation, index, "formed a cluster with the state of a backup");
    Ok(())
}

/// Bootstraps an empty cluster in which this node votes alone at first, if all `others` promise.
pub(crate) async fn bootstrap(
    shared: &Survival,
    others: &[Candidate],
    origin: Origin,
) -> Result<(), Error> {
    let is_free =
        shared.bootstrap_promise.holder().is_none_or(|holder| holder == shared.replica.node);
    if !is_free || shared.replica.has_entries() || shared.replica.state.awaited_snapshot().is_some()
    {
        return Ok(());
    }
    let voters = BTreeMap::from([(shared.replica.node, shared.replica.placement.clone())]);
    let Some(formation) = gather_promises(shared, others, &voters).await else { return Ok(()) };
    // A pause can outlast this node's own promise.
    let Some(_guard) = shared.replica.pin_formation(formation).await else { return Ok(()) };
    initialize(shared, formation, origin, voters).await
}

/// Another node that is alive, as gossip tells.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// Its id.
    pub node: NodeId,
    /// Where it is reached.
    pub placement: Placement,
    /// The incarnation it is in, if it is in one.
    pub formation: Option<FormationId>,
    /// Whether it waits, as this one may, for enough others to form the first cluster. Who does not, joins later.
    pub is_forming: bool,
}

/// One step towards being in a cluster, to be taken every few hundred milliseconds until it is a member.
pub(crate) async fn step(shared: &Survival, others: &[Candidate], expect: Option<Expect>) {
    discover_members(shared, others).await;
    if shared.replica.is_member() {
        return;
    }
    // Nodes of an older epoch may not have noticed yet that the cluster went on.
    let current = shared.replica.links.formation();
    let formed: BTreeMap<_, _> = others.iter().filter_map(|it| Some((it.formation?, it))).collect();
    let is_allowed = |(it, member): &(FormationId, &Candidate)| {
        *it == current || may_enter(shared, *it) && shared.may_join(member, *it)
    };
    let formed = formed.into_iter().filter(is_allowed).map(|(formation, _)| formation);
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
    let waiting: BTreeMap<_, _> = others
        .iter()
        .filter(|other| other.is_forming)
        .map(|other| (other.node, other.placement.clone()))
        .chain([(shared.replica.node, shared.replica.placement.clone())])
        .collect();
    let is_first = waiting.keys().next() == Some(&shared.replica.node);
    let is_free =
        shared.bootstrap_promise.holder().is_none_or(|holder| holder == shared.replica.node);
    if waiting.len() >= expect.nodes && is_first && is_free {
        let members: BTreeMap<_, _> = waiting.into_iter().take(expect.nodes.max(1)).collect();
        let Some(formation) = gather_promises(shared, others, &members).await else { return };
        let Some(_guard) = shared.replica.pin_formation(formation).await else { return };
        let voters = members.into_iter().take(expect.voters.max(1)).collect();
        if let Err(error) = initialize(shared, formation, Origin::Established, voters).await {
            tracing::error!(%error, "could not form a cluster");
        }
    }
}

/// Asks the voters of a bootstrap that has stalled for their promises again.
///
/// A promise is not on disk, and it expires. A voter that has lost it refuses to vote, and gossip
/// names only incarnations that have applied an entry. A bare majority could form beside a cluster
/// of the others. So all voters and the expected number of nodes must be there, and a probe must
/// find every node free. The probe reserves nothing.
async fn renew_promises(shared: &Survival, others: &[Candidate], expect: Expect) {
    let replica = &shared.replica;
    if shared.bootstrap_promise.holder().is_some() || others.len() + 1 < expect.nodes {
        return;
    }
    let (initiator, formation) = (replica.node, replica.links.formation());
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
        replica.links.call_unformed(&peer, &call, CALL_TIMEOUT).await.is_ok()
    };
    join_all(voters.iter().map(ask)).await;
}

/// Tells whether this node may enter an incarnation. There is no way back to an older epoch, or to
/// an incarnation that it has left.
pub(crate) fn may_enter(shared: &Survival, formation: FormationId) -> bool {
    let current = shared.replica.links.formation();
    formation == current || !current.succeeds(formation) && !shared.splits.has_left(formation)
}

/// Asks all `others` for their promise. Gives the incarnation if none refuses, and the `needed`
/// ones have all answered.
async fn gather_promises(
    shared: &Survival,
    others: &[Candidate],
    needed: &BTreeMap<NodeId, Placement>,
) -> Option<FormationId> {
    let (initiator, formation) = (shared.replica.node, shared.new_formation());
    if !matches!(
        shared.bootstrap_promise.promise(&shared.replica, initiator, formation),
        Answer::Done
    ) {
        return None;
    }
    let ask = async |other: &Candidate| {
        let peer = shared.replica.links.peer(other.node, &other.placement);
        let settings = Box::new(*shared.replica.state.settings.borrow());
        let call = Call::Bootstrap { initiator, formation, settings };
        let mut answer = shared.replica.links.call_unformed(&peer, &call, CALL_TIMEOUT).await;
        if !shared.replica.links.supports_levels(&peer) {
            let call = Call::Promise { initiator, formation };
            answer = shared.replica.links.call_unformed(&peer, &call, CALL_TIMEOUT).await;
        }
        // One that cannot be reached from here must not keep the fleet from starting.
        answer.map_or(!needed.contains_key(&other.node), |it| matches!(it, Answer::Done))
    };
    if join_all(others.iter().map(ask)).await.into_iter().all(|is_promised| is_promised) {
        return Some(formation);
    }
    tracing::info!(%formation, "not everybody promised; trying again");
    let withdraw = async |other: &Candidate| {
        let (peer, call) =
            (shared.replica.links.peer(other.node, &other.placement), Call::Withdraw { formation });
        shared.replica.links.call_unformed(&peer, &call, CALL_TIMEOUT).await.is_ok()
    };
    join_all(others.iter().map(withdraw)).await;
    shared.bootstrap_promise.withdraw(&shared.replica, formation);
    // Two founders that have refused each other must not meet again at once.
    tokio::time::sleep(Duration::from_millis(shared.replica.random_u64() % 300)).await;
    None
}

/// Takes the incarnation of a cluster that there is, so that this node follows it; see `follow`.
async fn join(shared: &Survival, others: &[Candidate], formation: FormationId) {
    // `split` sees to a node that has a log.
    if shared.replica.has_entries() || shared.replica.links.is_formation(formation) {
        return;
    }
    let members = others.iter().filter(|other| other.formation == Some(formation));
    let members = members.take(SETTINGS_FANOUT).map(|other| (other.node, &other.placement));
    let before = shared.replica.links.formation();
    // Its settings decide what the first entries of its log do.
    if let Some(settings) = shared.requests.ask_settings(members).await
        && let Some(_empty) = shared.replica.lock_if_empty()
        && shared.replica.links.formation() == before
    {
        shared.replica.enter(formation, settings);
    }
}

/// Lets `follow` know who else is in this node's incarnation, and learns its ancestry from one of them.
async fn discover_members(shared: &Survival, others: &[Candidate]) {
    let (current, peers) = (shared.replica.links.formation(), &shared.replica.links.peers);
    let same =
        || others.iter().filter(|other| current.is_some() && other.formation == Some(current));
    // Release 0.2.0 has no traits, and answers no probe.
    let probed = same().filter(|it| peers.traits(it.node).is_some());
    if !shared.splits.knows_history_of(current)
        && let Some(member) = probed.max_by_key(|_| shared.replica.random_u64())
        && let Some(report) = shared.probe((member.node, &member.placement), &[]).await
    {
        // A member that has just joined may not know it yet.
        let from_leader = match report
            .leader
            .as_ref()
            .filter(|(id, _)| *id != member.node && peers.traits(*id).is_some())
        {
            Some((leader, placement)) => shared.probe((*leader, placement), &[]).await,
            None => None,
        };
        shared.learn_history(&from_leader.filter(|it| !it.is_legacy()).unwrap_or(report).history());
    }
    shared.observers.upstream.add_known(same().map(|other| (other.node, other.placement.clone())));
}
