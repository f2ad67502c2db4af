//! Tests of memory accounting and of the state size limit.
//!
//! Sizes are recomputed from scratch. A refused command must leave the keys unchanged.

use proptest::prelude::*;
use quorate_base::time::Timestamp;

use super::property::{check_invariants, entries, step};
use super::snapshot::{chunks, restore};
use crate::command::cluster::{Agreement, Capacity};
use crate::command::settings::Settings;
use crate::command::{Action, Command, Entry, Level, Operation, Reply, Request};
use crate::keyspace::cost::footprint::{
    BLOCK_COST, COLLECTION_COST, CONSUMER_COST, ELEMENT_COST, FIELD_COST, Footprint, GROUP_COST,
    INTEGER_COST, PENDING_COST, STAKE_COST,
};
use crate::keyspace::expiry::deadline::Deadline;
use crate::keyspace::records::value::{Set, Value};
use crate::keyspace::tests::runner::Runner;
use crate::keyspace::{Keyspace, Limits};

const LIMIT: u64 = 64 * 1024;

fn cost(overhead: u64, bytes: &[u8]) -> u64 {
    overhead + bytes.len() as u64
}

/// Counts elements of the given lengths, and returns whether they count as small.
fn recount(
    lengths: Vec<usize>,
    (max, small, large): (usize, u64, u64),
    is_new: bool,
) -> (u64, bool) {
    let bytes: usize = lengths.iter().sum();
    let is_small = is_new && lengths.len() <= max && bytes <= 14 * 1024;
    (bytes as u64 + lengths.len() as u64 * if is_small { small } else { large }, is_small)
}

/// `is_new` selects the formula of level 6.
fn recount_value(value: &Value, is_new: bool) -> u64 {
    let sorted = (128, 16, ELEMENT_COST);
    let (elements, is_small) = match value {
        Value::String(text) => return cost(0, text),
        Value::Set(Set::Integers(set)) => (INTEGER_COST * set.iter().count() as u64, is_new),
        Value::Set(set) => {
            recount(set.iter().map(|it| it.len()).collect(), (128, 4, ELEMENT_COST), is_new)
        }
        Value::List(list) => {
            recount(list.iter().map(|it| it.len()).collect(), (512, 4, ELEMENT_COST), is_new)
        }
        Value::Sorted(set) => recount(set.iter().map(|it| it.0.len()).collect(), sorted, is_new),
        Value::Hash(hash) => {
            let ttls = [true, false].map(|is_unix| {
                let timed = hash.iter().filter(|(field, _)| {
                    hash.deadline(field)
                        .is_some_and(|it| matches!(it, Deadline::Unix(_)) == is_unix)
                });
                recount(timed.map(|(field, _)| field.len()).collect(), sorted, is_new).0
            });
            let overhead = if is_new && ttls != [0, 0] { 128 } else { 0 };
            let lengths = hash.iter().map(|(field, value)| field.len() + value.len()).collect();
            let (fields, is_small) = recount(lengths, (512, 8, FIELD_COST), is_new);
            (fields + ttls[0] + ttls[1] + overhead, is_small)
        }
        Value::Stream(stream) => {
            let groups = stream.groups.iter().flat_map(|(name, group)| {
                let consumers = group.consumers().map(|(_, one)| {
                    cost(CONSUMER_COST, &one.name) + PENDING_COST * one.len() as u64
                });
                consumers.chain([cost(GROUP_COST, name)])
            });
            let blocks = stream.blocks().map(|block| cost(BLOCK_COST, &block.bytes));
            (blocks.chain(groups).sum(), false)
        }
    };
    elements + if is_small { 32 } else { COLLECTION_COST }
}

