//! Snapshot tests: contents, isolation from later writes, and rejection of corrupt data.
//!
//! A restored keyspace must produce the same chunks again. `property.rs` covers random states.

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement, SessionId, WaitId};
use quorate_base::time::{Timestamp, UnixOffset};

use crate::command::entry::{Binding, SessionRole};
use crate::command::list::End;
use crate::command::settings::Settings;
use crate::command::{Action, Command, Entry, ListCommand, Operation, Request};
use crate::keyspace::bound::stakes::Stake;
use crate::keyspace::snapshot::{CHUNK_MAX, Item, Kind};
use crate::keyspace::tests::runner::{Runner, words};
use crate::keyspace::{Error, Keyspace, Limits, Owner, Restore};

pub(super) fn chunks(keyspace: &Keyspace) -> Vec<Bytes> {
    keyspace.snapshot().chunks().collect()
}

pub(super) fn restore(chunks: &[Bytes]) -> Result<Keyspace, Error> {
    let mut restore = Restore::new(Limits::default());
    for chunk in chunks {
        restore.feed(chunk)?;
    }
    restore.finish()
}

fn filled() -> Runner {
    let mut runner = Runner::new();
    for request in ["SET s v EX 100", "INCR n", "HSET h f v g w", "SET gone x", "DEL gone"] {
        runner.run(request);
    }
    runner.database = 3;
    runner.run("SET s three");
    runner.run("SWAPDB 3 4");
    runner
}

#[test]
fn a_restored_keyspace_is_the_same() {
    let mut runner = filled();
    let encoded = chunks(&runner.keyspace);
    let restored = restore(&encoded).unwrap();
    assert_eq!(chunks(&restored), encoded);
    assert_eq!(restored.snapshot().digest(), runner.keyspace.snapshot().digest());
    assert_eq!(restored.revision(), runner.keyspace.revision());
    assert_eq!(restored.next_deadline(), runner.keyspace.next_deadline());
    let watched = runner.watch(&["gone"]);
    runner.keyspace = restored;
    runner.database = 0;
    runner.expect(&[("GET s", "$v"), ("TTL s", ":100"), ("HGET h g", "$w"), ("DBSIZE", ":3")]);
    assert_eq!(runner.exec(watched, &[]), "*[]");
    runner.wait(100_000);
    runner.expect(&[("GET s", "nil"), ("GET n", "$1")]);
}

#[test]
fn writes_after_a_snapshot_do_not_show_in_it() {
    let mut runner = filled();
    runner.database = 0;
    let before = chunks(&runner.keyspace);
    let snapshot = runner.keyspace.snapshot();
    for request in ["SET s other", "HSET h f x", "DEL n", "SET new 1", "APPEND s x", "FLUSHALL"] {
        runner.run(request);
    }
    assert_eq!(snapshot.chunks().collect::<Vec<_>>(), before);
    assert_ne!(chunks(&runner.keyspace), before);
}

#[test]
fn a_large_collection_is_split_over_chunks() {
    let mut runner = Runner::new();
    for field in 0..60 {
        runner.run(&format!("HSET h f{field} {}", "v".repeat(50_000)));
    }
    for field in 0..40_000 {
        runner.run(&format!("HSET many f{field} v"));
    }
    let encoded = chunks(&runner.keyspace);
    assert!(encoded.len() > 5, "{} chunks", encoded.len());
    assert!(encoded.iter().all(|chunk| chunk.len() <= CHUNK_MAX));
    assert_eq!(chunks(&restore(&encoded).unwrap()), encoded);
}

#[test]
fn damaged_snapshots_are_refused() {
    let encoded = chunks(&filled().keyspace);
    assert!(matches!(restore(&[]), Err(Error::Incomplete { number: 0 })));
    let (last, rest) = encoded.split_last().unwrap();
    assert!(matches!(restore(rest), Err(Error::Incomplete { .. })));
    assert!(restore(std::slice::from_ref(last)).is_err(), "an end without a start");
    assert!(restore(&[&encoded[..], &encoded[..]].concat()).is_err(), "twice");
    for offset in 0..rest[0].len() {
        let mut damaged = rest[0].to_vec();
        damaged[offset] ^= 1;
        assert!(restore(&[damaged.into(), last.clone()]).is_err(), "byte {offset}");
    }
}

