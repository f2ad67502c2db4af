//! Properties that hold for any sequence of commands.
//!
//! A failure prints its requests.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement, SessionId};
use quorate_base::time::{Timestamp, UnixOffset};

use super::snapshot::{chunks, restore};
use crate::command::arguments::parse_integer;
use crate::command::entry::Binding;
use crate::command::{Action, BoundCommand, Command, Entry, Operation, Reply, Request};
use crate::keyspace::bound::stakes::{Stake, ValuePath};
use crate::keyspace::expiry::deadline::Clocks;
use crate::keyspace::records::value::{Record, Value};
use crate::keyspace::tests::runner::{Runner, words};
use crate::keyspace::{Keyspace, Limits, Owner, Restore};

/// Requests in which `K` and `L` become keys and `V` a value.
const TEMPLATES: &str = "SET K V|SET K V PX 30|SET K V EXAT 1|SET K V PXAT 1000060|PEXPIREAT K 1000050 GT|SET K V NX GET|SET K V XX KEEPTTL|SETNX K V|GETSET K V|GETDEL K|\
    GETEX K PX 20|GETEX K PERSIST|MSET K V L V|MSETNX K V L V|MGET K L|APPEND K V|SETRANGE K 3 V|GETRANGE K 1 2|INCR K|DECRBY K 3|\
    INCRBYFLOAT K 0.1|DEL K L|EXISTS K L|TYPE K|RENAME K L|RENAMENX K L|COPY K L REPLACE|COPY K L DB 1|MOVE K 1|\
    PEXPIRE K 25|PEXPIRE K 10 LT|PEXPIRE K -1|PERSIST K|PTTL K|PEXPIRETIME K|KEYS *|SCAN 0 COUNT 2|RANDOMKEY|DBSIZE|FLUSHDB|\
    FLUSHALL|SWAPDB 0 1|OBJECT ENCODING K|MEMORY USAGE K|SADD K V 1 2|SADD K 3 4|SREM K V|SREM K 1 2 3|SMEMBERS K|\
    SPOP K|SPOP K 2|SRANDMEMBER K 2|SMOVE K L V|SINTERSTORE K K L|SUNIONSTORE L K L|SDIFF K L|HSET K f V|\
    HSET K g 1 h 2|HDEL K f|HINCRBY K g 2|HINCRBYFLOAT K g 0.5|HGETALL K|HRANDFIELD K 2|HSETNX K h V|LPUSH K V 1|\
    RPUSH K V 2|LPOP K|RPOP K 2|LINSERT K BEFORE 1 V|LSET K 0 V|LREM K 0 V|LTRIM K 0 2|LMOVE K L LEFT RIGHT|\
    LRANGE K 0 -1|BLPOP K L 0|BRPOP L 1|BLMOVE K L LEFT RIGHT 0|BLMPOP 0 2 K L LEFT COUNT 2|\
    ZADD K 1 V 2 m|ZADD K GT CH 3 V|ZINCRBY K 0.1 m|ZREM K V|ZREMRANGEBYRANK K 0 0|ZPOPMAX K|ZPOPMIN K 2|ZRANGE K 0 -1 WITHSCORES|\
    ZRANDMEMBER K -2|ZUNIONSTORE L 2 K L WEIGHTS 2 0.5|ZINTERSTORE K 2 K L|ZRANGESTORE L K -inf (3 BYSCORE|BZPOPMIN K L 0|\
    XADD K * m V|XADD K MAXLEN ~ 1 * V V|XADD L MAXLEN 2 * m V n V|XDEL K 1-1|XTRIM K MAXLEN 1|XGROUP CREATE K V 0 MKSTREAM|\
    XREADGROUP GROUP V c COUNT 1 STREAMS K >|XREADGROUP GROUP V V BLOCK 0 STREAMS K >|XAUTOCLAIM K V c 5 0|XACK K V 1-1|XPENDING K V|\
    XREAD STREAMS K L 0 0|XINFO STREAM K FULL|XGROUP DESTROY K V|XGROUP DELCONSUMER K V c|\
    BZMPOP 0 2 K L MAX COUNT 2|SETBIT K 9 1|SETBIT K 2 0|BITCOUNT K|BITPOS K 1|BITOP XOR K K L|BITOP NOT L K|BITFIELD K INCRBY i5 7 9 GET u8 3|\
    PFADD K V m|PFCOUNT K L|PFMERGE K L|GEOADD K 1 2 V 1.1 2 m|GEOSEARCH K FROMMEMBER m BYBOX 50 50 km ASC WITHCOORD|GEOSEARCHSTORE L K FROMLONLAT 1 2 BYRADIUS 20 km STOREDIST|\
    SET K V IFNE 1 PX 30|SET K V IFEQ x KEEPTTL|DELEX K IFNE V|DIGEST K|MSETEX 2 K V L V PX 20|MSETEX 2 K V L V XX KEEPTTL|HSCAN K 0 NOVALUES|\
    XADD K 1-1 m V|XDELEX K DELREF IDS 1 1-1|XACKDEL K V ACKED IDS 1 1-1|XREAD STREAMS K +|\
    SORT K ALPHA|SORT K BY nosort STORE L|SORT K ALPHA DESC GET # GET * STORE K|LCS K L IDX|\
    HSETEX K PX 9 FIELDS 2 f V g 5|HSETEX K FNX PXAT 1000040 FIELDS 1 h 3|HPEXPIRE K 12 FIELDS 2 f g|HPEXPIREAT K 1000030 LT FIELDS 2 g h|HPERSIST K FIELDS 2 f g|\
    HGETEX K PX 20 FIELDS 1 f|HGETDEL K FIELDS 1 g|HPTTL K FIELDS 2 f g|HLEN K";

