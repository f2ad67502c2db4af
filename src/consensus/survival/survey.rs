//! What a node sees of the others when the majority may be gone, and what it tells them.
//!
//! Owns the questions among survivors, and both sides of them. Judges nothing; `arbiter` does. Invariant: a node that has a leader
//! with a quorum promises nothing.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::Instant;

use super::arbiter::{Other, Told, View};
use super::shared::Survival;
use crate::consensus::replica::wire::{Answer, Call};
use crate::ids::{FormationId, NodeId};

/// How long one question among survivors may take.
pub(crate) const CALL_MAX: Duration = Duration::from_millis(300);

impl Survival {
    /// Looks at everybody.
    pub(crate) async fn view(&self) -> View {
        let membership = self.membership();
        let configurations = membership.membership().get_joint_config().clone();
        let voters = configurations.iter().flatten().copied();
        let peers = self.state.sessions();
        let with_session: Vec<_> = peers.borrow().values().map(|peer| peer.node).collect();
        let all: BTreeSet<_> = voters.chain(with_session).filter(|id| *id != self.node).collect();
        let own = self.state.pending.session();
        let is_current = own.is_some_and(|own| peers.borrow().contains_key(&own));
        let is_led = self.is_led();
        let last = self.last_log_id().await;
        let other = |id: NodeId| {
            let evidence = self.links.host.evidence(id);
            let is_in_memory = !is_led && self.links.host.is_in_memory(id);
            (id, Other { evidence, told: self.loss.told(id), is_in_memory })
        };
        let others = all.into_iter().map(other).collect();
        let lost = self.loss.lost().unwrap_or_else(Instant::now);
        let apart = self.contact.led().map(|at| lost.saturating_duration_since(at));
        View {
            node: self.node,
            configurations,
            others,
            is_led,
            is_current,
            apart,
            last,
            is_durable: self.log.is_durable(),
            silence: Duration::ZERO,
            silence_max: self.timing().session_timeout,
            claim: None,
        }
    }
}

/// Asks several nodes at once.
pub(crate) async fn ask(shared: &Survival, nodes: &[NodeId], call: &Call) -> Vec<(NodeId, Told)> {
    let one = async |node: &NodeId| {
        let Some(placement) = shared.placement_of(*node) else {
            return (*node, Told::Silent);
        };
        let peer = shared.links.peer(*node, &placement);
        let told = match shared.links.call(&peer, call, CALL_MAX).await {
            Ok(Answer::Surveyed { is_led: true, .. }) => Told::Led,
            Ok(Answer::Surveyed { is_promised: true, last, .. }) => Told::Promised { last },
            Ok(Answer::Surveyed { last, .. }) => Told::Free { last },
            Ok(_) | Err(_) => Told::Silent,
        };
        (*node, told)
    };
    join_all(nodes.iter().map(one)).await
}

/// Tells another survivor what this node has; with `promise`, promises to follow.
pub(crate) async fn survey(shared: &Survival, promise: Option<(NodeId, FormationId)>) -> Answer {
    let view = shared.view().await;
    let is_led = view.has_quorum() && view.is_led;
    let mut is_promised = false;
    if let Some((to, next)) = promise.filter(|_| !is_led) {
        if !next.follows(shared.links.formation()) {
            return Answer::Refused { reason: format!("{next} does not follow") };
        }
        if let Err(taker) = shared.yield_promise.promise(&shared.links.host, to, next) {
            return Answer::Refused { reason: format!("promised to node {taker}") };
        }
        is_promised = true;
    }
    Answer::Surveyed { last: shared.last_log_id().await, is_led, is_promised }
}
