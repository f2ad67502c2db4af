//! Seeded conversations whose collections grow past the size at which they are packed, and shrink.
//!
//! Whether a collection is packed must never show in a reply, a snapshot or the size of the state.

use std::collections::BTreeSet;

use super::memory::{agreement, check_footprint};
use super::runner::Runner;
use super::snapshot::{chunks, restore};
use crate::command::{Action, Level};
use crate::keyspace::random::Random;
use crate::keyspace::records::shards::{extend_hash, hash_of};
use crate::keyspace::records::value::{List, Set, Value};
use crate::keyspace::sorted_sets::members::SortedSet;

/// A key, how many distinct elements it gets, and the requests that grow, shrink and read it.
///
/// `E` is an element, `V` a value, `S` a score, `I` an index and `N` any number. A group in
/// braces is repeated.
const KINDS: [(&str, usize, [&str; 3]); 5] = [
    (
        "h",
        700,
        [
            "HSET h {E V}|HSET h {E V}|HSETNX h E V|HINCRBY h E I|HSETEX h PX 70 FIELDS 1 E V",
            "HDEL h {E E E}|HGETDEL h FIELDS 2 E E|HPEXPIRE h 40 FIELDS 3 E E E|HDEL h {E E E}",
            "HGETALL h|HMGET h {E}|HSCAN h I|HRANDFIELD h I WITHVALUES|HPTTL h FIELDS 2 E E|HVALS h",
        ],
    ),
    (
        "s",
        220,
        [
            "SADD s {E}|SADD s E|SMOVE other s E",
            "SREM s {E}|SPOP s|SPOP s 9|SMOVE s other E",
            "SMEMBERS s|SMISMEMBER s {E}|SSCAN s I|SRANDMEMBER s I|SUNIONSTORE u s other|SDIFF u s",
        ],
    ),
    (
        "n",
        0,
        [
            "SADD n {I}|SADD n {N}|SADD n N",
            "SREM n {I}|SPOP n|SPOP n 30",
            "SMEMBERS n|SMISMEMBER n {I}|SSCAN n I|SRANDMEMBER n I|SORT n LIMIT 0 5",
        ],
    ),
    (
        "l",
        30,
        [
            "RPUSH l {V}|LPUSH l {E}|LINSERT l AFTER E V|LSET l I V|LMOVE l l LEFT RIGHT",
            "LPOP l|RPOP l 25|LPOP l 12|LTRIM l 9 -14|LREM l I E|LREM l 0 E",
            "LRANGE l 0 -1|LRANGE l I I|LINDEX l I|LPOS l E RANK -1|SORT l ALPHA STORE sorted",
        ],
    ),
    (
        "z",
        220,
        [
            "ZADD z {S E}|ZADD z GT CH {S E}|ZINCRBY z S E",
            "ZREM z {E}|ZPOPMIN z 7|ZPOPMAX z|ZREMRANGEBYRANK z 3 9|ZREMRANGEBYSCORE z 1 2",
            "ZREVRANGE z 0 -1 WITHSCORES|ZRANK z E|ZSCAN z I|ZRANDMEMBER z I|ZRANGEBYLEX z [E +",
        ],
    ),
];

const ANY_KIND: &str = "DUMP K|MEMORY USAGE K|OBJECT ENCODING K|COPY K copy REPLACE|PEXPIRE copy 9";

const SCORES: [&str; 10] =
    ["0", "-0", "1", "2", "-129", "0.1", "70000", "1800000000000", "4e17", "inf"];

fn pick<'a>(random: &mut Random, choices: &'a str) -> &'a str {
    let choices: Vec<_> = choices.split('|').collect();
    choices[random.below(choices.len())]
}

