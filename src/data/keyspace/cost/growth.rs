//! An upper bound on how much a command adds to the state, from its arguments alone.
//!
//! For commands whose result can far exceed their arguments, only the key counts here; they check
//! the result themselves before storing it (`quota.rs`). Reads and removals need no space.
//! Without the state, the bound lacks the rise in size of a collection that ceases to be small.

use bytes::Bytes;

use super::footprint::{
    BLOCK_COST, COLLECTION_COST, CONSUMER_COST, Footprint, GROUP_COST, PENDING_COST, STAKE_COST,
    cost_of, key_footprint,
};
use super::shape::{HASH, Kind, LIST, SET, SORTED, Shape};
use crate::command::blocking::BlockingCommand;
use crate::command::conditional::ConditionalCommand;
use crate::command::field_expire::FieldCommand;
use crate::command::set_algebra::AlgebraCommand;
use crate::command::sorted_algebra::SortedAlgebraCommand;
use crate::command::{
    BitCommand, BoundCommand, Command, CounterCommand, GroupCommand, HashCommand, KeyCommand,
    Level, ListCommand, SetCommand, SortCommand, SortedSetCommand, StreamCommand, StringCommand,
};
use crate::keyspace::records::access::Reader;
use crate::keyspace::records::value::{Record, Value};
use crate::keyspace::streams::entries::Stream;

/// Assumed length of a counter. An integer has at most 20 bytes, and few floats have more.
const COUNTER_LEN: usize = 20;

/// Maximum encoded size of a stream entry's ID, or of the lengths of one field and its value.
const ENTRY_OVERHEAD: u64 = 32;

/// Estimates how many bytes a command adds to the state.
#[derive(Clone, Copy)]
pub(crate) struct Growth<'a> {
    /// If set, overwritten data is subtracted, at the cost of a lookup per key and field.
    pub(crate) state: Option<Reader<'a>>,
    /// Whether the command binds what it writes.
    pub(crate) is_bound: bool,
}

impl<'a> Growth<'a> {
    /// Returns the space needed by a command that adds data.
    pub(crate) fn added(self, command: &Command) -> Footprint {
        let needed = match command {
            Command::String(command) => return self.string(command),
            Command::Counter(
                CounterCommand::Add { key, .. } | CounterCommand::AddFloat { key, .. },
            ) => Some((key, self.key(key).saturating_add(COUNTER_LEN as u64))),
            Command::Hash(command) => self.hash(command),
            Command::Bound(BoundCommand::SetField { key, field, value }) => {
                Some(self.fields(key, [(field, value.len())]))
            }
            Command::Bound(BoundCommand::Exchange { key, fields }) => {
                let growth = fields.iter().map(|it| {
                    it.value.as_ref().map_or(0, Bytes::len).saturating_sub(it.held.len()) as u64
                });
                Some((key, sum(growth)))
            }
            Command::Set(SetCommand::Add { key, members }) => {
                Some(self.elements(key, &SET, members))
            }
            Command::SortedSet(SortedSetCommand::Add { key, members, .. }) => {
                Some(self.elements(key, &SORTED, members.iter().map(|(_, member)| member)))
            }
            Command::SortedSet(SortedSetCommand::Increment { key, member, .. }) => {
                Some(self.elements(key, &SORTED, [member]))
            }
            Command::List(
                ListCommand::Set { key, element, .. } | ListCommand::Insert { key, element, .. },
            ) => Some(self.elements(key, &LIST, [element])),
            Command::List(ListCommand::Push { key, elements, .. }) => {
                Some(Self { is_bound: false, ..self }.elements(key, &LIST, elements))
            }
            Command::Stream(command) => self.stream(command),
            // These commands check the size of their result themselves.
            Command::SortedSet(SortedSetCommand::Geo(command)) => {
                command.written().map(|key| (key, self.key(key)))
            }
            Command::Key(KeyCommand::Copy { to: key, .. } | KeyCommand::Restore { key, .. })
            | Command::Set(SetCommand::Algebra(AlgebraCommand::Store {
                destination: key, ..
            }))
            | Command::SortedSet(
                SortedSetCommand::StoreRange { destination: key, .. }
                | SortedSetCommand::Algebra(SortedAlgebraCommand::Store { destination: key, .. }),
            )
            | Command::Sort(SortCommand::Store { destination: key, .. })
            | Command::Bits(
                BitCommand::Set { key, .. }
                | BitCommand::Fields { key, .. }
                | BitCommand::Combine { destination: key, .. },
            ) => Some((key, self.key(key))),
            // Script calls and bridged commands are checked one by one. Claims check themselves.
            Command::Script(_)
            | Command::Bridge(_)
            | Command::Key(_)
            | Command::Expire(_)
            | Command::Database(_)
            | Command::Inspect(_)
            | Command::Set(_)
            | Command::List(_)
            | Command::Bound(_)
            | Command::SortedSet(_)
            | Command::Bits(_)
            | Command::Sort(_)
            | Command::Cluster(_)
            | Command::Publish(_)
            | Command::Claim(_) => None,
        };
        needed.map_or_else(Footprint::default, |(key, bytes)| Footprint::of(key, bytes))
    }

