//! Defines the *head*: the one object in the object store that says which cluster holds the lease
//! to serve, and which other objects make up the stored copy of the state.
//!
//! That copy is a [`Chain`]: a snapshot and the log entries after it. The head changes only by
//! conditional writes, so it also fences a former holder. A *tenure* lasts from one acquisition of
//! the lease to the next.
//!
//! This file does no I/O. The order of the fields is the stored format; see `format.rs`.

use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::Timestamp;
use quorate_data::command::entry::{Attachment, Ticket};
use quorate_disk::locks::LockMark;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::{Kind, Position, Record};
use serde::{Deserialize, Serialize};

use super::owners::Owners;

pub(super) const DATA_PREFIX: &str = "data/";
/// A start may spend this long on replaying entries, and as much again for each [`REPLAY_BYTES`]
/// of its snapshot. Beyond that, a new snapshot is due.
const REPLAY_TIME: Duration = Duration::from_millis(500);
const REPLAY_BYTES: u64 = 2 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// A cluster may be serving, and may have writes that the chain lacks.
    Held,
    /// The cluster has stopped, and the chain has all of its writes.
    Released,
    /// The cluster has gone on without this store.
    Retired,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Head {
    /// Grows with each write, except an extra upload for a caller, so it does not identify a
    /// version. A first head begins at the Unix time in milliseconds.
    pub sequence: u64,
    /// A random number, by which a taker that got no reply recognizes its write.
    pub(crate) nonce: u64,
    /// The formation that began with the last acquisition.
    pub(crate) tenure: FormationId,
    /// The writer's formation.
    pub(crate) history: History,
    /// The writer's term and id. `None` after an acquisition.
    pub(crate) leader: Option<(u64, NodeId)>,
    pub hold: Hold,
    /// The number of acquisitions of a held head. The epochs of claims follow the time, and each
    /// such acquisition moves them an hour ahead, so that they also exceed those of lost claims.
    pub(crate) acquisitions: u64,
    pub(crate) ticket_list: Vec<Ticket>,
    pub chain: Chain,
    /// Kept in case an object of `chain` is damaged.
    pub(crate) previous: Option<Chain>,
    /// `None` if a release up to 0.6 has written the head.
    #[serde(skip)]
    pub(crate) owners: Option<Owners>,
    /// Whether the holder's server does not listen, so that any other should ask for the lease.
    #[serde(skip)]
    pub(crate) is_unused: bool,
    /// The writer's locks, if it is the only replica; see `lone_holder.rs`.
    #[serde(skip)]
    pub mark: Option<LockMark>,
}

/// A snapshot and the committed entries after it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Chain {
    /// The key of the objects, encrypted with the fleet's secrets.
    pub(crate) key: Vec<u8>,
    pub(crate) history: History,
    /// The last entry.
    pub(crate) position: Position,
    /// Every write that was acknowledged before this time is included.
    pub(crate) complete_at: Timestamp,
    pub(crate) snapshot: Run,
    pub(crate) snapshot_index: u64,
    pub entries: Vec<Run>,
    #[serde(skip)]
    pub(crate) extension: Extension,
}

/// The part of a chain that is stored behind its key. A head of release 0.5.0 has none.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Extension {
    /// Not read. Each upload sets it to zero, because 0.8.0 keeps no entries inline until a day
    /// after this time.
    pub(crate) since: Option<Timestamp>,
    /// When the snapshot was taken.
    pub(crate) began_at: Timestamp,
    /// How long the leaders took to apply the chain's entries.
    pub(crate) replay_time: Duration,
    pub(crate) inline: Option<Inline>,
}

/// The last entries of a chain, which the head carries itself. That saves a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Inline {
    pub(crate) frames: Vec<u8>,
    /// Where the chain ends without them.
    history: History,
    position: Position,
    complete_at: Timestamp,
}

/// Consecutive objects of one writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The sequence number of the newest head that the writer knew when it began.
    pub(crate) sequence: u64,
    pub(crate) id: u64,
    pub objects: u64,
    pub(crate) bytes: u64,
}

impl Run {
    pub(crate) const fn new(sequence: u64, id: u64) -> Self {
        Self { sequence, id, objects: 0, bytes: 0 }
    }

    fn folder(&self) -> String {
        format!("{DATA_PREFIX}{}-{:016x}/", self.sequence, self.id)
    }

    pub(super) fn name(&self, number: u64) -> String {
        format!("{}{number}", self.folder())
    }