/// Compares the running count with the formula applied to every element.
pub(super) fn check_footprint(keyspace: &Keyspace) {
    let records = keyspace.databases.iter().flat_map(|db| db.iter()).map(|(key, record)| {
        let is_new = keyspace.level >= Level::V0_9;
        let (overhead, deadline) = if is_new { (88, 40) } else { (112, cost(72, key)) };
        let overhead = overhead + record.deadline().map_or(0, |_| deadline);
        Footprint::of(key, cost(overhead, key) + recount_value(&record.value, is_new))
    });
    let stakes = keyspace.bound.owners().values().flat_map(|it| it.keys()).map(|spot| {
        let total = cost(cost(STAKE_COST, &spot.key), spot.element.as_deref().unwrap_or_default());
        Footprint { total, reserved: 0 }
    });
    assert_eq!(keyspace.footprint(), records.chain(stakes).sum());
}

pub(super) fn agreement(state_max: u64) -> Entry {
    let configured = Settings::default();
    let capacity = Capacity { value_max: 31 << 20, state_max };
    let agreement = Agreement { level: Level::V0_3, configured, capacity };
    Entry { at: Timestamp::ZERO, action: Action::Agree(Box::new(agreement)) }
}

pub(super) fn limited_runner() -> Runner {
    let mut runner = Runner::new();
    runner.keyspace.apply(1, &agreement(LIMIT));
    runner
}

fn is_refused(reply: &str) -> bool {
    reply.starts_with("-OOM command not allowed when used memory > 'maxmemory'.")
}

/// Repeats `request`, with a counter for `#`, until refused. Returns the number of successes.
fn fill(runner: &mut Runner, request: &str) -> usize {
    let mut replies =
        (0..10_000).map(|number| runner.run(&request.replace('#', &number.to_string())));
    let count = replies.position(|reply| reply.starts_with('-')).expect(request);
    assert_refused(runner, &request.replace('#', &count.to_string()));
    count
}

#[track_caller]
fn assert_refused(runner: &mut Runner, request: &str) {
    let keys = |runner: &Runner| {
        let records = runner.keyspace.databases.iter().flat_map(|db| db.iter());
        records.map(|(key, record)| (key.clone(), record.clone())).collect::<Vec<_>>()
    };
    let before = keys(runner);
    let reply = runner.run(request);
    assert!(is_refused(&reply), "{request}: {reply}");
    assert!(keys(runner) == before, "{request} had an effect");
    check_footprint(&runner.keyspace);
}

#[test]
fn every_type_fills_the_state_up_to_the_limit_and_writes_resume() {
    for request in [
        "SET k# value",
        "MSET a# 1 b# 2",
        "INCR n#",
        "APPEND k 0123456789012345678901234567890123456789",
        "SETBIT k# 4000 1",
        "PFADD k# a b c",
        "MSETEX 2 a# 1 b# 2 NX",
        "SET k# value IFNE other",
        "GEOADD k 1 2 m#",
        "SETRANGE k# 500 x",
        "SADD k m#",
        // With short fields, the first hash that is not small would exceed the limit.
        &format!("HSET k f# {}", "v".repeat(60)),
        &format!("HINCRBY k {}# 1", "f".repeat(60)),
        "RPUSH k e#",
        "ZADD k # m#",
        "XADD k * field value-of-entry-#",
        "XGROUP CREATE k g# 0 MKSTREAM",
    ] {
        let mut runner = limited_runner();
        fill(&mut runner, request);
        let used = runner.keyspace.usage().used;
        assert!(used <= LIMIT && used > LIMIT - 2048, "{request}: {used}");
        assert_eq!(runner.run("FLUSHALL"), "+OK");
        assert_eq!(runner.keyspace.usage().used, 0);
        assert!(fill(&mut runner, request) > 0);
    }
}

