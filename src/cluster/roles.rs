//! The methods through which the node asks whether it has a copy of the state, requests one, or
//! sends a query to a replica instead.
//!
//! A node without a copy is *light*, and the replica that serves it is its *gateway*. `light` does
//! the work. Invariant: whoever reads the local keyspace holds a [`CopyGuard`].

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::timeouts;
use quorate_data::command::entry::SessionRole;
use quorate_net::transport::Peer;
use quorate_raft::replica::feed_wire::{EndedSession, Question};
use quorate_raft::replica::wire::{Answer, Call};
use tokio::sync::{broadcast, watch};
use tokio::time::{Instant, sleep};

use super::light::roles;
use super::light::shared::QueryHandler;
use super::voters::shared::HandOverHook;
use super::{Advice, Consensus, CopyGuard, Directions, Error, SessionPeers};

/// How long a call waits for this node to get a copy.
const COPY_TIMEOUT: Duration = Duration::from_secs(25);
/// Retry delay for a call that arrives during a change of role.
const SWITCH_PAUSE: Duration = Duration::from_millis(1);
/// Number of light nodes at which the others meet when all replicas are gone.
const MEETING_POINTS: usize = 8;

impl Consensus {
    /// Returns `true` if a gateway serves this node's calls, or the node has no role yet.
    pub fn is_light(&self) -> bool {
        self.shared.replica.state.is_light()
    }

    pub fn watch_light(&self) -> watch::Receiver<bool> {
        self.shared.replica.state.role.watch_light()
    }

    /// Watches whether this node gossips and follows the log.
    pub fn watch_following(&self) -> watch::Receiver<bool> {
        self.shared.replica.state.role.watch_following()
    }

    /// Watches a light node's gateway. The last one stays until the next is attached.
    pub fn gateway(&self) -> watch::Receiver<Option<Peer>> {
        self.shared.replica.uplink.gateway.subscribe()
    }

    /// Watches the sessions whose recorded role has a copy.
    pub fn replicas(&self) -> watch::Receiver<SessionPeers> {
        self.shared.replica.state.replicas()
    }

    /// Returns the replicas that this node should have links and gossip with. A light node has
    /// none, because it talks only to its gateway.
    pub fn linked_replicas(&self) -> SessionPeers {
        if self.is_light() { SessionPeers::default() } else { self.replicas().borrow().clone() }
    }

    /// Returns the light nodes attached to this gateway.
    pub fn light_nodes(&self) -> Vec<NodeId> {
        self.shared.replica.state.feeds.open.borrow().keys().copied().collect()
    }

    /// Subscribes to the ends of sessions that this node learns of while it is light.
    pub fn ended_sessions(&self) -> broadcast::Receiver<EndedSession> {
        self.shared.replica.state.roster.ended.subscribe()
    }

    /// Returns the index of a light node's last entry that has published messages, or 0.
    pub fn logged_message_index(&self) -> u64 {
        self.shared.replica.state.mirror.lock().logged_message_index
    }

    /// Keeps this node's copy in use for a short while. Returns `None` on a light node.
    pub fn hold_copy(&self) -> Option<CopyGuard> {
        self.shared.replica.copy.hold()
    }

    /// Makes this node keep a copy from now on. Returns `false` if it cannot have one.
    pub fn keep_copy(&self) -> bool {
        let copy = &self.shared.replica.copy;
        if !copy.is_permanent.swap(true, Ordering::Relaxed) {
            copy.changed.notify_one();
        }
        !self.is_light() || self.light.copy_obstacle().is_none()
    }