fn restore_items(items: &[Item]) -> Result<Keyspace, Error> {
    let start = Item::Start { format: 2, now: Timestamp::ZERO, revision: 1 };
    let chunk = codec::encode(&[&[start], items].concat());
    let digest = crate::keyspace::records::shards::hash_of(&chunk);
    let end = Item::End { chunks: 1, items: items.len() as u64 + 1, digest };
    restore(&[chunk, codec::encode(&vec![end])])
}

#[test]
fn inconsistent_snapshots_are_refused() {
    let key = Bytes::from_static(b"k");
    let db = Item::Database { number: 0, swapped: 0 };
    let string = Item::String { key: key.clone(), deadline: None, revision: 1, value: key.clone() };
    let begin = |kind| Item::Collection { key: key.clone(), deadline: None, revision: 1, kind };
    let member = Item::Member(key.clone());
    assert!(restore_items(&[]).is_ok(), "what is made here is sound");
    assert!(restore_items(&[db.clone(), begin(Kind::Members), member.clone()]).is_ok());
    for (items, case) in [
        (vec![string.clone()], "no database"),
        (vec![Item::Database { number: 16, swapped: 0 }], "database 16"),
        (vec![db.clone(), string.clone(), string.clone()], "a key twice"),
        (vec![db.clone(), begin(Kind::Hash)], "an empty collection"),
        (vec![db.clone(), begin(Kind::Members), member.clone(), member.clone()], "twice"),
        (vec![db.clone(), begin(Kind::Integers), Item::Integer(2), Item::Integer(1)], "order"),
        (vec![db.clone(), begin(Kind::Hash), member.clone()], "a member of a hash"),
        (vec![db.clone(), Item::Until, string.clone()], "the kind of no deadline"),
        (vec![db.clone(), Item::Until, db.clone()], "the deadline of a database"),
        (vec![member], "a member of nothing"),
        (vec![Item::Batch { serial: 1, count: 0 }], "a batch of no session"),
        (vec![Item::Part(super::super::snapshot::Part::Waits)], "no waits"),
        (vec![Item::Start { format: 2, now: Timestamp::ZERO, revision: 1 }], "two starts"),
        (vec![Item::Start { format: 99, now: Timestamp::ZERO, revision: 1 }], "another format"),
    ] {
        assert!(restore_items(&items).is_err(), "{case}");
    }
}

#[test]
fn dangling_stakes_are_refused() {
    let key = Bytes::from_static(b"k");
    let number = |value| Item::String { key: key.clone(), deadline: None, revision: 1, value };
    let db = Item::Database { number: 0, swapped: 0 };
    let string = vec![db.clone(), number(Bytes::from_static(b"12"))];
    let begin = |kind| Item::Collection { key: key.clone(), deadline: None, revision: 1, kind };
    let set = vec![db.clone(), begin(Kind::Members), Item::Member(key.clone())];
    let hash = vec![db, begin(Kind::Hash), Item::Field(key.clone(), key.clone())];
    let list = vec![set[0].clone(), begin(Kind::List), Item::Member(key.clone())];
    let session = Item::Session {
        id: SessionId(5),
        node: NodeId::from_random(1),
        placement: Placement::new("a", "127.0.0.1:1".parse().unwrap()),
        nonce: 1,
        last: 0,
    };
    let owner = Owner { session: SessionId(5), client: 1 };
    let owned = Stake::Owned(owner);
    let shares = Stake::Shares { amounts: [(owner, 3)].into(), has_rest: true };
    let held = Stake::Held([owner].into());
    let none = Stake::Held([].into());
    let no_shares = Stake::Shares { amounts: [].into(), has_rest: true };
    let whole = None;
    let element = Some(key.clone());
    let other = Some(Bytes::from_static(b"other"));
    let load = |before: &[Item], element: &Option<Bytes>, stake: &Stake, after: &[Item]| {
        let element = element.clone();
        let stake = stake.clone();
        let stake = Item::Stake { key: key.clone(), element, stake };
        restore_items(&[before, &[stake], after].concat())
    };
    let open = std::slice::from_ref(&session);
    for (before, element, stake) in
        [(&string, &whole, &owned), (&string, &whole, &shares), (&set, &element, &held)]
    {
        load(before, element, stake, open).unwrap();
    }
    load(&hash, &element, &owned, open).unwrap();
    for (before, element, stake, case) in [
        (&vec![], &whole, &owned, "no database"),
        (&string[..1].to_vec(), &whole, &owned, "no key"),
        (&string, &element, &owned, "an element of a string"),
        (&string, &whole, &held, "a string that is held"),
        (&string, &whole, &no_shares, "shares of nobody"),
        (&hash, &element, &shares, "shares of no number"),
        (&hash, &other, &owned, "no field"),
        (&hash, &whole, &owned, "all of a hash"),
        (&set, &other, &held, "no member"),
        (&set, &element, &none, "a member that nobody holds"),
        (&set, &element, &owned, "a member that is owned"),
        (&list, &element, &held, "an element of a list"),
    ] {
        assert!(load(before, element, stake, open).is_err(), "{case}");
    }
    assert!(load(&string, &whole, &owned, &[]).is_err(), "a session that is not open");
    let again = Item::Stake { key: key.clone(), element: None, stake: owned.clone() };
    assert!(load(&string, &whole, &shares, &[again, session]).is_err(), "two stakes in one value");
}

