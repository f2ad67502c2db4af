//! Tests of deadlines on the two clocks, and of reads of expired keys.
//!
//! Covers `EX` and `EXAT` when Unix time is corrected, and that expiry is final. Only
//! [`Runner::wait`] moves the replicated clock; [`set_unix`] also moves Unix time.

use bytes::Bytes;
use quorate_base::time::{Timestamp, UnixOffset};

use crate::command::{Action, Command, Entry, Operation, Reply, Request};
use crate::keyspace::tests::runner::{Runner, words};
use crate::keyspace::{Keyspace, Seen};

const HOUR: i64 = 3_600_000;

/// Sets Unix time to `millis` ahead of the runner's clock.
pub(super) fn set_unix(runner: &mut Runner, millis: i64) {
    let action = Action::SetUnixTime { offset: UnixOffset::from_millis(millis) };
    runner.keyspace.apply(1, &Entry { at: runner.at, action });
}

fn runner_with_unix_time() -> Runner {
    let mut runner = Runner::new();
    set_unix(&mut runner, 0);
    runner
}

/// Returns the runner's current time plus `millis`.
fn unix(runner: &Runner, millis: i64) -> u64 {
    runner.at.as_millis().saturating_add_signed(millis)
}

pub(super) fn read(keyspace: &Keyspace, at: Timestamp, request: &str) -> (Reply, bool) {
    let operation = Operation::new(0, Command::parse(&words(request)).unwrap());
    let mut seen = Seen::default();
    let answer = keyspace.answer(at, &Request::One(operation), &mut seen);
    (answer.reply(), seen.is_overdue)
}

#[test]
fn setting_the_clock_moves_only_absolute_deadlines() {
    for shift in [-8 * HOUR, -HOUR, HOUR, 8 * HOUR] {
        let mut runner = runner_with_unix_time();
        let until = unix(&runner, 10 * HOUR);
        runner.run("SET after v EX 36000");
        runner.run(&format!("SET until v PXAT {until}"));
        set_unix(&mut runner, shift);
        let ttl = (10 * HOUR - shift) / 1_000;
        let end = (runner.at.as_millis().saturating_add_signed(shift + 10 * HOUR) + 500) / 1_000;
        runner.expect(&[
            ("TTL after", ":36000"),
            ("TTL until", &format!(":{ttl}")),
            ("PEXPIRETIME until", &format!(":{until}")),
            ("EXPIRETIME after", &format!(":{end}")),
        ]);
        let soon = unix(&runner, shift + 600_000);
        runner.expect(&[(&format!("SET s v PXAT {soon}"), "+OK"), ("TTL s", ":600")]);
        runner.wait(600_000);
        runner.expect(&[("EXISTS s after until", ":2")]);
    }
}

#[test]
fn setting_the_clock_forward_expires_keys_immediately() {
    let mut runner = runner_with_unix_time();
    let until = unix(&runner, HOUR);
    runner.run("SET after v EX 3600");
    runner.run(&format!("SET until v PXAT {until}"));
    set_unix(&mut runner, 2 * HOUR);
    runner.expect(&[("KEYS *", "*[$after]"), ("DBSIZE", ":1")]);
    assert_eq!(runner.keyspace.next_deadline().map(Timestamp::as_millis), Some(until));
    set_unix(&mut runner, 0);
    runner.expect(&[("EXISTS until", ":0")]);
}

#[test]
fn setting_the_clock_back_revives_no_key() {
    let mut runner = runner_with_unix_time();
    for key in 0..2_500 {
        let until = unix(&runner, HOUR);
        runner.run(&format!("SET k{key} v PXAT {until}"));
    }
    set_unix(&mut runner, 2 * HOUR);
    runner.expect(&[("DBSIZE", ":0"), ("EXISTS k1 k1100 k2400", ":0")]);
    // In the first rounds, some expired keys are not removed yet.
    for _ in 0..4 {
        set_unix(&mut runner, 0);
        runner.expect(&[("DBSIZE", ":0"), ("EXISTS k1 k1100 k2400", ":0")]);
    }
    assert_eq!(runner.keyspace.offset(), Some(UnixOffset::default()));
}

