//! Checks the entries and snapshots that another node relays to this observer, which has no vote,
//! and passes them to the Raft engine.
//!
//! Preserves their order, and keeps a partial snapshot across streams. Invariant: input that is
//! fatal to the engine never reaches it, such as a gap, an uncommitted vote or a snapshot newer
//! than its vote.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use openraft::EntryPayload;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::entry::RaftEntry;
use openraft::raft::{AppendEntriesRequest, AppendError};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::Mutex;
use quorate_base::ids::FormationId;
use quorate_base::time::Timestamp;
use quorate_data::keyspace::Restore;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::replica::raft::{LogEntry, LogId, SnapshotMeta, Types, Vote};
use crate::replica::shared::Replica;
use crate::replica::snapshots::{PendingFile, ReceivedSnapshot, SnapshotData};
use crate::replica::wire::ResumePoint;

/// Maximum number of entry frames queued for the engine.
const QUEUE_MAX: usize = 16;
/// How long the engine may take to drain its queue when a stream ends.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// A snapshot that is being received. It outlives its stream, so that a broken transfer can resume.
#[derive(Debug)]
pub struct PartialSnapshot {
    vote: Vote,
    meta: SnapshotMeta,
    restore: Restore,
    file: Option<PendingFile>,
    chunks: u64,
}

impl PartialSnapshot {
    pub(crate) fn resume_point(&self) -> Option<ResumePoint> {
        Some(ResumePoint { last: self.meta.last_log_id?, chunks: self.chunks })
    }
}

/// A queue of entries for the engine. Closes at the first request that is rejected.
#[derive(Debug)]
struct EngineInput {
    formation: FormationId,
    outbox: Option<mpsc::Sender<AppendEntriesRequest<Types>>>,
    /// Consumes the engine's replies, and returns the reason why they ended.
    drain: JoinHandle<String>,
}

impl Drop for EngineInput {
    fn drop(&mut self) {
        self.drain.abort();
    }
}

/// Validates the frames of one stream and passes them to the engine.
pub struct Intake<'a> {
    shared: &'a Replica,
    partial: &'a mut Option<PartialSnapshot>,
    input: Option<EngineInput>,
}

impl<'a> Intake<'a> {
    pub const fn new(shared: &'a Replica, partial: &'a mut Option<PartialSnapshot>) -> Self {
        Self { shared, partial, input: None }
    }

