//! Tests of eviction on a bare keyspace, and of the change list for client-side caching.
//!
//! The leader's side is tested in `node/tests/cache.rs`.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use quorate_base::ordered::OrdSet;

use super::bound::Log;
use super::memory::{agreement, limited_runner};
use super::property::{check_invariants, entries, step};
use super::runner::{Runner, words};
use super::snapshot::{chunks, restore};
use crate::command::cluster::ClusterCommand;
use crate::command::entry::Binding;
use crate::command::eviction::Victim;
use crate::command::settings::Setting;
use crate::command::{Action, Command, Entry, Level, Operation, Reply, Request};
use crate::keyspace::{Keyspace, Limits, Seen, What};

fn cache(policy: &str) -> Runner {
    let mut runner = limited_runner();
    assert_eq!(runner.run(&format!("QUORATE.SET eviction_policy {policy}")), "+OK");
    runner
}

/// Runs a read outside the log, as a node does.
fn read(runner: &Runner, line: &str) -> Reply {
    let request = Request::One(Operation::new(0, Command::parse(&words(line)).unwrap()));
    runner.keyspace.answer(runner.at, &request, &mut Seen::default()).reply()
}

fn choose(keyspace: &Keyspace, bytes: u64) -> Vec<Victim> {
    keyspace.choose_victims(bytes, 1, &mut OrdSet::new()).0
}

fn names(victims: &[Victim]) -> Vec<String> {
    victims.iter().map(|it| String::from_utf8_lossy(&it.key).into_owned()).collect()
}

#[test]
fn each_policy_accepts_writes_and_stays_within_the_limit() {
    let value = "v".repeat(560);
    for policy in ["lru", "lfu", "random"]
        .into_iter()
        .flat_map(|by| [("allkeys", by), ("volatile", by)])
        .chain([("volatile", "ttl")])
    {
        let mut runner = cache(&format!("{}-{}", policy.0, policy.1));
        runner.expect(&[("SET lasting v", "+OK"), ("HSET roomcaches a b", ":1")]);
        for number in 0..300 {
            assert_eq!(runner.run(&format!("SET k{number} {value} EX {}", 900 - number)), "+OK");
            assert_eq!(runner.run(&format!("EXISTS k{number}")), ":1", "the new key stays");
            let usage = runner.keyspace.usage();
            assert!(Some(usage.used) <= usage.limit, "{policy:?}");
        }
        assert!(runner.keyspace.take_evicted() > 200);
        assert_eq!(runner.run("EXISTS roomcaches"), ":1");
        assert!(policy.0 == "allkeys" || runner.run("EXISTS lasting") == ":1");
        check_invariants(&runner.keyspace);
    }
}

#[test]
fn a_write_that_eviction_cannot_help_is_refused_and_evicts_nothing() {
    let mut runner = cache("volatile-lru");
    runner.expect(&[("SET small v EX 100", "+OK"), ("SETRANGE large 60000 x", ":60001")]);
    assert!(runner.run("SETRANGE more 30000 x").starts_with("-OOM "));
    runner.expect(&[("QUORATE.SET eviction_policy allkeys-lru", "+OK")]);
    assert!(runner.run("SETRANGE huge 70000 x").starts_with("-OOM "));
    runner.expect(&[("DBSIZE", ":2"), ("SETRANGE more 30000 x", ":30001"), ("EXISTS large", ":0")]);
}

#[test]
fn many_small_keys_do_not_let_a_large_write_pass_the_limit() {
    let mut runner = cache("volatile-lru");
    runner.expect(&[("QUORATE.SET state_max 1MiB", "+OK"), ("SETRANGE large 700000 x", ":700001")]);
    for number in 0..600 {
        assert_eq!(runner.run(&format!("SET k{number} v EX 100")), "+OK");
    }
    assert!(runner.run("COPY large more").starts_with("-OOM "));
    runner.expect(&[("DBSIZE", ":601")]);
}

#[test]
fn the_leader_chooses_by_the_policy() {
    for (policy, first) in [("allkeys-lru", "k7"), ("allkeys-lfu", "k3"), ("volatile-ttl", "k19")] {
        let mut runner = cache(policy);
        for number in 0..20 {
            runner.run(&format!("SET k{number} v EX {}", 900 - number));
        }
        for number in [7].into_iter().chain((0..20).filter(|it| ![3, 7].contains(it))) {
            runner.wait(10);
            (0..50).for_each(|_| drop(read(&runner, &format!("GET k{number}"))));
        }
        read(&runner, "GET k3");
        runner.wait(10);
        read(&runner, "TTL k7");
        assert_eq!(names(&choose(&runner.keyspace, 1)), [first], "{policy}");
    }
}

#[test]
fn a_key_that_was_bound_or_written_after_the_choice_stays() {
    let mut log = Log::new();
    log.keyspace.apply(0, &agreement(1 << 20));
    let session = log.open(1);
    let lines = ["QUORATE.SET eviction_policy allkeys-random", "SADD set m", "SET a v", "SET b v"];
    for line in lines {
        log.execute(session, Binding::None, 0, line);
    }
    log.execute(session, Binding::Node, 0, "SET bound v");
    let mut victims = choose(&log.keyspace, 1 << 20);
    assert_eq!(
        BTreeSet::from_iter(names(&victims)),
        BTreeSet::from(["a", "b", "set"].map(String::from))
    );

    log.execute(session, Binding::Node, 0, "SADD set own");
    log.execute(session, Binding::None, 0, "SET a w");
    // A bound key stays even if the victim's revision still matches.
    let revision = log.keyspace.live(0, b"set").unwrap().revision;
    victims.push(Victim { database: 0, key: "set".into(), revision });
    victims.push(Victim { database: 200, key: "b".into(), revision });
    log.keyspace.set_flags("Ee".parse().unwrap());
    let events = log.append(Action::Evict(victims)).notifications;
    assert_eq!(
        events.iter().map(|it| (&*it.key, it.what)).collect::<Vec<_>>(),
        [(&b"b"[..], What::Evicted)]
    );
    assert_eq!(log.execute(session, Binding::None, 0, "EXISTS set a b bound"), Reply::Integer(3));
}

