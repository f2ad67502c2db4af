//! How a cluster comes to be, and how a node comes into one that is.
//!
//! Owns the steps of a node that is in no cluster. Invariant: a node whose log is not empty has a formation and never changes it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;

use super::shared::Survival;
use crate::consensus::error::Error;
use crate::consensus::replica::wire::{Answer, Call};
use crate::ids::{FormationId, NodeId, Placement};

/// How long one call of a formation may take.
const CALL_MAX: Duration = Duration::from_secs(2);

/// How many members are asked for the settings of their cluster at once.
const ASKED_MAX: usize = 16;

/// What a first formation waits for, and how many of those vote; the others follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Expect {
    /// How many nodes must be there.
    pub nodes: usize,
    /// How many of them vote.
    pub voters: usize,
}

/// Forms a cluster of this node alone.
pub(crate) async fn form_alone(shared: &Survival) -> Result<(), Error> {
    if shared.is_formed() {
        return Ok(());
    }
    let formation = FormationId::first(shared.draw());
    let members = BTreeMap::from([(shared.node, shared.placement.clone())]);
    initialize(shared, formation, members).await
}

async fn initialize(
    shared: &Survival,
    formation: FormationId,
    members: BTreeMap<NodeId, Placement>,
) -> Result<(), Error> {
    let own = *shared.state.followed.borrow();
    shared.enter(formation, own);
    shared.features.found();
    let count = members.len();
    shared.raft().initialize(members).await.map_err(|error| Error::Fatal(error.to_string()))?;
    tracing::info!(%formation, voters = count, "formed a cluster");
    Ok(())
}

/// Another node that is alive, as gossip tells.
#[derive(Clone, Debug)]
pub struct Candidate {
    /// Its id.
    pub node: NodeId,
    /// Where it is reached.
    pub placement: Placement,
    /// The formation it is in, if it is in one.
    pub formation: Option<FormationId>,
    /// Whether it waits, as this one may, for enough others to form the first cluster. Who does not, joins later.
    pub is_forming: bool,
}

/// One step towards being in a cluster, to be taken every few hundred milliseconds until it is a member.
pub(crate) async fn step(shared: &Survival, others: &[Candidate], expect: Option<Expect>) {
    meet(shared, others);
    if shared.is_member() {
        return;
    }
    // Nodes of an older epoch may not have noticed yet that the cluster went on; there is no way back to them.
    let own = shared.links.formation();
    let formed = others.iter().filter_map(|other| Some((other, other.formation?)));
    let formed = formed.filter(|(_, formation)| !own.follows(*formation));
    let formed = formed.max_by_key(|(_, formation)| (*formation == own, formation.epoch));
    if let Some((member, formation)) = formed {
        join(shared, others, member, formation).await;
        meet(shared, others);
        return;
    }
    let Some(expect) = expect.filter(|_| own.epoch <= 1) else {
        return;
    };
    let waiting: BTreeMap<_, _> = others
        .iter()
        .filter(|other| other.is_forming)
        .map(|other| (other.node, other.placement.clone()))
        .chain([(shared.node, shared.placement.clone())])
        .collect();
    let is_first = waiting.keys().next() == Some(&shared.node);
    let is_free = shared.first_promise.holder().is_none_or(|holder| holder == shared.node);
    if waiting.len() >= expect.nodes && is_first && is_free && !shared.is_formed() {
        let members = waiting.into_iter().take(expect.nodes.max(1)).collect();
        initiate(shared, members, expect.voters.max(1)).await;
    }
}

/// Asks everybody for his promise, and forms the cluster if all give it.
async fn initiate(shared: &Survival, members: BTreeMap<NodeId, Placement>, voters: usize) {
    let formation = FormationId::first(shared.draw());
    let own = shared.first_promise.promise(shared, shared.node, formation);
    if !matches!(own, Answer::Done) {
        return;
    }
    let initiator = shared.node;
    let others = || members.iter().filter(|(id, _)| **id != shared.node);
    let ask = |(id, placement): (&NodeId, &Placement)| {
        let peer = shared.links.peer(*id, placement);
        async move {
            let settings = Box::new(*shared.state.followed.borrow());
            let call = Call::Found { initiator, formation, settings };
            let mut answer = shared.links.call_unformed(&peer, &call, CALL_MAX).await;
            if !shared.links.knows_levels(&peer) {
                let call = Call::Promise { initiator, formation };
                answer = shared.links.call_unformed(&peer, &call, CALL_MAX).await;
            }
            matches!(answer, Ok(Answer::Done))
        }
    };
    let promised = join_all(others().map(ask)).await;
    if promised.iter().all(|promised| *promised) {
        let voters = members.into_iter().take(voters).collect();
        if let Err(error) = initialize(shared, formation, voters).await {
            tracing::error!(%error, "could not form a cluster");
        }
        return;
    }
    tracing::info!(%formation, "not everybody promised; trying again");
    let withdraw = |(id, placement): (&NodeId, &Placement)| {
        let peer = shared.links.peer(*id, placement);
        async move {
            let call = Call::Withdraw { formation };
            shared.links.call_unformed(&peer, &call, CALL_MAX).await.is_ok()
        }
    };
    join_all(others().map(withdraw)).await;
    shared.first_promise.withdraw(shared, formation);
}

/// Takes the formation of a cluster that there is, so that this node follows it; see `follow`.
async fn join(shared: &Survival, others: &[Candidate], member: &Candidate, formation: FormationId) {
    let address = member.placement.address;
    if shared.is_formed() && !shared.links.is_formation(formation) {
        let own = shared.links.formation();
        tracing::error!(%own, other = %formation, %address, "met another cluster of the same name; staying apart");
        return;
    }
    if shared.links.is_formation(formation) {
        return;
    }
    let members = others.iter().filter(|other| other.formation == Some(formation));
    let members = members.take(ASKED_MAX).map(|other| (other.node, &other.placement));
    let before = shared.links.formation();
    // Its settings decide what the first entries of its log do.
    if let Some(settings) = shared.ask_settings(members).await
        && shared.links.formation() == before
        && !shared.is_formed()
    {
        shared.enter(formation, settings);
    }
}

/// Lets `follow` know who else is in this node's formation.
fn meet(shared: &Survival, others: &[Candidate]) {
    let own = shared.links.formation();
    let same = others.iter().filter(|other| own.is_some() && other.formation == Some(own));
    shared.upstream.meet(same.map(|other| (other.node, other.placement.clone())));
}