    /// Returns the shortest run that has the object `name`, if [`Self::name`] gives exactly that.
    pub(super) fn ending_with(name: &str) -> Option<Self> {
        let (sequence, rest) = name.strip_prefix(DATA_PREFIX)?.split_once('-')?;
        let (id, number) = rest.split_once('/')?;
        let number: u64 = number.parse().ok()?;
        let run = Self::new(sequence.parse().ok()?, u64::from_str_radix(id, 16).ok()?);
        (run.name(number) == name).then_some(Self { objects: number.checked_add(1)?, ..run })
    }
}

impl Chain {
    /// Returns `true` if this chain has entries that the leader of `formation` lacks. `in_log` is
    /// that leader's entry at the chain's last index, if its log has one.
    pub(super) fn is_ahead_of(
        &self,
        formation: FormationId,
        committed: u64,
        in_log: Option<&Position>,
    ) -> bool {
        let leaders = self.position.leader.zip(in_log.and_then(|it| it.leader));
        self.history.formation == formation
            && (self.position.index > committed || leaders.is_some_and(|(one, two)| one != two))
    }

    /// Returns the runs in the order in which they are loaded.
    pub(super) fn runs(&self) -> impl Iterator<Item = &Run> {
        std::iter::once(&self.snapshot).chain(&self.entries)
    }

    /// Returns `true` if the entries would delay a start too much for a state of this size.
    pub(super) fn replays_slowly(&self) -> bool {
        let parts = u32::try_from(self.snapshot.bytes / REPLAY_BYTES + 1).unwrap_or(u32::MAX);
        self.extension.replay_time > REPLAY_TIME * parts
    }

    /// Moves the end to `position`. The caller must append the entries up to there to the result.
    pub(super) fn extend_inline(&mut self, history: History, position: Position) -> &mut Vec<u8> {
        let history = std::mem::replace(&mut self.history, history);
        let position = std::mem::replace(&mut self.position, position);
        let empty = Inline { frames: Vec::new(), history, position, complete_at: self.complete_at };
        &mut self.extension.inline.get_or_insert(empty).frames
    }

    pub(super) fn inline_bytes(&self) -> usize {
        self.extension.inline.as_ref().map_or(0, |it| it.frames.len())
    }

    /// Returns the span of time that only the inline entries cover.
    pub(super) fn inline_time(&self) -> Duration {
        let start = self.extension.inline.as_ref().map_or(self.complete_at, |it| it.complete_at);
        self.complete_at.since(start)
    }

    /// Exchanges the chain's end and that of its objects, which is how a chain is stored.
    pub(super) const fn swap_ends(&mut self) {
        if let Some(inline) = &mut self.extension.inline {
            std::mem::swap(&mut self.history, &mut inline.history);
            std::mem::swap(&mut self.position, &mut inline.position);
            std::mem::swap(&mut self.complete_at, &mut inline.complete_at);
        }
    }

    pub(super) fn without_inline(mut self) -> Self {
        self.swap_ends();
        self.extension.inline = None;
        self
    }

    /// Describes the chain as a copy that belongs to no node.
    pub(crate) fn record(&self) -> Record {
        let kind = Kind::Stored { generation: 0 };
        Record::new(NodeId::default(), kind, self.history.clone(), self.position.clone())
    }
}

impl Head {
    /// Returns the head with which the formation of `chain` begins a tenure.
    pub(crate) fn first(chain: Chain) -> Self {
        Self {
            sequence: chain.snapshot.sequence,
            nonce: chain.snapshot.id,
            tenure: chain.history.formation,
            history: chain.history.clone(),
            leader: None,
            hold: Hold::Held,
            acquisitions: 0,
            ticket_list: Vec::new(),
            chain,
            previous: None,
            owners: Some(Owners::default()),
            is_unused: false,
            mark: None,
        }
    }

    /// Returns `true` if `formation` belongs to this head's tenure. An acquisition skips more
    /// epochs than the earlier tenure can use without the store, so the epoch tells.
    pub(crate) fn covers(&self, formation: FormationId) -> bool {
        formation == self.tenure || formation.succeeds(self.tenure)
    }

    /// Returns `true` if the running cluster with the history `ours` must end because of this head.
    ///
    /// A backup that was restored into the store replaces only a cluster that uses the store.
    pub(crate) fn deposes(&self, ours: &History, is_attached: bool) -> bool {
        self.hold != Hold::Retired
            && (is_attached || self.tenure.lineage == ours.formation.lineage)
            && self.history.replaces(ours)
    }

