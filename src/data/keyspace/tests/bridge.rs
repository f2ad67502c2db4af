//! Tests of `keyspace/bridge.rs` and `snapshot/diff.rs`: replicating from and back to Redis.

use quorate_base::ids::NodeId;
use quorate_base::time::Timestamp;

use crate::command::bridge::{BridgeMark, Primary};
use crate::command::{Command, Operation, Reply, Request};
use crate::keyspace::{Keyspace, Limits, Restore};

fn operation(line: &str) -> Operation {
    let words: Vec<_> = line.split(' ').map(|word| word.to_owned().into()).collect();
    Operation::new(0, Command::parse(&words).unwrap())
}

fn execute(keyspace: &mut Keyspace, at: u64, line: &str) -> Reply {
    keyspace.apply_request(Timestamp::from_millis(at), &Request::One(operation(line)))
}

fn step(keyspace: &mut Keyspace, step: u64, primary: Primary, lines: &[&str]) -> Reply {
    let mark = BridgeMark { node: NodeId::from_random(1), step, primary, place: None, refused: 0 };
    let mut operations = vec![Operation::new(0, Command::Bridge(Box::new(mark)))];
    operations.extend(lines.iter().copied().map(operation));
    keyspace.apply_request(Timestamp::ZERO, &Request::Transaction { watched: vec![], operations })
}

#[test]
fn restored_replica_applies_each_step_once_and_refuses_other_writes() {
    let mut first = Keyspace::new(Limits::default());
    step(&mut first, 0, Primary::Redis, &["INCR n"]);
    let mut restore = Restore::new(Limits::default());
    first.snapshot().chunks().for_each(|chunk| restore.feed(&chunk).unwrap());
    let keyspace = &mut restore.finish().unwrap();
    for wrong in [0, 2] {
        assert_eq!(step(keyspace, wrong, Primary::Redis, &["INCR n"]), Reply::NilArray);
    }
    for write in ["INCR n", "FLUSHALL", "BLPOP l 0"] {
        assert!(format!("{:?}", execute(keyspace, 1, write)).contains("READONLY"), "{write}");
    }
    step(keyspace, 1, Primary::Cluster, &[]);
    assert_eq!(execute(keyspace, 1, "INCR n"), Reply::Integer(2));
}

#[test]
fn keys_of_a_replica_expire_only_after_its_promotion() {
    let keyspace = &mut Keyspace::new(Limits::default());
    let lines = ["SET kept v PXAT 50", "SET due v PXAT 50", "HSETEX h PXAT 50 FIELDS 1 f v"];
    step(keyspace, 0, Primary::Redis, &lines);
    assert_eq!(execute(keyspace, 100, "HLEN h"), Reply::Integer(1));
    assert_eq!(keyspace.next_deadline(), None);
    step(
        keyspace,
        1,
        Primary::Redis,
        &["PEXPIREAT kept 90", "PERSIST kept", "HPERSIST h FIELDS 1 f"],
    );
    step(keyspace, 2, Primary::Cluster, &[]);
    assert_eq!(execute(keyspace, 100, "EXISTS kept h"), Reply::Integer(2));
    assert_eq!(execute(keyspace, 100, "EXISTS due"), Reply::Integer(0));
}

#[test]
fn changes_list_exactly_the_written_and_removed_keys() {
    let keyspace = &mut Keyspace::new(Limits::default());
    for line in ["MSET a 1 b 1 c 1", "SADD s m", "XADD x 1 f v", "XGROUP CREATE x g 0"] {
        execute(keyspace, 1, line);
    }
    assert_eq!(keyspace.snapshot().changes(None).count(), 5);
    for (at, line, expected) in [
        (1, "SET a 1", ""),
        (1, "INCR a", "+0a"),
        (1, "SADD s n", "+0s"),
        (1, "XREADGROUP GROUP g c STREAMS x >", "+0x"),
        (1, "PEXPIRE b 5", "+0b"),
        (9, "GET a", "-0b"),
        (9, "MOVE c 3", "+3c -0c"),
        (9, "FLUSHDB", "-0a -0s -0x"),
        (9, "SWAPDB 0 3", "+0c -3c"),
    ] {
        let before = keyspace.snapshot();
        execute(keyspace, at, line);
        let mut actual = Vec::new();
        for change in keyspace.snapshot().changes(Some(&before)) {
            let sign = if change.payload.is_some() { '+' } else { '-' };
            actual.push(format!("{sign}{}{}", change.database, change.key.escape_ascii()));
        }
        actual.sort();
        assert_eq!(actual.join(" "), expected, "{line}");
    }
}
