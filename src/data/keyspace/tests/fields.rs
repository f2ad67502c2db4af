//! Tests of hash field expiry: both clocks, mass expiry, bound fields and snapshots.
//!
//! The replies are in `cluster-tests/redis/scripts/field-expiry.txt`, and random histories in
//! `property.rs`.

use quorate_base::codec;
use quorate_base::time::Timestamp;

use super::bound::Log;
use super::deadlines::{read, set_unix};
use super::snapshot::{chunks, restore};
use crate::command::Reply;
use crate::command::entry::Binding;
use crate::keyspace::snapshot::Item;
use crate::keyspace::tests::runner::{Runner, show};
use crate::keyspace::{Taken, TakenWhat};

const HOUR: i64 = 3_600_000;

#[test]
fn clock_change_moves_only_absolute_field_deadlines() {
    let mut runner = Runner::new();
    set_unix(&mut runner, 0);
    let until = runner.at.as_millis() + 10 * HOUR.unsigned_abs();
    runner.run("HSETEX h EX 36000 FIELDS 1 after v");
    runner.run(&format!("HSETEX h PXAT {until} FIELDS 1 until v"));
    runner.run("HSET h stays v");
    set_unix(&mut runner, HOUR);
    runner.expect(&[
        ("HTTL h FIELDS 3 after until stays", "*[:36000, :32400, :-1]"),
        ("HPEXPIRETIME h FIELDS 1 until", &format!("*[:{until}]")),
    ]);
    set_unix(&mut runner, 11 * HOUR);
    runner.expect(&[("HKEYS h", "*[$after, $stays]"), ("HLEN h", ":2")]);
    set_unix(&mut runner, 0);
    runner.expect(&[("HEXISTS h until", ":0"), ("HTTL h FIELDS 1 after", "*[:36000]")]);
    assert_eq!(runner.keyspace.next_deadline(), Some(Timestamp::from_millis(until)));
}

#[test]
fn expired_fields_are_hidden_at_once_and_removed_incrementally() {
    let mut runner = Runner::new();
    runner.keyspace.set_flags("KEA".parse().unwrap());
    let pairs: Vec<_> = (0..2_500).map(|number| format!("f{number} v")).collect();
    runner.run(&format!("HSETEX h PX 10 FIELDS 2500 {}", pairs.join(" ")));
    runner.run(&format!("HSETEX all PX 20 FIELDS 2500 {}", pairs.join(" ")));
    runner.run("HSET h stays v");
    runner.keyspace.take_notifications();
    runner.wait(10);
    runner.expect(&[
        ("HLEN h", ":1"),
        ("HGETALL h", "%[$stays, $v]"),
        ("HRANDFIELD h", "$stays"),
        ("HSCAN h 0 COUNT 9999", "*[$0, *[$stays, $v]]"),
        ("HTTL h FIELDS 1 f7", "*[:-2]"),
    ]);
    for _ in 0..3 {
        runner.wait(0);
    }
    runner.wait(10);
    runner.expect(&[("EXISTS all", ":0"), ("DBSIZE", ":1"), ("HGET all f7", "nil")]);
    runner.expect(&[("HSETNX all f7 w", ":1"), ("HGETALL all", "%[$f7, $w]")]);
    assert_eq!(runner.keyspace.next_deadline(), None);
}

#[test]
fn writes_treat_an_expired_field_as_missing() {
    let mut runner = Runner::new();
    let pairs: Vec<_> = (0..1_100).map(|number| format!("f{number:04} 5")).collect();
    runner.run(&format!("HSETEX h PX 10 FIELDS 1100 {}", pairs.join(" ")));
    runner.run("HSET h stays v");
    runner.at = runner.at.saturating_add(std::time::Duration::from_millis(10));
    // The first entry removes 1,000 fields in name order, so `f1099` is still stored.
    runner.expect(&[("HINCRBY h f1099 1", ":1"), ("HTTL h FIELDS 1 f1099", "*[:-1]")]);
    runner.expect(&[("HLEN h", ":2")]);
}

#[test]
fn read_reports_field_expiry_that_is_not_yet_in_the_log() {
    let mut runner = Runner::new();
    runner.run("HSET h f v g w");
    runner.run("HPEXPIRE h 100 FIELDS 1 f");
    runner.run("HSETEX gone PX 100 FIELDS 1 f v");
    let before = runner.at;
    let after = Timestamp::from_millis(runner.at.as_millis() + 100);
    for (request, expected) in [
        ("HGET h f", Reply::Nil),
        ("HLEN h", Reply::Integer(1)),
        ("HSTRLEN h f", Reply::Integer(0)),
        ("EXISTS gone", Reply::Integer(0)),
        ("DBSIZE", Reply::Integer(1)),
        ("KEYS g*", Reply::Array(vec![])),
    ] {
        assert!(!read(&runner.keyspace, before, request).1, "{request}");
        assert_eq!(read(&runner.keyspace, after, request), (expected, true), "{request}");
    }
    assert!(runner.keyspace.has_overdue(after, 0, &["h".into()]), "a watch waits for it");
    runner.wait(100);
    assert!(!read(&runner.keyspace, after, "HLEN h").1, "the log has said it");
    assert!(!runner.keyspace.has_overdue(after, 0, &["h".into()]));
}

#[test]
fn expired_field_loses_its_owner() {
    let mut log = Log::new();
    let node = log.open(1);
    let client = Binding::Client(1);
    log.execute(node, client, 0, "HSETEX h PX 5 FIELDS 2 a 1 b 2");
    log.execute(node, client, 0, "HSET h c 3");
    let snapshot = chunks(&log.keyspace);
    log.keyspace = restore(&snapshot).unwrap();
    assert_eq!(chunks(&log.keyspace), snapshot);
    let bound = log.keyspace.bound_by(node);
    let is_timed = |item: &&Taken| matches!(item.what, TakenWhat::TimedField { .. });
    assert_eq!(bound[0].1.iter().filter(is_timed).count(), 2, "it comes back with its deadline");
    log.wait(5);
    assert_eq!(show(&log.execute(node, Binding::None, 0, "HGETALL h")), "%[$c, $3]");
    let released = log.release(node, 1).taken;
    assert_eq!(released[0].1.len(), 1);
    assert_eq!(show(&log.execute(node, Binding::None, 0, "EXISTS h")), ":0");
}

#[test]
fn the_bytes_of_expiring_fields_in_a_snapshot_never_change() {
    let item = |is_unix| Item::Expiring {
        field: "f".into(),
        value: "v".into(),
        deadline: Timestamp::from_millis(7),
        is_unix,
    };
    let golden = [1, 2, 23, 1, b'f', 1, b'v', 7, 0, 23, 1, b'f', 1, b'v', 7, 1];
    assert_eq!(codec::encode(&vec![item(false), item(true)])[..], golden);
}
