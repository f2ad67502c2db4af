//! Keeps this process's bound state after its session is lost, so that `pending` can restore it in
//! the next session. Bound state is data that the cluster deletes when its owner's session ends.
//!
//! An item is restored at most once, and only if nothing has replaced it. This process's
//! contribution to a counter is added back only if the end of a session subtracted it. An item
//! that another client deleted stays deleted, and so does one that this process tried to delete.
//!
//! The first batch of the next session restores the items, before any write that has been waiting.
//! An item that expires is restored with an absolute deadline in Unix time, even if it was given a
//! relative one.

use quorate_base::codec;
use quorate_base::ids::SessionId;
use quorate_base::ordered::{OrdMap, OrdSet};
use quorate_data::command::entry::Binding;
use quorate_data::command::expire::Expiry;
use quorate_data::command::field_expire::FieldCommand;
use quorate_data::command::string::{Condition, Lifetime};
use quorate_data::command::{
    Command, CounterCommand, HashCommand, Operation, Reply, Request, SetCommand, SortedSetCommand,
    StringCommand, sorted_set,
};
use quorate_data::keyspace::{Excerpt, Owner, Taken, TakenWhat, reserve_group};

use super::failed_removals::FailedRemovals;
use super::inheritance::Inheritance;

/// An item of bound state and its client, or 0 for the node itself.
pub type BoundItem = (u64, Taken);

/// The result of restoring bound state in a new session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Renewal {
    /// The lost session, or the first if several were lost before the restore finished.
    pub(crate) old: SessionId,
    pub(crate) restored: usize,
    pub(crate) lost: Vec<Taken>,
}

#[derive(Debug, Default)]
pub(crate) struct LostBindings {
    /// Sessions of this process whose end has not been applied here.
    sessions: OrdSet<SessionId>,
    first_lost: Option<SessionId>,
    to_restore: Vec<BoundItem>,
    /// What this node last knew of each session whose end it has skipped.
    last_known: OrdMap<SessionId, Vec<BoundItem>>,
    /// The fingerprints of what sessions still owned at their end, as a replica has reported them.
    proofs: OrdMap<SessionId, OrdSet<u64>>,
    /// Whether the next snapshot is of another formation. That may never have had the newest
    /// items, so its reports prove no deletion.
    pub(super) has_left_formation: bool,
    pub(super) inheritance: Inheritance,
    /// Restore batches of lost sessions, by session and serial, whose outcome is not yet known.
    unconfirmed: Vec<(SessionId, u64, Vec<BoundItem>)>,
    in_flight: usize,
    restored: usize,
    lost: Vec<Taken>,
    pub(super) failed_removals: FailedRemovals,
    /// Whether the node's own items are withheld, because the embedding program hangs.
    pub(crate) is_hidden: bool,
    /// The number of the last submission that is ahead of the restore of hidden items in the log.
    pub(super) last_before_show: u64,
}

impl LostBindings {
    pub(crate) fn session_opened(&mut self, session: SessionId) {
        self.sessions.insert(session);
    }

    pub(crate) fn session_lost(&mut self, session: SessionId) {
        self.first_lost.get_or_insert(session);
    }

    /// Queues the items removed with `session`, if it belonged to this process.
    pub(crate) fn session_ended(&mut self, session: SessionId, removed: &[(Owner, Vec<Taken>)]) {
        if !self.sessions.remove(&session) {
            return;
        }
        for (owner, removed) in removed.iter().filter(|(owner, _)| owner.session == session) {
            self.to_restore.extend(removed.iter().map(|item| (owner.client, item.clone())));
        }
    }

    /// Catches up after skipped entries, given the state of this node's session before and after.
    ///
    /// If a session ended in between, `before` may list values that another client deleted before
    /// that end. They are kept apart, to be checked against a replica's list of what the session
    /// still owned. Restoring them unchecked would undo the deletion.
    pub(crate) fn apply_snapshot(&mut self, before: &Excerpt, now: &Excerpt) {
        let open = |session: &SessionId| now.session.as_ref().filter(|(id, _)| id == session);
        let ended: Vec<_> = self.sessions.iter().copied().filter(|it| open(it).is_none()).collect();
        let has_left_formation = std::mem::take(&mut self.has_left_formation);
        for session in ended {
            let known = self.to_restore.len();
            self.session_ended(session, &before.bound());
            if !has_left_formation && self.to_restore.len() > known {
                self.last_known.insert(session, self.to_restore.split_off(known));
            }
        }
        self.unconfirmed.retain(|(session, serial, _)| {
            open(session).is_none_or(|(_, open)| open.last_serial() < *serial)
        });
    }