    /// Returns the attachment with which this head's tenure begins.
    pub(crate) fn attachment(&self, address: &str, permit_id: u64) -> Attachment {
        let address = address.to_owned();
        Attachment {
            address,
            tenure: self.tenure,
            permit_id,
            acquisitions: self.acquisitions,
            ticket_list: Vec::new(),
        }
    }

    /// Returns the run of this head that has the same folder as `other`.
    fn run_like(&self, other: Run) -> Option<&Run> {
        let chains = self.previous.iter().chain([&self.chain]);
        chains.flat_map(Chain::runs).find(|it| (it.sequence, it.id) == (other.sequence, other.id))
    }

    /// Returns `true` if this head names the object, which proves that a fleet has written it.
    pub(super) fn names(&self, name: &str) -> bool {
        Run::ending_with(name)
            .is_some_and(|run| self.run_like(run).is_some_and(|it| it.objects >= run.objects))
    }

    /// Returns `true` if `name` has the format of a run's object, and neither this confirmed head
    /// nor any later one names it. That does not prove who has written it.
    ///
    /// A later head adds only runs that began after this head's snapshot did. So a writer may
    /// delete by this rule however long it has stalled.
    pub(super) fn is_garbage(&self, name: &str) -> bool {
        Run::ending_with(name).is_some_and(|run| {
            run.sequence < self.chain.snapshot.sequence && self.run_like(run).is_none()
        })
    }
}

#[cfg(test)]
mod tests {
    use quorate_raft::replica::history::Origin;

    use super::*;

    fn chain(sequence: u64) -> Chain {
        Chain {
            key: vec![7],
            history: History::default(),
            position: Position::default(),
            complete_at: Timestamp::ZERO,
            snapshot: Run::new(sequence, 1),
            snapshot_index: 0,
            entries: vec![Run::new(sequence + 1, 2)],
            extension: Extension::default(),
        }
    }

    #[test]
    fn the_stored_format_is_stable() {
        let ticket_list = vec![Ticket { node: NodeId::default(), process: 8, serial: 9 }];
        let head =
            Head { hold: Hold::Released, acquisitions: 3, ticket_list, ..Head::first(chain(20)) };
        let bytes = quorate_base::codec::encode(&head);
        let fields: [&[u8]; 6] = [
            &[20, 1, 0, 0, 0],
            &[0, 0, 0, 2, 0],
            &[0, 1, 3, 1, 0, 8, 9],
            &[1, 7, 0, 0, 0, 2, 0],
            &[0, 0, 0, 0, 0, 20, 1, 0, 0, 0],
            &[1, 21, 2, 0, 0, 0],
        ];
        assert_eq!(bytes[1..], fields.concat());
    }

    #[test]
    fn a_restored_head_deposes_only_an_attached_cluster() {
        let ours = History::new(FormationId::founded(5_000, 1), Origin::Established);
        let head_of = |formation: FormationId| {
            Head::first(Chain { history: ours.for_formation(formation), ..chain(1) })
        };
        let restored = head_of(FormationId::restored(9_000, 1));
        assert!(restored.deposes(&ours, true));
        assert!(!restored.deposes(&ours, false));
        assert!(head_of(ours.formation.recovered(1)).deposes(&ours, false));
    }

    #[test]
    fn a_chain_is_ahead_of_a_log_that_has_gone_back() {
        let at = |term: u64| Position {
            leader: Some((term, NodeId::default())),
            index: 1_000,
            ..Position::default()
        };
        let stored = Chain { position: at(1), ..chain(1) };
        let formation = stored.history.formation;
        assert!(stored.is_ahead_of(formation, 500, None));
        assert!(stored.is_ahead_of(formation, 1_200, Some(&at(2))));
        assert!(!stored.is_ahead_of(formation, 1_000, Some(&at(1))));
        assert!(!stored.is_ahead_of(formation, 1_200, None));
        assert!(!stored.is_ahead_of(formation.recovered(1), 500, None));
    }

    #[test]
    fn only_unnamed_runs_from_before_the_snapshot_are_garbage() {
        let head = Head { previous: Some(chain(10)), ..Head::first(chain(20)) };
        for (sequence, id, is_garbage) in [
            (9, 1, true),
            (10, 1, false),
            (11, 2, false),
            (11, 3, true),
            (20, 9, false),
            (100, 9, false),
        ] {
            assert_eq!(head.is_garbage(&Run::new(sequence, id).name(0)), is_garbage, "{sequence}");
        }
        assert!(!head.is_garbage("head") && !head.is_garbage("data/my-notes"));
    }
}