    pub(crate) fn last_entry(
        request: &AppendEntriesRequest<Types>,
    ) -> Option<(u64, Option<Timestamp>)> {
        let last = request.entries.last()?;
        let at = match &last.payload {
            EntryPayload::Normal(proposal) => Some(proposal.0.at),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        Some((last.index(), at))
    }

    /// Waits until the engine rejects entries, and returns the reason.
    ///
    /// # Cancel safety
    /// Cancel safe.
    pub(crate) async fn failed(&mut self) -> String {
        match &mut self.input {
            Some(input) => {
                let reason = (&mut input.drain).await;
                self.input = None;
                reason.unwrap_or_else(|_| "the engine has stopped".to_owned())
            }
            None => std::future::pending().await,
        }
    }

    /// Validates `request` and queues it for the engine. `Ok` does not mean that the engine has
    /// accepted it: `Self::failed` reports a rejection.
    pub async fn append(&mut self, mut request: AppendEntriesRequest<Types>) -> Result<(), String> {
        if request.vote.leader_id.node_id == self.shared.node {
            return Err("it has no newer leader than this node was".to_owned());
        }
        if self.shared.state.awaited_snapshot().is_some() {
            return Err("it sent entries, and this node needs a snapshot".to_owned());
        }
        if !is_valid(&request) {
            return Err("it sent entries that no leader could have sent".to_owned());
        }
        let shared = self.shared;
        shared.check_entries(&request)?;
        // A frame that was encoded during an election has the vote from before it. Its entries
        // are committed, so they hold under a later leader too.
        if let Some(vote) = shared.log.vote()
            && vote.committed
            && vote.leader_id > request.vote.leader_id
            && vote.leader_id.node_id != shared.node
            && !shared.votes()
        {
            request.vote = vote;
        }
        // The source continues this node's log, so the rest of an earlier snapshot will not come.
        *self.partial = None;
        let input = self.input.get_or_insert_with(|| open_input(shared));
        let Some(outbox) = &input.outbox else {
            return Err("the way into the engine is closed".to_owned());
        };
        debug_assert!(is_valid(&request), "the engine must get only what a leader could have sent");
        // If the engine's input has closed, its task reports why.
        let _ended = outbox.send(request).await;
        Ok(())
    }

    /// Starts receiving a snapshot, or resumes the partial one at chunk `from`.
    pub fn begin_snapshot(
        &mut self,
        vote: Vote,
        meta: SnapshotMeta,
        from: u64,
    ) -> Result<(), String> {
        if vote.leader_id.node_id == self.shared.node {
            return Err("it has no newer leader than this node was".to_owned());
        }
        if meta.last_log_id.map(|id| id.index()) < self.shared.state.awaited_snapshot() {
            // The next request then names the awaited index, and may go to another source.
            *self.partial = None;
            return Err("it sent a snapshot that is too old for this node".to_owned());
        }
        let covers = |last: LogId| vote.committed && *last.committed_leader_id() <= vote.leader_id;
        if !meta.last_log_id.is_some_and(covers) {
            return Err("it sent a snapshot that no leader could have sent".to_owned());
        }
        if let Some(partial) = self.partial.as_mut().filter(|_| from > 0)
            && partial.meta.last_log_id == meta.last_log_id
            && partial.chunks == from
        {
            tracing::info!(from, "going on with a snapshot");
            partial.vote = vote;
            return Ok(());
        }
        *self.partial = None;
        if from > 0 {
            return Err("it goes on with a snapshot that was not begun".to_owned());
        }
        let restore = Restore::new(self.shared.state.limits());
        let file = self.shared.snapshots.begin(&meta).map_err(|error| error.to_string())?;
        *self.partial = Some(PartialSnapshot { vote, meta, restore, file, chunks: 0 });
        Ok(())
    }

    pub fn add_chunk(&mut self, add_chunk: &[u8]) -> Result<(), String> {
        let partial = self.partial.as_mut().ok_or("it sent a chunk of no snapshot")?;
        partial.chunks = partial.chunks.saturating_add(1);
        let decoded =
            partial.restore.feed(add_chunk).map_err(|e| self.shared.cannot_read("a snapshot", &e));
        let saved = partial.file.as_mut().map_or(Ok(()), |file| file.put(add_chunk));
        let result = decoded.and(saved.map_err(|error| error.to_string()));
        if result.is_err() {
            *self.partial = None;
        }
        result
    }

    /// Installs the received snapshot, after all entries queued before it.
    pub async fn install(&mut self) -> Result<(), String> {
        self.close().await;
        let partial = self.partial.take().ok_or("it ended no snapshot")?;
        let PartialSnapshot { vote, meta, restore, file, chunks } = partial;
        let keyspace = restore.finish().map_err(|error| error.to_string())?;
        self.shared.check_level("a snapshot", keyspace.level())?;
        let last = meta.last_log_id.ok_or("it sent a snapshot of nothing")?;
        let raft = self.shared.raft();
        let committed = raft.metrics().borrow_watched().local_committed;
        let is_older = committed.is_some_and(|local| last.index() <= local.index());
        if is_older || self.shared.log.id_at(last.index()) == Some(last) {
            // The log has all of it, so the state need not be replaced.
            sync_log(self.shared, vote, last).await?;
            let index = last.index();
            tracing::info!(index, chunks, "a snapshot holds nothing that is not in the log");
            return Ok(());
        }
        truncate_conflict(self.shared, vote, last).await?;
        let snapshot =
            SnapshotData::Received(Arc::new(Mutex::new(Some(ReceivedSnapshot { keyspace, file }))));
        let snapshot = SnapshotOf::<Types, _> { meta, snapshot };
        let installed = raft.install_full_snapshot(vote, snapshot).await;
        let response = installed.map_err(|error| error.to_string())?;
        if response.vote.leader_id > vote.leader_id {
            return Err(format!("this node knows of a newer vote, {}", response.vote));
        }
        tracing::info!(index = last.index(), chunks, "installed a snapshot");
        Ok(())
    }

    /// Waits until the engine has processed all queued entries.
    pub async fn close(&mut self) {
        if let Some(mut input) = self.input.take() {
            input.outbox = None;
            // Abort on timeout, unless the node still looks empty: a slow disk may be writing its
            // first entries, and it must not switch formations meanwhile.
            while timeout(DRAIN_TIMEOUT, &mut input.drain).await.is_err()
                && !self.shared.has_entries()
                && self.shared.links.is_formation(input.formation)
            {}
        }
    }
}

fn open_input(shared: &Replica) -> EngineInput {
    let (outbox, inbox) = mpsc::channel(QUEUE_MAX);
    let requests = futures_util::stream::unfold(inbox, |mut inbox| async {
        inbox.recv().await.map(|request| (request, inbox))
    });
    let raft = shared.raft();
    let drain = shared.task("relayed entries").spawn(async move {
        let mut results = Box::pin(raft.stream_append(requests));
        while let Some(result) = results.next().await {
            match result {
                Ok(Ok(_)) => {}
                Ok(Err(refused)) => return format!("the engine refused its entries: {refused}"),
                Err(fatal) => return fatal.to_string(),
            }
        }
        "the way into the engine is closed".to_owned()
    });
    EngineInput { formation: shared.links.formation(), outbox: Some(outbox), drain }
}

/// Waits until the log is durable up to `last`, as the sender of a skipped snapshot assumes.
async fn sync_log(shared: &Replica, vote: Vote, last: LogId) -> Result<(), String> {
    if append_empty(shared, vote, last, Some(last)).await? {
        Ok(())
    } else {
        Err("the log has another entry where the snapshot ends".to_owned())
    }
}

/// Truncates the log from the snapshot's last index if it has a different entry there. Such entries
/// can never be committed.
///
/// openraft would remove every entry not known to be committed, and only then store the snapshot. A
/// power loss in between would lose entries that this node has acknowledged as part of a majority.
async fn truncate_conflict(shared: &Replica, vote: Vote, last: LogId) -> Result<(), String> {
    if shared.log.id_at(last.index()).is_some_and(|local| local != last) {
        // The mismatch of `prev_log_id` makes the engine truncate.
        append_empty(shared, vote, last, None).await?;
    }
    Ok(())
}

/// Returns `true` if the log has the entry `last`.
async fn append_empty(
    shared: &Replica,
    vote: Vote,
    last: LogId,
    leader_commit: Option<LogId>,
) -> Result<bool, String> {
    let request =
        AppendEntriesRequest { vote, prev_log_id: Some(last), entries: Vec::new(), leader_commit };
    match shared.raft().append_entries(request).await {
        Ok(Err(AppendError::HigherVote(newer))) => {
            Err(format!("this node knows of a newer vote, {newer}"))
        }
        Ok(result) => Ok(result.is_ok()),
        Err(fatal) => Err(fatal.to_string()),
    }
}

/// Returns `true` if a leader could have sent `request`: its vote is committed, its entries are
/// consecutive and no newer than the vote, and the commit index does not exceed them.
fn is_valid(request: &AppendEntriesRequest<Types>) -> bool {
    let mut prev = request.prev_log_id;
    let follows = |entry: &LogEntry| {
        let id = entry.log_id();
        let next = prev.map_or(0, |prev| prev.index().saturating_add(1));
        let is_next = id.index() == next && prev.is_none_or(|prev| id > prev);
        prev = Some(id);
        is_next
    };
    let are_consecutive = request.entries.iter().all(follows);
    let covers = prev.is_none_or(|last| *last.committed_leader_id() <= request.vote.leader_id);
    request.vote.committed && are_consecutive && covers && request.leader_commit <= prev
}

#[cfg(test)]
mod tests {
    use openraft::vote::RaftLeaderId;
    use quorate_base::ids::NodeId;

