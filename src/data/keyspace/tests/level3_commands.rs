//! Tests of HyperLogLog, GEO, Redis 8 and Valkey 9 commands: bad input, limits, levels, `WATCH`.
//!
//! `cluster-tests/redis/scripts` and `cluster-tests/redis/exact.py` compare the replies with Redis.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::codec;

use super::property::check_invariants;
use super::runner::{Runner, words};
use crate::command::{Command, Operation, Request, table};
use crate::keyspace::{Keyspace, Limits};

/// Valid requests that need feature level 3.
const REQUESTS: &[&str] = &[
    "PFADD p a b",
    "PFCOUNT p k",
    "PFMERGE d p",
    "GEOPOS g a far",
    "GEOHASH g a far",
    "GEODIST g a far km",
    "GEOSEARCH g FROMMEMBER a BYBOX 9 9 km DESC COUNT 2 ANY WITHCOORD WITHDIST WITHHASH",
    "GEOSEARCHSTORE d g FROMLONLAT 1 2 BYRADIUS 9 mi STOREDIST",
    "GEORADIUS g 1 2 9 km COUNT 1 STORE d",
    "GEORADIUS_RO g 1 2 9 km ASC",
    "GEORADIUSBYMEMBER g a 9 ft STOREDIST d",
    "GEORADIUSBYMEMBER_RO g a 9 m",
    "SET k w IFEQ v GET PX 9",
    "DELEX k IFDNE 0123456789abcdef",
    "DELIFEQ k v",
    "DIGEST k",
    "MSETEX 2 k v d v XX EX 9",
    "HSCAN h 0 COUNT 1 NOVALUES",
    "XREAD STREAMS s +",
    "XDELEX s DELREF IDS 2 1 2",
    "XACKDEL s group ACKED IDS 1 1",
];

const BAD_WORDS: &str = "0 1 -1 -0 180 -180 85.05112878 1e-320 1e308 inf -inf nan 9223372036854775807 2147483647 \"\" \"\\xff\" \
    k p g s h far IDS COUNT STORE STOREDIST BYBOX FROMMEMBER IFEQ NX +";

fn filled(keyspace: Keyspace) -> Runner {
    let mut runner = Runner { keyspace, ..Runner::new() };
    for request in [
        "SET k v",
        "HSET h f v",
        "GEOADD g 1 2 a 1.01 2 b -179 -2 far",
        "ZADD g -inf low inf high -7 negative 1e300 large",
        "XADD s 1 f v",
        "XGROUP CREATE s group 0",
        "XREADGROUP GROUP group c STREAMS s >",
    ] {
        assert!(!runner.run(request).starts_with('-'), "{request}");
    }
    runner
}

/// Generates valid requests with up to two arguments replaced, inserted or removed.
fn mutated_request() -> impl Strategy<Value = Vec<Bytes>> {
    let requests = [REQUESTS, &["GEOADD g NX CH 1 2 c 3 4 d"]].concat();
    let change = (0..3_u8, 1..20_usize, prop::sample::select(words(BAD_WORDS)));
    (prop::sample::select(requests), prop::collection::vec(change, 0..3)).prop_map(
        |(request, changes)| {
            let mut words = words(request);
            for (mutation, index, word) in changes {
                let index = (index % words.len()).max(1);
                match mutation {
                    0 if index < words.len() => words[index] = word,
                    1 if index < words.len() => drop(words.remove(index)),
                    _ => words.insert(index, word),
                }
            }
            words
        },
    )
}

proptest! {
    #[test]
    fn bad_arguments_never_corrupt_the_state(requests in prop::collection::vec(mutated_request(), 1..20)) {
        let Runner { mut keyspace, at, .. } = filled(Keyspace::new(Limits::default()));
        for words in requests {
            let keys = table::keys_of(&words);
            let Ok(command) = Command::parse(&words) else { continue };
            prop_assert!(!keys.is_empty(), "{:?}", words);
            prop_assert_eq!(&codec::decode::<Command>(&codec::encode(&command)).unwrap(), &command);
            let operation = Operation::new(0, command);
            let read = (!operation.command.is_write()).then(|| keyspace.read(at, &operation));
            let reply = keyspace.apply_request(at, &Request::One(operation));
            prop_assert!(read.is_none_or(|read| read == reply), "{:?}", words);
        }
        check_invariants(&keyspace);
    }
}

#[test]
fn new_commands_are_refused_below_level_3() {
    let mut runner = filled(Keyspace::at_start_of_log(Limits::default()));
    for request in REQUESTS {
        let reply = runner.exec(Vec::new(), &[request]);
        assert!(reply.contains("needs feature level 3"), "{request}: {reply}");
    }
}

#[test]
fn pfadd_beyond_value_max_has_no_effect() {
    let mut runner = Runner::with(Limits { value_max: 24 });
    runner.expect(&[("PFADD p a", ":1")]);
    assert!(runner.run("PFADD p b c d e").contains("limit 24"));
    runner.expect(&[("PFCOUNT p", ":1")]);
}

#[test]
fn only_a_change_aborts_a_transaction_that_watches() {
    let mut runner = filled(Keyspace::new(Limits::default()));
    runner.run("PFADD p a");
    let unchanged = [
        "PFADD p a",
        "PFCOUNT p",
        "SET k w IFNE v",
        "DELIFEQ k w",
        "MSETEX 1 k w NX",
        "XDELEX s ACKED IDS 1 1",
    ];
    let changed = ["PFADD p b", "SET k w IFEQ v", "XACKDEL s group IDS 1 1"];
    for request in unchanged.into_iter().chain(changed) {
        let watched = runner.watch(&["p", "k", "s"]);
        runner.run(request);
        let has_run = runner.exec(watched, &["EXISTS p"]).contains(":1");
        assert_eq!(has_run, unchanged.contains(&request), "{request}");
    }
}
