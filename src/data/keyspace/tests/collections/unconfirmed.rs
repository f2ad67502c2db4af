//! Tests that unconfirmed popped elements are requeued when their client or session ends.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quorate_base::ids::{SessionId, WaitId};
use quorate_base::time::Timestamp;

use super::blocking::{Log, ONE, TWO};
use super::{operation, show};
use crate::command::{Action, Command, ListCommand, Operation, Reply, Request};
use crate::keyspace::{Flags, Limits, Restore, What};

impl Log {
    /// Applies a blocking command that needs confirmation. Returns its ID and the served waits.
    fn claim(&mut self, session: SessionId, line: &str) -> (WaitId, Vec<String>) {
        let command = operation(line).unwrap().command;
        let Command::List(ListCommand::Blocking(command)) = command else { panic!("{line}") };
        let command = Command::List(ListCommand::Claim(command));
        let (reply, served) = self.submit(session, Request::One(Operation::new(0, command)));
        let Reply::Blocked(wait) = reply else { panic!("{line}: {}", show(&reply)) };
        (wait, served)
    }

    fn settle(
        &mut self,
        session: SessionId,
        confirmed: &[WaitId],
        abandoned: &[WaitId],
    ) -> (String, Vec<String>) {
        let confirmed = confirmed.to_vec();
        let abandoned = abandoned.to_vec();
        let command = Command::List(ListCommand::Settle { confirmed, abandoned });
        self.request(session, Request::One(Operation::new(0, command)))
    }

    fn expire(&mut self, session: SessionId) -> Vec<String> {
        let (_, served) = self.apply(Action::Expire { session });
        served.iter().map(|(id, reply)| format!("{}: {}", id.number, show(reply))).collect()
    }

    #[track_caller]
    fn check_list(&mut self, key: &str, expected: &str) {
        assert_eq!(self.run(TWO, &format!("LRANGE {key} 0 -1")).0, expected);
    }

    fn round_trip_snapshot(&mut self) {
        let mut restore = Restore::new(Limits::default());
        let chunks: Vec<_> = self.keyspace.snapshot().chunks().collect();
        chunks.iter().for_each(|chunk| restore.feed(chunk).unwrap());
        let restored = restore.finish().unwrap();
        assert_eq!(restored.snapshot().chunks().collect::<Vec<_>>(), chunks);
        self.keyspace = restored;
    }
}

#[test]
fn session_expiry_requeues_unconfirmed_elements_in_order() {
    let mut log = Log::new();
    log.run(TWO, "RPUSH l a b c d e f g");
    let (first, served) = log.claim(ONE, "BRPOP none l 0");
    assert_eq!(served, [format!("{}: [\"l\" \"g\"]", first.number)]);
    let (_, served) = log.claim(ONE, "BLMPOP 0 2 none l RIGHT COUNT 2");
    assert!(served[0].ends_with("[\"l\" [\"f\" \"e\"]]"), "{served:?}");
    log.claim(ONE, "BLPOP l 0");
    log.claim(ONE, "BLMPOP 0 1 l LEFT COUNT 2");
    log.check_list("l", "[\"d\"]");
    assert_eq!(log.keyspace.unconfirmed(), 4);
    log.round_trip_snapshot();
    assert!(log.expire(ONE).is_empty());
    log.check_list("l", "[\"a\" \"b\" \"c\" \"d\" \"e\" \"f\" \"g\"]");
    assert_eq!(log.keyspace.unconfirmed(), 0);
}

#[test]
fn requeued_element_serves_the_next_client_in_the_same_entry() {
    let mut log = Log::new();
    let (dead, _) = log.claim(ONE, "BRPOP l 0");
    let (next, _) = log.claim(TWO, "BLMPOP 0 1 l LEFT COUNT 9");
    log.round_trip_snapshot();
    let served = log.run(TWO, "LPUSH l job").1;
    assert_eq!(served, [format!("{}: [\"l\" \"job\"]", dead.number)]);
    assert_eq!(log.expire(ONE), [format!("{}: [\"l\" [\"job\"]]", next.number)]);
    assert_eq!(log.keyspace.unconfirmed(), 1, "it is held for that one too");
    let (third, _) = log.claim(TWO, "BRPOP l 0");
    let settled = log.settle(TWO, &[], &[next]);
    assert_eq!(settled, ("1".to_owned(), vec![format!("{}: [\"l\" \"job\"]", third.number)]));
    log.settle(TWO, &[third], &[]);
    log.expire(TWO);
    assert_eq!(log.keyspace.unconfirmed(), 0);
    assert_eq!(show(&super::run(&mut log.keyspace, "EXISTS l")), "0");
}