    /// Waits until this node has a copy, which it keeps while the guard exists.
    pub async fn require_copy(&self) -> Result<CopyGuard, String> {
        let wish = self.shared.replica.copy.wish();
        let deadline = Instant::now() + COPY_TIMEOUT;
        loop {
            if let Some(mut guard) = self.hold_copy() {
                guard.wish = Some(wish);
                return Ok(guard);
            }
            if let Some(obstacle) = self.light.copy_obstacle() {
                return Err(obstacle);
            }
            if Instant::now() >= deadline {
                return Err(format!(
                    "this node has not received the state within {COPY_TIMEOUT:?}"
                ));
            }
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
    }

    /// Sets whether this node drains, which makes it the last choice as a replica or gateway.
    pub fn set_own_drain(&self, is_draining: bool) {
        self.shared.replica.copy.is_draining.store(is_draining, Ordering::SeqCst);
        self.shared.replica.copy.changed.notify_one();
    }

    /// Returns `true` if a light node would take the copy of a replica that drains.
    pub fn has_promotable_node(&self) -> bool {
        let roles = self.shared.replica.state.roster.roles.lock();
        roles.values().any(|role| *role == SessionRole::Light)
    }

    /// Returns `true` if this node is light, and among the first choices for a copy.
    pub fn is_promotable(&self) -> bool {
        self.shared.replica.recorded_role().is_some_and(|(_, role)| role == SessionRole::Light)
    }

    /// Returns the size of the state in the last snapshot received, and how long that took.
    pub fn last_transfer(&self) -> Option<(u64, Duration)> {
        self.shared.observers.upstream.last_transfer()
    }

    /// Returns the formation whose state this node has begun to receive, until it has a session.
    pub fn fetched_formation(&self) -> Option<FormationId> {
        let has_begun = self.shared.observers.upstream.chunks() > 0 || self.applied_index() > 0;
        (has_begun && self.session().is_none()).then(|| self.shared.replica.links.formation())
    }

    /// Sets the function that answers [`Self::ask_gateway`] for other nodes.
    pub fn set_query_handler(&self, handler: QueryHandler) {
        self.light.handler.get_or_init(|| handler);
    }

    /// Sets the hook that runs in a leave or a demotion, after the light nodes have been sent away.
    pub fn set_hand_over_hook(&self, hook: HandOverHook) {
        self.shared.voters.hand_over_hook.get_or_init(|| hook);
    }

    /// Runs `query` at the gateway, and again at the next if that changes. The gateway has applied
    /// all that this node has seen. Returns `None` if this node is not light, or stops being so.
    pub async fn ask_gateway(
        &self,
        query: Bytes,
        deadline: Option<Instant>,
    ) -> Result<Option<Bytes>, Error> {
        let answer = self.shared.replica.ask_gateway(Question::Query(query), deadline).await?;
        if answer.is_none() {
            // `hold_copy` may still fail, and the caller must not spin.
            sleep(SWITCH_PAUSE).await;
        }
        Ok(answer)
    }

    /// Asks `peer` which role this node should take. Returns `None` without an answer.
    pub fn look_up<'a>(&'a self, peer: &'a Peer) -> BoxFuture<'a, Option<Directions>> {
        Box::pin(async move {
            let replica = &self.shared.replica;
            let call = Call::Lookup(self.light.lookup());
            let answer = replica
                .links
                .call_unformed(peer, &call, replica.stretched(timeouts::CALL_TIMEOUT))
                .await;
            if let Answer::Directed(directions) = answer.ok()? { Some(*directions) } else { None }
        })
    }

    /// Acts on the answer to a lookup. Returns the advice that this node has taken.
    pub fn take_directions(&self, directions: &Directions) -> Advice {
        self.light.take_directions(directions)
    }

    /// Joins gossip without being told to. Returns `false` if this node cannot have a copy.
    pub fn follow(&self) -> bool {
        let can_follow = self.light.copy_obstacle().is_none();
        if can_follow {
            roles::follow(&self.light);
        }
        can_follow
    }

    /// Leaves gossip if this node is new, and `directions` say that it is not needed there.
    pub fn stand_by(&self, directions: &Directions) -> bool {
        let is_covered =
            directions.cluster.as_ref().is_none_or(|(it, _)| self.light.is_covered_by(it));
        matches!(directions.advice, Advice::Attach | Advice::Wait)
            && is_covered
            && roles::stand_by(&self.light)
    }

    /// On a light node, returns how long the next report of a live leader is overdue.
    pub fn leader_overdue(&self) -> Duration {
        self.shared.replica.leader_overdue()
    }

    /// Returns `true` if this node has a feed.
    pub fn is_attached(&self) -> bool {
        self.shared.replica.uplink.attachment().is_some()
    }

    /// Returns the addresses of a light node's replicas and of the oldest other light nodes.
    pub fn meeting_points(&self) -> (Vec<SocketAddr>, Vec<SocketAddr>) {
        if !self.is_light() {
            return Default::default();
        }
        let replicas = self.replicas().borrow().clone();
        let all = self.sessions();
        let all = all.borrow();
        let light = all.iter().filter(|(id, _)| !replicas.contains_key(id)).take(MEETING_POINTS);
        let light = light.map(|(_, it)| it.placement.address).collect();
        (replicas.values().map(|it| it.placement.address).collect(), light)
    }
}
