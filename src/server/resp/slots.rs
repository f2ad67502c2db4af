//! Hash slots for `resp.cluster`, and filtering of KEYS, SCAN and DBSIZE to this node's slots.
//!
//! Every node still has all keys. Invariant: a client that asks every node of CLUSTER SLOTS and
//! combines the replies finds each key once.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use crc::{CRC_16_XMODEM, Crc};
use quorate_base::task;
use quorate_data::command::{Command, DatabaseCommand, Operation, Reply, Request};

use super::connection::Connection;
use super::discovery::cached_endpoints;
use super::server::Shared;
use super::time_slice::TimeSlice;
use crate::node::{self, RedisEndpoint};

pub(super) const SLOTS: usize = 16_384;

/// How long later SCAN pages may reuse the last probe of the other nodes.
const PROBE_AGE_MAX: Duration = Duration::from_secs(1);

/// Returns the slots of the node at `index` among `count` nodes.
pub(super) fn range(index: usize, count: usize) -> Range<usize> {
    let first = |index: usize| SLOTS.saturating_mul(index).checked_div(count).unwrap_or(0);
    first(index)..first(index.saturating_add(1))
}

/// Returns the slot of a key, hashing only its `{tag}` if it has a non-empty one.
pub(super) fn slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = key.get(open.saturating_add(1)..)?;
        let close = rest.iter().position(|byte| *byte == b'}').filter(|close| *close > 0)?;
        rest.get(..close)
    });
    crc16(tag.unwrap_or(key)) % 16_384
}

/// CRC-16/XMODEM, as the specification of Redis Cluster names it.
pub(super) fn crc16(bytes: &[u8]) -> u16 {
    static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
    CRC.checksum(bytes)
}

/// This node's share of the hash slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotShare {
    /// This node's index among the live nodes. If `None`, the other nodes have all slots.
    index: Option<usize>,
    count: usize,
}

impl SlotShare {
    const ALL: Self = Self { index: Some(0), count: 1 };

    fn from_endpoints(endpoints: &[RedisEndpoint]) -> Self {
        let index = endpoints.iter().position(|endpoint| endpoint.is_own);
        if endpoints.is_empty() { Self::ALL } else { Self { index, count: endpoints.len() } }
    }

    /// The share that CLUSTER SLOTS gives this node now.
    pub(super) async fn current(shared: &Shared) -> Self {
        Self::cached(shared, Duration::ZERO).await
    }

    async fn cached(shared: &Shared, age_max: Duration) -> Self {
        if shared.config.cluster {
            Self::from_endpoints(&cached_endpoints(shared, age_max).await)
        } else {
            Self::ALL
        }
    }

    /// The share as it was last known. Never waits.
    pub(super) fn last(shared: &Shared) -> Self {
        if shared.config.cluster { Self::from_endpoints(&shared.probes.last()) } else { Self::ALL }
    }

    /// Returns `true` if the key or channel hashes to one of this node's slots.
    pub(super) fn contains(self, name: &[u8]) -> bool {
        self == Self::ALL
            || self.index.is_some_and(|index| range(index, self.count).contains(&slot(name).into()))
    }

    /// Returns this node's part of `total`, such that the parts of all nodes sum to `total`.
    pub(super) fn part(self, total: u64) -> u64 {
        let part = |index: usize| total.saturating_sub(index as u64).div_ceil(self.count as u64);
        self.index.map_or(0, part)
    }

    async fn retain(self, keys: &mut Vec<Reply>, budget: &mut TimeSlice) {
        for (at, key) in std::mem::take(keys).into_iter().enumerate() {
            if matches!(&key, Reply::Bulk(name) if self.contains(name)) {
                keys.push(key);
            }
            budget.spend(usize::from(at % 16 == 0)).await;
        }
    }
}

/// How to restrict a reply to this node's slots.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SlotFilter {
    None,
    Keys,
    Page {
        is_first: bool,
    },
    /// DBSIZE with no later write: the keys are counted in a snapshot, without copying.
    Size {
        database: u8,
    },
    /// DBSIZE rewritten as `KEYS *`, because the state may change before the reply is filtered, or
    /// this node has no copy.
    ListedSize,
}