#[test]
fn settle_ends_abandoned_waits_and_never_requeues_confirmed_pops() {
    let mut log = Log::new();
    log.run(TWO, "RPUSH l a b");
    let (confirmed, _) = log.claim(ONE, "BLPOP l 0");
    let (abandoned, _) = log.claim(ONE, "BLPOP l 0");
    let (waiting, _) = log.claim(ONE, "BLPOP l 0");
    let settled = log.settle(ONE, &[confirmed], &[abandoned, waiting]);
    assert_eq!(settled, ("1".to_owned(), vec![format!("{}: nil[]", waiting.number)]));
    log.check_list("l", "[\"b\"]");
    assert_eq!(log.keyspace.waiting(), 0);
    assert_eq!(log.settle(ONE, &[], &[confirmed, abandoned, waiting]).0, "0", "once");
    log.expire(ONE);
    log.check_list("l", "[\"b\"]");
}

#[test]
fn moves_and_plain_pops_hold_no_elements() {
    let mut log = Log::new();
    log.run(TWO, "RPUSH l a b c");
    let (moved, served) = log.claim(ONE, "BLMOVE l to RIGHT LEFT 0");
    assert_eq!(served, [format!("{}: \"c\"", moved.number)]);
    assert_eq!(log.run(ONE, "BRPOP l 0").0, "[\"l\" \"b\"]");
    assert_eq!(log.keyspace.unconfirmed(), 0);
    log.settle(ONE, &[], &[moved]);
    log.expire(ONE);
    log.check_list("l", "[\"a\"]");
    log.check_list("to", "[\"c\"]");
}

