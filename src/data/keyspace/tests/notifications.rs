//! Property tests of keyspace notifications, which must not affect the replicated state.
//!
//! The oracle compares a key before and after each entry. A failure prints its requests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::time::Timestamp;

use super::property::{Step, entries, step};
use super::snapshot::{chunks, restore};
use crate::command::{Action, Command, DatabaseCommand, Entry, Reply, Request};
use crate::keyspace::expiry::deadline::Deadline;
use crate::keyspace::records::value::Value;
use crate::keyspace::tests::runner::Runner;
use crate::keyspace::{Event, Flags, Keyspace, Limits, Notification, What};

/// The value and deadline of every live key.
type Contents = BTreeMap<(u8, Bytes), (Value, Option<Deadline>)>;

/// Strips consumer groups: as in Redis, changes to their pending entries emit no event.
fn without_groups(mut value: Value) -> Value {
    if let Value::Stream(stream) = &mut value {
        std::sync::Arc::make_mut(stream).groups = Default::default();
    }
    value
}

fn contents(keyspace: &Keyspace) -> Contents {
    let databases = (0_u8..).zip(&keyspace.databases);
    let records = databases.flat_map(|(number, db)| db.iter().map(move |(k, r)| (number, k, r)));
    records
        .filter(|(_, _, record)| keyspace.is_live(record))
        .map(|(number, key, record)| {
            ((number, key.bytes()), (without_groups(record.value.clone()), record.deadline()))
        })
        .collect()
}

/// Returns `true` if `entry` flushes or swaps databases, which emits no events, as in Redis.
fn is_silent(entry: &Entry) -> bool {
    let Action::Batch { requests, .. } = &entry.action else {
        return false;
    };
    let silent = |command: &Command| {
        use DatabaseCommand::{Flush, Swap};
        matches!(command, Command::Database(Flush { .. } | Swap { .. }))
    };
    requests.iter().any(|request| match request {
        Request::One(operation) => silent(&operation.command),
        Request::Transaction { operations, .. } => {
            operations.iter().any(|operation| silent(&operation.command))
        }
    })
}

/// Updates the set of existing keys from `notifications`.
fn track_keys(alive: &mut BTreeSet<(u8, Bytes)>, notifications: &[Notification]) {
    for Notification { database, key, what } in notifications {
        let db_key = (*database, key.clone());
        if matches!(what, What::Delete | What::Expired | What::RenameFrom | What::MoveFrom) {
            assert!(alive.remove(&db_key), "{what:?} of {key:?}, which was not there");
        } else if *what == What::New {
            alive.insert(db_key);
        } else {
            // The event for removing the last element precedes the key's `del` event.
            assert!(alive.contains(&db_key), "{what:?} of {key:?}, which is not there");
        }
    }
}

/// Returns `true` if expiry caused all `events`, including the `del` of an emptied hash.
fn all_from_expiry(events: &[Notification]) -> bool {
    let has_expired = |key: &Bytes| {
        events.iter().any(|other| other.key == *key && other.what == What::FieldsExpired)
    };
    events.iter().all(|Notification { key, what, .. }| {
        matches!(what, What::Expired | What::FieldsExpired)
            || (*what == What::Delete && has_expired(key))
    })
}