#[test]
fn a_watch_sees_an_eviction() {
    let mut runner = cache("allkeys-lru");
    runner.run("SET k v");
    let watched = runner.watch(&["k"]);
    let action = Action::Evict(choose(&runner.keyspace, 1));
    runner.keyspace.apply(2, &Entry { at: runner.at, action });
    assert_eq!(runner.exec(watched, &["SET other v"]), super::runner::show(&Reply::NilArray));
}

#[test]
fn idle_time_is_always_tracked_and_frequency_under_lfu() {
    let mut runner = limited_runner();
    runner.run("SET old v");
    runner.keyspace.begin_committed(false);
    for _ in 0..2 {
        runner.wait(3_000);
        assert_eq!(read(&runner, "OBJECT IDLETIME old"), Reply::Integer(3));
        read(&runner, "GET old");
    }
    runner.wait(3_000);
    runner.run("SET old w");
    let is_error = |runner: &Runner, line| matches!(read(runner, line), Reply::Error(_));
    assert!(is_error(&runner, "OBJECT FREQ old"));
    runner.expect(&[("QUORATE.SET eviction_policy allkeys-lru", "+OK"), ("SET k v", "+OK")]);
    runner.wait(7_000);
    assert_eq!(read(&runner, "OBJECT IDLETIME k"), Reply::Integer(7));
    assert_eq!(read(&runner, "OBJECT IDLETIME old"), Reply::Integer(7));
    assert!(is_error(&runner, "OBJECT FREQ k"));
    assert!(runner.exec(Vec::new(), &["DEL x", "OBJECT IDLETIME k"]).contains("is not told"));
    read(&runner, "GET k");
    assert_eq!(read(&runner, "OBJECT IDLETIME k"), Reply::Integer(0));
    assert_eq!(runner.keyspace.take_unreported().len(), 1);

    runner.expect(&[("QUORATE.SET eviction_policy allkeys-lfu", "+OK"), ("SET n v", "+OK")]);
    assert_eq!(read(&runner, "OBJECT FREQ n"), Reply::Integer(5));
    read(&runner, "GET n");
    assert_eq!(read(&runner, "OBJECT FREQ n"), Reply::Integer(6));
    runner.wait(120_000);
    assert_eq!(read(&runner, "OBJECT FREQ n"), Reply::Integer(4));

    runner.keyspace = Keyspace::at_start_of_log(Limits::default());
    runner.run("SET k v");
    assert_eq!(runner.keyspace.level(), Level::V0_2);
    assert_eq!(read(&runner, "OBJECT IDLETIME k"), Reply::Integer(0));
    assert!(runner.exec(Vec::new(), &["DEL x", "OBJECT IDLETIME k"]).ends_with(":0]"));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn replicas_evict_alike_and_every_change_is_listed(
        steps in prop::collection::vec(step(), 1..40), policy in 0..8_u64, limit in 300..3000_u64,
    ) {
        let mut one = Keyspace::new(Limits::default());
        one.apply(0, &agreement(limit));
        one.cluster(&ClusterCommand::Set(vec![(Setting::EvictionPolicy, policy)])).unwrap();
        let records = |keyspace: &Keyspace| -> BTreeMap<_, _> {
            let databases = keyspace.databases.iter().enumerate();
            let all = databases.flat_map(|(number, db)| db.iter().map(move |it| (number, it)));
            all.map(|(number, (key, record))| ((key.bytes(), number), record.revision)).collect()
        };
        for (index, entry) in (1..).zip(entries(&steps)) {
            // The restored replica has no access statistics.
            let mut other = restore(&chunks(&one)).unwrap();
            let before = records(&one);
            one.begin_committed(true);
            prop_assert_eq!(one.apply(index, &entry).event, other.apply(index, &entry).event);
            prop_assert_eq!(one.snapshot().digest(), other.snapshot().digest());
            let changes = one.take_changes().unwrap();
            let after = records(&one);
            for place in before.keys().chain(after.keys()) {
                let is_listed = changes.is_all || changes.keys.iter().any(|(_, key)| *key == place.0);
                prop_assert!(is_listed || before.get(place) == after.get(place), "{:?}", place);
            }
        }
    }
}

#[test]
fn from_level_4_no_eviction_takes_the_keys_of_a_running_socket_io_adapter() {
    for (level, kept) in [(Level::V0_3, 0), (Level::V0_4, 2)] {
        let mut log = Log::new();
        log.keyspace = cache("allkeys-lru").keyspace;
        log.keyspace.level = level;
        let session = log.open(1);
        log.execute(session, Binding::Node, 0, r#"HSET io:servers a {"hasLog":true}"#);
        let mut run = |line: &str| log.execute(session, Binding::None, 0, line);
        run("XADD io:log * a b");
        run("SET io:session:1 v");
        for key in 0..10 {
            assert_eq!(run(&format!("SETRANGE {key} 19999 x")), Reply::Integer(20_000));
        }
        assert_eq!(run("EXISTS io:log io:session:1"), Reply::Integer(kept));
    }
}
