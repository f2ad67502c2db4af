//! Remembers the nodes whose sessions have ended, and which of them may only be silent.
//!
//! The log does not say why a session has ended. So a leader gossips the sessions that it has ended
//! for their silence, and every replica keeps the latest session of each address. Replicas that
//! leave can then wait for a node that is stalled or cut off; see `voters/reasons_to_stay.rs`.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{NodeId, SessionId};
use quorate_base::ordered::{ColdSort, OrdMap};
use quorate_data::command::entry::SessionRole;
use tokio::time::Instant;

use crate::replica::shared::Replica;

/// For how long after its end a session keeps nodes that begin to leave waiting.
const RETENTION: Duration = Duration::from_secs(600);
/// How many timeouts a node gossips. One is enough to make the replicas wait.
const TIMEOUTS_MAX: usize = 8;

/// A session that a leader has ended for its silence. The next leader may have become a replica
/// only afterwards, so this also says whose session it was.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SessionTimeout {
    session: SessionId,
    node: NodeId,
    address: SocketAddr,
}

#[derive(Debug)]
struct LatestSession {
    session: SessionId,
    node: NodeId,
    /// Whether the node may take a copy and a vote.
    is_eligible: bool,
    has_announced_leave: bool,
    /// Whether this node has ended the session for its silence.
    has_timed_out: bool,
    ended: Option<Instant>,
}

#[derive(Debug, Default)]
pub struct Departed(Mutex<OrdMap<SocketAddr, LatestSession>>);

impl Departed {
    /// Takes note of the open sessions. Call it after each change of them.
    pub(super) fn observe(&self, replica: &Replica) {
        let open = replica.state.roster.all.borrow().clone();
        let peers = &replica.links.peers;
        let mut by_address = self.0.lock();
        for (&session, peer) in &open {
            let address = peer.placement.address;
            let is_eligible = replica.state.roster.role(session) != Some(SessionRole::Never)
                && peers.may_vote(peer.node);
            let known = by_address.get(&address).filter(|it| it.session == session);
            let latest = LatestSession {
                session,
                node: peer.node,
                is_eligible,
                has_announced_leave: known.is_some_and(|it| it.has_announced_leave),
                has_timed_out: known.is_some_and(|it| it.has_timed_out),
                ended: None,
            };
            by_address.insert(address, latest);
        }
        by_address.retain(|_, latest| {
            open.get(&latest.session).is_some_and(|peer| peer.node == latest.node)
                || latest.ended.get_or_insert_with(Instant::now).elapsed() < RETENTION
        });
    }

    pub(super) fn record_timeout(&self, session: SessionId) {
        for latest in self.0.lock().values_mut().filter(|it| it.session == session) {
            latest.has_timed_out = true;
        }
    }

    pub fn record_leave(&self, node: NodeId) {
        for latest in self.0.lock().values_mut() {
            latest.has_announced_leave |= latest.node == node;
        }
    }

    /// Returns the possible successors whose sessions this node has ended for their silence, and
    /// whose addresses are `listed` in DNS.
    pub fn timeouts(&self, listed: &[IpAddr]) -> Vec<SessionTimeout> {
        let now = Instant::now();
        let by_address = self.0.lock();
        let mut silent: Vec<_> = by_address
            .iter()
            .filter(|(at, it)| it.has_timed_out && it.may_succeed(now) && listed.contains(&at.ip()))
            .collect();
        // The latest ones are the most likely to return.
        silent.cold_sort_by_key(|(_, it)| (it.ended.is_none(), it.ended));
        let latest = silent.into_iter().rev().take(TIMEOUTS_MAX);
        latest
            .map(|(&address, it)| SessionTimeout { session: it.session, node: it.node, address })
            .collect()
    }

    /// Returns the possible successors that this node has timed out, that are silent in gossip, or
    /// that other leaders have timed out and that have not been back since.
    pub fn silent(
        &self,
        in_gossip: &BTreeSet<NodeId>,
        timeouts: &[SessionTimeout],
        as_of: Instant,
    ) -> Vec<(NodeId, SocketAddr)> {
        let by_address = self.0.lock();
        let mut silent = Vec::new();
        for (address, latest) in by_address.iter() {
            if latest.may_succeed(as_of)
                && (latest.has_timed_out || in_gossip.contains(&latest.node))
            {
                silent.push((latest.node, *address));
            }
        }
        for timeout in timeouts {
            let latest =
                by_address.get(&timeout.address).filter(|it| it.session >= timeout.session);
            if latest.is_none_or(|it| it.session == timeout.session && it.may_succeed(as_of)) {
                silent.push((timeout.node, timeout.address));
            }
        }
        silent
    }
}

impl LatestSession {
    /// A machine that has been down for long may stay in DNS for ever, so it does not count.
    fn may_succeed(&self, as_of: Instant) -> bool {
        let is_recent = self.ended.is_none_or(|at| as_of - at < RETENTION);
        self.is_eligible && !self.has_announced_leave && is_recent
    }
}
