//! Decides when a long entry becomes visible: first on the leader, then on the other nodes.
//!
//! While the leader hides an entry of its own term, it knows that no client has seen that entry or
//! a later one. Invariant: no other node shows a long entry until the leader of its term has shown
//! it, or a later leader exists.
//!
//! ```text
//! leader      work ────────► waits for the voters, at most as long again ─► shows it ──┐
//! others      work ─► "may it be seen?" ───────────────────────────────────────────────┴─► show it
//! read index  the entry before it, as long as the leader has not shown it
//! ```
//!
//! Why a read sees every write that was acknowledged before it: a read index is given only if there
//! was no later leader when the request was sent; see `read_index`. Until then, only this leader
//! could have made the entry visible, and it had not.
//!
//! A waiting node may not learn of a new leader, because its engine or its source is blocked on the
//! same entry. So after a while it also asks other nodes, which pass the permission on.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::shared::Requests;
use crate::consensus::replica::engine::Phase;
use crate::consensus::replica::long_entry::ReadyEntry;
use crate::consensus::replica::wire::{Answer, Call};
use crate::ids::{NodeId, Placement};

/// How long the leader waits for an entry to be applied before it replies.
const APPLY_TIMEOUT: Duration = Duration::from_millis(400);
const CALL_TIMEOUT: Duration = Duration::from_millis(500);
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How long to wait before asking the next node.
const NEXT_PEER_DELAY: Duration = Duration::from_millis(100);
/// Lower bound of the leader's timeout for the other voters.
const VOTER_WAIT_MIN: Duration = Duration::from_millis(10);
/// The leader waits only for voters that have replied within this time.
const LIVENESS_WINDOW: Duration = Duration::from_secs(1);

/// Obtains permission to reveal each long entry, until the node is dropped.
pub(crate) async fn run(shared: Arc<Requests>) {
    let long = &shared.replica.state.long;
    let mut ready = long.ready.subscribe();
    long.has_task.store(true, Ordering::SeqCst);
    loop {
        let next = *ready.borrow_and_update();
        if let Some(next) = next {
            tokio::select! {
                () = shared.await_permission(next) => { long.allowed.send_replace(Some(next.id)); }
                // Another engine has taken over.
                _ = ready.changed() => continue,
            }
        }
        if ready.changed().await.is_err() {
            return;
        }
    }
}

/// Answers whether `node` may reveal the long entry at `index`.
pub(crate) async fn answer(shared: &Requests, node: NodeId, index: u64) -> Answer {
    if !shared.replica.is_leader() {
        if shared.has_shown(index) {
            return Answer::Done;
        }
        return Answer::NotLeader { leader: shared.observers.leader() };
    }
    if shared.replica.voters().contains(&node) {
        shared.replica.state.long.ready_voters.send_modify(|others| _ = others.insert(node, index));
    }
    let mut applied = shared.replica.state.applied();
    let shown = applied.wait_for(|applied| *applied >= index);
    match timeout(APPLY_TIMEOUT, shown).await {
        Ok(Ok(_)) => Answer::Done,
        Ok(Err(_)) | Err(_) => Answer::Refused { reason: "not yet".to_owned() },
    }
}

impl Requests {
    /// Waits until the entry may be revealed.
    async fn await_permission(&self, ready: ReadyEntry) {
        tokio::select! {
            biased;
            () = self.ask_leader(ready) => {}
            () = self.ask_others(ready.id.index()) => {}
        }
    }

    /// Returns `true` if this node has revealed the entry with permission.
    fn has_shown(&self, index: u64) -> bool {
        let state = &self.replica.state;
        // Without a running engine, the log is applied without asking.
        state.applied_index() >= index
            && state.long.replayed() < index
            && matches!(*self.replica.engines.phase.borrow(), Phase::Running(_))
            && self.replica.check_running().is_ok()
    }

    /// Polls the other nodes, voters first, until one has revealed the entry.
    async fn ask_others(&self, index: u64) {
        loop {
            sleep(CALL_TIMEOUT).await;
            // No other node shows an entry before its leader.
            if self.replica.is_leader() {
                continue;
            }
            let nodes =
                self.replica.voters().into_iter().chain(self.observers.upstream.known_nodes());
            for node in nodes.filter(|node| *node != self.replica.node) {
                if let Some(placement) = self.observers.placement_of(node)
                    && self.is_shown(node, &placement, index).await
                {
                    return;
                }
                sleep(NEXT_PEER_DELAY).await;
            }
        }
    }

    async fn ask_leader(&self, ready: ReadyEntry) {
        loop {
            if self.replica.is_leader() {
                return self.wait_for_voters(ready).await;
            }
            if let Some((leader, placement)) = self.observers.leader() {
                tokio::select! {
                    is_shown = self.is_shown(leader, &placement, ready.id.index()) => if is_shown {
                        return;
                    },
                    () = self.observers.leader_changed(leader) => {}
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Waits a bounded time for the other voters. Once the leader reveals the entry, reads block on
    /// each voter that is not ready.
    async fn wait_for_voters(&self, ready: ReadyEntry) {
        let voters = self.replica.voters();
        let is_awaited =
            |id: &NodeId| *id != self.replica.node && self.replica.is_alive(*id, LIVENESS_WINDOW);
        let awaited: Vec<_> = voters.into_iter().filter(is_awaited).collect();
        let mut others = self.replica.state.long.ready_voters.subscribe();
        let all = others.wait_for(|others| {
            let is_ready =
                |id: &NodeId| others.get(id).is_some_and(|index| *index >= ready.id.index());
            awaited.iter().all(is_ready)
        });
        // On timeout, proceed without the slow voters.
        let _late = timeout(ready.took.max(VOTER_WAIT_MIN), all).await.is_err();
    }

    /// Asks another node whether it has shown an entry.
    async fn is_shown(&self, other: NodeId, placement: &Placement, index: u64) -> bool {
        let (node, peer) = (self.replica.node, self.replica.links.peer(other, placement));
        let answer =
            self.replica.links.call(&peer, &Call::Ready { node, index }, CALL_TIMEOUT).await;
        matches!(answer, Ok(Answer::Done))
    }

    /// Returns the highest index that any client may have seen: `committed`, or the index before an
    /// entry that this leader still hides.
    pub(crate) async fn visible_index(&self, committed: u64) -> Option<u64> {
        let state = &self.replica.state;
        let (mut applied, mut hidden) = (state.applied(), state.long.hidden.subscribe());
        let seen = async {
            loop {
                if *applied.borrow_and_update() >= committed {
                    return Some(committed);
                }
                let first = *hidden.borrow_and_update();
                if let Some(first) = first.filter(|first| first.index() <= committed) {
                    // An entry of an earlier term may have been revealed by that term's leader.
                    let vote = self.replica.log.vote()?;
                    let is_own = *first.committed_leader_id() == vote.leader_id;
                    return Some(if is_own { first.index().saturating_sub(1) } else { committed });
                }
                tokio::select! {
                    changed = applied.changed() => changed.ok()?,
                    changed = hidden.changed() => changed.ok()?,
                }
            }
        };
        timeout(APPLY_TIMEOUT, seen).await.ok()?
    }
}
