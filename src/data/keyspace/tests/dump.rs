//! Round trips of values and their deadlines through Redis' format.
//!
//! `rdb` tests the bytes, and `cluster-tests/redis/scripts/dump.txt` the replies.

use bytes::Bytes;

use crate::command::{Command, Level, Operation, Reply, Request};
use crate::keyspace::Limits;
use crate::keyspace::tests::runner::{Runner, show};
use crate::rdb::FileReader;

/// Returns (key, write command, read command) for small and large values of every type.
fn values() -> Vec<(&'static str, String, &'static str)> {
    let many = |item: fn(usize) -> String| (0..700).map(item).collect::<Vec<_>>().join(" ");
    vec![
        ("text", "SET text \"\\x00 \\xff\"".to_owned(), "GET text"),
        ("list", format!("RPUSH list {}", many(|n| format!("e{n}"))), "LRANGE list 0 -1"),
        ("numbers", "SADD numbers 3 1 2".to_owned(), "SMEMBERS numbers"),
        ("set", format!("SADD set {}", many(|n| format!("m{n}"))), "SMEMBERS set"),
        ("hash", format!("HSET hash {}", many(|n| format!("f{n} {n}"))), "HGETALL hash"),
        ("stream", "XADD stream 5-1 a 1 b 2".to_owned(), "XINFO STREAM stream FULL"),
        ("scores", "ZADD scores -inf a 0.1 b 3 c".to_owned(), "ZRANGE scores 0 -1 WITHSCORES"),
        (
            "timed",
            "HSETEX timed PXAT 1800000090000 FIELDS 2 a 1 b 2".to_owned(),
            "HPEXPIRETIME timed FIELDS 2 a b",
        ),
    ]
}

fn dump(runner: &mut Runner, key: &str) -> Bytes {
    let Reply::Bulk(payload) = runner.reply(&format!("DUMP {key}")) else { panic!("no payload") };
    payload
}

fn restore(runner: &mut Runner, key: &str, payload: Bytes, options: &str) -> String {
    let mut words = vec!["RESTORE".into(), Bytes::copy_from_slice(key.as_bytes()), "0".into()];
    words.push(payload);
    words.extend(options.split_whitespace().map(|word| Bytes::copy_from_slice(word.as_bytes())));
    match Command::parse(&words) {
        Err(error) => format!("-{error}"),
        Ok(command) => {
            let request = Request::One(Operation::new(0, command));
            show(&runner.keyspace.apply_request(runner.at, &request))
        }
    }
}

#[test]
fn every_type_round_trips() {
    let mut from = Runner::new();
    let mut to = Runner::new();
    from.run("HSET timed stays v");
    for (key, write, read) in values() {
        from.run(&write);
        let payload = dump(&mut from, key);
        assert_eq!(restore(&mut to, key, payload.clone(), ""), "+OK", "{key}");
        assert_eq!(to.run(read), from.run(read), "{key}");
        let busy = "-BUSYKEY Target key name already exists.";
        assert_eq!(restore(&mut to, key, payload.clone(), ""), busy);
        assert_eq!(restore(&mut to, "text", payload, "REPLACE"), "+OK", "{key}");
    }
    assert_eq!(to.run("HLEN timed"), ":3");
}

#[test]
fn stream_round_trips_with_its_groups() {
    let mut from = Runner::new();
    let mut to = Runner::new();
    for number in 1..=250 {
        from.run(&format!("XADD s {number} f{} v g {number}", number % 3 / 2));
    }
    for request in [
        "XDEL s 7 120",
        "XGROUP CREATE s g 0",
        "XREADGROUP GROUP g a COUNT 3 STREAMS s >",
        "XREADGROUP GROUP g b COUNT 3 STREAMS s >",
        "XACK s g 2",
        "XGROUP CREATE s h $ ENTRIESREAD 250",
    ] {
        from.run(request);
    }
    let payload = dump(&mut from, "s");
    assert_eq!(restore(&mut to, "s", payload, ""), "+OK");
    for request in ["XINFO STREAM s FULL COUNT 0", "XPENDING s g - + 10", "XADD s 250 f v"] {
        assert_eq!(to.run(request), from.run(request), "{request}");
    }
}

#[test]
fn expired_fields_are_not_dumped() {
    let mut runner = Runner::new();
    runner.run("HSETEX h PX 10 FIELDS 1 gone v");
    runner.run("HSET h stays v");
    runner.at = runner.at.saturating_add(std::time::Duration::from_millis(10));
    let payload = dump(&mut runner, "h");
    assert_eq!(restore(&mut runner, "copy", payload, ""), "+OK");
    runner.expect(&[("HGETALL copy", "%[$stays, $v]"), ("DUMP none", "nil")]);
}

