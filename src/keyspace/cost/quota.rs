//! The limit on the size of the state, and which commands it refuses.
//!
//! `footprint.rs` measures the state, and `growth.rs` estimates commands. The limit comes from the
//! log, so there is none below [`Level::V0_3`](crate::command::Level::V0_3). Invariant: a refused
//! command, transaction or script has no effect.

use bytes::Bytes;

use super::footprint::{Footprint, PENDING_COST, cost_of};
use super::growth::Growth;
use crate::command::entry::Binding;
use crate::command::settings::Setting;
use crate::command::stream_group::GroupRead;
use crate::command::{Command, Error, Operation, Reply, StreamId};
use crate::keyspace::Keyspace;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::deferred_drop;
use crate::keyspace::records::value::Value;
use crate::keyspace::streams::entries::Stream;
use crate::keyspace::streams::stream::count_limit;

/// The keys of matchmaking may always take this part of the limit, however large the others are.
pub(in crate::keyspace) const RESERVE_DIVISOR: u64 = 8;

/// Work that empties queues may exceed the limit by this part of it.
const MARGIN_DIVISOR: u64 = 16;

/// How Redis begins the error.
const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The size of the state and its limit, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    /// The size, by a formula that is the same on all nodes.
    pub used: u64,
    /// The limit. There is none before the cluster has agreed on one.
    pub limit: Option<u64>,
}

/// How far the operation that is applied now may grow the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Allowance {
    /// Up to the limit.
    #[default]
    Limit,
    /// The same, in a transaction whose words were judged together.
    Admitted,
    /// Up to this size: a script that has begun to write.
    UpTo(u64),
    /// Without a limit: the writes of a script, which were judged when it ran.
    Unlimited,
}

/// The error, if a reply says that the state is full.
pub(crate) fn oom_error(reply: &Reply) -> Option<&Error> {
    let Reply::Error(error @ Error::Text(text)) = reply else { return None };
    text.starts_with(OOM).then_some(error)
}

const fn with_margin(limit: u64) -> u64 {
    limit.saturating_add(limit / MARGIN_DIVISOR)
}

impl Keyspace {
    /// The size of the state and its limit. Cost: O(1).
    #[must_use]
    pub fn usage(&self) -> Usage {
        Usage { used: self.footprint().total, limit: self.state_max() }
    }

    pub(in crate::keyspace) fn state_max(&self) -> Option<u64> {
        let shared = self.shared.as_ref()?;
        let configured = Some(shared.in_effect.get(Setting::StateMax)).filter(|bytes| *bytes > 0);
        configured.or(Some(shared.capacity.state_max)).filter(|bytes| *bytes < u64::MAX)
    }

    /// Does something with another allowance.
    pub(in crate::keyspace) fn with_allowance<R>(
        &mut self,
        allowance: Allowance,
        run: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let before = std::mem::replace(&mut self.allowance, allowance);
        let result = run(self);
        self.allowance = before;
        result
    }

    /// The allowance of a script that begins now, for the calls after its first write. It may always put back what it has removed.
    pub(in crate::keyspace) fn allowance_of_script(&self) -> Allowance {
        let Usage { used, limit } = self.usage();
        Allowance::UpTo(limit.map_or(u64::MAX, with_margin).max(used))
    }

    /// Refuses a transaction whose commands do not fit together. Nothing is subtracted: an earlier command may move what a later
    /// one would replace.
    pub(in crate::keyspace) fn check_transaction(
        &self,
        operations: &[Operation],
    ) -> Result<(), Error> {
        let sizes = operations.iter().map(|Operation { binding, command, .. }| {
            Growth { state: None, is_bound: *binding != Binding::None }.added(command)
        });
        self.check_growth(sizes.sum(), |limit| limit)
    }

