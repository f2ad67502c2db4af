//! Remembers the deletions that this node's callers have attempted without success, so that the
//! node does not restore those values after an outage.
//!
//! A *bound* value is one that the cluster deletes when its owner's session ends, and that the
//! owner restores in its next session. One that a failed removal names is *withdrawn*: no new
//! session restores it, and `node/calls/removals.rs` removes it from a session that has lasted.
//! Invariants: a bind that was submitted after a removal and has taken effect ends that removal's
//! claim on its value. No part of a transaction is carried out alone. The records take at most
//! [`BYTES_MAX`].

use std::slice;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::command::{ClusterCommand, Command, Operation, Reply, Request};
use quorate_data::keyspace::Taken;
use tokio::sync::Notify;

use super::lost_bindings::BoundItem;
use super::removals::{Filter, Target, bound_by, is_refused, removed_by};

const BYTES_MAX: usize = 64 << 20;
/// The memory of a record, without its names.
const RECORD_BYTES: usize = 256;
/// Above this size, records that concern no bound value are dropped even without a leader.
const PRUNE_BYTES: usize = 1 << 20;

/// The number of a submission, and the position of an operation in it.
pub(super) type Order = (u64, usize);

#[derive(Debug)]
struct Attempt {
    order: Order,
    filter: Option<Filter>,
    /// Whether it was recorded before the last call of [`FailedRemovals::mark`].
    is_marked: bool,
    /// Whether its transaction has other writes. The node then does not carry the removal out, but
    /// only refrains from restoring the value.
    is_partial: bool,
}

#[derive(Debug, Default)]
pub(super) struct FailedRemovals {
    attempts: OrdMap<Target, Vec<Attempt>>,
    /// The last bind of each target that an attempt concerns.
    binds: OrdMap<Target, Order>,
    bytes: usize,
    has_overflowed: bool,
    pub(super) added: Arc<Notify>,
}

/// Lists the operations of `requests`, each with its reply if `replies` has it. Leaves out the
/// transactions that the replies show as aborted.
fn operations<'a>(
    requests: &'a [Request],
    replies: &'a [Reply],
) -> Vec<(&'a Operation, Option<&'a Reply>)> {
    let mut all = Vec::new();
    for (at, request) in requests.iter().enumerate() {
        match (request, replies.get(at)) {
            (Request::One(operation), reply) => all.push((operation, reply)),
            (Request::Transaction { operations, .. }, None) => {
                all.extend(operations.iter().map(|it| (it, None)));
            }
            (Request::Transaction { operations, .. }, Some(Reply::Array(replies))) => {
                all.extend(operations.iter().zip(replies.iter().map(Some)));
            }
            (Request::Transaction { .. }, Some(_)) => {}
        }
    }
    all
}

/// Returns `true` if `requests` are those of an ACL user, who may have lost the permission by now.
fn are_of_named_user(requests: &[Request]) -> bool {
    requests.iter().flat_map(Request::as_slice).any(|operation| {
        matches!(
            &operation.command,
            Command::Cluster(ClusterCommand::Guard { caller, .. }) if !caller.is_default()
        )
    })
}

fn has_other_writes(request: &Request) -> bool {
    request.as_slice().iter().any(|operation| {
        let mut is_removal = false;
        removed_by(operation, &mut |_, _| is_removal = true);
        !is_removal && operation.command.is_write()
    })
}

/// Adds the targets that `requests` may bind to `targets`.
pub(super) fn collect_binds(requests: &[Request], targets: &mut OrdSet<Target>) {
    for (operation, _) in operations(requests, &[]) {
        bound_by(operation, &mut |target| {
            targets.insert(target);
        });
    }
}

/// Copies the names, which could otherwise keep a connection's whole read buffer in memory.
fn detached(target: &Target) -> Target {
    let element = target.element.as_deref().map(Bytes::copy_from_slice);
    Target { database: target.database, key: Bytes::copy_from_slice(&target.key), element }
}

fn size_of(target: &Target, filter: Option<&Filter>) -> usize {
    let element = target.element.as_ref().map_or(0, Bytes::len);
    RECORD_BYTES + target.key.len() + element + filter.map_or(0, |it| it.bytes)
}

impl FailedRemovals {
    pub(super) const fn is_empty(&self) -> bool {
        self.attempts.is_empty()
    }

