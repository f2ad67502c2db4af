//! Executes XCLAIM and XAUTOCLAIM, which move pending entries to another consumer.
//!
//! Invariant: a pending entry that is no longer in the stream is dropped, whichever consumer had
//! it.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::time::{Timestamp, UnixOffset};

use super::entries::Stream;
use super::group::{Group, Pending};
use super::read_group::touch_consumer;
use super::stream_group::{NoGroupKind, no_group};
use crate::command::stream_group::Given;
use crate::command::{Error, GroupCommand, Reply, StreamId};
use crate::keyspace::records::access::Writer;

/// Pending entries that XAUTOCLAIM scans per requested one. Source: Redis 7.2, `attempts_factor`.
const ATTEMPTS_FACTOR: u64 = 10;

struct Claim<'a> {
    consumer: &'a Bytes,
    idle_min: Duration,
    delivered_at: Timestamp,
    deliveries: Option<u64>,
    is_forced: bool,
    only_ids: bool,
    now: Timestamp,
}

enum ClaimResult {
    /// The consumer now owns the entry and receives this reply.
    Claimed(Reply),
    /// The entry was deleted from the stream, so it is no longer pending.
    Deleted,
    Skipped,
}

impl Claim<'_> {
    fn apply(
        &self,
        stream: &Stream,
        group: &mut Group,
        consumer: u64,
        id: StreamId,
    ) -> ClaimResult {
        let pending = group.get(id);
        if !stream.contains(id) {
            group.remove(id);
            return if pending.is_some() { ClaimResult::Deleted } else { ClaimResult::Skipped };
        }
        let is_idle =
            pending.is_none_or(|pending| self.now.since(pending.delivered_at) >= self.idle_min);
        if !is_idle || (pending.is_none() && !self.is_forced) {
            return ClaimResult::Skipped;
        }
        let before = pending.map_or(1, |pending| pending.deliveries);
        let increment = u64::from(!self.only_ids);
        let deliveries = self.deliveries.unwrap_or_else(|| before.saturating_add(increment));
        group.put(Pending { id, consumer, delivered_at: self.delivered_at, deliveries });
        if let Some(consumer) = group.consumer_mut(consumer) {
            consumer.active = Some(self.now);
        }
        let entry = if self.only_ids { None } else { stream.get(id) };
        ClaimResult::Claimed(entry.unwrap_or_else(|| id.into()))
    }
}

/// Returns the delivery time to record. As in Redis, an invalid or future time means now.
fn delivery_time(given: Given, now: Timestamp, offset: UnixOffset) -> Timestamp {
    let at = match given {
        Given::Now => None,
        Given::Ago(ago) => u64::try_from(ago).ok().and_then(|ago| now.as_millis().checked_sub(ago)),
        Given::At(at) => {
            let at = u64::try_from(at).ok();
            at.map(|at| offset.to_steady(Timestamp::from_millis(at)).as_millis())
        }
    };
    at.map_or(now, Timestamp::from_millis).min(now)
}

impl Writer<'_> {
    pub(crate) fn stream_claim(&mut self, command: &GroupCommand) -> Result<Reply, Error> {
        let now = self.keyspace.now;
        if let GroupCommand::ClaimNext { key, group, consumer, idle_min, start, count, only_ids } =
            command
        {
            let idle_min = *idle_min;
            let only_ids = *only_ids;
            let delivered_at = now;
            let deliveries = None;
            let is_forced = false;
            let claim =
                Claim { consumer, idle_min, delivered_at, deliveries, is_forced, only_ids, now };
            let claimed = self.group_claim_next(key, group, &claim, *start, *count)?;
            self.bind_consumer(key, group, consumer);
            return Ok(claimed);
        }
        let GroupCommand::Claim {
            key,
            group,
            consumer,
            idle_min,
            ids,
            given: delivered_at,
            deliveries,
            is_forced,
            only_ids,
            last,
        } = command
        else {
            unreachable!("nothing else claims")
        };
        let offset = self.clocks().offset.unwrap_or_default();
        let claim = Claim {
            consumer,
            idle_min: *idle_min,
            delivered_at: delivery_time(*delivered_at, now, offset),
            deliveries: *deliveries,
            is_forced: *is_forced,
            only_ids: *only_ids,
            now,
        };
        let claimed = self.group_claim(key, group, &claim, ids, *last)?;
        self.bind_consumer(key, group, consumer);
        Ok(claimed)
    }

    fn group_claim(
        &mut self,
        key: &Bytes,
        name: &Bytes,
        claim: &Claim<'_>,
        ids: &[StreamId],
        last: StreamId,
    ) -> Result<Reply, Error> {
        let claimed = self.with_group(key, name, |stream, group| {
            group.last = group.last.max(last);
            let (consumer, is_new) = touch_consumer(group, claim.consumer, claim.now);
            let claimed = ids.iter().filter_map(|id| {
                let claimed = claim.apply(stream, group, consumer, *id);
                if let ClaimResult::Claimed(reply) = claimed { Some(reply) } else { None }
            });
            (claimed.collect(), is_new)
        })?;
        let (claimed, is_new) = claimed.ok_or_else(|| no_group(NoGroupKind::Entries, key, name))?;
        self.notify_new_consumer(key, is_new);
        Ok(Reply::Array(claimed))
    }

    fn group_claim_next(
        &mut self,
        key: &Bytes,
        name: &Bytes,
        claim: &Claim<'_>,
        start: StreamId,
        count: u64,
    ) -> Result<Reply, Error> {
        let claimed = self.with_group(key, name, |stream, group| {
            let (consumer, is_new) = touch_consumer(group, claim.consumer, claim.now);
            let mut claimed = Vec::new();
            let mut deleted = Vec::new();
            let mut next = Some(start);
            let mut remaining = count;
            for _ in 0..count.saturating_mul(ATTEMPTS_FACTOR) {
                let pending = next.and_then(|next| group.pending(next).next());
                let Some(Pending { id, .. }) = pending.filter(|_| remaining > 0) else { break };
                next = id.next();
                match claim.apply(stream, group, consumer, id) {
                    ClaimResult::Claimed(reply) => claimed.push(reply),
                    ClaimResult::Deleted => deleted.push(id.into()),
                    ClaimResult::Skipped => continue,
                }
                remaining -= 1;
            }
            let next = next.and_then(|next| group.pending(next).next());
            let next = next.map_or(StreamId::MIN, |pending| pending.id);
            let parts = vec![next.into(), Reply::Array(claimed), Reply::Array(deleted)];
            (Reply::Array(parts), is_new)
        })?;
        let (reply, is_new) = claimed.ok_or_else(|| no_group(NoGroupKind::Entries, key, name))?;
        self.notify_new_consumer(key, is_new);
        Ok(reply)
    }
}