#[test]
fn a_deadline_keeps_its_kind_wherever_the_key_goes() {
    let mut runner = runner_with_unix_time();
    let until = unix(&runner, 10 * HOUR);
    runner.run("SET after v EX 36000");
    runner.run(&format!("SET until v PXAT {until}"));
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
        runner.run(request);
    }
    set_unix(&mut runner, HOUR);
    for (key, ttl) in [("after", ":36000"), ("until", ":32400")] {
        let copy = format!("TTL {key}-copy");
        let moved = format!("TTL {key}-moved");
        runner.expect(&[(&copy, ttl), (&moved, ttl)]);
    }
    runner.run("GETEX until-copy EX 100");
    runner.run(&format!("GETEX after-copy PXAT {until}"));
    set_unix(&mut runner, 0);
    runner.expect(&[("TTL until-copy", ":100"), ("TTL after-copy", ":36000")]);
}

#[test]
fn deadlines_of_both_kinds_compare_at_the_current_offset() {
    let mut runner = runner_with_unix_time();
    set_unix(&mut runner, HOUR);
    let until = unix(&runner, HOUR + 100_000);
    runner.run(&format!("SET k v PXAT {until}"));
    runner.expect(&[
        ("EXPIRE k 99 GT", ":0"),
        ("EXPIRE k 101 LT", ":0"),
        ("EXPIRE k 101 GT", ":1"),
        (&format!("PEXPIREAT k {until} GT"), ":0"),
        (&format!("PEXPIREAT k {until} LT"), ":1"),
        ("PTTL k", ":100000"),
    ]);
}

#[test]
fn unix_time_defaults_to_the_replicated_clock() {
    let mut runner = Runner::new();
    let until = unix(&runner, HOUR);
    runner.run(&format!("SET k v PXAT {until}"));
    set_unix(&mut runner, -HOUR);
    // A key that was written before the Unix time was first set keeps its remaining TTL.
    runner.expect(&[("TTL k", ":3600")]);
}

#[test]
fn every_read_hides_an_expired_key_and_reports_it_overdue() {
    let mut runner = runner_with_unix_time();
    let until = unix(&runner, 100);
    for request in ["SET s v PX 100", "SADD set a", "SADD other a b", "PEXPIRE set 100"] {
        runner.run(request);
    }
    runner.run(&format!("SET until v PXAT {until}"));
    let before = runner.at;
    let after = Timestamp::from_millis(until);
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
        assert!(!read(&runner.keyspace, before, request).1, "{request}");
        assert_eq!(read(&runner.keyspace, after, request), (expected, true), "{request}");
    }
    assert_eq!(read(&runner.keyspace, after, "EXISTS other"), (Reply::Integer(1), false));
    runner.wait(100);
    assert!(!read(&runner.keyspace, after, "KEYS *").1, "the log has said it");
}

#[test]
fn watch_waits_only_for_overdue_keys() {
    let mut runner = runner_with_unix_time();
    runner.run("SET s v PX 100");
    runner.run("SET other v");
    let keys = [Bytes::from("s"), Bytes::from("other"), Bytes::from("missing")];
    let at = runner.at;
    let later = Timestamp::from_millis(at.as_millis() + 100);
    assert!(!runner.keyspace.has_overdue(at, 0, &keys));
    assert!(runner.keyspace.has_overdue(later, 0, &keys));
    assert!(!runner.keyspace.has_overdue(later, 0, &keys[1..]));
    assert!(!runner.keyspace.has_overdue(later, 1, &keys));
    runner.wait(100);
    assert!(!runner.keyspace.has_overdue(later, 0, &keys));
}

#[test]
fn ttl_never_exceeds_the_value_set() {
    let mut runner = runner_with_unix_time();
    let early = runner.at;
    // The clock by which a read was confirmed may be behind the one that stamped the entry.
    runner.wait(50);
    runner.run("SET k v PX 1000");
    for (request, ttl) in [("PTTL k", 1000), ("TTL k", 1)] {
        assert_eq!(read(&runner.keyspace, early, request).0, Reply::Integer(ttl));
    }
}