/// Requests that build the golden state. `=` marks a bound write, `?` a blocking pop run as a
/// claim.
const GOLDEN: [&str; 21] = [
    "SET s v PXAT 1900000000000",
    "SET gone v",
    "DEL gone",
    "INCR n",
    "SADD numbers 3 1 2",
    "SADD members a 1 b",
    "HSET h f v g w",
    "RPUSH l a b c",
    "MGET s n",
    "HGET s f",
    "BLPOP empty other 0",
    "SWAPDB 0 2",
    "SET back v",
    "=SET owned v",
    "=HINCRBY h n 3",
    "=SADD members held",
    "BLPOP served 0",
    "RPUSH served e",
    "?BLPOP held waited 0",
    "?BRPOP waited 0",
    "RPUSH held x y",
];

/// Number of leading `GOLDEN` requests that format 1 supports.
const GOLDEN_FORMAT_1: usize = 18;

/// Builds the golden state by applying `requests` as log entries.
fn golden_state(requests: &[&str]) -> Keyspace {
    let mut keyspace = Keyspace::at_start_of_log(Limits::default());
    let mut at = 1_800_000_000_000;
    let mut apply = |index: u64, action: Action| {
        at += 1;
        keyspace.apply(index, &Entry { at: Timestamp::from_millis(at), action });
    };
    apply(
        5,
        Action::Open {
            nonce: 9,
            node: NodeId::from_random(4_660),
            placement: Placement::new("game-1", "127.0.0.1:7380".parse().unwrap()),
        },
    );
    for (serial, request) in (1..).zip(requests.iter().copied()) {
        let bound = request.strip_prefix('=');
        let binding = if bound.is_some() { Binding::Client(3) } else { Binding::None };
        let claimed = request.strip_prefix('?');
        let mut command = Command::parse(&words(bound.or(claimed).unwrap_or(request))).unwrap();
        if let (Some(_), Command::List(ListCommand::Blocking(pop))) = (claimed, &command) {
            command = Command::List(ListCommand::Claim(pop.clone()));
        }
        let requests = [Request::One(Operation { database: 0, binding, command })].into();
        let session = SessionId(5);
        apply(5 + serial, Action::Batch { session, serial, acknowledged: 6, requests });
    }
    keyspace
}

/// The fixture is the golden state in format 1, written by a released version.
#[test]
fn format_1_is_still_readable() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let text = std::fs::read_to_string(path.join("keyspace/tests/golden_format_1.txt"));
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    let chunk = |line: &str| line.as_bytes().chunks(2).map(byte).collect::<Bytes>();
    let text = text.unwrap();
    let stored: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).map(chunk).collect();
    let restored = restore(&stored).unwrap();
    assert_eq!(chunks(&restored), chunks(&golden_state(&GOLDEN[..GOLDEN_FORMAT_1])));
}

