//! Estimates an entry's work before it is applied: how many elements it reads, writes or returns.
//!
//! Invariant: the estimate depends only on the entry and the state before it, so all nodes agree on
//! which entries are long.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_base::ids::SessionId;

use crate::command::bits::FieldStep;
use crate::command::blocking::BlockingCommand;
use crate::command::field_expire::FieldCommand;
use crate::command::lcs::Common;
use crate::command::scan::Page;
use crate::command::script::Write;
use crate::command::set_algebra::{AlgebraCommand, Combination};
use crate::command::sorted_algebra::SortedAlgebraCommand;
use crate::command::{
    Action, BitCommand, BoundCommand, ClaimCommand, Command, DatabaseCommand, Entry, HashCommand,
    InspectCommand, KeyCommand, ListCommand, Operation, Request, ScriptCommand, SetCommand,
    SortCommand, SortedSetCommand, StringCommand,
};
use crate::keyspace::Keyspace;
use crate::keyspace::bound::stakes::Stakes;
use crate::keyspace::records::access::Reader;
use crate::keyspace::records::deferred_drop::{PAGE_SIZE, elements};
use crate::keyspace::records::deletions::DELETIONS_MAX;
use crate::keyspace::records::value::List;
use crate::keyspace::sorted_sets::members::SortedSet;
use crate::keyspace::strings::{hyperloglog, lcs};

/// List elements compared per unit of effort. One unit is the time to write one element.
pub(crate) const COMPARES_PER_UNIT: usize = 16;

/// LCS table cells computed per unit of effort.
const LCS_CELLS_PER_UNIT: usize = 512;

impl Keyspace {
    /// Estimates how many elements applying `entry` reads, writes or returns.
    #[must_use]
    pub fn effort(&self, entry: &Entry) -> usize {
        if let Some((replaced, _)) = entry.action.opens().and_then(|node| self.session_of(node)) {
            return self.effort_of_end(replaced);
        }
        match &entry.action {
            Action::Expire { session } => self.effort_of_end(*session),
            Action::Batch { session, requests, .. } => self.effort_of(*session, requests),
            Action::Open { .. } | Action::Tick | Action::SetUnixTime { .. } | Action::Agree(_) => 1,
            Action::Evict(victims) => victims.len(),
        }
    }

    fn effort_of_end(&self, session: SessionId) -> usize {
        let owners = self.bound.owners_of(session);
        owners.filter_map(|owner| self.bound.count_for(owner)).fold(1, usize::saturating_add)
    }

    pub(in crate::keyspace) fn effort_of_one(
        &self,
        session: SessionId,
        operation: &Operation,
    ) -> usize {
        let Operation { database, command, .. } = operation;
        let reader = Reader { keyspace: self, database: *database, at: self.now, context: None };
        reader.effort(session, command)
    }

    /// Like [`Self::effort`], for the requests of a session.
    #[must_use]
    pub fn effort_of<'r>(&self, session: SessionId, requests: &'r [Request]) -> usize {
        // Only the first edit of a long string may have to copy it.
        let mut copied = BTreeSet::new();
        let mut effort = |operation: &'r Operation| {
            let Operation { database, command, .. } = operation;
            let effort = self.effort_of_one(session, operation);
            let is_copied = effort > 1
                && edited_string(command).is_some_and(|key| !copied.insert((*database, key)));
            if is_copied { 1 } else { effort }
        };
        let efforts = requests.iter().map(|request| match request {
            Request::One(operation) => effort(operation),
            Request::Transaction { operations, .. } => {
                operations.iter().map(&mut effort).fold(1, usize::saturating_add)
            }
        });
        efforts.fold(0, usize::saturating_add)
    }
}

/// Returns the key of the string that `command` edits in place, if any.
const fn edited_string(command: &Command) -> Option<&Bytes> {
    if let Command::String(
        StringCommand::Append { key, .. } | StringCommand::SetRange { key, .. },
    )
    | Command::Bits(BitCommand::Set { key, .. } | BitCommand::Fields { key, .. }) = command
    {
        Some(key)
    } else {
        None
    }
}