/// The generated input for one log entry.
#[derive(Clone, Debug)]
pub(super) struct Step {
    session: u64,
    database: u8,
    millis: u64,
    repeat: bool,
    atomic: bool,
    binding: Binding,
    releases: bool,
    requests: Vec<String>,
}

impl Step {
    /// Returns a `SET` step. With `repeat`, it reuses the serial of the previous batch.
    pub(super) fn set_key(repeat: bool) -> Self {
        let requests = vec!["SET k v".to_owned()];
        let atomic = false;
        let releases = false;
        let binding = Binding::None;
        Self { session: 1, database: 0, millis: 1, repeat, atomic, binding, releases, requests }
    }
}

fn request() -> impl Strategy<Value = String> {
    let templates: Vec<_> = TEMPLATES.split('|').map(str::trim).collect();
    let keys = || prop::sample::select(vec!["a", "b", "c", "d"]);
    let values = prop::sample::select(vec!["1", "-7", "x", "2.5", "long-long-long-value"]);
    (prop::sample::select(templates), keys(), keys(), values).prop_map(|(template, k, l, v)| {
        let word = |word| match word {
            "K" => k,
            "L" => l,
            "V" => v,
            other => other,
        };
        template.split_whitespace().map(word).collect::<Vec<_>>().join(" ")
    })
}

pub(super) fn step() -> impl Strategy<Value = Step> {
    let requests = prop::collection::vec(request(), 1..4);
    let bindings = vec![Binding::None, Binding::Node, Binding::Client(1), Binding::Client(2)];
    let bindings = prop::sample::select(bindings);
    let releases = prop::bool::weighted(0.1);
    let flags = (prop::bool::weighted(0.1), prop::bool::weighted(0.2), releases);
    (1..3_u64, 0..2_u8, 0..12_u64, flags, bindings, requests).prop_map(
        |(session, database, millis, (repeat, atomic, releases), binding, requests)| Step {
            session,
            database,
            millis,
            repeat,
            atomic,
            binding,
            releases,
            requests,
        },
    )
}

/// Converts `steps` to log entries, preceded by two that open sessions 1 and 2.
pub(super) fn entries(steps: &[Step]) -> Vec<Entry> {
    let mut now = 1_000_000;
    let mut serials = [0_u64; 3];
    let open = |nonce: u64| Action::Open {
        nonce,
        node: NodeId::from_random(nonce),
        placement: Placement::new(format!("node-{nonce}"), "127.0.0.1:7380".parse().unwrap()),
    };
    let opened = [open(1), open(2)];
    let mut entries: Vec<_> =
        opened.map(|action| Entry { at: Timestamp::from_millis(now), action }).into();
    for step in steps {
        now += step.millis;
        let serial = &mut serials[usize::try_from(step.session).unwrap()];
        *serial += u64::from(!step.repeat || *serial == 0);
        let operations = step.requests.iter().filter_map(|request| {
            let command = Command::parse(&words(request)).ok()?;
            Some(Operation { database: step.database, binding: step.binding, command })
        });
        let release = Command::Bound(BoundCommand::Release { client: 1 });
        let release = step.releases.then(|| Operation::new(0, release));
        let operations = operations.chain(release);
        let requests = match step.atomic {
            true => {
                vec![Request::Transaction { watched: vec![], operations: operations.collect() }]
            }
            false => operations.map(Request::One).collect(),
        };
        let action = Action::Batch {
            session: SessionId(step.session),
            serial: *serial,
            acknowledged: serial.saturating_sub(3),
            requests: requests.into(),
        };
        entries.push(Entry { at: Timestamp::from_millis(now), action });
    }
    entries
}

