//! The list of the cluster's open sessions, one for each running node, and their roles. It is
//! readable without a lock on the keyspace.
//!
//! A replica derives it from its state, and a node without a copy of the state gets it from the
//! replica that serves it.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::command::entry::SessionRole;
use quorate_data::keyspace::Keyspace;
use tokio::sync::{broadcast, watch};

use super::feed_wire::{EndedSession, RosterUpdate};

const ENDED_QUEUE_MAX: usize = 256;

/// The process behind a live session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionPeer {
    /// The node's id.
    pub node: NodeId,
    /// The node's address and failure domains.
    pub placement: Placement,
}

/// All live sessions.
pub type SessionPeers = BTreeMap<SessionId, SessionPeer>;

#[derive(Debug)]
pub struct Roster {
    pub all: watch::Sender<SessionPeers>,
    /// The sessions whose role has a copy.
    pub replicas: watch::Sender<SessionPeers>,
    /// Not maintained on a light node.
    pub roles: Mutex<OrdMap<SessionId, SessionRole>>,
    /// On a light node, the sessions that have ended.
    pub ended: broadcast::Sender<EndedSession>,
    /// The ends that were reported lately. A gateway repeats an end in each update of one round.
    reported: Mutex<OrdSet<SessionId>>,
}

impl Default for Roster {
    fn default() -> Self {
        Self {
            all: Default::default(),
            replicas: Default::default(),
            roles: Default::default(),
            ended: broadcast::Sender::new(ENDED_QUEUE_MAX),
            reported: Default::default(),
        }
    }
}

impl Roster {
    pub fn len(&self) -> usize {
        self.all.borrow().len()
    }

    pub fn role(&self, session: SessionId) -> Option<SessionRole> {
        self.roles.lock().get(&session).copied()
    }

    /// Returns the nodes that may give up their copy.
    pub fn unpinned_replicas(&self) -> BTreeSet<NodeId> {
        let replicas = self.replicas.borrow().clone().into_iter();
        let unpinned = replicas.filter(|(id, _)| self.role(*id) == Some(SessionRole::Replica));
        unpinned.map(|(_, peer)| peer.node).collect()
    }

    /// Returns the newest session, or session 0 if there is none.
    pub fn last(&self) -> SessionId {
        self.all.borrow().keys().next_back().copied().unwrap_or_default()
    }

    /// Replaces the sessions and roles with those of `keyspace`.
    pub(super) fn read_from(&self, keyspace: &Keyspace) {
        let open = keyspace.sessions();
        *self.roles.lock() = open.iter().map(|(id, it)| (*id, it.role)).collect();
        self.all.send_modify(|all| {
            // Another formation may have given the same id to another process.
            all.retain(|id, peer| {
                open.get(id)
                    .is_some_and(|it| it.node == peer.node && it.placement == peer.placement)
            });
            for (id, session) in open {
                let peer =
                    || SessionPeer { node: session.node, placement: session.placement.clone() };
                all.entry(*id).or_insert_with(peer);
            }
        });
        self.set_replicas(open.iter().filter(|(_, it)| it.role.has_copy()).map(|(id, _)| id));
    }

    /// Applies an update from the gateway. With `kept`, first removes all other sessions.
    pub(super) fn apply(&self, kept: Option<&OrdSet<SessionId>>, update: RosterUpdate) {
        self.all.send_if_modified(|all| {
            let mut reported = self.reported.lock();
            let mut has_changed = kept.is_some() || !update.opened.is_empty();
            if let Some(kept) = kept {
                let is_gone = |id: &SessionId| {
                    !kept.contains(id) && update.opened.binary_search_by_key(id, |it| it.0).is_err()
                };
                for (session, peer) in all.extract_if(.., |id, _| is_gone(id)) {
                    reported.insert(session);
                    // It ended between two feeds, so the size of its bound state is unknown.
                    let _no_receivers =
                        self.ended.send(EndedSession { session, node: peer.node, bound: 1 });
                }
            }
            for (id, node, placement) in update.opened {
                all.insert(id, SessionPeer { node, placement });
            }
            for ended in &update.ended {
                let was_known = all.remove(&ended.session).is_some();
                has_changed |= was_known;
                // A session may open and end between two updates.
                if was_known || !reported.contains(&ended.session) {
                    let _no_receivers = self.ended.send(*ended);
                }
            }
            if reported.len() > ENDED_QUEUE_MAX && !update.ended.is_empty() {
                *reported = OrdSet::default();
            }
            reported.extend(update.ended.iter().map(|it| it.session));
            has_changed
        });
        self.set_replicas(update.replicas.iter());
    }

    fn set_replicas<'a>(&self, ids: impl Iterator<Item = &'a SessionId>) {
        let all = self.all.borrow();
        let now: SessionPeers = ids.filter_map(|id| Some((*id, all.get(id)?.clone()))).collect();
        drop(all);
        self.replicas.send_if_modified(|replicas| std::mem::replace(replicas, now) != *replicas);
    }
}

impl super::state::State {
    /// Returns `true` if `session` is open. Does not lock the keyspace.
    pub fn is_open(&self, session: SessionId) -> bool {
        self.roster.all.borrow().contains_key(&session)
    }

    /// Returns the node of an open session. Does not lock the keyspace.
    pub fn node_of(&self, session: SessionId) -> Option<NodeId> {
        self.roster.all.borrow().get(&session).map(|peer| peer.node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_a_session_that_was_never_announced_is_reported_once() {
        let roster = Roster::default();
        let mut reports = roster.ended.subscribe();
        let end =
            |id: &u64| EndedSession { session: SessionId(*id), node: NodeId::from(*id), bound: 1 };
        for ids in [&[7][..], &[], &[7, 8], &[9], &[7]] {
            let ended = ids.iter().map(end).collect();
            roster.apply(None, RosterUpdate { opened: Vec::new(), ended, replicas: Vec::new() });
        }
        let reported = std::iter::from_fn(|| reports.try_recv().ok()).map(|it| it.session.0);
        assert_eq!(reported.collect::<Vec<_>>(), [7, 8, 9]);
    }
}