/// Fills in the arguments of a request. Elements and values have up to `padding` more bytes.
fn fill(random: &mut Random, template: &str, names: usize, padding: usize) -> String {
    let template = match template.split_once('{') {
        Some((head, group)) => {
            head.to_owned() + &group.replace('}', " ").repeat(random.below(24) + 1)
        }
        None => template.to_owned(),
    };
    let mut word = |word: &str| match word.trim_start_matches('[') {
        "E" => {
            let number = random.below(names);
            word.replace('E', &format!("e{number}{}", "_".repeat(number % 3 * padding / 2)))
        }
        "V" if random.below(2000) == 0 => "v".repeat(9000),
        "V" => format!("\"{}\"", "7".repeat(random.below(padding + 4))),
        "S" => SCORES[random.below(SCORES.len())].to_owned(),
        "I" => (random.below(200).cast_signed() - 50).to_string(),
        "N" => (random.bits().cast_signed() >> (56 - random.below(padding / 3 + 7))).to_string(),
        _ => word.to_owned(),
    };
    template.split_whitespace().map(&mut word).collect::<Vec<_>>().join(" ")
}

/// Returns two waves of requests for each kind of collection.
fn conversation(rng_seed: u64) -> Vec<String> {
    let random = &mut Random::new(rng_seed);
    let padding = [0, 12, 150][usize::try_from(rng_seed % 3).unwrap()];
    let mut requests = Vec::new();
    for (key, names, [grow, shrink, read]) in KINDS {
        for step in 0..900 {
            let is_growing = (step % 450 < 250) != (random.below(12) == 0);
            let choices = match random.below(16) {
                0 => ANY_KIND,
                1 | 2 => read,
                _ if is_growing => grow,
                _ => shrink,
            };
            let template = pick(random, choices).replace(" K", &format!(" {key}"));
            requests.push(fill(random, &template, names, padding));
        }
    }
    requests
}

/// The digests come from a keyspace that packed nothing, as in release 0.8.0.
#[test]
fn level_5_replies_counts_and_saves_as_release_0_8_does() {
    let digests = [1, 2, 3].map(|rng_seed| {
        let mut runner = Runner::new();
        runner.keyspace.level = Level::V0_5;
        let mut digest = hash_of(b"");
        for (number, request) in conversation(rng_seed).iter().enumerate() {
            runner.wait(1);
            let reply = runner.run(request);
            assert!(!reply.contains("syntax") && !reply.contains("wrong number"), "{request}");
            let saved = if number % 150 == 0 { runner.keyspace.snapshot().digest() } else { 0 };
            let seen = format!("{reply} {} {saved}", runner.keyspace.usage().used);
            digest = extend_hash(digest, seen.as_bytes());
        }
        digest
    });
    assert_eq!(
        digests,
        [7_988_022_414_385_929_333, 4_712_727_382_316_449_901, 3_015_764_636_846_348_706]
    );
}

/// Returns whether a value is packed, and checks that its size allows that form.
pub(super) fn is_packed(value: &Value) -> bool {
    let is_packed = match value {
        Value::Hash(hash) => hash.buffer().is_some(),
        Value::Set(Set::Packed(_) | Set::Integers(_))
        | Value::List(List::Packed(_))
        | Value::Sorted(SortedSet::Packed(_)) => true,
        Value::String(_) | Value::Set(_) | Value::List(_) | Value::Sorted(_) | Value::Stream(_) => {
            false
        }
    };
    if let Some(shape) = value.shape() {
        assert!(if is_packed { shape.can_be_packed() } else { !shape.is_small() }, "{shape:?}");
    }
    is_packed
}

/// A restored collection is packed whenever it can be, while the original may still be large.
#[test]
fn restored_replica_agrees_in_either_form_and_forks_keep_their_state() {
    let mut conversions = BTreeSet::new();
    let mut differences = BTreeSet::new();
    for rng_seed in 1..=3 {
        let mut original = Runner::new();
        let mut replica = Runner::new();
        let mut fork = (original.keyspace.fork(), original.keyspace.snapshot().digest());
        let forms = |runner: &Runner| {
            KINDS.map(|(key, ..)| Some(is_packed(&runner.keyspace.live(0, key.as_bytes())?.value)))
        };
        for (number, request) in conversation(rng_seed).iter().enumerate() {
            let before = forms(&original);
            [&mut original, &mut replica].into_iter().for_each(|runner| runner.wait(1));
            assert_eq!(original.run(request), replica.run(request), "{request}");
            assert_eq!(original.keyspace.usage(), replica.keyspace.usage(), "{request}");
            for (kind, (after, other)) in
                forms(&original).into_iter().zip(forms(&replica)).enumerate()
            {
                conversions
                    .extend(before[kind].zip(after).filter(|it| it.0 != it.1).map(|it| (kind, it)));
                differences.extend((after != other).then_some(kind));
            }
            if number % 40 == 0 {
                let saved = chunks(&replica.keyspace);
                assert!(saved == chunks(&original.keyspace), "{request}");
                assert_eq!(fork.0.snapshot().digest(), fork.1);
                check_footprint(&original.keyspace);
                replica.keyspace = restore(&saved).unwrap();
                fork = (original.keyspace.fork(), original.keyspace.snapshot().digest());
            }
        }
    }
    assert_eq!(conversions.len(), 2 * KINDS.len(), "each kind in both directions: {conversions:?}");
    assert!(differences.len() >= 3, "{differences:?}");
}