#[test]
fn invalid_unconfirmed_elements_are_refused() {
    let key = Bytes::from_static(b"k");
    let wait = WaitId { session: SessionId(5), number: 1 };
    let begin = |database| Item::Unconfirmed {
        wait,
        order: 2,
        database,
        key: key.clone(),
        end: End::Left,
        deadline: None,
    };
    let session = Item::Session {
        id: wait.session,
        node: NodeId::from_random(1),
        placement: Placement::new("a", "127.0.0.1:1".parse().unwrap()),
        nonce: 1,
        last: 0,
    };
    let member = Item::Member(key.clone());
    assert!(restore_items(&[begin(0), member.clone(), session.clone()]).is_ok());
    for (items, case) in [
        (vec![begin(0), session.clone()], "no element"),
        (vec![begin(16), member.clone(), session.clone()], "database 16"),
        (vec![begin(0), member.clone()], "a session that is not open"),
        (vec![begin(0), member.clone(), begin(0), member, session], "twice"),
        (vec![Item::Confirms(wait)], "no wait"),
    ] {
        assert!(restore_items(&items).is_err(), "{case}");
    }
}

/// Sets the Unix time offset and adds keys with absolute deadlines.
fn with_unix_time(mut keyspace: Keyspace) -> Keyspace {
    let mut index = 100;
    let at = keyspace.now();
    let mut apply = |action| {
        index += 1;
        keyspace.apply(index, &Entry { at, action });
    };
    apply(Action::SetUnixTime { offset: UnixOffset::from_millis(-3_600_000) });
    let requests = ["SET until v PXAT 1900000000000", "HSET h2 f v", "PEXPIREAT h2 1900000000001"];
    for (serial, request) in (GOLDEN.len() as u64 + 1..).zip(requests) {
        let command = Command::parse(&words(request)).unwrap();
        let requests = [Request::One(Operation::new(0, command))].into();
        apply(Action::Batch { session: SessionId(5), serial, acknowledged: 6, requests });
    }
    keyspace
}

#[test]
fn unix_time_and_the_kinds_of_deadlines_are_in_a_snapshot() {
    let keyspace = with_unix_time(golden_state(&GOLDEN));
    let encoded = chunks(&keyspace);
    let restored = restore(&encoded).unwrap();
    assert_eq!(chunks(&restored), encoded);
    assert_eq!(restored.offset(), Some(UnixOffset::from_millis(-3_600_000)));
    let items = vec![Item::UnixTime { offset: UnixOffset::from_millis(-3_600_000) }, Item::Until];
    let golden = [1, 2, 17, 0xfc, 0xff, 0xdc, 0x6d, 0, 18];
    assert_eq!(codec::encode(&items)[..], golden, "these bytes never change");
}

/// `golden.txt` has one snapshot per level. Regenerate: `QUORATE_GOLDEN=write cargo test golden`.
#[test]
fn the_golden_snapshot_holds() {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = path.join("keyspace/tests/golden.txt");
    let mut upgraded = golden_state(&GOLDEN);
    super::cluster::agree(&mut upgraded, Settings::default());
    super::claims::add_golden(&mut upgraded, SessionId(5), GOLDEN.len() as u64 + 1);
    let file = crate::command::users::UsersFile::parse("user u on >p %R~k &c +get").unwrap();
    upgraded.apply_request(upgraded.now(), &crate::command::users::UsersChange::Load(file).into());
    let mut with_role = golden_state(&[]);
    with_role.level = crate::command::Level::V0_4;
    let action = Action::set_role(SessionId(5), SessionRole::Pinned, SessionRole::Light);
    with_role.apply(6, &Entry { at: with_role.now(), action });
    let mut with_xxh3 = golden_state(&[]);
    with_xxh3.level = crate::command::Level::V0_9;
    let mut text = "# Golden bytes of a snapshot, one chunk a line. See snapshot.rs.\n".to_owned();
    for keyspace in [golden_state(&GOLDEN), upgraded, with_role, with_xxh3] {
        let encoded = chunks(&keyspace);
        let hex = |chunk: &Bytes| chunk.iter().map(|it| format!("{it:02x}")).collect::<String>();
        text.push_str(&format!("# Level {}\n", keyspace.level()));
        text.extend(encoded.iter().map(|chunk| hex(chunk) + "\n"));
        assert_eq!(chunks(&restore(&encoded).unwrap()), encoded);
    }
    if std::env::var_os("QUORATE_GOLDEN").is_some() {
        std::fs::write(&path, &text).unwrap();
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
}
