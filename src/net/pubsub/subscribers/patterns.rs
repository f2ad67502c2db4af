//! An index from a channel to the patterns that may match it, and their subscribers.
//!
//! Patterns are indexed by their beginning, their end or a short part in between, so that a publish
//! need not try them all. The price is that a pattern of wildcards alone is tried for every
//! message.
//!
//! Invariant: each pattern is in one group, and every channel that it matches leads to that group.

use std::ops::Range;

use bytes::Bytes;
use indexmap::IndexMap;
use memchr::memmem::find;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::command::glob;

use super::table::{Listeners, SubscriberId};

/// Maximum length of a prefix or suffix anchor.
const ANCHOR_MAX: usize = 64;
/// The allowed lengths of infix anchors.
const INFIX_LENGTHS: [usize; 4] = [8, 4, 2, 1];
/// Maximum number of infix anchors considered per pattern.
const INFIX_CANDIDATES_MAX: usize = 64;
/// Group size from which new patterns prefer another anchor.
const LARGE_GROUP: usize = 8;

/// The patterns that share an anchor.
type Group<L> = OrdMap<Bytes, Listeners<L>>;

/// The patterns of this node.
///
/// Each pattern is indexed by an *anchor*: the first literal prefix, suffix or infix whose group is
/// still small. So 10,000 patterns with a common prefix are indexed by what distinguishes them.
///
/// Matching a channel costs one lookup per distinct prefix and suffix length, up to four lookups
/// per byte for infixes, and one glob match per candidate or unanchored pattern.
#[derive(Debug)]
pub(crate) struct Patterns<L> {
    anchors: IndexMap<Bytes, Anchor>,
    prefixes: AnchorIndex<L>,
    suffixes: AnchorIndex<L>,
    infixes: AnchorIndex<L>,
    /// Patterns without any literal byte.
    unanchored: Group<L>,
}

/// The literal part of a pattern under which it is indexed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Anchor {
    Prefix(Range<usize>),
    Suffix(Range<usize>),
    Infix(Range<usize>),
    Unanchored,
}

/// Groups of patterns, keyed by their anchor's bytes.
#[derive(Debug)]
struct AnchorIndex<L> {
    groups: IndexMap<Bytes, Group<L>>,
    /// Number of groups for each anchor length.
    lengths: OrdMap<usize, usize>,
}

impl<L> Default for Patterns<L> {
    fn default() -> Self {
        Self {
            anchors: IndexMap::new(),
            prefixes: AnchorIndex::default(),
            suffixes: AnchorIndex::default(),
            infixes: AnchorIndex::default(),
            unanchored: Group::new(),
        }
    }
}

impl<L> Patterns<L> {
    /// Adds a listener. `pattern` is stored without copying, so it should not pin a larger buffer.
    pub(crate) fn insert(&mut self, pattern: Bytes, subscriber: SubscriberId, listener: L) {
        let placement = match self.anchors.get(&pattern) {
            Some(placement) => placement.clone(),
            None => {
                let placement = self.choose(&pattern);
                self.anchors.insert(pattern.clone(), placement.clone());
                placement
            }
        };
        let group = match self.index_for(&placement) {
            Some((index, anchor)) => index.get_or_insert(pattern.get(anchor).unwrap_or_default()),
            None => &mut self.unanchored,
        };
        group.entry(pattern).or_default().insert(subscriber, listener);
    }

    /// Removes a listener, and also the pattern if it has no listeners left.
    pub(crate) fn remove(&mut self, pattern: &[u8], subscriber: SubscriberId) {
        let Some(placement) = self.anchors.get(pattern).cloned() else { return };
        let was_last = match self.index_for(&placement) {
            Some((index, anchor)) => {
                index.remove(pattern.get(anchor).unwrap_or_default(), pattern, subscriber)
            }
            None => remove_from(&mut self.unanchored, pattern, subscriber),
        };
        if was_last {
            self.anchors.swap_remove(pattern);
        }
    }