#[test]
fn a_small_command_with_a_large_result_is_refused() {
    let mut runner = limited_runner();
    let members: String = (0..130).map(|number| format!(" 1 m{number}")).collect();
    for request in ["SADD set", "ZADD sorted"] {
        assert!(runner.run(&format!("{request}{members}")).starts_with(':'));
    }
    assert_eq!(runner.run(&format!("RPUSH list {}", "x".repeat(21_000))), ":1");
    assert_eq!(runner.run("SETRANGE text 19999 x"), ":20000");
    for request in [
        "SETRANGE new 16000000 x",
        "SETRANGE text 30000 x",
        "SETBIT new 100000000 1",
        "BITFIELD new SET u8 100000000 1",
        "BITOP NOT new text",
        "COPY text new",
        "COPY list new DB 1",
        "SUNIONSTORE new set",
        "ZUNIONSTORE new 1 sorted",
        "ZRANGESTORE new sorted 0 -1",
        "GEOSEARCHSTORE new sorted FROMMEMBER m0 BYRADIUS 1 km",
        "SORT list ALPHA STORE new",
        &format!("RENAME text {}", "x".repeat(20_000)),
    ] {
        assert_refused(&mut runner, request);
    }
    let Reply::Bulk(dump) = runner.reply("DUMP list") else { panic!("no dump") };
    let command = Command::parse(&["RESTORE".into(), "new".into(), "0".into(), dump]).unwrap();
    let reply = runner.keyspace.apply_request(runner.at, &Request::One(Operation::new(0, command)));
    assert!(is_refused(&crate::keyspace::tests::runner::show(&reply)), "{reply:?}");
    runner.expect(&[("SET small value", "+OK"), ("SUNIONSTORE set set", ":131")]);
}

#[test]
fn oversized_state_restores_and_accepts_non_growing_writes() {
    let mut runner = limited_runner();
    runner.expect(&[
        ("MSET lock owner-1 gone x", "+OK"),
        ("HSET hash f 12", ":1"),
        ("RPUSH jobs a b c", ":3"),
        ("RPUSH done z", ":1"),
        ("SET short x PX 5", "+OK"),
    ]);
    fill(&mut runner, "SET k# value");
    assert_eq!(runner.run("QUORATE.SET state_max 1KiB"), "+OK");
    runner.keyspace = restore(&chunks(&runner.keyspace)).unwrap();
    assert_eq!(runner.keyspace.usage().limit, Some(1024));
    runner.expect(&[
        ("GET k0", "$value"),
        ("SET lock owner-2 EX 9", "+OK"),
        ("HSET hash f 13", ":0"),
        ("EXPIRE k1 100", ":1"),
        ("LMOVE jobs done LEFT LEFT", "$a"),
        ("LPOP jobs", "$b"),
        ("RENAME k2 k", "+OK"),
        ("DEL gone", ":1"),
    ]);
    assert_refused(&mut runner, "SET lock a-longer-owner");
    let before = runner.keyspace.usage().used;
    runner.wait(10);
    assert!(runner.keyspace.usage().used < before, "nothing has expired");
    // Zero selects the capacity that the members agreed on.
    runner.expect(&[("QUORATE.SET state_max 0", "+OK"), ("SET new v", "+OK")]);
    assert_eq!(runner.keyspace.usage().limit, Some(LIMIT));
}

#[test]
fn room_listings_have_a_reserve_however_large_the_state_is() {
    let mut runner = limited_runner();
    fill(&mut runner, "SET k# value");
    assert_eq!(runner.run("QUORATE.SET state_max 32KiB"), "+OK");
    assert_eq!(runner.exec(vec![], &["HINCRBY ch:game k 1", "EXPIRE ch:game 9"]), "*[:1, :1]");
    assert!(is_refused(&runner.exec(vec![], &["HSET roomcount p 1", "SET other 1"])));
    assert!(fill(&mut runner, "HSET roomcaches room# {}") > 10);
    assert!(runner.keyspace.footprint().reserved <= 4096);
}