proptest! {
    #[test]
    fn restored_replica_stays_identical(
        steps in prop::collection::vec(step(), 1..60), restore_at in 0..60_usize,
        clocks in prop::collection::vec((2..60_usize, -40..40_i64), 0..4),
    ) {
        let mut entries = entries(&steps);
        for (position, millis) in clocks {
            let position = position.min(entries.len());
            let at = entries[position - 1].at;
            let action = Action::SetUnixTime { offset: UnixOffset::from_millis(millis) };
            entries.insert(position, Entry { at, action });
        }
        let mut reference = Keyspace::new(Limits::default());
        let mut restored = Keyspace::new(Limits::default());
        for (index, entry) in (1..).zip(entries) {
            let entry = codec::decode::<Entry>(&codec::encode(&entry)).unwrap();
            let one = reference.apply(index, &entry);
            let other = restored.apply(index, &entry);
            prop_assert_eq!(format!("{one:?}"), format!("{other:?}"));
            if usize::try_from(index).unwrap() == restore_at {
                let snapshot = chunks(&restored);
                restored = restore(&snapshot).unwrap();
                prop_assert_eq!(chunks(&restored), snapshot);
            }
            check_invariants(&reference);
        }
        prop_assert_eq!(chunks(&reference), chunks(&restored));
        prop_assert_eq!(reference.next_deadline(), restored.next_deadline());
    }

    #[test]
    fn fork_applies_entries_without_changing_its_parent(
        steps in prop::collection::vec(step(), 1..40), forks in prop::collection::vec(any::<bool>(), 42),
    ) {
        let mut reference = Keyspace::new(Limits::default());
        let mut forked = Keyspace::new(Limits::default());
        for ((index, entry), use_fork) in (1..).zip(entries(&steps)).zip(forks) {
            let expected = format!("{:?}", reference.apply(index, &entry));
            let outcome = if use_fork {
                let before = chunks(&forked);
                let mut fork = forked.fork();
                let outcome = fork.apply(index, &entry);
                prop_assert_eq!(chunks(&forked), before);
                std::mem::replace(&mut forked, fork).unshare();
                outcome
            } else {
                forked.apply(index, &entry)
            };
            prop_assert_eq!(format!("{outcome:?}"), expected);
            check_invariants(&forked);
        }
        prop_assert_eq!(chunks(&reference), chunks(&forked));
        prop_assert_eq!(reference.next_deadline(), forked.next_deadline());
    }

    #[test]
    fn scan_returns_every_key_present_throughout(
        count in 1..20_u64,
        stable_keys in prop::collection::btree_set(0..500_u16, 1..60),
        writes in prop::collection::vec((0..3_u8, 0..500_u16), 0..400),
    ) {
        let mut runner = Runner::new();
        for key in 0..500 {
            if key % 2 == 0 || stable_keys.contains(&key) {
                runner.run(&format!("SET {key} v"));
            }
        }
        let mut writes = writes.into_iter();
        let mut seen = BTreeSet::new();
        let mut cursor = "0".to_owned();
        for _ in 0..10_000 {
            let reply = runner.reply(&format!("SCAN {cursor} COUNT {count}"));
            let Reply::Array(parts) = reply else { panic!("no page") };
            let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else { panic!("no page") };
            seen.extend(keys.iter().map(|key| {
                let Reply::Bulk(key) = key else { panic!("no key: {key:?}") };
                key.clone()
            }));
            cursor = String::from_utf8(next.to_vec()).unwrap();
            if cursor == "0" {
                break;
            }
            for (kind, key) in writes.by_ref().take(12) {
                match kind {
                    0 => runner.run(&format!("SET {key} other")),
                    1 => runner.run(&format!("SET new-{key} v")),
                    _ if stable_keys.contains(&key) => runner.run(&format!("APPEND {key} x")),
                    _ => runner.run(&format!("DEL {key} new-{key}")),
                };
            }
        }
        prop_assert_eq!(cursor, "0");
        for key in stable_keys {
            prop_assert!(seen.contains(&Bytes::from(key.to_string())), "{} was missed", key);
        }
    }

    #[test]
    fn any_words_become_a_command_or_an_error(
        name in "(?i)(set|get|getex|expire|scan|copy|object|memory|hset|sadd|spop|lmpop|blpop|lpos|zadd|zrange|zunion|zmpop|bzpopmin|setbit|bitfield|bitpos|bitop|sort|lcs|hexpire|hsetex|hgetex|x)",
        words in prop::collection::vec(
            prop_oneof![
                prop::collection::vec(any::<u8>(), 0..6),
                "(?i)(ex|px|nx|xx|get|set|u8|#1|by|fields|\\*|store|idx|match|count|1|-1|0|usage|left|encoding)".prop_map(String::into_bytes),
            ],
            0..7,
        ),
    ) {
        let mut words: Vec<_> = words.into_iter().map(Bytes::from).collect();
        words.insert(0, name.into());
        if let Ok(command) = Command::parse(&words) {
            let wire = codec::encode(&command);
            prop_assert_eq!(codec::decode::<Command>(&wire).unwrap(), command.clone());
            let mut keyspace = Keyspace::new(Limits { value_max: 1024 });
            let request = Request::One(Operation::new(0, command));
            keyspace.apply_request(Timestamp::from_millis(1), &request);
            keyspace.apply_request(Timestamp::from_millis(2), &request);
            check_invariants(&keyspace);
        }
    }

    #[test]
    fn any_bytes_are_decoded_or_refused(mut bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Some(first) = bytes.first_mut() {
            *first = codec::VERSION;
        }
        let mut keyspace = Keyspace::new(Limits::default());
        if let Ok(entry) = codec::decode::<Entry>(&bytes) {
            keyspace.apply(1, &entry);
        }
        let mut restore = Restore::new(Limits::default());
        let _refused = restore.feed(&bytes);
        prop_assert!(restore.finish().is_err());
    }
}

