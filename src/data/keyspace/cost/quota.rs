//! The limit on the size of the state, and which commands it refuses.
//!
//! `footprint.rs` measures the state, and `growth.rs` estimates commands. The limit comes from the
//! log, so there is none below [`Level::V0_3`](crate::command::Level::V0_3). Invariant: a refused
//! command, transaction or script has no effect.
//!
//! Both the size and the limit are part of the state, so all replicas refuse the same commands. A
//! command is checked by its arguments, and again by its result if that can be larger. Only the
//! leader checks a script, because the other replicas only repeat its writes.
//!
//! # At the limit
//!
//! Without an eviction policy, a command whose result does not fit fails with `OOM`. So does a new
//! claim, or a save that makes one larger. Clients can still read, delete, pop, set expiry times,
//! publish, and overwrite a value with one that is no larger. The records of Colyseus and Socket.IO
//! have reserved space, which `src/data/keyspace/protected.rs` describes.
//!
//! | Special case | At the limit |
//! |---|---|
//! | A transaction | If its arguments do not fit, the whole transaction is refused. A command whose result can be larger than its arguments, such as `COPY` or `SETRANGE`, fails on its own. |
//! | A collection that ceases to be small | Its elements count up to 35 KiB more. A command that adds to it needs that space, but in a transaction it may exceed the limit by as much. |
//! | A script | After its first write, it may exceed the limit by 1/16. If it needs more, the whole script has no effect. |
//! | `LMOVE`, `SMOVE`, `RENAME`, `XREADGROUP`, `XCLAIM` and similar commands | They may exceed the limit by 1/16, so that workers can empty their queues. |
//! | A process that resumes after a stall | Its bound state is restored if it fits, and is otherwise reported as lost. |
//! | A data folder or a backup that exceeds the limit | It still loads. |

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::footprint::{Footprint, PENDING_COST, cost_of};
use super::growth::Growth;
use super::shape::OUTGROWTH_MAX;
use crate::command::entry::Binding;
use crate::command::settings::Setting;
use crate::command::stream_group::GroupRead;
use crate::command::{Command, Error, Level, Operation, Reply, StreamId};
use crate::keyspace::Keyspace;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::deferred_drop;
use crate::keyspace::records::value::Value;
use crate::keyspace::streams::entries::Stream;
use crate::keyspace::streams::stream::count_limit;

/// Matchmaking keys may always use `limit / RESERVE_DIVISOR` bytes, even if the state is full.
pub(in crate::keyspace) const RESERVE_DIVISOR: u64 = 8;

/// Commands that drain queues may exceed the limit by `limit / MARGIN_DIVISOR`.
const MARGIN_DIVISOR: u64 = 16;

/// The prefix of the out-of-memory error, as in Redis.
const OOM: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The size of the state and its limit, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Usage {
    /// The size, by a formula that is the same on all nodes.
    pub used: u64,
    /// The limit, or `None` until the cluster has agreed on one.
    pub limit: Option<u64>,
}

/// How far the current operation may grow the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Allowance {
    /// Up to the limit.
    #[default]
    Limit,
    /// Up to the limit, in a transaction whose arguments have already been checked.
    Admitted,
    /// Up to this total size, for a script that has already written.
    UpTo(u64),
    /// Unlimited, for replaying a script's writes, which were checked when it ran.
    Unlimited,
}

pub(crate) fn oom_error(reply: &Reply) -> Option<&Error> {
    let Reply::Error(error @ Error::Text(text)) = reply else { return None };
    text.starts_with(OOM).then_some(error)
}

const fn with_margin(limit: u64) -> u64 {
    limit.saturating_add(limit / MARGIN_DIVISOR)
}

/// Returns the space that `operations` need, judging by their arguments alone.
pub(in crate::keyspace) fn growth_of_all(operations: &[Operation]) -> Footprint {
    let sizes = operations.iter().map(|Operation { binding, command, .. }| {
        Growth { state: None, is_bound: *binding != Binding::None }.added(command)
    });
    sizes.sum()
}

impl Keyspace {
    /// Returns the size of the state and its limit. Cost: O(1).
    #[must_use]
    pub fn usage(&self) -> Usage {
        Usage { used: self.footprint().total, limit: self.state_max() }
    }