impl Reader<'_> {
    fn effort(&self, session: SessionId, command: &Command) -> usize {
        match command {
            Command::String(command) => self.effort_of_string(command),
            Command::Key(command) => self.effort_of_key(command),
            Command::Database(command) => self.effort_of_database(command),
            Command::Inspect(InspectCommand::Memory { key, .. }) => self.size(key),
            Command::Set(command) => self.effort_of_set(command),
            Command::Hash(command) => self.effort_of_hash(command),
            Command::List(command) => self.effort_of_list(command),
            Command::SortedSet(command) => self.effort_of_sorted_set(command),
            Command::Script(ScriptCommand::Ran(ran)) => {
                let effort = |write: &Write| {
                    let reader = Reader { database: write.database, ..*self };
                    reader.effort(session, &write.command.0)
                };
                ran.writes.iter().map(effort).fold(1, usize::saturating_add)
            }
            Command::Bits(command) => self.effort_of_bits(command),
            Command::Sort(SortCommand::Give { query } | SortCommand::Store { query, .. }) => {
                let patterns = query.gets.len().saturating_add(2);
                self.size(&query.key).saturating_mul(patterns).saturating_add(1)
            }
            Command::Bound(BoundCommand::Release { client }) => {
                let owner = crate::keyspace::Owner { session, client: *client };
                self.keyspace.bound.count_for(owner).unwrap_or(1)
            }
            Command::Claim(ClaimCommand::Patch { delta, .. }) => {
                usize::try_from(delta.state_len()).unwrap_or(usize::MAX) / PAGE_SIZE + 1
            }
            Command::Bound(BoundCommand::Exchange { fields, .. }) => fields.len(),
            Command::Bound(BoundCommand::SetField { .. })
            | Command::Bridge(_)
            | Command::Cluster(_)
            | Command::Publish(_)
            | Command::Claim(_)
            | Command::Inspect(_)
            | Command::Counter(_)
            | Command::Expire(_)
            | Command::Script(_) => 1,
            Command::Stream(command) => self.effort_of_stream(command),
        }
    }

    /// Returns the number of elements in the value at `key`.
    pub(crate) fn size(&self, key: &[u8]) -> usize {
        self.peek(key).map_or(0, |record| elements(&record.value))
    }

    pub(crate) fn size_up_to(&self, key: &[u8], max: u64) -> usize {
        self.size(key).min(usize::try_from(max).unwrap_or(usize::MAX))
    }

    /// Returns the size of a random sample. A negative `count` allows repetition.
    fn sample_size(&self, key: &[u8], count: Option<i64>) -> usize {
        match count {
            None => 1,
            Some(count) if count < 0 => usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX),
            Some(count) => self.size_up_to(key, count.unsigned_abs()),
        }
    }

    /// Returns the number of elements popped from the first non-empty key.
    fn pop_size(&self, keys: &[Bytes], count: u64) -> usize {
        keys.iter().map(|key| self.size_up_to(key, count)).find(|size| *size > 0).unwrap_or(1)
    }

    fn page_size(&self, key: &[u8], page_size: &Page) -> usize {
        self.size_up_to(key, page_size.count)
    }

    fn sizes(&self, keys: &[Bytes]) -> impl Iterator<Item = usize> {
        keys.iter().map(|key| self.size(key))
    }

    /// Returns the number of bound elements in the value at `key`.
    fn stakes(&self, key: &[u8]) -> usize {
        let bound = &self.keyspace.bound;
        if bound.is_empty() { 0 } else { bound.for_key(self.database, key).map_or(0, Stakes::len) }
    }

    fn effort_of_string(&self, command: &StringCommand) -> usize {
        match command {
            StringCommand::GetMany { keys } => keys.len(),
            StringCommand::SetMany { pairs } | StringCommand::SetManyNew { pairs } => pairs.len(),
            StringCommand::Conditional(command) => self.effort_of_conditional(command),
            StringCommand::HyperLogLog(command) => hyperloglog::effort(command),
            // These commands may copy the value.
            StringCommand::Append { key, .. } => self.size(key).saturating_add(1),
            StringCommand::SetRange { key, offset, .. } => self.effort_of_edit(key, *offset),
            StringCommand::Common(Common { keys, .. }) => {
                let length =
                    |key: &Bytes| self.text(key).ok().flatten().map_or(0, |text| text.len());
                let cells = lcs::cell_count(length(&keys[0]), length(&keys[1]));
                (cells / LCS_CELLS_PER_UNIT).saturating_add(1)
            }
            StringCommand::Set { .. }
            | StringCommand::SetNew { .. }
            | StringCommand::Get { .. }
            | StringCommand::Take { .. }
            | StringCommand::GetAndExpire { .. }
            | StringCommand::Length { .. }
            | StringCommand::GetRange { .. } => 1,
        }
    }

    /// Estimates the effort of copying a string or extending it to `end` bytes.
    fn effort_of_edit(&self, key: &[u8], end: u64) -> usize {
        let end = end.min(self.keyspace.limits.value_max);
        let pages = usize::try_from(end).unwrap_or(usize::MAX) / PAGE_SIZE;
        self.size(key).max(pages).saturating_add(1)
    }

    fn effort_of_bits(&self, command: &BitCommand) -> usize {
        match command {
            BitCommand::Set { key, offset, .. } => self.effort_of_edit(key, offset / 8),
            BitCommand::Fields { key, steps } => {
                let end = steps.iter().map(|step| match step {
                    FieldStep::Get(_) => 0,
                    FieldStep::Set(field, ..) | FieldStep::Add(field, ..) => field.offset / 8,
                });
                let edit = self.effort_of_edit(key, end.max().unwrap_or(0));
                edit.saturating_add(steps.len() / COMPARES_PER_UNIT)
            }
            BitCommand::Combine { keys, .. } => {
                let longest = self.sizes(keys).max().unwrap_or(0);
                self.sizes(keys).fold(longest.saturating_add(keys.len()), usize::saturating_add)
            }
            BitCommand::Count { key, .. } | BitCommand::Find { key, .. } => {
                self.size(key).saturating_add(1)
            }
            BitCommand::GetFields { fields, .. } => {
                (fields.len() / COMPARES_PER_UNIT).saturating_add(1)
            }
            BitCommand::Get { .. } => 1,
        }
    }

    fn effort_of_key(&self, command: &KeyCommand) -> usize {
        match command {
            KeyCommand::Delete { keys } | KeyCommand::Exists { keys } => {
                keys.iter().map(|key| self.stakes(key)).fold(keys.len(), usize::saturating_add)
            }
            KeyCommand::Rename { from, to, .. } | KeyCommand::Copy { from, to, .. } => {
                self.stakes(from).saturating_add(self.stakes(to)).saturating_add(1)
            }
            KeyCommand::Move { key, .. } => self.stakes(key).saturating_add(1),
            KeyCommand::Dump { key } => self.size(key).saturating_add(1),
            KeyCommand::Restore { key, value, .. } => {
                self.stakes(key).saturating_add(value.len()).saturating_add(1)
            }
            KeyCommand::Type { .. } => 1,
        }
    }

    fn effort_of_database(&self, command: &DatabaseCommand) -> usize {
        let db = self.keyspace.databases.get(usize::from(self.database));
        let len = db.map_or(0, crate::keyspace::Database::len);
        match command {
            DatabaseCommand::Keys { .. } => len,
            DatabaseCommand::Scan { page, .. } => {
                len.min(usize::try_from(page.count).unwrap_or(usize::MAX))
            }
            DatabaseCommand::Flush { .. } | DatabaseCommand::Swap { .. } => {
                let stakes = self.keyspace.bound.owners().values().map(|paths| paths.len());
                stakes.fold(len.min(DELETIONS_MAX), usize::saturating_add)
            }
            DatabaseCommand::Random | DatabaseCommand::Size => 1,
        }
    }

    fn effort_of_set(&self, command: &SetCommand) -> usize {
        match command {
            SetCommand::Add { members, .. }
            | SetCommand::Remove { members, .. }
            | SetCommand::ContainsEach { members, .. } => members.len(),
            SetCommand::Members { key } => self.size(key),
            SetCommand::Pop { key, count } => self.size_up_to(key, count.unwrap_or(1)),
            SetCommand::Random { key, count } => self.sample_size(key, *count),
            SetCommand::Scan { key, page } => self.page_size(key, page),
            SetCommand::Algebra(
                AlgebraCommand::Combine { how, keys } | AlgebraCommand::Store { how, keys, .. },
            ) => self.effort_of_combination(*how, keys),
            SetCommand::Algebra(AlgebraCommand::CountIntersection { keys, .. }) => {
                self.effort_of_combination(Combination::Intersection, keys)
            }
            SetCommand::Contains { .. } | SetCommand::Length { .. } | SetCommand::Move { .. } => 1,
        }
    }

    fn effort_of_combination(&self, how: Combination, keys: &[Bytes]) -> usize {
        let mut sizes = self.sizes(keys);
        match how {
            Combination::Union => sizes.fold(0, usize::saturating_add),
            Combination::Intersection => sizes.min().unwrap_or(0).saturating_mul(keys.len()),
            Combination::Difference => sizes.next().unwrap_or(0).saturating_mul(keys.len()),
        }
    }

    fn effort_of_hash(&self, command: &HashCommand) -> usize {
        match command {
            HashCommand::Set { pairs, .. } => pairs.len(),
            HashCommand::GetEach { fields, .. } | HashCommand::Delete { fields, .. } => {
                fields.len()
            }
            HashCommand::GetAll { key }
            | HashCommand::Fields { key }
            | HashCommand::Values { key } => self.size(key),
            HashCommand::Random { key, count, .. } => self.sample_size(key, *count),
            HashCommand::Scan { key, page } | HashCommand::ScanFields { key, page } => {
                self.page_size(key, page)
            }
            HashCommand::Timed(FieldCommand::Set { pairs, .. }) => pairs.len(),
            HashCommand::Timed(
                FieldCommand::Expire { fields, .. }
                | FieldCommand::Persist { fields, .. }
                | FieldCommand::Left { fields, .. }
                | FieldCommand::Instant { fields, .. }
                | FieldCommand::GetAndExpire { fields, .. }
                | FieldCommand::Take { fields, .. },
            ) => fields.len(),
            HashCommand::SetIfAbsent { .. }
            | HashCommand::Get { .. }
            | HashCommand::Contains { .. }
            | HashCommand::Length { .. }
            | HashCommand::Increment { .. }
            | HashCommand::IncrementFloat { .. }
            | HashCommand::ValueLength { .. } => 1,
        }
    }

    fn effort_of_sorted_set(&self, command: &SortedSetCommand) -> usize {
        let set = |key: &Bytes| self.collection::<SortedSet>(key).ok().flatten();
        match command {
            SortedSetCommand::Add { members, .. } => members.len(),
            SortedSetCommand::Remove { members, .. }
            | SortedSetCommand::ScoreEach { members, .. } => members.len(),
            SortedSetCommand::RemoveSpan { key, span } => {
                set(key).map_or(1, |set| set.ranks(span, self.keyspace.level).len())
            }
            SortedSetCommand::StoreRange { source: key, query, .. }
            | SortedSetCommand::Range { key, query, .. } => {
                set(key).map_or(1, |set| set.query_ranks(query, self.keyspace.level).len())
            }
            SortedSetCommand::Pop { key, count, .. } => self.size_up_to(key, count.unwrap_or(1)),
            SortedSetCommand::PopFirst { keys, count, .. } => self.pop_size(keys, *count),
            SortedSetCommand::Algebra(
                SortedAlgebraCommand::Combine { combined, .. }
                | SortedAlgebraCommand::Store { combined, .. },
            ) => self.effort_of_combination(combined.how, &combined.keys),
            SortedSetCommand::Algebra(SortedAlgebraCommand::CountIntersection { keys, .. }) => {
                self.effort_of_combination(Combination::Intersection, keys)
            }
            SortedSetCommand::Random { key, count, .. } => self.sample_size(key, *count),
            SortedSetCommand::Scan { key, page } => self.page_size(key, page),
            SortedSetCommand::Geo(command) => self.effort_of_geo(command),
            SortedSetCommand::Increment { .. }
            | SortedSetCommand::Score { .. }
            | SortedSetCommand::Length { .. }
            | SortedSetCommand::Count { .. }
            | SortedSetCommand::Rank { .. } => 1,
        }
    }

    fn effort_of_list(&self, command: &ListCommand) -> usize {
        match command {
            ListCommand::Push { elements, .. } => elements.len(),
            ListCommand::Pop { key, count, .. } => self.size_up_to(key, count.unwrap_or(1)),
            ListCommand::PopFirst { keys, count, .. }
            | ListCommand::Blocking(BlockingCommand::PopFirst { keys, count, .. })
            | ListCommand::Claim(BlockingCommand::PopFirst { keys, count, .. }) => {
                self.pop_size(keys, *count)
            }
            ListCommand::Blocking(BlockingCommand::PopSorted { keys, count, .. })
            | ListCommand::Claim(BlockingCommand::PopSorted { keys, count, .. }) => {
                self.pop_size(keys, count.unwrap_or(1))
            }
            ListCommand::Blocking(BlockingCommand::ReadGroup { read, .. }) => {
                self.effort_of_group_read(read)
            }
            ListCommand::Range { key, start, stop } => {
                let list = self.collection::<List>(key).ok().flatten();
                list.map_or(0, |list| {
                    crate::keyspace::lists::list::range(*start, *stop, list.len()).len()
                })
            }
            ListCommand::Insert { key, .. }
            | ListCommand::Remove { key, .. }
            | ListCommand::Position { key, .. } => {
                (self.size(key) / COMPARES_PER_UNIT).saturating_add(1)
            }
            ListCommand::Settle { confirmed, abandoned } => {
                confirmed.len().saturating_add(abandoned.len())
            }
            ListCommand::Move { .. }
            | ListCommand::Length { .. }
            | ListCommand::Index { .. }
            | ListCommand::Set { .. }
            | ListCommand::Trim { .. }
            | ListCommand::Blocking(_)
            | ListCommand::EndWait { .. }
            | ListCommand::Claim(_) => 1,
        }
    }
}
