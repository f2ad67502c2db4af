//! Counts the keys of each type.
//!
//! `shards.rs` updates the counts. Invariant: a database's counts add up to its keys, including
//! expired keys that are not removed yet.

/// The key counts of one database by type name, in order of first appearance.
#[derive(Clone, Debug, Default)]
pub(crate) struct TypeCounts(Vec<(&'static str, usize)>);

impl TypeCounts {
    pub(crate) fn add(&mut self, kind: &'static str) {
        match self.0.iter_mut().find(|(name, _)| *name == kind) {
            Some((_, count)) => *count += 1,
            None => self.0.push((kind, 1)),
        }
    }

    pub(crate) fn remove(&mut self, kind: &'static str) {
        if let Some((_, count)) = self.0.iter_mut().find(|(name, _)| *name == kind) {
            *count = count.saturating_sub(1);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&'static str, usize)> {
        self.0.iter().copied().filter(|(_, count)| *count > 0)
    }
}