    /// Returns the number of subscribers of exactly this pattern.
    pub(crate) fn listeners(&self, pattern: &[u8]) -> usize {
        let (index, anchor) = match self.anchors.get(pattern) {
            Some(Anchor::Prefix(anchor)) => (&self.prefixes, anchor),
            Some(Anchor::Suffix(anchor)) => (&self.suffixes, anchor),
            Some(Anchor::Infix(anchor)) => (&self.infixes, anchor),
            Some(Anchor::Unanchored) | None => {
                return self.unanchored.get(pattern).map_or(0, OrdMap::len);
            }
        };
        let group = pattern.get(anchor.clone()).and_then(|anchor| index.groups.get(anchor));
        group.and_then(|group| group.get(pattern)).map_or(0, OrdMap::len)
    }

    pub(crate) fn matching<'a>(
        &'a self,
        channel: &'a [u8],
    ) -> impl Iterator<Item = (&'a Bytes, &'a Listeners<L>)> {
        let candidates = self.groups(channel).flatten();
        candidates.filter(|(pattern, _)| glob::matches(pattern, channel))
    }

    /// Returns the groups whose patterns may match `channel`.
    fn groups<'a>(&'a self, channel: &'a [u8]) -> impl Iterator<Item = &'a Group<L>> {
        let prefixes = self.prefixes.lengths_up_to(channel.len());
        let prefixes =
            prefixes.filter_map(|length| self.prefixes.groups.get(channel.get(..length)?));
        let suffixes = self.suffixes.lengths_up_to(channel.len());
        let suffixes = suffixes.filter_map(|length| {
            self.suffixes.groups.get(channel.get(channel.len().checked_sub(length)?..)?)
        });
        let groups = prefixes.chain(suffixes).chain(self.infixes.contained_in(channel));
        groups.chain(std::iter::once(&self.unanchored))
    }

    /// Returns the number of patterns that are tested against `channel`.
    #[cfg(test)]
    pub(crate) fn candidates(&self, channel: &[u8]) -> usize {
        self.groups(channel).map(OrdMap::len).sum()
    }

    pub(crate) fn names(&self) -> impl ExactSizeIterator<Item = &Bytes> {
        self.anchors.keys()
    }

    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        let indexes = [&self.prefixes, &self.suffixes, &self.infixes];
        self.anchors.is_empty()
            && self.unanchored.is_empty()
            && indexes.iter().all(|index| index.groups.is_empty() && index.lengths.is_empty())
    }

    /// Chooses a new pattern's anchor: the first with a small group, or else the smallest group.
    fn choose(&self, pattern: &[u8]) -> Anchor {
        let literals = glob::literals(pattern);
        let prefix = literals.first().filter(|first| first.start == 0).map(|first| {
            let anchor = 0..first.end.min(ANCHOR_MAX);
            Anchor::Prefix(anchor)
        });
        let suffix = literals.last().filter(|last| last.end == pattern.len()).map(|last| {
            let anchor = last.start.max(last.end.saturating_sub(ANCHOR_MAX))..last.end;
            Anchor::Suffix(anchor)
        });
        let mut best = (usize::MAX, Anchor::Unanchored);
        for placement in prefix.into_iter().chain(suffix).chain(infix_anchors(literals)) {
            let size = self.group_size(pattern, &placement);
            if size < best.0 {
                best = (size, placement);
            }
            if size < LARGE_GROUP {
                break;
            }
        }
        best.1
    }

    fn group_size(&self, pattern: &[u8], placement: &Anchor) -> usize {
        let (index, anchor) = match placement {
            Anchor::Prefix(anchor) => (&self.prefixes, anchor),
            Anchor::Suffix(anchor) => (&self.suffixes, anchor),
            Anchor::Infix(anchor) => (&self.infixes, anchor),
            Anchor::Unanchored => return self.unanchored.len(),
        };
        let anchor = pattern.get(anchor.clone()).unwrap_or_default();
        index.groups.get(anchor).map_or(0, OrdMap::len)
    }

    fn index_for(&mut self, placement: &Anchor) -> Option<(&mut AnchorIndex<L>, Range<usize>)> {
        match placement {
            Anchor::Prefix(anchor) => Some((&mut self.prefixes, anchor.clone())),
            Anchor::Suffix(anchor) => Some((&mut self.suffixes, anchor.clone())),
            Anchor::Infix(anchor) => Some((&mut self.infixes, anchor.clone())),
            Anchor::Unanchored => None,
        }
    }
}