    pub(super) const fn is_large(&self) -> bool {
        self.bytes > PRUNE_BYTES
    }

    pub(super) fn add(&mut self, target: &Target, filter: Option<Filter>, order: Order) {
        self.insert(target, Attempt { order, filter, is_marked: false, is_partial: false });
    }

    fn insert(&mut self, target: &Target, attempt: Attempt) {
        let bytes = self.bytes.saturating_add(size_of(target, attempt.filter.as_ref()));
        if bytes > BYTES_MAX {
            if !std::mem::replace(&mut self.has_overflowed, true) {
                tracing::error!(
                    "too many removals have failed to remember them all; bound values that further ones name stay until they are removed again"
                );
            }
            return;
        }
        self.bytes = bytes;
        self.attempts.entry(detached(target)).or_default().push(attempt);
        self.added.notify_one();
    }

    /// Records the removals of submission `number`. `replies` is empty unless it was applied.
    pub(super) fn record(&mut self, number: u64, requests: &[Request], replies: &[Reply]) {
        let has_failed = replies.is_empty();
        if has_failed && are_of_named_user(requests) {
            return;
        }
        let mut first = 0;
        for (at, request) in requests.iter().enumerate() {
            let own =
                operations(slice::from_ref(request), replies.get(at..=at).unwrap_or_default());
            let positions = first..first + own.len();
            first = positions.end;
            // Nobody knows whether the condition of a failed transaction would have held.
            if has_failed
                && matches!(request, Request::Transaction { watched, .. } if !watched.is_empty())
            {
                continue;
            }
            let is_partial = has_failed && has_other_writes(request);
            for (position, (operation, reply)) in positions.zip(own) {
                if !matches!(reply, Some(Reply::Error(_))) {
                    let order = (number, position);
                    removed_by(operation, &mut |target, filter| {
                        self.insert(
                            &target,
                            Attempt { order, filter, is_marked: false, is_partial },
                        );
                    });
                }
            }
        }
    }

    /// Records the binds of submission `number`, which was applied.
    pub(super) fn record_binds(&mut self, number: u64, requests: &[Request], replies: &[Reply]) {
        for (at, (operation, reply)) in operations(requests, replies).into_iter().enumerate() {
            if reply.is_some_and(|reply| is_refused(&operation.command, reply)) {
                continue;
            }
            bound_by(operation, &mut |target| {
                if self.concerns(&target) {
                    self.binds.insert(detached(&target), (number, at));
                }
            });
        }
    }

    /// Returns `true` if an attempt names `target`, a part of it, or its whole key.
    fn concerns(&self, target: &Target) -> bool {
        let key = target.whole_key();
        if target.element.is_some() {
            return self.attempts.contains_key(target) || self.attempts.contains_key(&key);
        }
        self.attempts.range(key.clone()..).next().is_some_and(|(it, _)| it.whole_key() == key)
    }

    /// Returns the last removal that applies to `item`, unless a bind has followed it.
    fn last_removal(&self, item: &Taken, counts: fn(&Attempt) -> bool) -> Option<Order> {
        let target = Target::of(item);
        let targets = [target.whole_key(), target];
        let bound_at = targets.iter().filter_map(|it| self.binds.get(it).copied()).max();
        let attempts = targets.iter().filter_map(|it| self.attempts.get(it)).flatten();
        let applies = |it: &&Attempt| {
            counts(it) && it.filter.as_ref().is_none_or(|it| it.accepts(&item.what))
        };
        attempts.filter(applies).map(|it| it.order).max().filter(|it| Some(*it) > bound_at)
    }

    pub(super) fn is_withdrawn(&self, item: &Taken) -> bool {
        !self.is_empty() && self.last_removal(item, |_| true).is_some()
    }

    /// Returns `true` if `item` is withdrawn by a removal that this node may carry out.
    pub(super) fn is_to_remove(&self, item: &Taken) -> bool {
        self.last_removal(item, |it| !it.is_partial).is_some()
    }

    /// Marks all attempts so far. Returns `true` if one is new.
    pub(super) fn mark(&mut self) -> bool {
        let mut has_new = false;
        for attempt in self.attempts.values_mut().flatten() {
            has_new |= !std::mem::replace(&mut attempt.is_marked, true);
        }
        has_new
    }

