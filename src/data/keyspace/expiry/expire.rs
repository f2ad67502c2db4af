//! Executes the commands of `command/keys/expire.rs`.
//!
//! Invariant: the times in a reply use the clocks of the entry or of the read.

use bytes::Bytes;

use super::deadline::{Clocks, Deadline};
use crate::command::expire::{Expiry, Replace, Unit};
use crate::command::{Error, ExpireCommand, Reply};
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::records::value::Record;

impl Reader<'_> {
    pub(crate) fn expire(&self, command: &ExpireCommand) -> Result<Reply, Error> {
        let clocks = self.clocks();
        Ok(Reply::Integer(match command {
            ExpireCommand::Left { key, unit } => {
                let ttl = |deadline| clocks.due(deadline).since(clocks.steady);
                ttl_reply(self.record(key), *unit, |deadline| ttl(deadline).as_millis())
            }
            ExpireCommand::Instant { key, unit } => {
                let instant = |deadline| clocks.instant(deadline).as_millis();
                ttl_reply(self.record(key), *unit, |deadline| instant(deadline).into())
            }
            ExpireCommand::Set { .. } | ExpireCommand::Clear { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }))
    }
}

impl Writer<'_> {
    pub(crate) fn expire(&mut self, command: &ExpireCommand) -> Result<Reply, Error> {
        match command {
            ExpireCommand::Set { key, expiry, replace } => {
                Ok(Reply::flag(self.expire_set(key, *expiry, *replace)))
            }
            ExpireCommand::Clear { key } => {
                let has_deadline =
                    self.reader().record(key).is_some_and(|record| record.deadline().is_some());
                Ok(Reply::flag(has_deadline && self.set_deadline(key, None)))
            }
            ExpireCommand::Left { .. } | ExpireCommand::Instant { .. } => {
                self.reader().expire(command)
            }
        }
    }

    fn expire_set(&mut self, key: &Bytes, expiry: Expiry, replace: Replace) -> bool {
        let Some(record) = self.reader().record(key) else {
            return false;
        };
        let clocks = self.clocks();
        let deadline = clocks.deadline(expiry);
        may_replace(clocks, replace, record.deadline(), deadline)
            && self.set_deadline(key, Some(deadline))
    }
}

pub(crate) fn may_replace(
    clocks: Clocks,
    replace: Replace,
    old: Option<Deadline>,
    new: Deadline,
) -> bool {
    let instant = clocks.instant(new);
    match (replace, old) {
        (Replace::Always, _)
        | (Replace::Absent, None)
        | (Replace::Present, Some(_))
        | (Replace::Later, None) => true,
        (Replace::Absent, Some(_))
        | (Replace::Present | Replace::Earlier | Replace::PresentLater, None) => false,
        (Replace::Earlier, Some(old)) => instant > clocks.instant(old),
        (Replace::Later | Replace::PresentLater, Some(old)) => instant < clocks.instant(old),
    }
}

/// Returns a TTL-style reply: -2 without a key, -1 without a deadline, else the rounded time.
fn ttl_reply(record: Option<&Record>, unit: Unit, to_millis: impl FnOnce(Deadline) -> u128) -> i64 {
    let Some(record) = record else {
        return -2;
    };
    let Some(deadline) = record.deadline() else {
        return -1;
    };
    let millis = to_millis(deadline);
    let number = match unit {
        Unit::Milliseconds => millis,
        Unit::Seconds => millis.saturating_add(500) / 1000,
    };
    i64::try_from(number).unwrap_or(i64::MAX)
}