/// Returns infix anchors of the longest usable length, last first: names tend to differ at the end.
fn infix_anchors(literals: Vec<Range<usize>>) -> impl Iterator<Item = Anchor> {
    let longest = literals.iter().map(Range::len).max().unwrap_or(0);
    let length = INFIX_LENGTHS.into_iter().find(|length| *length <= longest).unwrap_or(1);
    let parts = literals.into_iter().rev().flat_map(move |literal| {
        let starts = literal.start..(literal.end + 1).saturating_sub(length);
        starts.rev().map(move |start| start..start + length)
    });
    parts.take(INFIX_CANDIDATES_MAX).map(Anchor::Infix)
}

/// Removes a listener from a group. Returns `true` if it was the pattern's last listener.
fn remove_from<L>(group: &mut Group<L>, pattern: &[u8], subscriber: SubscriberId) -> bool {
    let Some(listeners) = group.get_mut(pattern) else { return false };
    listeners.remove(&subscriber);
    let was_last = listeners.is_empty();
    if was_last {
        group.remove(pattern);
    }
    was_last
}

impl<L> Default for AnchorIndex<L> {
    fn default() -> Self {
        Self { groups: IndexMap::new(), lengths: OrdMap::new() }
    }
}

impl<L> AnchorIndex<L> {
    fn get_or_insert(&mut self, anchor: &[u8]) -> &mut Group<L> {
        if !self.groups.contains_key(anchor) {
            *self.lengths.entry(anchor.len()).or_default() += 1;
        }
        // Copy the anchor, so that the key does not keep the first pattern alive.
        self.groups.entry(Bytes::copy_from_slice(anchor)).or_default()
    }

    /// Like [`remove_from`], but also removes the group once it is empty.
    fn remove(&mut self, anchor: &[u8], pattern: &[u8], subscriber: SubscriberId) -> bool {
        let Some(group) = self.groups.get_mut(anchor) else { return false };
        let was_last = remove_from(group, pattern, subscriber);
        if group.is_empty() {
            self.groups.swap_remove(anchor);
            if let Some(groups) = self.lengths.get_mut(&anchor.len()) {
                *groups -= 1;
                if *groups == 0 {
                    self.lengths.remove(&anchor.len());
                }
            }
        }
        was_last
    }

    fn lengths_up_to(&self, length: usize) -> impl Iterator<Item = usize> {
        self.lengths.range(..=length).map(|(length, _)| *length)
    }

    /// Returns each group whose anchor occurs in `channel`, once.
    fn contained_in<'a>(&'a self, channel: &'a [u8]) -> impl Iterator<Item = &'a Group<L>> {
        let lookups = self.lengths.len().saturating_mul(channel.len());
        // Scan the anchors or look up every window of the channel, whichever is less work.
        let matches: OrdSet<usize> = if self.groups.len() < lookups {
            let anchors = self.groups.keys().enumerate();
            let is_inside = |(_, anchor): &(usize, &Bytes)| find(channel, anchor).is_some();
            anchors.filter(is_inside).map(|(index, _)| index).collect()
        } else {
            let parts =
                self.lengths_up_to(channel.len()).flat_map(|length| channel.windows(length));
            parts.filter_map(|part| self.groups.get_index_of(part)).collect()
        };
        matches.into_iter().filter_map(|index| self.groups.get_index(index)).map(|(_, group)| group)
    }
}