    /// Returns the lost sessions whose end this node has skipped, or may yet skip.
    pub(super) fn unproven(&self) -> Vec<SessionId> {
        let sessions = self.sessions.iter().chain(self.last_known.keys()).copied();
        let sessions = sessions.chain(self.inheritance.session());
        sessions.filter(|it| !self.proofs.contains_key(it)).collect()
    }

    pub(super) fn prove(&mut self, session: SessionId, owned: Vec<u64>) {
        self.proofs.insert(session, owned.into_iter().collect());
    }

    /// Takes the items of skipped session ends, without those that were deleted before the end.
    fn take_last_known(&mut self) -> Vec<BoundItem> {
        let proofs = std::mem::take(&mut self.proofs);
        self.inheritance.drop_deleted(&mut self.to_restore, &proofs);
        let mut all = Vec::new();
        for (session, mut items) in std::mem::take(&mut self.last_known) {
            match proofs.get(&session) {
                Some(owned) => {
                    items.retain(|(client, it)| owned.contains(&it.fingerprint(*client)))
                }
                None => {
                    tracing::warn!(%session, "no replica remembers the end of this session; restoring all its bound values, even if one was deleted meanwhile")
                }
            }
            all.append(&mut items);
        }
        all
    }

    /// Keeps items sent as batch `serial` of a lost session, until their outcome is known.
    pub(crate) fn add_unconfirmed(
        &mut self,
        session: SessionId,
        serial: u64,
        items: Vec<BoundItem>,
    ) {
        self.unconfirmed.push((session, serial, items));
    }

    /// Lists the items that may yet be restored.
    pub(super) fn waiting(&self) -> impl Iterator<Item = &BoundItem> {
        let unconfirmed = self.unconfirmed.iter().flat_map(|(.., items)| items);
        self.to_restore.iter().chain(self.last_known.values().flatten()).chain(unconfirmed)
    }

    /// Returns `true` if each session but `open` has handed its items over.
    pub(super) fn has_all_but(&self, open: Option<SessionId>) -> bool {
        self.sessions.iter().all(|it| Some(*it) == open)
    }

    /// Drops the hidden items that `removals` withdraws, or else the recorded removals.
    pub(super) fn drop_withdrawn(&mut self, removals: Option<&FailedRemovals>) {
        let removals = removals.unwrap_or(&self.failed_removals);
        self.to_restore.retain(|(_, item)| !removals.is_withdrawn(item));
    }

    /// Requeues items that were certainly not restored.
    pub(crate) fn requeue(&mut self, items: Vec<BoundItem>) {
        self.to_restore.extend(items);
    }

    /// Forgets an unconfirmed batch that was applied. `session_ended` requeues its items later.
    pub(crate) fn batch_applied(&mut self, session: SessionId, serial: u64) {
        if !self.unconfirmed.is_empty() {
            self.unconfirmed.retain(|(of, at, _)| (*of, *at) != (session, serial));
        }
    }

    /// Returns transactions that restore the bound state of this node and its live clients. Each
    /// fits in `bytes_max`, unless a single item is larger.
    pub(crate) fn plan(
        &mut self,
        is_alive: impl Fn(u64) -> bool,
        bytes_max: usize,
    ) -> Vec<(Request, Vec<BoundItem>)> {
        let mut items = self.take_last_known();
        items.append(&mut self.to_restore);
        for (_, _, unconfirmed) in std::mem::take(&mut self.unconfirmed) {
            items.extend(unconfirmed);
        }
        items.retain(|(client, _)| *client == 0 || is_alive(*client));
        items.retain(|(_, item)| !self.failed_removals.is_withdrawn(item));
        if self.is_hidden {
            self.to_restore = items.extract_if(.., |(client, _)| *client == 0).collect();
        }
        let mut plan: Vec<(Vec<Operation>, Vec<BoundItem>)> = Vec::new();
        // A full state refuses a whole transaction, so separate the keys that may use the reserve.
        items.sort_by_cached_key(|(_, item)| reserve_group(&item.key));
        let mut bytes = 0usize;
        let mut last_group = None;
        for (client, item) in items {
            let group = Some(reserve_group(&item.key));
            let is_alike = last_group == group;
            last_group = group;
            let operation = restore_operation(client, &item);
            bytes = bytes.saturating_add(codec::size_of(&operation));
            match plan.last_mut().filter(|_| is_alike && bytes <= bytes_max) {
                Some((operations, items)) => {
                    operations.push(operation);
                    items.push((client, item));
                }
                None => {
                    bytes = codec::size_of(&operation);
                    plan.push((vec![operation], vec![(client, item)]));
                }
            }
        }
        self.in_flight = plan.len();
        self.restored = 0;
        let transaction = |operations| Request::Transaction { watched: Vec::new(), operations };
        plan.into_iter().map(|(operations, items)| (transaction(operations), items)).collect()
    }