    /// Refuses growth beyond what `ceiling` makes of the limit.
    pub(in crate::keyspace) fn check_growth(
        &self,
        needed: Footprint,
        ceiling: fn(u64) -> u64,
    ) -> Result<(), Error> {
        let Some(limit) = self.state_max().filter(|_| needed.total > 0) else { return Ok(()) };
        let ceiling = match self.allowance {
            Allowance::Limit | Allowance::Admitted => ceiling(limit),
            Allowance::UpTo(size) => size,
            Allowance::Unlimited => return Ok(()),
        };
        let used = self.footprint();
        let after = used + needed;
        let is_in_reserve =
            needed.reserved == needed.total && after.reserved <= limit / RESERVE_DIVISOR;
        if after.total <= ceiling || is_in_reserve {
            return Ok(());
        }
        if self.can_evict_for(needed.total, after.total) {
            return Ok(());
        }
        let (used, needed) = (used.total, needed.total);
        Err(Error::Text(format!(
            "{OOM} The state has {used} bytes, this needs {needed} more, and the limit is {limit}; delete keys or raise cluster.state_max"
        ).into()))
    }
}

impl Writer<'_> {
    fn growth(&self) -> Growth<'_> {
        Growth { state: Some(self.reader()), is_bound: self.owner.is_some() }
    }

    /// Refuses a command whose words do not fit.
    pub(crate) fn check_command(&self, command: &Command) -> Result<(), Error> {
        if self.keyspace.shared.is_none() {
            return Ok(());
        }
        let check = |growth: Growth<'_>| self.keyspace.check_growth(growth.added(command), |it| it);
        if self.keyspace.allowance != Allowance::Admitted {
            // Most commands fit without a look at what they replace.
            check(Growth { state: None, ..self.growth() }).or_else(|_| check(self.growth()))?;
        }
        self.keyspace.check_growth(Growth::moved(self.reader(), command), with_margin)
    }

    /// Refuses a string of `length` bytes behind a key, if it does not fit.
    pub(crate) fn check_text(&self, key: &[u8], length: u64) -> Result<(), Error> {
        self.keyspace.check_growth(self.growth().text(key, length), |limit| limit)
    }

    /// Refuses a value behind a key, if it does not fit.
    pub(crate) fn check_value(&self, key: &[u8], value: &Value) -> Result<(), Error> {
        let (growth, size) = (self.growth(), value.footprint());
        let can_be_bound = matches!(value, Value::Set(_) | Value::Sorted(_) | Value::Hash(_));
        // Each stake has the name of its element once more.
        let stakes = match growth.is_bound && can_be_bound {
            true => cost_of(deferred_drop::elements(value), growth.stake(key, 0), 0)
                .saturating_add(size),
            false => 0,
        };
        self.check_text(key, size.saturating_add(stakes))
    }

    /// Refuses a read for a group, if the entries that become pending do not fit.
    pub(crate) fn check_group_read(&self, read: &GroupRead) -> Result<(), Error> {
        let sizes = read.keys.iter().zip(&read.after).map(|(key, after)| {
            let adds_pending = after.is_none() && !read.no_ack;
            let new = if adds_pending { self.reader().count_new(key, read) } else { 0 };
            let consumer = self.growth().consumer(key, &read.group, &read.consumer);
            Footprint::of(key, cost_of(new, PENDING_COST, 0).saturating_add(consumer))
        });
        self.keyspace.check_growth(sizes.sum(), with_margin)
    }
}

impl Reader<'_> {
    /// About how many new entries a read gets of one stream.
    fn count_new(&self, key: &Bytes, read: &GroupRead) -> usize {
        let Ok(Some(stream)) = self.collection::<Stream>(key) else { return 0 };
        let group = stream.groups.get(&read.group);
        let lagging = group.filter(|group| stream.last_id().is_some_and(|last| last > group.last));
        lagging.map_or(0, |group| {
            stream.estimate_count(group.last, StreamId::MAX, count_limit(read.count))
        })
    }
}