    use super::*;

    type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;

    fn leader(term: u64) -> LeaderId {
        LeaderId::new(term, NodeId::from_random(7))
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId::new(leader(term), index)
    }

    fn request(term: u64, ids: &[(u64, u64)]) -> AppendEntriesRequest<Types> {
        let blank = |&(term, index): &(u64, u64)| LogEntry {
            log_id: id(term, index),
            payload: EntryPayload::Blank,
        };
        AppendEntriesRequest {
            vote: Vote { leader_id: leader(term), committed: true },
            prev_log_id: Some(id(2, 10)),
            entries: ids.iter().map(blank).collect(),
            leader_commit: ids.last().map(|(term, index)| id(*term, *index)),
        }
    }

    #[test]
    fn invalid_append_requests_are_rejected() {
        let good = request(4, &[(2, 11), (3, 12), (4, 13)]);
        assert!(is_valid(&good));
        assert!(is_valid(&request(2, &[])));
        let first = AppendEntriesRequest { prev_log_id: None, ..request(4, &[(1, 0)]) };
        assert!(is_valid(&first));
        for (what, bad) in [
            ("a gap", request(4, &[(2, 11), (3, 13)])),
            ("a gap at the start", request(4, &[(2, 12)])),
            (
                "no entry before the second",
                AppendEntriesRequest { prev_log_id: None, ..good.clone() },
            ),
            ("a term that falls", request(4, &[(3, 11), (2, 12)])),
            ("an entry newer than the vote", request(3, &[(2, 11), (4, 12)])),
            ("a vote older than the entry before", request(1, &[])),
            (
                "a vote that nobody granted",
                AppendEntriesRequest {
                    vote: Vote { leader_id: leader(4), committed: false },
                    ..good.clone()
                },
            ),
            (
                "a commit beyond the entries",
                AppendEntriesRequest { leader_commit: Some(id(4, 14)), ..good.clone() },
            ),
        ] {
            assert!(!is_valid(&bad), "{what}");
        }
    }
}