    /// Like [`LostBindings::plan`], for items that were hidden when the current session began.
    pub(crate) fn plan_hidden(&mut self, bytes_max: usize) -> Vec<(Request, Vec<BoundItem>)> {
        let in_flight = self.in_flight;
        let restored = self.restored;
        let plan = self.plan(|_| true, bytes_max);
        (self.in_flight, self.restored) = (in_flight.saturating_add(plan.len()), restored);
        plan
    }

    /// Records a restore transaction's replies. If they are no longer known, assumes success.
    pub(crate) fn record_replies(&mut self, items: Vec<BoundItem>, replies: &[Reply]) {
        self.in_flight = self.in_flight.saturating_sub(1);
        let replies = match replies {
            [Reply::Array(replies)] => replies.as_slice(),
            [Reply::Error(_)] => return self.lost.extend(items.into_iter().map(|(_, it)| it)),
            _ => &[],
        };
        for (at, (_, item)) in items.into_iter().enumerate() {
            if replies.get(at).is_none_or(|reply| is_restored(&item.what, reply)) {
                self.restored = self.restored.saturating_add(1);
            } else {
                self.lost.push(item);
            }
        }
    }

    /// Takes the result once a lost session's restore has finished.
    pub(crate) fn take_renewal(&mut self) -> Option<Renewal> {
        if self.in_flight > 0 || self.is_hidden {
            return None;
        }
        let old = self.first_lost.take()?;
        let restored = std::mem::take(&mut self.restored);
        Some(Renewal { old, restored, lost: std::mem::take(&mut self.lost) })
    }
}

/// Builds the operation that restores an item unless another value has replaced it.
fn restore_operation(client: u64, item: &Taken) -> Operation {
    let key = item.key.clone();
    let command = match &item.what {
        TakenWhat::Key { value, deadline } => {
            let at = deadline.map(|at| i64::try_from(at.as_millis()).unwrap_or(i64::MAX));
            let lifetime = at.map_or(Lifetime::Endless, |at| Lifetime::Until(Expiry::At(at)));
            let value = value.clone();
            let condition = Condition::Missing;
            let set = StringCommand::Set { key, value, condition, lifetime, reply_old: false };
            Command::String(set)
        }
        TakenWhat::Field { field, value } => {
            let field = field.clone();
            let value = value.clone();
            Command::Hash(HashCommand::SetIfAbsent { key, field, value })
        }
        TakenWhat::TimedField { field, value, deadline } => {
            let at = i64::try_from(deadline.as_millis()).unwrap_or(i64::MAX);
            let condition = Condition::Missing;
            let lifetime = Lifetime::Until(Expiry::At(at));
            let pairs = vec![(field.clone(), value.clone())];
            let set = FieldCommand::Set { key, pairs, condition, lifetime };
            Command::Hash(HashCommand::Timed(set))
        }
        TakenWhat::Member { member } => {
            Command::Set(SetCommand::Add { key, members: vec![member.clone()] })
        }
        TakenWhat::Scored { member, score } => {
            // Keep a score that another client has written meanwhile.
            let condition = sorted_set::Condition { is_there: Some(false), is_greater: None };
            let members = vec![(score.get(), member.clone())];
            let count_changed = false;
            Command::SortedSet(SortedSetCommand::Add { key, members, condition, count_changed })
        }
        TakenWhat::Share { amount } => {
            Command::Counter(CounterCommand::Add { key, amount: *amount })
        }
        TakenWhat::FieldShare { field, amount } => {
            let field = field.clone();
            let increment = *amount;
            Command::Hash(HashCommand::Increment { key, field, increment })
        }
    };
    let binding = if client == 0 { Binding::Node } else { Binding::Client(client) };
    Operation { database: item.database, binding, command }
}