    /// Replaces the marked attempts by one for each item of `owned` that is withdrawn, and returns
    /// those items. `owned` must include all that was submitted before the mark.
    pub(super) fn narrow(&mut self, mut owned: Vec<BoundItem>) -> Vec<BoundItem> {
        let mut narrowed = Vec::new();
        owned.retain(|(_, item)| {
            let order = self.last_removal(item, |it| !it.is_partial);
            narrowed.extend(order.map(|order| (Target::of(item), order)));
            order.is_some()
        });
        self.attempts.values_mut().for_each(|all| all.retain(|it| !it.is_marked));
        self.tidy();
        for (target, order) in narrowed {
            self.bytes = self.bytes.saturating_add(size_of(&target, None));
            let attempt = Attempt { order, filter: None, is_marked: true, is_partial: false };
            self.attempts.entry(target).or_default().push(attempt);
        }
        owned
    }

    /// Forgets the marked attempts on `items`, which have been removed.
    pub(super) fn forget(&mut self, items: &[BoundItem]) {
        for (_, item) in items {
            if let Some(all) = self.attempts.get_mut(&Target::of(item)) {
                all.retain(|it| !it.is_marked);
            }
        }
        self.tidy();
    }

    /// Forgets the marked attempts that concern none of `bound`.
    pub(super) fn prune(&mut self, bound: &OrdSet<Target>) {
        let keys: OrdSet<_> = bound.iter().map(Target::whole_key).collect();
        for (target, all) in &mut self.attempts {
            let is_relevant = keys.contains(target)
                || bound.contains(target)
                || bound.contains(&target.whole_key());
            all.retain(|it| is_relevant || !it.is_marked);
        }
        self.tidy();
    }

    /// Drops what no attempt needs, and counts the rest.
    fn tidy(&mut self) {
        self.attempts.retain(|_, all| !all.is_empty());
        let mut binds = std::mem::take(&mut self.binds);
        binds.retain(|target, _| self.concerns(target));
        self.binds = binds;
        self.bytes = 0;
        for (target, all) in &self.attempts {
            self.bytes += all.iter().map(|it| size_of(target, it.filter.as_ref())).sum::<usize>();
        }
        self.has_overflowed &= self.bytes > BYTES_MAX / 2;
    }
}

#[cfg(test)]
mod tests {
    use quorate_data::command::Watched;
    use quorate_data::command::entry::Binding;
    use quorate_data::command::score::Score;
    use quorate_data::command::users::{Caller, User};
    use quorate_data::keyspace::{Left, TakenWhat};

    use super::*;

    fn requests(words: &str) -> [Request; 1] {
        let words: Vec<_> = words.split(' ').map(|word| word.to_owned().into()).collect();
        let command = Command::parse(&words).unwrap();
        [Request::One(Operation { database: 0, binding: Binding::Node, command })]
    }

    fn item(what: TakenWhat) -> Taken {
        Taken { database: 0, key: "k".into(), what, left: Left::All }
    }

    fn field(name: &'static str) -> Taken {
        item(TakenWhat::Field { field: name.into(), value: "v".into() })
    }

    #[test]
    fn a_removal_withdraws_only_the_values_that_it_names() {
        let string = item(TakenWhat::Key { value: "v".into(), deadline: None });
        let field = field("a");
        let scored =
            item(TakenWhat::Scored { member: "a".into(), score: Score::new(2.0).unwrap() });
        let cases: [(&Taken, &[&str], &[&str]); 3] = [
            (
                &string,
                &["UNLINK k", "GETDEL k", "EXPIRE k 0", "DELEX k IFEQ v"],
                &["DEL j", "EXPIRE k 1", "DELEX k IFEQ w", "RENAME k j"],
            ),
            (
                &field,
                &["HDEL k b a", "DEL k", "HGETDEL k FIELDS 1 a", "HEXPIRE k 0 FIELDS 1 a"],
                &["HDEL k b", "GETDEL k", "DELEX k IFEQ v"],
            ),
            (
                &scored,
                &[
                    "ZREM k a",
                    "ZREMRANGEBYSCORE k 1 2",
                    "ZREMRANGEBYLEX k - [a",
                    "ZREMRANGEBYRANK k 0 -1",
                ],
                &[
                    "ZREMRANGEBYSCORE k 1 (2",
                    "ZREMRANGEBYLEX k (a +",
                    "ZREMRANGEBYRANK k 0 0",
                    "ZPOPMIN k",
                ],
            ),
        ];
        for (item, removing, others) in cases {
            for words in removing.iter().chain(others) {
                let mut failed = FailedRemovals::default();
                failed.record(1, &requests(words), &[]);
                assert_eq!(failed.is_withdrawn(item), removing.contains(words), "{words}");
            }
        }
    }