    pub(in crate::keyspace) fn state_max(&self) -> Option<u64> {
        let shared = self.shared.as_ref()?;
        let configured = Some(shared.in_effect.get(Setting::StateMax)).filter(|bytes| *bytes > 0);
        configured.or(Some(shared.capacity.state_max)).filter(|bytes| *bytes < u64::MAX)
    }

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

    /// Returns the allowance for a script's calls after its first write. It is at least the current
    /// size, so the script can always put back what it removed.
    pub(in crate::keyspace) fn allowance_of_script(&self) -> Allowance {
        let Usage { used, limit } = self.usage();
        Allowance::UpTo(limit.map_or(u64::MAX, with_margin).max(used))
    }

    /// Checks that all commands of a transaction fit together. Overwritten data is not subtracted,
    /// because an earlier command may move it away.
    pub(in crate::keyspace) fn check_transaction(
        &self,
        operations: &[Operation],
    ) -> Result<(), Error> {
        self.check_growth(growth_of_all(operations), |limit| limit)
    }

    /// Returns `true` if a command fits whose arguments need `rough`, whatever its key holds.
    fn surely_fits(&self, rough: Footprint) -> bool {
        if self.level < Level::V0_9 || rough.total == 0 {
            return self.check_growth(rough, |limit| limit).is_ok();
        }
        let needed = rough.total.saturating_add(OUTGROWTH_MAX);
        self.state_max().is_none_or(|limit| self.footprint().total.saturating_add(needed) <= limit)
    }

    /// Fails if `needed` would grow the state beyond `ceiling(limit)`.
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
        let used = used.total;
        let needed = needed.total;
        Err(Error::Text(format!(
            "{OOM} The state has {used} bytes, this needs {needed} more, and the limit is {limit}; delete keys or raise cluster.state_max"
        ).into()))
    }
}

impl Writer<'_> {
    fn growth(&self) -> Growth<'_> {
        Growth { state: Some(self.reader()), is_bound: self.owner.is_some() }
    }

    /// Checks that `command` fits, judging by its arguments.
    pub(crate) fn check_command(&self, command: &Command) -> Result<(), Error> {
        if self.keyspace.shared.is_none() {
            return Ok(());
        }
        if self.keyspace.allowance != Allowance::Admitted {
            // Try the cheap estimate first: most commands fit without looking at old data.
            let rough = Growth { state: None, ..self.growth() }.added(command);
            if !self.keyspace.surely_fits(rough) {
                self.keyspace.check_growth(self.growth().added(command), |it| it)?;
            }
        }
        self.keyspace.check_growth(Growth::moved(self.reader(), command), with_margin)
    }

    pub(crate) fn check_text(&self, key: &[u8], length: u64) -> Result<(), Error> {
        self.keyspace.check_growth(self.growth().text(key, length), |limit| limit)
    }

    pub(crate) fn check_value(&self, key: &[u8], value: &Value) -> Result<(), Error> {
        let growth = self.growth();
        let size = value.footprint(self.keyspace.level);
        let can_be_bound = matches!(value, Value::Set(_) | Value::Sorted(_) | Value::Hash(_));
        // The ownership record of a bound element stores its name again, which counts too.
        let stakes = match growth.is_bound && can_be_bound {
            true => cost_of(deferred_drop::elements(value), growth.stake(key, 0), 0)
                .saturating_add(size),
            false => 0,
        };
        self.check_text(key, size.saturating_add(stakes))
    }

    /// Checks that the pending entries created by a group read fit.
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
    /// Estimates how many undelivered entries `read` gets from one stream.
    fn count_new(&self, key: &Bytes, read: &GroupRead) -> usize {
        let Ok(Some(stream)) = self.collection::<Stream>(key) else { return 0 };
        let group = stream.groups.get(&read.group);
        let lagging = group.filter(|group| stream.last_id().is_some_and(|last| last > group.last));
        lagging.map_or(0, |group| {
            stream.estimate_count(group.last, StreamId::MAX, count_limit(read.count))
        })
    }
}