proptest! {
    #[test]
    fn notifications_match_key_changes(steps in prop::collection::vec(step(), 1..40)) {
        let all: Flags = "KEAnm".parse().unwrap();
        let mut keyspace = Keyspace::new(Limits::default());
        let mut alive = BTreeSet::new();
        for (index, entry) in (1..).zip(entries(&steps)) {
            let before = contents(&keyspace);
            keyspace.set_flags(all);
            let outcome = keyspace.apply(index, &entry);
            let after = contents(&keyspace);
            let notified: BTreeSet<_> =
                outcome.notifications.iter().map(|n| (n.database, n.key.clone())).collect();
            if let Event::Replied { replies, .. } = &outcome.event
                && replies.iter().all(|reply| matches!(reply, Reply::Error(_)))
            {
                prop_assert!(all_from_expiry(&outcome.notifications));
            }
            if is_silent(&entry) {
                alive = after.keys().cloned().collect();
                continue;
            }
            let db_keys: BTreeSet<_> = before.keys().chain(after.keys()).cloned().collect();
            for db_key in db_keys {
                let changed = before.get(&db_key) != after.get(&db_key);
                prop_assert!(!changed || notified.contains(&db_key), "{:?} is not told", db_key);
            }
            track_keys(&mut alive, &outcome.notifications);
            prop_assert_eq!(&alive, &after.keys().cloned().collect::<BTreeSet<_>>());
        }
    }

    #[test]
    fn notifications_do_not_affect_the_state(
        steps in prop::collection::vec(step(), 1..40), restore_at in 0..40_usize,
    ) {
        let mut silent = Keyspace::new(Limits::default());
        let mut notifying = Keyspace::new(Limits::default());
        for (index, entry) in (1..).zip(entries(&steps)) {
            let wanted = if index % 3 == 0 { "Kg$x" } else { "KEAnm" };
            notifying.set_flags(wanted.parse().unwrap());
            let one = silent.apply(index, &entry);
            let mut other = notifying.apply(index, &entry);
            prop_assert!(one.notifications.is_empty(), "nothing is noted that nobody wants");
            let wanted: Flags = wanted.parse().unwrap();
            prop_assert!(other.notifications.drain(..).all(|event| event.is_in(wanted)));
            prop_assert_eq!(format!("{one:?}"), format!("{other:?}"));
            prop_assert_eq!(silent.snapshot().digest(), notifying.snapshot().digest());
            if usize::try_from(index).unwrap() == restore_at {
                notifying = restore(&chunks(&notifying)).unwrap();
                let tick = Entry { at: Timestamp::from_millis(u64::MAX), action: Action::Tick };
                let mut later = restore(&chunks(&notifying)).unwrap();
                prop_assert!(later.apply(index, &tick).notifications.is_empty());
            }
        }
        prop_assert_eq!(chunks(&silent), chunks(&notifying));
    }
}

impl Runner {
    /// Runs `request` and returns the events it emitted.
    fn events_of(&mut self, request: &str) -> String {
        self.run(request);
        self.take_events()
    }

    fn take_events(&mut self) -> String {
        let events = self.keyspace.take_notifications().into_iter();
        let events =
            events.map(|n| format!("{} {}", n.what.name(), String::from_utf8_lossy(&n.key)));
        events.collect::<Vec<_>>().join(", ")
    }
}

#[test]
fn keys_that_wait_to_be_removed_expire_when_they_are_replaced() {
    let mut runner = Runner::new();
    runner.keyspace.set_flags("KEAn".parse().unwrap());
    for key in 0..1002 {
        runner.run(&format!("SET {key} v PX {}", key + 1));
    }
    runner.take_events();
    runner.at = runner.at.saturating_add(std::time::Duration::from_secs(9));
    let events = runner.events_of("SET 1001 v");
    assert!(events.ends_with("expired 999, expired 1001, new 1001, set 1001"), "{events}");
    assert_eq!(runner.events_of("GET 0"), "");
    assert_eq!(runner.events_of("DEL x"), "expired 1000");
}

#[test]
fn hash_emptied_by_expiry_emits_one_removal_event() {
    let mut runner = Runner::new();
    runner.keyspace.set_flags("KEA".parse().unwrap());
    runner.run("HSETEX last PX 9 FIELDS 1 f v");
    runner.run("HSETEX both PX 9 FIELDS 1 f v");
    runner.run("PEXPIRE both 10");
    runner.take_events();
    runner.wait(20);
    assert_eq!(runner.take_events(), "hexpired both, expired both, hexpired last, del last");
}

#[test]
fn duplicate_batch_emits_no_events() {
    let step = Step::set_key(false);
    let duplicate = Step::set_key(true);
    let mut keyspace = Keyspace::new(Limits::default());
    keyspace.set_flags("KEA".parse().unwrap());
    let mut counts = Vec::new();
    for (index, entry) in (1..).zip(entries(&[step.clone(), duplicate, step])) {
        counts.push(keyspace.apply(index, &entry).notifications.len());
    }
    assert_eq!(counts, [0, 0, 1, 0, 1], "two sessions, a batch, the same again, another");
}
