//! Estimates how many entries were added up to an ID, and how many a group has yet to read.
//!
//! As in Redis, a number is known only if no removed entry could make it wrong. Source: Redis 7.2,
//! `streamEstimateDistanceFromFirstEverEntry` and `streamReplyWithCGLag`.

use super::entries::Stream;
use super::group::Group;
use crate::command::{Level, StreamId};

/// The stream metadata needed to compute a group's lag.
#[derive(Clone, Copy, Debug)]
pub(crate) struct History {
    len: u64,
    added: u64,
    first: StreamId,
    last: StreamId,
    deleted: StreamId,
    /// Whether entries trimmed before a group read them count as read. True from level 3 on.
    skips_trimmed: bool,
}

impl History {
    pub(crate) fn of(stream: &Stream, level: Level) -> Self {
        let Stream { last, deleted, added, .. } = *stream;
        let first = stream.first_id().unwrap_or_default();
        Self {
            len: stream.len() as u64,
            added,
            first,
            last,
            deleted,
            skips_trimmed: level >= Level::V0_3,
        }
    }

    /// Returns `true` if a deletion may have left a hole in the stream at or after `id`.
    fn has_gap(self, id: StreamId) -> bool {
        self.len > 0
            && self.deleted != StreamId::MIN
            && self.first <= self.deleted
            && id <= self.deleted
    }

    /// Returns the number of entries ever added up to `id`, if known.
    fn count_to(self, id: StreamId) -> Option<u64> {
        if self.added == 0 {
            return Some(0);
        }
        if id == self.last || (self.len == 0 && id < self.last) {
            return Some(self.added);
        }
        let before = self.added.saturating_sub(self.len);
        let has_no_gap = self.deleted == StreamId::MIN || self.deleted < self.first;
        match id.cmp(&self.first) {
            _ if id > self.last || !has_no_gap => None,
            std::cmp::Ordering::Less => Some(before),
            std::cmp::Ordering::Equal => Some(before.saturating_add(1)),
            std::cmp::Ordering::Greater => None,
        }
    }

    /// Records that `group` has read the entry `id`.
    pub(crate) fn advance(self, group: &mut Group, id: StreamId) {
        let is_next = match self.skips_trimmed {
            true => group.last >= self.first && !self.has_gap(group.last),
            false => !self.has_gap(id),
        };
        if let Some(read) = group.read.filter(|_| is_next) {
            group.read = Some(read.saturating_add(1));
        } else if self.added > 0 {
            group.read = self.count_to(id);
        }
        group.last = id;
    }

    /// Returns the number of entries that `group` has yet to read, if known.
    pub(crate) fn lag(self, group: &Group) -> Option<i64> {
        let is_before_all = group.last < self.first && self.deleted < self.first;
        if self.skips_trimmed && (self.len == 0 || is_before_all) {
            return Some(self.len.cast_signed());
        }
        let read = match group.read {
            _ if self.added == 0 => return Some(0),
            Some(read) if !self.has_gap(group.last) => Some(read),
            _ => self.count_to(group.last),
        };
        Some(self.added.wrapping_sub(read?).cast_signed())
    }
}

#[cfg(test)]
mod tests {
    use crate::keyspace::tests::runner::Runner;
    use crate::keyspace::{Keyspace, Limits};

    #[test]
    fn trimmed_entries_count_as_read_from_level_3_on() {
        let levels = [Keyspace::new, Keyspace::at_start_of_log].map(|make| make(Limits::default()));
        let ends = ["$entries-read, :3, $lag, :0]]", "$entries-read, :2, $lag, :1]]"];
        for (keyspace, end) in levels.into_iter().zip(ends) {
            let mut script = Runner { keyspace, ..Runner::new() };
            let add = "XADD s MAXLEN 1 * f v";
            let read = "XREADGROUP GROUP g c STREAMS s >";
            for request in ["XGROUP CREATE s g 0 MKSTREAM", add, read, add, add, read] {
                script.run(request);
            }
            let groups = script.run("XINFO GROUPS s");
            assert!(groups.ends_with(end), "{groups}");
        }
    }
}