#[test]
fn a_transaction_is_refused_whole() {
    let mut runner = limited_runner();
    let set = |key| format!("SET {key} {}", "x".repeat(40_000));
    assert!(is_refused(&runner.exec(vec![], &["INCR n", &set("a"), &set("b")])));
    runner.expect(&[("DBSIZE", ":0"), (&set("a"), "+OK")]);
    assert!(is_refused(&runner.exec(vec![], &["RENAME a b", &set("a")])));
    fill(&mut runner, "SET k# value");
    assert_eq!(runner.exec(vec![], &["GET k0", "DEL k0"]), "*[$value, :1]");
}

#[test]
fn consumers_empty_a_full_stream_but_cannot_grow_it_without_end() {
    let mut runner = limited_runner();
    assert_eq!(runner.run("XGROUP CREATE s g 0 MKSTREAM"), "+OK");
    let count = fill(&mut runner, "XADD s 1-* field value-of-the-entry");
    assert_refused(&mut runner, "XREADGROUP GROUP g c STREAMS s >");
    for number in 0..count {
        assert!(runner.run("XREADGROUP GROUP g c COUNT 1 STREAMS s >").starts_with('@'));
        assert_eq!(runner.run(&format!("XACK s g 1-{number}")), ":1");
    }
    fill(&mut runner, "XREADGROUP GROUP g c# STREAMS s >");
    fill(&mut runner, "XAUTOCLAIM s g other# 0 0");
    assert!(runner.keyspace.usage().used <= LIMIT + LIMIT / 16);
}

#[test]
fn there_is_no_limit_below_level_3() {
    let mut runner = Runner::new();
    runner.keyspace = Keyspace::at_start_of_log(Limits::default());
    assert_eq!(runner.run("SETRANGE k 1000000 x"), ":1000001");
    assert_eq!(runner.keyspace.usage().limit, None);
}

#[test]
fn footprint_tracks_collections_of_many_chunks_and_blocks() {
    let mut runner = Runner::new();
    for number in 0..1500 {
        for request in ["RPUSH l e#", "SADD s #", "XADD x 1-# f v#", "HSET roomcaches f# v#"] {
            runner.run(&request.replace('#', &number.to_string()));
        }
    }
    let middle: String = (200..420).map(|number| format!(" 1-{number}")).collect();
    for request in [
        "LTRIM l 10 -20",
        "LTRIM l 800 -2",
        "LTRIM l 3 40",
        "SPOP s 700",
        "XGROUP CREATE x g 0",
        "XREADGROUP GROUP g c COUNT 300 STREAMS x >",
        &format!("XDEL x{middle}"),
        "XAUTOCLAIM x g d 0 0 COUNT 250",
        "XTRIM x MAXLEN 1230",
        "XTRIM x MINID 1-777",
        "XGROUP DELCONSUMER x g c",
        "XTRIM x MAXLEN 0",
        "RENAME roomcaches h",
    ] {
        assert!(!runner.run(request).starts_with('-'), "{request}");
        check_footprint(&runner.keyspace);
        let restored = restore(&chunks(&runner.keyspace)).unwrap();
        assert_eq!(restored.footprint(), runner.keyspace.footprint(), "{request}");
    }
    let mut visited = 0;
    runner.keyspace.all_keys().for_each(None, &mut |key| visited += key.bytes);
    assert_eq!(visited, runner.keyspace.footprint().total);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn a_restored_replica_refuses_what_the_others_refuse(
        steps in prop::collection::vec(step(), 1..60), restore_at in 1..60_u64, limit in 200..5000_u64,
    ) {
        let mut reference = Keyspace::at_start_of_log(Limits::default());
        reference.apply(0, &agreement(limit));
        let mut restored = reference.fork();
        for (index, entry) in (1..).zip(entries(&steps)) {
            let one = reference.apply(index, &entry);
            let other = restored.apply(index, &entry);
            prop_assert_eq!(format!("{one:?}"), format!("{other:?}"));
            if index == restore_at {
                restored = restore(&chunks(&restored)).unwrap();
            }
            check_invariants(&restored);
            prop_assert_eq!(reference.usage(), restored.usage());
        }
    }
}