    #[test]
    fn only_a_later_bind_that_takes_effect_outlasts_a_removal() {
        let mut failed = FailedRemovals::default();
        failed.record(5, &requests("DEL k"), &[]);
        failed.record_binds(4, &requests("HSET k earlier v"), &[Reply::Integer(1)]);
        failed.record_binds(6, &requests("HSET k later v"), &[Reply::Integer(0)]);
        failed.record_binds(7, &requests("HSETNX k refused v"), &[Reply::Integer(0)]);
        let owned = ["earlier", "later", "refused"].map(|name| (0, field(name)));
        assert!(failed.mark());
        let withdrawn = failed.narrow(owned.to_vec());
        assert_eq!(withdrawn, [owned[0].clone(), owned[2].clone()]);
        assert!(!failed.is_withdrawn(&field("later")) && !failed.mark());
        failed.forget(&withdrawn);
        assert!(failed.is_empty() && failed.binds.is_empty() && failed.bytes == 0);
    }

    #[test]
    fn no_removal_is_carried_out_without_its_condition_its_transaction_or_its_permission() {
        let transaction = |watched, all: &[&str]| {
            let operations = all.iter().map(|it| requests(it)[0].as_slice()[0].clone()).collect();
            vec![Request::Transaction { watched, operations }]
        };
        let watched = vec![Watched { database: 0, key: "k".into(), revision: 1 }];
        let of_user = |name: &'static str| {
            let guard = Caller::new(&name.into(), &User::default()).guard(1);
            [guard].into_iter().chain(requests("HDEL k a")).collect()
        };
        // Whether a new session leaves the field out, and whether the node removes it.
        let cases: [(Vec<Request>, bool, bool); 5] = [
            (transaction(Vec::new(), &["HDEL k a", "DEL j", "GET j"]), true, true),
            (transaction(Vec::new(), &["HDEL k a", "SADD playing a"]), true, false),
            (transaction(watched, &["HDEL k a"]), false, false),
            (of_user("default"), true, true),
            (of_user("worker"), false, false),
        ];
        for (requests, is_withdrawn, is_removed) in cases {
            let mut failed = FailedRemovals::default();
            failed.record(1, &requests, &[]);
            assert_eq!(failed.is_withdrawn(&field("a")), is_withdrawn, "{requests:?}");
            failed.mark();
            let removed = failed.narrow(vec![(0, field("a"))]);
            assert_eq!(!removed.is_empty(), is_removed, "{requests:?}");
        }
    }

    #[test]
    fn a_marker_of_deferred_counts_is_never_withdrawn() {
        let mut failed = FailedRemovals::default();
        failed.record(1, &requests("HDEL colyseus:deferred 7"), &[]);
        assert!(failed.is_empty());
    }

    #[test]
    fn binds_of_other_fields_are_not_recorded() {
        let mut failed = FailedRemovals::default();
        failed.record(1, &requests("HDEL k a"), &[]);
        failed.record_binds(2, &requests("HSET k b v"), &[Reply::Integer(1)]);
        assert!(failed.binds.is_empty());
    }

    #[test]
    fn the_records_are_bounded_and_those_of_unbound_keys_make_room() {
        let mut failed = FailedRemovals::default();
        failed.record(1, &requests("HDEL k a"), &[]);
        let long = "x".repeat(1 << 20);
        (2..100).for_each(|at| failed.record(at, &requests(&format!("DEL {at}{long}")), &[]));
        assert!(failed.is_large() && failed.has_overflowed && failed.bytes <= BYTES_MAX);
        failed.mark();
        failed.prune(&[Target::of(&field("a"))].into());
        assert!(!failed.is_large() && failed.is_withdrawn(&field("a")));
    }
}