#[test]
fn an_rdb_file_holds_all_databases_with_their_deadlines() {
    let mut from = Runner::new();
    for (_, write, _) in values() {
        from.run(&write);
    }
    from.expect(&[
        ("PEXPIREAT text 1800000050000", ":1"),
        ("PEXPIRE list 70000", ":1"),
        ("SET gone v PX 10", "+OK"),
    ]);
    from.database = 15;
    from.run("SET other v");
    from.database = 0;
    from.wait(10);
    let snapshot = from.keyspace.snapshot();
    let file = snapshot.redis_file().collect::<Vec<_>>().concat();
    let mut to = Runner::new();
    let mut reader = FileReader::new(&file[..]).unwrap();
    while let Some(entry) = reader.next_key().unwrap() {
        to.keyspace.load(entry).unwrap();
    }
    to.wait(10);
    for (_, _, read) in values() {
        assert_eq!(to.run(read), from.run(read), "{read}");
    }
    for key in ["text", "list", "set"] {
        let request = format!("PEXPIRETIME {key}");
        assert_eq!(to.run(&request), from.run(&request), "{key}");
    }
    to.expect(&[("DBSIZE", ":8")]);
    to.database = 15;
    to.expect(&[("GET other", "$v"), ("DBSIZE", ":1")]);
}

#[test]
fn a_value_above_the_limit_is_refused() {
    let mut from = Runner::new();
    let mut to = Runner::with(Limits { value_max: 8 });
    from.run("SET k 123456789");
    let payload = dump(&mut from, "k");
    let refused = restore(&mut to, "k", payload, "");
    assert!(refused.contains('9') && refused.contains('8'), "{refused}");
    to.expect(&[("EXISTS k", ":0")]);
}

#[test]
fn pending_entries_and_consumers_of_a_file_keep_their_age() {
    let mut from = Runner::new();
    for request in ["XADD s 1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g busy STREAMS s >"] {
        from.run(request);
    }
    let file = from.keyspace.snapshot().redis_file().collect::<Vec<_>>().concat();
    // As at node startup, no entry has set this keyspace's clock yet.
    let mut to = Runner::new();
    to.keyspace = crate::keyspace::Keyspace::new(Limits::default());
    to.keyspace.load(FileReader::new(&file[..]).unwrap().next_key().unwrap().unwrap()).unwrap();
    from.wait(250);
    to.wait(250);
    for request in ["XPENDING s g - + 1", "XINFO CONSUMERS s g", "XAUTOCLAIM s g other 251 0"] {
        assert_eq!(to.run(request), from.run(request), "{request}");
    }
}

#[test]
fn a_payload_of_a_later_version_is_refused_with_that_version() {
    let mut payload = b"\x00\x01v".to_vec();
    crate::rdb::seal_payload(&mut payload, 18);
    let refused = restore(&mut Runner::new(), "k", payload.into(), "");
    let start = "-ERR DUMP payload version or checksum are wrong: RDB version 18 is not supported";
    assert!(refused.starts_with(start), "{refused}");
}

fn parse_restore(value: &[u8], version: u16) -> Result<Command, String> {
    let mut payload = value.to_vec();
    crate::rdb::seal_payload(&mut payload, version);
    let words = ["RESTORE".into(), "k".into(), "0".into(), payload.into()];
    Command::parse(&words).map_err(|error| error.to_string())
}

/// So a node of an older release applies a payload that it could not have read itself.
#[test]
fn a_new_encoding_enters_the_log_as_an_old_one_does() {
    let with_template = parse_restore(b"\x1f\x01\x01\x01f\x01v", 17).unwrap();
    assert_eq!(with_template, parse_restore(b"\x04\x01\x01f\x01v", 9).unwrap());
    assert_eq!(with_template.level(), Level::V0_2);
}

#[test]
fn a_payload_of_a_missing_type_is_refused_with_the_type_and_the_key() {
    let bitmap = parse_restore(b"\x21", 17).unwrap_err();
    assert!(bitmap.starts_with("ERR Bad data format: key 'k': a compressed bitmap"), "{bitmap}");
    let module = parse_restore(b"\x07\x00", 17).unwrap_err();
    assert!(module.contains("the key 'k' holds a value of the module type"), "{module}");
}