/// Asserts the invariants that must hold after every entry.
pub(super) fn check_invariants(keyspace: &Keyspace) {
    for db in &keyspace.databases {
        assert_eq!(db.len(), db.iter().count());
        let timed = db.iter().filter(|(_, record)| record.deadline().is_some()).count();
        assert_eq!(
            db.deadlines.passed_count(Clocks {
                steady: Timestamp::from_millis(u64::MAX),
                offset: None,
                expires: true
            }),
            timed
        );
        let hashes = db.iter().flat_map(|(key, record)| {
            let first = record.value.first_due().into_iter().flatten();
            first.map(move |deadline| (deadline, key))
        });
        assert!(db.due_fields.by_kind().into_iter().flatten().eq(hashes.collect::<BTreeSet<_>>()));
        let is_non_empty =
            |record: &Record| !matches!(&record.value, Value::Hash(hash) if hash.len() == 0);
        assert!(db.iter().all(|(_, record)| is_non_empty(record)), "an empty hash");
    }
    check_stakes(keyspace);
    super::memory::check_footprint(keyspace);
}

/// Placeholder for the value of a stream consumer, which has none.
static CONSUMER_VALUE: &[u8] = b"";

/// Asserts that each stake refers to existing data and an open session, and is indexed by owner.
fn check_stakes(keyspace: &Keyspace) {
    let mut indexed: BTreeMap<Owner, BTreeSet<ValuePath>> = BTreeMap::new();
    for (database, db) in (0_u8..).zip(keyspace.bound.databases()) {
        for (key, stakes) in db.iter().flat_map(|shard| shard.iter()) {
            assert!(!stakes.is_empty(), "an entry of no stake");
            let record = keyspace.databases[usize::from(database)].get(key);
            for (element, stake) in stakes.iter() {
                let text = match (record.map(|record| &record.value), element) {
                    (Some(Value::String(text)), None) => Some(&text[..]),
                    (Some(Value::Hash(hash)), Some(field)) => {
                        hash.get(field).map(|text| text.as_slice())
                    }
                    (Some(Value::Set(set)), Some(member)) => {
                        assert!(set.contains(member) && matches!(stake, Stake::Held(_)));
                        None
                    }
                    (Some(Value::Sorted(set)), Some(member)) => {
                        assert!(set.score(member).is_some() && matches!(stake, Stake::Held(_)));
                        None
                    }
                    (Some(Value::Stream(stream)), Some(consumer)) => {
                        assert!(stream.has_consumer(consumer) && matches!(stake, Stake::Owned(_)));
                        Some(CONSUMER_VALUE)
                    }
                    other => panic!("{key:?}: a stake in {other:?}"),
                };
                match stake {
                    Stake::Owned(_) => assert!(text.is_some()),
                    Stake::Shares { .. } => assert!(parse_integer(text.unwrap()).is_some()),
                    Stake::Held(_) => assert!(text.is_none()),
                }
                assert!(stake.owners().next().is_some(), "a stake of nobody");
                for owner in stake.owners() {
                    assert!(
                        keyspace.sessions.contains_key(&owner.session),
                        "it outlives its owner"
                    );
                    let key = key.clone();
                    let element = element.clone();
                    indexed.entry(owner).or_default().insert(ValuePath { database, key, element });
                }
            }
        }
    }
    let owners = keyspace.bound.owners().iter();
    assert_eq!(indexed, owners.map(|(owner, it)| (*owner, it.keys().cloned().collect())).collect());
}