    /// Returns the space needed by a command that moves or claims data, as queue workers do.
    pub(crate) fn moved(state: Reader<'a>, command: &Command) -> Footprint {
        let growth = Self { state: Some(state), is_bound: false };
        let (key, bytes) = if let Command::List(
            ListCommand::Move { destination, .. }
            | ListCommand::Blocking(BlockingCommand::Move { destination, .. })
            | ListCommand::Claim(BlockingCommand::Move { destination, .. }),
        )
        | Command::Set(SetCommand::Move { destination, .. }) = command
        {
            (destination, growth.key(destination))
        } else if let Command::Key(KeyCommand::Rename { from, to, .. }) = command {
            (to, to.len().saturating_sub(from.len()) as u64)
        } else if let Command::Stream(StreamCommand::Group(command)) = command
            && let GroupCommand::Claim { key, group, consumer, .. }
            | GroupCommand::ClaimNext { key, group, consumer, .. }
            | GroupCommand::CreateConsumer { key, group, consumer } = &**command
        {
            let forced = if let GroupCommand::Claim { ids, is_forced: true, .. } = &**command {
                cost_of(ids.len(), PENDING_COST, 0)
            } else {
                0
            };
            (key, growth.consumer(key, group, consumer).saturating_add(forced))
        } else {
            return Footprint::default();
        };
        Footprint::of(key, bytes)
    }

    /// Returns the space needed for a consumer, or 0 if it already exists.
    pub(crate) fn consumer(self, key: &Bytes, group: &Bytes, name: &Bytes) -> u64 {
        let stream = self.state.and_then(|state| state.collection::<Stream>(key).ok()?);
        let group = stream.and_then(|stream| stream.groups.get(group));
        let is_new = group.is_some_and(|group| group.consumer(name).is_none());
        if is_new { cost_of(1, CONSUMER_COST, name.len()) } else { 0 }
    }

    fn string(self, command: &StringCommand) -> Footprint {
        match command {
            StringCommand::Set { key, value, .. } | StringCommand::SetNew { key, value } => {
                self.text(key, value.len() as u64)
            }
            StringCommand::SetMany { pairs } | StringCommand::SetManyNew { pairs } => {
                pairs.iter().map(|(key, value)| self.text(key, value.len() as u64)).sum()
            }
            StringCommand::Append { key, value } => {
                Footprint::of(key, self.key(key).saturating_add(value.len() as u64))
            }
            StringCommand::SetRange { key, .. } => Footprint::of(key, self.key(key)),
            StringCommand::HyperLogLog(command) => {
                command.written().map(|key| Footprint::of(key, self.key(key))).unwrap_or_default()
            }
            StringCommand::Conditional(command) => match &**command {
                ConditionalCommand::Set { key, value, .. } => self.text(key, value.len() as u64),
                ConditionalCommand::SetMany { pairs, .. } => {
                    pairs.iter().map(|(key, value)| self.text(key, value.len() as u64)).sum()
                }
                ConditionalCommand::Delete { .. } | ConditionalCommand::Digest { .. } => {
                    Footprint::default()
                }
            },
            StringCommand::Get { .. }
            | StringCommand::Take { .. }
            | StringCommand::GetAndExpire { .. }
            | StringCommand::GetMany { .. }
            | StringCommand::Length { .. }
            | StringCommand::GetRange { .. }
            | StringCommand::Common(_) => Footprint::default(),
        }
    }

