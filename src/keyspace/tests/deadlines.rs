//! Tests of deadlines on the two clocks, and of reads of expired keys.
//!
//! They cover `EX` and `EXAT` when Unix time is corrected, and that an expired key stays gone. Only
//! [`Runner::wait`] moves the replicated clock; [`set_unix`] also moves Unix time.

use bytes::Bytes;

use crate::command::{Action, Command, Entry, Operation, Reply, Request};
use crate::keyspace::tests::runner::{Runner, words};
use crate::keyspace::{Keyspace, Seen};
use crate::time::{Timestamp, UnixOffset};

const HOUR: i64 = 3_600_000;

/// Tells the state that Unix time is `millis` ahead of the clock of the script.
pub(super) fn set_unix(script: &mut Runner, millis: i64) {
    let action = Action::SetUnixTime { offset: UnixOffset::from_millis(millis) };
    script.keyspace.apply(1, &Entry { at: script.at, action });
}

/// A script whose state knows Unix time.
fn script() -> Runner {
    let mut script = Runner::new();
    set_unix(&mut script, 0);
    script
}

/// Unix time so many milliseconds from now, by the clock of the script.
fn unix(script: &Runner, millis: i64) -> u64 {
    script.at.as_millis().saturating_add_signed(millis)
}

pub(super) fn read(keyspace: &Keyspace, at: Timestamp, request: &str) -> (Reply, bool) {
    let operation = Operation::new(0, Command::parse(&words(request)).unwrap());
    let mut seen = Seen::default();
    let answer = keyspace.answer(at, &Request::One(operation), &mut seen);
    (answer.reply(), seen.is_overdue)
}

#[test]
fn a_clock_that_is_set_moves_absolute_deadlines_and_no_others() {
    for by in [-8 * HOUR, -HOUR, HOUR, 8 * HOUR] {
        let mut script = script();
        let until = unix(&script, 10 * HOUR);
        script.run("SET after v EX 36000");
        script.run(&format!("SET until v PXAT {until}"));
        set_unix(&mut script, by);
        let left = (10 * HOUR - by) / 1_000;
        let end = (script.at.as_millis().saturating_add_signed(by + 10 * HOUR) + 500) / 1_000;
        script.expect(&[
            ("TTL after", ":36000"),
            ("TTL until", &format!(":{left}")),
            ("PEXPIRETIME until", &format!(":{until}")),
            ("EXPIRETIME after", &format!(":{end}")),
        ]);
        let soon = unix(&script, by + 600_000);
        script.expect(&[(&format!("SET s v PXAT {soon}"), "+OK"), ("TTL s", ":600")]);
        script.wait(600_000);
        script.expect(&[("EXISTS s after until", ":2")]);
    }
}

#[test]
fn what_a_clock_that_is_set_forward_jumps_over_goes_at_once() {
    let mut script = script();
    let until = unix(&script, HOUR);
    script.run("SET after v EX 3600");
    script.run(&format!("SET until v PXAT {until}"));
    set_unix(&mut script, 2 * HOUR);
    script.expect(&[("KEYS *", "*[$after]"), ("DBSIZE", ":1")]);
    assert_eq!(script.keyspace.next_deadline().map(Timestamp::as_millis), Some(until));
    set_unix(&mut script, 0);
    script.expect(&[("EXISTS until", ":0")]);
}

#[test]
fn a_clock_that_is_set_back_brings_nothing_back() {
    let mut script = script();
    for key in 0..2_500 {
        let until = unix(&script, HOUR);
        script.run(&format!("SET k{key} v PXAT {until}"));
    }
    set_unix(&mut script, 2 * HOUR);
    script.expect(&[("DBSIZE", ":0"), ("EXISTS k1 k1100 k2400", ":0")]);
    // At first there are keys that no entry has removed yet.
    for _ in 0..4 {
        set_unix(&mut script, 0);
        script.expect(&[("DBSIZE", ":0"), ("EXISTS k1 k1100 k2400", ":0")]);
    }
    assert_eq!(script.keyspace.offset(), Some(UnixOffset::default()));
}

