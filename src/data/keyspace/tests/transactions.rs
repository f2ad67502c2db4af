//! Tests of MULTI, EXEC and WATCH in the keyspace, and of sessions' serials.
//!
//! A watch compares revisions, never values.

use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::time::Timestamp;

use crate::command::{Action, Command, Entry, Operation, Request};
use crate::keyspace::tests::runner::{Runner, words};
use crate::keyspace::{Event, Keyspace, Limits};

#[test]
fn a_transaction_keeps_errors_inside_its_array() {
    let mut runner = Runner::new();
    let replies = runner.exec(Vec::new(), &["SET s v", "INCR s", "SET t 1", "GET t"]);
    assert_eq!(replies, "*[+OK, -ERR value is not an integer or out of range, +OK, $1]");
    assert_eq!(runner.exec(Vec::new(), &[]), "*[]");
}

#[test]
fn a_watched_key_that_changed_aborts() {
    for (before, between, aborts) in [
        ("SET k 1", "SET k 2", true),
        ("SET k 1", "SET k 1", true),
        ("SET k 1", "GET k", false),
        ("SET k 1", "SET other 1", false),
        ("SET k 1", "DEL k", true),
        ("DEL k", "DEL k", false),
        ("DEL k", "SET k 1", true),
        ("SET k 1", "EXPIRE k 100", true),
        ("SET k 1", "EXPIRE k 100 XX", false),
        ("SET k 1", "RENAME k other", true),
        ("SET other 1", "RENAME other k", true),
        ("SET k 1", "COPY k other", false),
        ("SET k 1", "MOVE k 3", true),
        ("SET k 1", "APPEND k x", true),
        ("SET k 1", "SETNX k x", false),
        ("SET k x", "INCR k", false),
        ("HSET k f v", "HSET k f v2", true),
        ("SET k 1", "FLUSHDB", true),
        ("SET k 1", "FLUSHALL", true),
        ("SET other 1", "FLUSHALL", false),
        ("SET k 1", "SWAPDB 0 5", true),
        ("SET other 1", "SWAPDB 0 5", false),
        ("SET k 1", "SWAPDB 4 5", false),
    ] {
        let mut runner = Runner::new();
        runner.run(before);
        let watched = runner.watch(&["k"]);
        runner.run(between);
        let expected = if aborts { "nil-array" } else { "*[:1]" };
        let reply = runner.exec(watched, &["SETNX untouched x"]);
        assert_eq!(reply, expected, "{before}; WATCH k; {between}");
        let done = if aborts { ":0" } else { ":1" };
        assert_eq!(runner.run("EXISTS untouched"), done);
    }
}

#[test]
fn a_key_created_and_deleted_after_the_watch_aborts() {
    let mut runner = Runner::new();
    let watched = runner.watch(&["k"]);
    runner.expect(&[("SET k 1", "+OK"), ("DEL k", ":1")]);
    assert_eq!(runner.exec(watched, &[]), "nil-array");
}

#[test]
fn a_key_that_expired_after_the_watch_aborts() {
    let mut runner = Runner::new();
    runner.run("SET k 1 PX 40");
    let watched = runner.watch(&["k"]);
    runner.wait(41);
    assert_eq!(runner.exec(watched, &[]), "nil-array");
    let watched = runner.watch(&["k"]);
    assert_eq!(runner.exec(watched, &[]), "*[]", "it was gone before this watch");
}

#[test]
fn a_key_swapped_in_from_another_database_counts_as_changed() {
    let mut runner = Runner::new();
    runner.database = 5;
    runner.run("SET k five");
    runner.database = 0;
    runner.run("SET k zero");
    let watched = runner.watch(&["k"]);
    runner.run("SWAPDB 5 0");
    assert_eq!(runner.run("GET k"), "$five");
    assert_eq!(runner.exec(watched, &[]), "nil-array");
    let watched = runner.watch(&["k"]);
    assert_eq!(runner.exec(watched, &["GET k"]), "*[$five]");
}

#[test]
fn a_flush_of_more_keys_than_are_remembered_aborts_every_watch_of_a_missing_key() {
    let mut runner = Runner::new();
    for key in 0..=crate::keyspace::records::deletions::DELETIONS_MAX {
        runner.run(&format!("SET {key} v"));
    }
    let watched = runner.watch(&["0"]);
    let never = runner.watch(&["never"]);
    runner.run("FLUSHALL");
    assert_eq!(runner.exec(watched, &[]), "nil-array");
    assert_eq!(runner.exec(never, &[]), "nil-array", "too much rather than too little");
    let later = runner.watch(&["0"]);
    assert_eq!(runner.exec(later, &[]), "*[]");
}

fn entry(at: u64, action: Action) -> Entry {
    Entry { at: Timestamp::from_millis(at), action }
}

fn batch(serial: u64, request: &str) -> Action {
    let command = Command::parse(&words(request)).unwrap();
    let requests = vec![Request::One(Operation::new(0, command))];
    Action::Batch { session: SessionId(7), serial, acknowledged: 0, requests: requests.into() }
}

#[test]
fn a_repeated_serial_is_answered_and_not_applied() {
    let mut keyspace = Keyspace::new(Limits::default());
    let open = Action::Open {
        nonce: 1,
        node: NodeId::from_random(1),
        placement: Placement::new("a", "127.0.0.1:1".parse().unwrap()),
    };
    keyspace.apply(7, &entry(1, open));
    let first = keyspace.apply(8, &entry(2, batch(1, "INCR n"))).event;
    let duplicate = keyspace.apply(9, &entry(3, batch(1, "INCR n"))).event;
    assert_eq!(first, duplicate);
    let second = keyspace.apply(10, &entry(3, batch(2, "INCR n"))).event;
    assert!(format!("{second:?}").contains("Integer(2)"), "{second:?}");
    keyspace.apply(11, &entry(4, Action::Expire { session: SessionId(7) }));
    let late = keyspace.apply(12, &entry(5, batch(3, "INCR n"))).event;
    assert_eq!(late, Event::NoSession { session: SessionId(7), serial: 3 });
}