#[test]
fn lexical_range_of_mixed_scores_is_the_same_on_a_restored_replica() {
    let mut original = Runner::new();
    let mut random = Random::new(1);
    for number in 0..6000 {
        original.run(&format!("ZADD z {} m{number}", random.below(1000)));
    }
    // A restored tree has never had these members, and so has other leaves.
    original.run("ZREMRANGEBYSCORE z 250 750");
    let mut replica = Runner::new();
    replica.keyspace = restore(&chunks(&original.keyspace)).unwrap();
    for number in (100..1000).step_by(7) {
        for command in ["ZLEXCOUNT", "ZREMRANGEBYLEX"] {
            let request = format!("{command} z [m{number} (m{}", number + 2);
            assert_eq!(original.run(&request), replica.run(&request), "{request}");
        }
    }
    assert_eq!(original.run("ZRANGE z 0 -1"), replica.run("ZRANGE z 0 -1"));
}

#[test]
fn size_follows_the_level_without_a_write_to_any_key() {
    let mut runner = Runner::new();
    runner.keyspace.level = Level::V0_5;
    runner.expect(&[
        ("HSET h f1 v1 f2 v2", ":2"),
        ("SET k value EX 9", "+OK"),
        ("MEMORY USAGE h", ":329"),
    ]);
    assert_eq!(runner.keyspace.usage().used, (113 + 160 + 2 * 148) + (113 + 5 + 73));
    let mut entry = agreement(1 << 20);
    let Action::Agree(agreement) = &mut entry.action else { panic!("not an agreement") };
    agreement.level = Level::V0_9;
    runner.keyspace.apply(1, &entry);
    assert_eq!(runner.keyspace.usage().used, (89 + 32 + 2 * 12) + (89 + 5 + 40));
    assert_eq!(restore(&chunks(&runner.keyspace)).unwrap().usage(), runner.keyspace.usage());
    runner.expect(&[("MEMORY USAGE h", ":145"), ("DEL h k", ":2")]);
    assert_eq!(runner.keyspace.usage().used, 0);
}

#[test]
fn collection_ceases_to_be_small_only_if_its_new_size_fits() {
    for (request, small_max) in
        [("HSET k f# v", 512), ("RPUSH k e#", 512), ("SADD k m#", 128), ("ZADD k 1 m#", 128)]
    {
        let mut runner = Runner::new();
        runner.keyspace.apply(1, &agreement(8000));
        let mut run = |number: usize| runner.run(&request.replace('#', &number.to_string()));
        assert_eq!((0..1000).position(|it| run(it).starts_with("-OOM")), Some(small_max));
        assert!(runner.keyspace.usage().used < 8000);
    }
}

#[test]
fn write_is_admitted_exactly_if_its_packed_result_fits() {
    for request in ["HSET k f v", "RPUSH k e", "SADD k m", "ZADD k 1 m", "SET k v"] {
        let mut unlimited = Runner::new();
        unlimited.run(request);
        let size = unlimited.keyspace.usage().used;
        for limit in [size - 1, size] {
            let mut runner = Runner::new();
            runner.keyspace.apply(1, &agreement(limit));
            assert_eq!(runner.run(request).starts_with("-OOM"), limit < size, "{request}");
        }
    }
}
