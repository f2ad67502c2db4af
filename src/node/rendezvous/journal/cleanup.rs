//! Deletes the journals and saved states on this machine that are no longer needed for crash
//! recovery. A copy with changes that the running cluster lacks is merged into it first.

use std::time::Duration;

use quorate_cluster::{History, Record, Recorder, newest};

use super::{HAND_OVER_GRACE, Journal};
use crate::node::Node;
use crate::node::rendezvous::journal_files::JournalName;

/// Returns `true` if `copy` is stored, and may have changes that `history` lacks.
fn is_diverged(copy: &Record, history: &History) -> bool {
    copy.is_stored() && copy.formation() != history.formation && !history.replaces(&copy.history)
}

impl Journal {
    /// Returns this node's journals that it no longer writes.
    pub(super) fn closed_journals(&self) -> Vec<JournalName> {
        let journals = self.dir.journals();
        let inner = self.inner.lock();
        let is_open = |name| inner.writers.iter().chain(&inner.adopted).any(|it| it.name() == name);
        journals.into_iter().filter(|name| name.node == self.node && !is_open(*name)).collect()
    }

    /// Removes the closed journals of the current branch. Those of another one may await a merge.
    pub(super) async fn remove_older(&self) {
        let mut closed = self.closed_journals();
        let branch = self.history.borrow().formation.branch();
        let formation_of = |name| self.copies.record_of(name).formation();
        closed.retain(|name| formation_of(*name).branch() == branch);
        self.dir.remove_journals(|name| closed.contains(&name)).await;
    }

    /// Removes superseded copies: those of dead processes, and this node's unneeded ones.
    pub(in crate::node::rendezvous) async fn clean_up(&self, node: &Node) {
        self.remove_superseded(node).await;
        self.note_takeover();
    }

    pub(super) fn note_takeover(&self) {
        if self.dir.earlier().is_some()
            && let Err(error) = self.dir.note_takeover()
        {
            tracing::warn!(%error, "cannot record the takeover of the temporary folder");
        }
    }

    async fn remove_superseded(&self, node: &Node) {
        // A light node cannot replace what it removes. So it waits until the present holders have
        // had time to write their journals.
        let changed_at = self.inner.lock().changed_at;
        if !node.has_copy() && changed_at.is_none_or(|at| at.elapsed() < HAND_OVER_GRACE) {
            return;
        }
        let consensus = node.consensus();
        let mut dead = self.copies.nodes();
        dead.retain(|it| self.copies.is_dead(*it));
        let has_saved = self.dir.saved_state(Duration::MAX).is_some();
        let has_journal = !self.inner.lock().writers.is_empty();
        let is_unneeded = has_journal && !self.is_needed(node);
        if dead.is_empty() && !has_saved && !is_unneeded && self.closed_journals().is_empty() {
            return;
        }
        let formation = consensus.formation();
        // After a confirmed read, this node has every write that dead processes had on its branch.
        if !consensus.has_leader()
            || consensus.confirm_read().await.is_err()
            || !self.merge_foreign_copies(node).await
        {
            return;
        }
        self.update(node).await;
        let record = self.inner.lock().record.clone();
        let is_kept_elsewhere = match &record.filter(|_| !self.is_needed(node)) {
            Some(record) => consensus.do_voters_keep_state(record).await,
            None => false,
        };
        let _guard = self.io_lock.lock().await;
        let is_needed = self.is_needed(node);
        let is_kept = if is_needed { self.inner.lock().is_complete() } else { is_kept_elsewhere };
        // The writes that the removed journals have synced must be on disk in this one.
        if !is_kept
            || self.sync_files(None).await.is_err()
            || consensus.is_merging()
            || consensus.formation() != formation
        {
            return;
        }
        if !is_needed {
            self.inner.lock().writers.clear();
        }
        self.dir.remove_saved_state();
        let closed = self.closed_journals();
        self.dir.remove_journals(|name| dead.contains(&name.node) || closed.contains(&name)).await;
    }

    /// Keeps the Redis port closed if the cluster is open to all, and this machine has a diverged
    /// copy that is not. Call it before the node serves, because that copy is merged only later.
    pub(in crate::node::rendezvous) async fn withhold_open_users(&self, node: &Node) {
        let consensus = node.consensus();
        let history = consensus.history();
        let is_foreign = |it: &Record| is_diverged(it, &history);
        if !consensus.users().borrow().users.is_open() || !self.records().iter().any(is_foreign) {
            return;
        }
        let mut copies = self.scan().await;
        copies.retain(is_foreign);
        if let Some(copy) = newest(&copies) {
            consensus.withhold_open_users(copy).await;
        }
    }

    /// Starts merging the newest copy of each diverged branch. Returns `false` if one is
    /// unreadable.
    async fn merge_foreign_copies(&self, node: &Node) -> bool {
        let history = node.consensus().history();
        let mut offered = self.offered.lock().await;
        let is_foreign = |it: &Record| is_diverged(it, &history);
        let mut copies =
            if self.records().iter().any(is_foreign) { self.scan().await } else { Vec::new() };
        copies.retain(is_foreign);
        offered.retain(|it| copies.contains(it));
        while let Some(copy) = newest(&copies).cloned() {
            copies.retain(|it| it.formation().branch() != copy.formation().branch());
            if !offered.contains(&copy) {
                if !node.fleet().merge_copy(&copy).await {
                    return false;
                }
                offered.push(copy);
            }
        }
        true
    }
}