#[test]
fn requeue_handles_deleted_swapped_and_flushed_lists() {
    for (request, key, expected) in [
        ("DEL l", "l", "[\"b\"]"),
        ("DEL l ; RPUSH l x", "l", "[\"x\" \"b\"]"),
        ("SWAPDB 0 1 ; SWAPDB 1 2 ; SWAPDB 2 0", "l", "[\"a\" \"b\"]"),
        ("FLUSHDB", "l", "[]"),
        ("FLUSHALL", "l", "[]"),
        ("SET l text", "l", "-WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("PEXPIREAT l 1", "l", "[\"b\"]"),
    ] {
        let mut log = Log::new();
        log.run(TWO, "RPUSH l a b");
        log.claim(ONE, "BRPOP l 0");
        log.run(TWO, request);
        log.now = Timestamp::from_millis(2);
        log.expire(ONE);
        assert_eq!(log.run(TWO, &format!("LRANGE {key} 0 -1")).0, expected, "{request}");
    }
}

#[test]
fn a_list_keeps_its_deadline_while_its_last_element_is_held() {
    for (at, expected) in [(99, "[\"a\"]"), (100, "[]")] {
        let mut log = Log::new();
        log.run(TWO, "RPUSH l a ; PEXPIREAT l 100");
        log.claim(ONE, "BRPOP l 0");
        log.now = Timestamp::from_millis(at);
        log.expire(ONE);
        log.check_list("l", expected);
        log.now = Timestamp::from_millis(100);
        log.check_list("l", "[]");
    }
}

#[test]
fn requeue_emits_an_event_and_aborts_watchers() {
    let mut log = Log::new();
    log.run(TWO, "RPUSH l a b");
    log.claim(ONE, "BRPOP l 0");
    let revision = log.keyspace.revision();
    log.keyspace.set_flags("KEA".parse::<Flags>().unwrap());
    log.index += 1;
    let entry = crate::command::Entry { at: log.now, action: Action::Expire { session: ONE } };
    let events = log.keyspace.apply(log.index, &entry).notifications;
    assert_eq!(events.iter().map(|one| one.what).collect::<Vec<_>>(), [What::PushRight]);
    let watched = crate::command::Watched { database: 0, key: "l".into(), revision };
    let operations = vec![operation("LLEN l").unwrap()];
    let request = Request::Transaction { watched: vec![watched], operations };
    assert_eq!(log.request(TWO, request).0, "nil[]");
}

/// One step of a random history that includes process crashes.
#[derive(Clone, Copy, Debug)]
enum Step {
    Push {
        left: bool,
        count: u8,
    },
    Pop {
        session: usize,
        left: bool,
        count: u8,
    },
    Confirm {
        which: usize,
    },
    Abandon {
        which: usize,
    },
    /// The process dies, and another starts in its place.
    Die {
        session: usize,
    },
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    let session = 0..3_usize;
    let which = 0..64_usize;
    prop_oneof![
        4 => (any::<bool>(), 1..4_u8).prop_map(|(left, count)| Step::Push { left, count }),
        4 => (session.clone(), any::<bool>(), 1..4_u8)
            .prop_map(|(session, left, count)| Step::Pop { session, left, count }),
        3 => which.clone().prop_map(|which| Step::Confirm { which }),
        1 => which.prop_map(|which| Step::Abandon { which }),
        1 => session.prop_map(|session| Step::Die { session }),
        1 => Just(Step::Snapshot),
    ]
}

/// Extracts the numbers from a formatted reply.
fn numbers(text: &str) -> Vec<u64> {
    text.split(|ch: char| !ch.is_ascii_digit()).filter_map(|word| word.parse().ok()).collect()
}

proptest! {
    /// Each element is always in the list, held for one client, or confirmed by one client.
    #[test]
    fn no_element_is_lost_or_doubled(steps in prop::collection::vec(step(), 1..80)) {
        let mut log = Log::new();
        let mut sessions = [ONE, TWO, log.open(3)];
        let pusher = log.open(4);
        let mut pushed = 0_u64;
        let mut confirmed = BTreeSet::new();
        let mut held: BTreeMap<WaitId, Vec<u64>> = BTreeMap::new();
        for step in steps {
            let served = match step {
                Step::Push { left, count } => {
                    let all = pushed + 1..=pushed + u64::from(count);
                    pushed += u64::from(count);
                    let words: Vec<_> = all.map(|number| number.to_string()).collect();
                    let name = if left { "LPUSH" } else { "RPUSH" };
                    log.run(pusher, &format!("{name} l {}", words.join(" "))).1
                }
                Step::Pop { session, left, count } => {
                    let end = if left { "LEFT" } else { "RIGHT" };
                    let line = format!("BLMPOP 0 2 none l {end} COUNT {count}");
                    log.claim(sessions[session], &line).1
                }
                Step::Confirm { which } | Step::Abandon { which } => {
                    let Some(wait) = held.keys().nth(which % held.len().max(1)).copied() else {
                        continue;
                    };
                    let elements = held.remove(&wait).unwrap();
                    if matches!(step, Step::Confirm { .. }) {
                        confirmed.extend(elements);
                        log.settle(wait.session, &[wait], &[]).1
                    } else {
                        log.settle(wait.session, &[], &[wait]).1
                    }
                }
                Step::Die { session } => {
                    let slot = &mut sessions[session];
                    held.retain(|wait, _| wait.session != *slot);
                    let served = log.expire(*slot);
                    *slot = log.open(session as u64 + 10);
                    served
                }
                Step::Snapshot => {
                    log.round_trip_snapshot();
                    continue;
                }
            };
            for line in served {
                let (number, elements) = line.split_once(": ").unwrap();
                let number: u64 = number.parse().unwrap();
                let id = log.keyspace.unconfirmed.keys().find(|wait| wait.number == number);
                if let Some(id) = id {
                    held.insert(*id, numbers(elements));
                }
            }
            let Reply::Array(in_list) = super::run(&mut log.keyspace, "LRANGE l 0 -1") else {
                panic!("no list");
            };
            let in_list = in_list.iter().flat_map(|element| numbers(&show(element)));
            let all = in_list.chain(held.values().flatten().copied()).chain(confirmed.iter().copied());
            let mut all: Vec<_> = all.collect();
            all.sort_unstable();
            prop_assert_eq!(all, (1..=pushed).collect::<Vec<_>>());
            prop_assert_eq!(log.keyspace.unconfirmed(), held.len());
        }
    }
}
