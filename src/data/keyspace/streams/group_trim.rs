//! Trims a stream with regard to its consumer groups, for `DELREF` and `ACKED`.
//!
//! Invariant: with `ACKED`, no entry is removed that a group has yet to read or to acknowledge.

use std::sync::Arc;

use super::entries::Stream;
use super::group::Group;
use super::stream::count_limit;
use crate::command::StreamId;
use crate::command::stream::{Trim, TrimMode, TrimRule};

impl Stream {
    /// Removes the entries that `trim` allows, and returns their count.
    pub(super) fn trim_with_groups(&mut self, trim: Trim) -> usize {
        let ids = self.trimmed_ids(trim);
        if trim.mode == TrimMode::DeleteReferences {
            self.delete_references(&ids);
        }
        for id in &ids {
            self.remove(*id);
        }
        ids.len()
    }

    /// Estimates how many entries [`Stream::trim_with_groups`] removes or passes over.
    pub(super) fn count_visited(&self, trim: Trim) -> usize {
        let pending = self.respected_groups(trim).map(Group::len);
        let max = pending.fold(self.count_trimmed(trim), usize::saturating_add);
        self.estimate_count(StreamId::MIN, self.read_by_all(trim), max)
    }

    /// Returns the groups whose unread and pending entries must stay.
    fn respected_groups(&self, trim: Trim) -> impl Iterator<Item = &Group> {
        let groups = (trim.mode == TrimMode::OnlyAcknowledged).then(|| self.groups.values());
        groups.into_iter().flatten().map(Arc::as_ref)
    }

    fn read_by_all(&self, trim: Trim) -> StreamId {
        self.respected_groups(trim).map(|group| group.last).min().unwrap_or(StreamId::MAX)
    }

    /// Returns the IDs to remove, in order. As in Redis, the limit admits only whole blocks.
    fn trimmed_ids(&self, trim: Trim) -> Vec<StreamId> {
        let (excess, first_kept) = match trim.kept {
            TrimRule::Newest(max) => {
                (self.len().saturating_sub(usize::try_from(max).unwrap_or(usize::MAX)), None)
            }
            TrimRule::From(id) => (self.len(), Some(id)),
        };
        let read = self.read_by_all(trim);
        let is_old = |id: &StreamId| *id <= read && first_kept.is_none_or(|kept| *id < kept);
        let mut ids = Vec::new();
        for block in self.blocks().take_while(|block| is_old(&block.first)) {
            if ids.len() == excess || ids.len() + block.len as usize > count_limit(trim.limit) {
                break;
            }
            let mut old: Vec<_> =
                block.entries().map(|entry| entry.id).take_while(is_old).collect();
            for group in self.respected_groups(trim) {
                let mut pending = group.pending(block.first).map(|entry| entry.id).peekable();
                old.retain(|id| {
                    while pending.next_if(|other| other < id).is_some() {}
                    pending.peek() != Some(id)
                });
            }
            old.truncate(excess - ids.len());
            ids.append(&mut old);
        }
        ids
    }

    /// Removes `ids`, which are in order, from the pending entries of all groups.
    fn delete_references(&mut self, ids: &[StreamId]) {
        let Some((first, last)) = ids.first().zip(ids.last()) else { return };
        let names: Vec<_> = self.groups.keys().cloned().collect();
        for name in names {
            let Some(mut group) = self.groups.remove(&name) else { continue };
            let pending = group.pending(*first).map(|entry| entry.id).take_while(|id| id <= last);
            let removed: Vec<_> = pending.filter(|id| ids.binary_search(id).is_ok()).collect();
            for id in removed {
                Arc::make_mut(&mut group).remove(id);
            }
            self.groups.insert(name, group);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::command::Level;
    use crate::keyspace::streams::group::Pending;
    use crate::keyspace::tests::runner::Runner;

    const ENTRIES: u64 = 450;

    const fn id(millis: u64) -> StreamId {
        StreamId { millis, number: 0 }
    }

    /// Returns a few runs of IDs, which can cover whole blocks.
    fn runs() -> impl Strategy<Value = BTreeSet<u64>> {
        let run = (1..ENTRIES, 0..150_u64).prop_map(|(start, len)| start..start + len);
        prop::collection::vec(run, 0..3).prop_map(|runs| runs.into_iter().flatten().collect())
    }

    fn group(last: u64, pending: &BTreeSet<u64>) -> Arc<Group> {
        let mut group = Group::new(id(last), None);
        let delivered_at = quorate_base::time::Timestamp::ZERO;
        let consumer = group.add_consumer("c".into(), delivered_at);
        for millis in pending {
            group.put(Pending { id: id(*millis), consumer, delivered_at, deliveries: 1 });
        }
        Arc::new(group)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn trims_match_a_model_across_blocks(
            deleted in runs(),
            groups in prop::collection::vec((0..2 * ENTRIES, runs()), 0..3),
            threshold in 0..ENTRIES + 10,
            is_length: bool,
            is_acked: bool,
        ) {
            let mut stream = Stream::default();
            (1..ENTRIES).for_each(|millis| stream.push(id(millis), &[("f".into(), "v".into())]));
            let mut model: BTreeSet<_> = (1..ENTRIES).collect();
            model.retain(|millis| !(deleted.contains(millis) && stream.remove(id(*millis))));
            for (name, (last, pending)) in (0_u8..).zip(&groups) {
                stream.groups.insert(vec![name].into(), group(*last, pending));
            }
            let mut removed = BTreeSet::new();
            for millis in model.clone() {
                let is_old = if is_length { model.len() as u64 > threshold } else { millis < threshold };
                let is_needed = groups.iter().any(|(last, ids)| *last < millis || ids.contains(&millis));
                if is_old && !(is_acked && is_needed) {
                    removed.extend(model.take(&millis));
                }
            }
            let kept = if is_length { TrimRule::Newest(threshold) } else { TrimRule::From(id(threshold)) };
            let mode = if is_acked { TrimMode::OnlyAcknowledged } else { TrimMode::DeleteReferences };
            prop_assert_eq!(stream.trim(Trim { kept, mode, limit: 0 }).0, removed.len());
            let entries = stream.blocks().flat_map(|block| block.entries());
            prop_assert!(entries.map(|entry| entry.id.millis).eq(model));
            for (actual, (last, pending)) in stream.groups.values().zip(&groups) {
                prop_assert_eq!(actual, &group(*last, &(pending - &removed)));
            }
        }
    }

    #[test]
    fn only_the_default_is_accepted_below_level_6() {
        let mut runner = Runner::new();
        runner.keyspace.level = Level::V0_5;
        for request in ["XADD s DELREF MAXLEN 0 * f v", "XTRIM s MINID 5 ACKED"] {
            assert!(runner.run(request).contains("needs feature level 6"), "{request}");
        }
        runner.expect(&[("XADD s ACKED 1 f v", "$1-0"), ("XTRIM s MAXLEN 0 KEEPREF", ":1")]);
    }
}