fn is_restored(what: &TakenWhat, reply: &Reply) -> bool {
    match what {
        TakenWhat::Key { .. } => *reply == Reply::Ok,
        TakenWhat::Field { .. } | TakenWhat::TimedField { .. } | TakenWhat::Scored { .. } => {
            *reply == Reply::Integer(1)
        }
        // Members and counters can have several owners, so any integer reply means success.
        TakenWhat::Member { .. } | TakenWhat::Share { .. } | TakenWhat::FieldShare { .. } => {
            matches!(reply, Reply::Integer(_))
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_base::time::Timestamp;
    use quorate_data::keyspace::Keyspace;
    use quorate_data::keyspace::{Left, Limits};

    use super::*;

    const OLD: SessionId = SessionId(5);
    const NEW: SessionId = SessionId(9);

    fn removed_item(key: &str, what: TakenWhat) -> Taken {
        Taken { database: 0, key: key.to_owned().into(), what, left: Left::Nothing }
    }

    fn field(field: &str) -> TakenWhat {
        TakenWhat::Field { field: field.to_owned().into(), value: "mine".into() }
    }

    /// Everything that can be bound, to the node and to clients 1 and 2.
    fn lost_bindings() -> LostBindings {
        let mut lost_bindings = LostBindings::default();
        lost_bindings.session_opened(OLD);
        let owner = |client| Owner { session: OLD, client };
        let key = TakenWhat::Key { value: "mine".into(), deadline: None };
        let until =
            TakenWhat::Key { value: "mine".into(), deadline: Some(Timestamp::from_millis(99)) };
        let share = TakenWhat::FieldShare { field: "f".into(), amount: 3 };
        let deadline = Timestamp::from_millis(99);
        let timed = TakenWhat::TimedField { field: "t".into(), value: "mine".into(), deadline };
        let all = [
            (
                owner(0),
                vec![
                    removed_item("k", key),
                    removed_item("until", until),
                    removed_item("h", field("a")),
                    removed_item("h", timed),
                ],
            ),
            (owner(1), vec![removed_item("s", TakenWhat::Member { member: "m".into() })]),
            (
                owner(2),
                vec![removed_item("n", TakenWhat::Share { amount: -2 }), removed_item("c", share)],
            ),
        ];
        lost_bindings.session_lost(OLD);
        lost_bindings.session_ended(OLD, &all);
        lost_bindings
    }

    fn run(keyspace: &mut Keyspace, words: &str) -> Reply {
        let words: Vec<_> = words.split(' ').map(|word| word.to_owned().into()).collect();
        let request = Request::One(Operation::new(0, Command::parse(&words).unwrap()));
        keyspace.apply_request(Timestamp::from_millis(1), &request)
    }

    /// Applies a plan as the state does.
    fn apply(lost_bindings: &mut LostBindings, keyspace: &mut Keyspace, bytes_max: usize) -> usize {
        let plan = lost_bindings.plan(|client| client == 2, bytes_max);
        let count = plan.len();
        for (request, items) in plan {
            assert_eq!(lost_bindings.take_renewal(), None, "not yet");
            let reply = keyspace.apply_request(Timestamp::from_millis(1), &request);
            lost_bindings.record_replies(items, &[reply]);
        }
        count
    }

    #[test]
    fn room_listings_are_restored_even_if_other_keys_are_refused() {
        let mut lost_bindings = LostBindings::default();
        lost_bindings.session_lost(OLD);
        let [other, listing] = ["h", "roomcaches"].map(|key| removed_item(key, field("a")));
        lost_bindings.requeue(vec![(0, other.clone()), (0, listing)]);
        let replies = [
            Reply::Array(vec![Reply::Integer(1)]),
            quorate_data::command::Error::text("OOM").into(),
        ];
        for ((_, items), reply) in lost_bindings.plan(|_| true, usize::MAX).into_iter().zip(replies)
        {
            lost_bindings.record_replies(items, &[reply]);
        }
        let renewal = lost_bindings.take_renewal().unwrap();
        assert_eq!((renewal.restored, renewal.lost), (1, vec![other]));
    }

    #[test]
    fn restoring_never_overwrites_other_values() {
        let mut keyspace = Keyspace::new(Limits::default());
        for words in ["SET k theirs", "HSET h b theirs", "RPUSH c 1", "SET n 10"] {
            run(&mut keyspace, words);
        }
        let mut lost_bindings = lost_bindings();
        assert_eq!(apply(&mut lost_bindings, &mut keyspace, usize::MAX), 1);
        let renewal = lost_bindings.take_renewal().unwrap();
        let lost: Vec<_> = renewal.lost.iter().map(|item| item.key.clone()).collect();
        assert_eq!((renewal.old, renewal.restored, lost), (OLD, 4, vec!["k".into(), "c".into()]));
        for (words, expected) in [
            ("GET k", Reply::Bulk("theirs".into())),
            ("GET until", Reply::Bulk("mine".into())),
            ("PEXPIRETIME until", Reply::Integer(99)),
            ("HGET h a", Reply::Bulk("mine".into())),
            ("HGET h t", Reply::Bulk("mine".into())),
            ("HPEXPIRETIME h FIELDS 1 t", Reply::Array(vec![Reply::Integer(99)])),
            ("GET n", Reply::Bulk("8".into())),
            ("EXISTS s", Reply::Integer(0)),
        ] {
            assert_eq!(run(&mut keyspace, words), expected, "{words}; client 1 has ended");
        }
        assert_eq!(lost_bindings.take_renewal(), None, "told once");
    }

    #[test]
    fn a_plan_is_split_below_the_limit() {
        let mut keyspace = Keyspace::new(Limits::default());
        let mut lost_bindings = lost_bindings();
        assert_eq!(apply(&mut lost_bindings, &mut keyspace, 1), 6, "one piece each");
        assert_eq!(lost_bindings.take_renewal().map(|renewal| renewal.restored), Some(6));
    }

    #[test]
    fn an_empty_lost_session_is_reported_but_a_first_session_is_not() {
        let mut lost_bindings = LostBindings::default();
        lost_bindings.session_opened(OLD);
        assert!(lost_bindings.plan(|_| true, usize::MAX).is_empty());
        assert_eq!(lost_bindings.take_renewal(), None);
        lost_bindings.session_lost(OLD);
        assert!(lost_bindings.plan(|_| true, usize::MAX).is_empty());
        let renewal = lost_bindings.take_renewal().unwrap();
        assert_eq!((renewal.restored, renewal.lost.len()), (0, 0));
    }

    #[test]
    fn a_share_that_was_put_back_before_the_next_loss_counts_once() {
        let share = |amount| removed_item("n", TakenWhat::Share { amount });
        let owner = Owner { session: NEW, client: 0 };
        for was_applied in [true, false] {
            let mut lost_bindings = LostBindings::default();
            lost_bindings.session_opened(OLD);
            lost_bindings.session_lost(OLD);
            lost_bindings
                .session_ended(OLD, &[(Owner { session: OLD, client: 0 }, vec![share(2)])]);
            let (_, items) = lost_bindings.plan(|_| true, usize::MAX).remove(0);
            // The next session is lost before the first batch's outcome is known.
            lost_bindings.session_opened(NEW);
            lost_bindings.session_lost(NEW);
            lost_bindings.add_unconfirmed(NEW, 1, items);
            let mut removed = Vec::new();
            if was_applied {
                lost_bindings.batch_applied(NEW, 1);
                removed.push((owner, vec![share(2)]));
            }
            lost_bindings.session_ended(NEW, &removed);
            let plan = lost_bindings.plan(|_| true, usize::MAX);
            let items: Vec<_> = plan.iter().flat_map(|(_, items)| items.clone()).collect();
            assert_eq!(items, [(0, share(2))], "applied: {was_applied}");
            lost_bindings.record_replies(items, &[Reply::Array(vec![Reply::Integer(2)])]);
            assert_eq!(
                lost_bindings.take_renewal().map(|renewal| (renewal.old, renewal.restored)),
                Some((OLD, 1))
            );
        }
    }

    #[test]
    fn the_end_of_another_process_or_of_a_client_is_no_loss() {
        let mut lost_bindings = LostBindings::default();
        lost_bindings.session_opened(OLD);
        let other = Owner { session: NEW, client: 0 };
        lost_bindings.session_ended(NEW, &[(other, vec![removed_item("h", field("a"))])]);
        assert!(lost_bindings.plan(|_| true, usize::MAX).is_empty());
    }
}
