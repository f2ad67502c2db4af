//! Implements openraft's log storage for [`LogStore`].

use std::fmt::Debug;
use std::io;
use std::ops::RangeBounds;

use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use quorate_base::codec;
use quorate_disk::log::{Error, Write};

use super::{COMMITTED, LogStore, REMOVE_BATCH_LEN, VOTE, size_in_memory};
use crate::replica::raft::{LogEntry, LogId, Types, Vote};
use crate::replica::test_hook::{self, Seen};

/// Maximum size of one AppendEntries, unless a single entry is larger.
const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: RB,
    ) -> Result<Vec<LogEntry>, io::Error> {
        Ok(self.0.memory.lock().log.range(range, usize::MAX))
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, io::Error> {
        Ok(self.0.memory.lock().log.range(start..end, APPEND_BYTES_MAX))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.memory.lock().vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let memory = self.0.memory.lock();
        let last = memory.log.last().map(RaftEntry::log_id).or(memory.purged);
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        {
            // Under one lock: a reader that sees the new lease version must see the new vote.
            let mut memory = self.0.memory.lock();
            self.invalidate_lease();
            memory.vote = Some(*vote);
        }
        let write = Write::Set { slot: VOTE, value: codec::encode(vote) };
        self.write_through(vec![write]).await?;
        self.0.test_hook.report(|| Seen::Voted(test_hook::ballot(vote)));
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut memory = self.0.memory.lock();
        memory.committed = committed;
        if let Some(committed) = committed.filter(|_| self.0.disk.is_some()) {
            memory.dirty_slots.insert(COMMITTED, codec::encode(&committed));
        }
        drop(memory);
        if let Some(committed) = committed {
            self.0.test_hook.report(|| Seen::Committed(test_hook::mark(committed)));
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.0.memory.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + Send,
        I::IntoIter: Send,
    {
        let sized = |entry: LogEntry| (entry.index(), size_in_memory(&entry), entry);
        let entries: Vec<_> = entries.into_iter().map(sized).collect();
        let changes_members =
            |entry: &LogEntry| matches!(entry.payload, EntryPayload::Membership(_));
        if let Some((index, ..)) = entries.iter().rfind(|(_, _, entry)| changes_members(entry)) {
            // A membership takes effect when appended, so the lease's majority may be outdated.
            self.invalidate_lease();
            self.0.memory.lock().membership_index = *index;
        }
        let mut writes = self.take_dirty_slots();
        if self.0.disk.is_some() {
            let write = |(index, _, entry): &(u64, usize, LogEntry)| Write::Entry {
                index: *index,
                entry: entry.clone(),
            };
            writes.extend(entries.iter().map(write));
        }
        let last = entries.last().map(|(_, _, entry)| test_hook::mark(entry.log_id()));
        let logged = self.0.test_hook.is_attached().then(|| {
            entries.iter().map(|(_, _, entry)| test_hook::logged(entry)).collect::<Vec<_>>()
        });
        self.push(entries)?;
        self.0.test_hook.report(|| Seen::Appended(logged.unwrap_or_default()));
        let hook = self.test_hook();
        let report_durable = move || {
            if let Some(last) = last {
                hook.report(|| Seen::Durable(last));
            }
        };
        match &self.0.disk {
            None => {
                report_durable();
                callback.io_completed(Ok(()));
            }
            Some(disk) => {
                let done = move |written: Result<(), Error>| {
                    if written.is_ok() {
                        report_durable();
                    }
                    callback.io_completed(written.map_err(io::Error::from));
                };
                disk.submit(writes, Box::new(done)).await;
            }
        }
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let from = last.map_or(0, |id| id.index().saturating_add(1));
        self.remove_entries(|log| log.truncate_from(from, REMOVE_BATCH_LEN));
        self.0.test_hook.report(|| Seen::Truncated(from));
        self.write_behind(Write::Truncate { from }).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.0.memory.lock().purged = Some(upto);
        self.remove_entries(|log| log.purge_to(upto.index(), REMOVE_BATCH_LEN));
        self.0.test_hook.report(|| Seen::Purged(test_hook::mark(upto)));
        self.write_behind(Write::Purge { index: upto.index(), id: codec::encode(&upto) }).await
    }
}