    fn hash(self, command: &HashCommand) -> Option<(&Bytes, u64)> {
        match command {
            HashCommand::Set { key, pairs, .. }
            | HashCommand::Timed(FieldCommand::Set { key, pairs, .. }) => {
                Some(self.fields(key, pairs.iter().map(|(field, value)| (field, value.len()))))
            }
            HashCommand::SetIfAbsent { key, field, value } => {
                Some(self.fields(key, [(field, value.len())]))
            }
            HashCommand::Increment { key, field, .. }
            | HashCommand::IncrementFloat { key, field, .. } => {
                Some(self.fields(key, [(field, COUNTER_LEN)]))
            }
            HashCommand::Get { .. }
            | HashCommand::GetEach { .. }
            | HashCommand::GetAll { .. }
            | HashCommand::Delete { .. }
            | HashCommand::Contains { .. }
            | HashCommand::Length { .. }
            | HashCommand::Fields { .. }
            | HashCommand::Values { .. }
            | HashCommand::ValueLength { .. }
            | HashCommand::Scan { .. }
            | HashCommand::ScanFields { .. }
            | HashCommand::Random { .. }
            | HashCommand::Timed(_) => None,
        }
    }

    fn stream(self, command: &StreamCommand) -> Option<(&Bytes, u64)> {
        if let StreamCommand::Add { key, fields, .. } = command {
            let sizes = fields.iter().map(|(a, b)| cost_of(1, ENTRY_OVERHEAD, a.len() + b.len()));
            return Some((key, sum(sizes.chain([self.key(key), BLOCK_COST, ENTRY_OVERHEAD]))));
        }
        let StreamCommand::Group(command) = command else { return None };
        let GroupCommand::Create { key, group, .. } = &**command else { return None };
        Some((key, cost_of(1, GROUP_COST, group.len()).saturating_add(self.key(key))))
    }

    /// Returns the level whose formula applies. That of level 5 never gives less than the later one.
    fn level(self) -> Level {
        self.state.map_or(Level::V0_5, |state| state.keyspace.level)
    }

    fn record(self, key: &[u8]) -> Option<&'a Record> {
        self.state?.peek(key)
    }

    /// Returns the space needed for an empty key, or 0 if it already exists.
    fn key(self, key: &[u8]) -> u64 {
        if self.record(key).is_some() {
            0
        } else {
            key_footprint(key, self.level()) + COLLECTION_COST
        }
    }

    /// Returns the space needed to bind a new value, or 0 if the command does not bind.
    pub(crate) const fn stake(self, key: &[u8], element_len: usize) -> u64 {
        if self.is_bound { cost_of(1, STAKE_COST, key.len() + element_len) } else { 0 }
    }

    /// Returns the space needed to overwrite `key` with a value of `size` bytes.
    pub(crate) fn text(self, key: &[u8], size: u64) -> Footprint {
        let bytes = match self.record(key) {
            Some(old) => size.saturating_sub(old.value.footprint(self.level())),
            None => sum([key_footprint(key, self.level()), size, self.stake(key, 0)]),
        };
        Footprint::of(key, bytes)
    }

    fn fields<'k>(
        self,
        key: &'k Bytes,
        fields: impl IntoIterator<Item = (&'k Bytes, usize)>,
    ) -> (&'k Bytes, u64) {
        let value = self.record(key).map(|record| &record.value);
        let hash = if let Some(Value::Hash(hash)) = value { Some(hash) } else { None };
        let mut added = Shape::empty(&HASH);
        let mut stakes = 0_u64;
        for (field, size) in fields {
            if let Some(old) = hash.and_then(|it| it.get(field)) {
                added = added.plus(0, size.saturating_sub(old.len()));
            } else {
                added = added.plus(1, field.len() + size);
                stakes = stakes.saturating_add(self.stake(key, field.len()));
            }
        }
        (key, self.collection(key, added).saturating_add(stakes))
    }

    fn elements<'k>(
        self,
        key: &'k Bytes,
        kind: &'static Kind,
        elements: impl IntoIterator<Item = &'k Bytes>,
    ) -> (&'k Bytes, u64) {
        let mut added = Shape::empty(kind);
        let mut stakes = 0_u64;
        for element in elements {
            added = added.plus(1, element.len());
            stakes = stakes.saturating_add(self.stake(key, element.len()));
        }
        (key, self.collection(key, added).saturating_add(stakes))
    }

    /// Returns the space needed to add elements to the collection at `key`, or to create it.
    fn collection(self, key: &[u8], added: Shape) -> u64 {
        let level = self.level();
        let Some(record) = self.record(key) else {
            return key_footprint(key, level).saturating_add(added.footprint(level));
        };
        match record.value.shape().filter(|old| old.kind == added.kind) {
            Some(old) => old.plus(added.len, added.bytes).footprint(level) - old.footprint(level),
            None => added.elements_footprint(Level::V0_5),
        }
    }
}

fn sum(sizes: impl IntoIterator<Item = u64>) -> u64 {
    sizes.into_iter().fold(0, u64::saturating_add)
}