#[test]
fn a_deadline_keeps_its_kind_wherever_the_key_goes() {
    let mut script = script();
    let until = unix(&script, 10 * HOUR);
    script.run("SET after v EX 36000");
    script.run(&format!("SET until v PXAT {until}"));
    for request in [
        "COPY after after-copy",
        "COPY until until-copy",
        "RENAME after after-moved",
        "RENAME until until-moved",
        "SET after-copy w KEEPTTL",
        "SET until-copy w KEEPTTL",
        "APPEND until-moved w",
        "GETEX after-moved",
    ] {
        script.run(request);
    }
    set_unix(&mut script, HOUR);
    for (key, left) in [("after", ":36000"), ("until", ":32400")] {
        let (copy, moved) = (format!("TTL {key}-copy"), format!("TTL {key}-moved"));
        script.expect(&[(&copy, left), (&moved, left)]);
    }
    script.run("GETEX until-copy EX 100");
    script.run(&format!("GETEX after-copy PXAT {until}"));
    set_unix(&mut script, 0);
    script.expect(&[("TTL until-copy", ":100"), ("TTL after-copy", ":36000")]);
}

#[test]
fn deadlines_of_both_kinds_are_compared_as_they_are_now() {
    let mut script = script();
    set_unix(&mut script, HOUR);
    let until = unix(&script, HOUR + 100_000);
    script.run(&format!("SET k v PXAT {until}"));
    script.expect(&[
        ("EXPIRE k 99 GT", ":0"),
        ("EXPIRE k 101 LT", ":0"),
        ("EXPIRE k 101 GT", ":1"),
        (&format!("PEXPIREAT k {until} GT"), ":0"),
        (&format!("PEXPIREAT k {until} LT"), ":1"),
        ("PTTL k", ":100000"),
    ]);
}

#[test]
fn a_state_that_was_never_told_of_unix_time_takes_its_clock_for_it() {
    let mut script = Runner::new();
    let until = unix(&script, HOUR);
    script.run(&format!("SET k v PXAT {until}"));
    set_unix(&mut script, -HOUR);
    // What an earlier version has written keeps the time that it had left.
    script.expect(&[("TTL k", ":3600")]);
}

#[test]
fn every_read_hides_a_key_whose_time_has_passed_and_says_that_the_log_does_not() {
    let mut script = script();
    let until = unix(&script, 100);
    for request in ["SET s v PX 100", "SADD set a", "SADD other a b", "PEXPIRE set 100"] {
        script.run(request);
    }
    script.run(&format!("SET until v PXAT {until}"));
    let (before, after) = (script.at, Timestamp::from_millis(until));
    for (request, expected) in [
        ("EXISTS s until", Reply::Integer(0)),
        ("GET s", Reply::Nil),
        ("TYPE until", Reply::Status("none")),
        ("TTL until", Reply::Integer(-2)),
        ("KEYS *", Reply::Array(vec![Reply::Bulk("other".into())])),
        ("DBSIZE", Reply::Integer(1)),
        ("SINTER set other", Reply::Set(vec![])),
        ("SISMEMBER set a", Reply::Integer(0)),
        ("OBJECT ENCODING s", Reply::Nil),
    ] {
        assert!(!read(&script.keyspace, before, request).1, "{request}");
        assert_eq!(read(&script.keyspace, after, request), (expected, true), "{request}");
    }
    assert_eq!(read(&script.keyspace, after, "EXISTS other"), (Reply::Integer(1), false));
    script.wait(100);
    assert!(!read(&script.keyspace, after, "KEYS *").1, "the log has said it");
}

#[test]
fn a_watch_waits_for_what_is_due_and_nothing_else() {
    let mut script = script();
    script.run("SET s v PX 100");
    script.run("SET other v");
    let keys = [Bytes::from("s"), Bytes::from("other"), Bytes::from("missing")];
    let at = script.at;
    let later = Timestamp::from_millis(at.as_millis() + 100);
    assert!(!script.keyspace.has_overdue(at, 0, &keys));
    assert!(script.keyspace.has_overdue(later, 0, &keys));
    assert!(!script.keyspace.has_overdue(later, 0, &keys[1..]));
    assert!(!script.keyspace.has_overdue(later, 1, &keys));
    script.wait(100);
    assert!(!script.keyspace.has_overdue(later, 0, &keys));
}

#[test]
fn no_more_time_is_left_than_was_set() {
    let mut script = script();
    let early = script.at;
    // The clock by which a read was confirmed may be behind the one that stamped the entry.
    script.wait(50);
    script.run("SET k v PX 1000");
    for (request, left) in [("PTTL k", 1000), ("TTL k", 1)] {
        assert_eq!(read(&script.keyspace, early, request).0, Reply::Integer(left));
    }
}