/// Returns a filter for each operation, in order, rewriting DBSIZE where necessary.
fn plan_filters(requests: &mut [Request], has_copy: bool) -> Vec<SlotFilter> {
    let mut filters = Vec::new();
    let mut no_later_write = true;
    for request in requests.iter_mut().rev() {
        let is_single = matches!(request, Request::One(_));
        for Operation { database, command, .. } in request.as_mut_slice().iter_mut().rev() {
            no_later_write &= !command.is_write();
            filters.push(if let Command::Database(DatabaseCommand::Scan { page, .. }) = command {
                SlotFilter::Page { is_first: page.cursor == 0 }
            } else if matches!(command, Command::Database(DatabaseCommand::Keys { .. })) {
                SlotFilter::Keys
            } else if !matches!(command, Command::Database(DatabaseCommand::Size)) {
                SlotFilter::None
            } else if is_single && no_later_write && has_copy {
                SlotFilter::Size { database: *database }
            } else {
                *command = Command::Database(DatabaseCommand::Keys { pattern: Bytes::from("*") });
                SlotFilter::ListedSize
            });
        }
    }
    filters.reverse();
    filters
}

impl Connection {
    /// Executes requests. With `resp.cluster`, KEYS, SCAN and DBSIZE cover only this node's slots.
    pub(super) async fn execute(
        &mut self,
        mut requests: Vec<Request>,
    ) -> Vec<Result<Reply, node::Error>> {
        if let Some(tracking) = &mut self.tracking {
            tracking.begin(&mut requests);
        }
        let replies = if self.shared.config.cluster {
            Box::pin(self.execute_for_share(requests)).await
        } else {
            self.execute_for_user(requests).await
        };
        if let Some(tracking) = &self.tracking {
            tracking.end(replies.iter().any(Result::is_err));
        }
        replies
    }

    async fn execute_for_share(
        &mut self,
        mut requests: Vec<Request>,
    ) -> Vec<Result<Reply, node::Error>> {
        let copy = self.shared.backend.hold_copy();
        let filters = plan_filters(&mut requests, copy.is_some());
        let _copy = copy.filter(|_| filters.iter().any(|it| matches!(it, SlotFilter::Size { .. })));
        if filters.iter().all(|filter| *filter == SlotFilter::None) {
            return self.execute_for_user(requests).await;
        }
        let shape = |request: &mut Request| {
            (matches!(request, Request::One(_)), request.as_mut_slice().len())
        };
        let shapes: Vec<_> = requests.iter_mut().map(shape).collect();
        let mut replies = self.execute_for_user(requests).await;
        let continues_scan = filters.iter().all(|filter| {
            matches!(filter, SlotFilter::None | SlotFilter::Page { is_first: false })
        });
        let age_max = if continues_scan { PROBE_AGE_MAX } else { Duration::ZERO };
        let share = SlotShare::cached(&self.shared, age_max).await;
        let mut rest = filters.as_slice();
        for (reply, (is_single, count)) in replies.iter_mut().zip(shapes) {
            let filters = rest.split_off(..count).unwrap_or_default();
            let items = match reply {
                Ok(reply) if is_single => std::slice::from_mut(reply),
                Ok(Reply::Array(items)) => items.as_mut_slice(),
                Ok(_) | Err(_) => continue,
            };
            for (item, filter) in items.iter_mut().zip(filters) {
                self.apply_filter(item, *filter, share).await;
            }
        }
        replies
    }

    async fn apply_filter(
        &mut self,
        reply: &mut Reply,
        apply_filter: SlotFilter,
        share: SlotShare,
    ) {
        match (apply_filter, &mut *reply) {
            (SlotFilter::Keys, Reply::Array(keys)) => share.retain(keys, &mut self.budget).await,
            (SlotFilter::Page { .. }, Reply::Array(page)) => {
                if let [_, Reply::Array(keys)] = page.as_mut_slice() {
                    share.retain(keys, &mut self.budget).await;
                }
            }
            (SlotFilter::ListedSize, Reply::Array(keys)) => {
                share.retain(keys, &mut self.budget).await;
                *reply = Reply::count(keys.len());
            }
            (SlotFilter::Size { database }, Reply::Integer(_)) if share != SlotShare::ALL => {
                let state = self.shared.backend.snapshot();
                let count = move || state.keys(database).filter(|key| share.contains(key)).count();
                let stopping = |_| {
                    Reply::Error(quorate_data::command::Error::text("ERR the server is stopping"))
                };
                *reply = task::spawn_blocking(count).await.map_or_else(stopping, Reply::count);
            }
            _ => {}
        }
    }
}
