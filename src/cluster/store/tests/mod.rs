//! Tests of the objects in the object store, without a cluster: their formats, loading, checks and
//! deletion. The simulator tests the lease protocol.

mod space;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::codec;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::time::{Clock, Timestamp, UnixOffset};
use quorate_base::variables::Variables;
use quorate_data::command::entry::Attachment;
use quorate_data::command::{Action, Entry};
use quorate_data::keyspace::{Keyspace, Limits};
use quorate_disk::object_store::{Bucket, Condition, DataKey, Error, Fault, Memory};
use quorate_net::transport::Secret;
use quorate_raft::replica::history::History;
use quorate_raft::replica::record::Position;

use super::chain::{Extent, push_entry};
use super::head::{Chain, DATA_PREFIX, Extension, Head, Run};
use super::options::StoreOptions;
use super::owners::{Service, ServiceKind};
use super::recovery_edits::RecoveryEdits;
use super::remote::{Found, HEAD, Remote, SPARE_HEAD, StoreAccess};

const NOW: Timestamp = Timestamp::from_millis(1_000_000);

fn head(remote: &Remote, sequence: u64) -> Head {
    Head::first(Chain {
        key: remote.wrap(&DataKey::generate().unwrap()).unwrap(),
        history: History::default(),
        position: Position::default(),
        complete_at: Timestamp::ZERO,
        snapshot: Run::new(sequence, 1),
        snapshot_index: 0,
        entries: Vec::new(),
        extension: Extension::default(),
    })
}

fn open(bucket: Bucket, secret: u8) -> Arc<Remote> {
    let access = StoreAccess {
        cluster: None,
        secrets: vec![Secret::generate([secret; 32])],
        options: StoreOptions::default(),
        service: Service::default(),
        clock: Clock::simulated(NOW),
        variables: Variables::current(),
        simulated: Some(bucket),
    };
    access.open("s3://simulated").unwrap()
}

#[tokio::test(start_paused = true)]
async fn only_objects_that_a_fleet_has_written_are_deleted() {
    let remote = open(Bucket::new(Memory::default().handle()), 1);
    let put = async |name: &str, bytes: Bytes| {
        remote.bucket.put(name, bytes, Condition::Always).await.unwrap();
    };
    let sealed = DataKey::generate().unwrap().seal("any", b"state").unwrap();
    let mut earlier = head(&remote, 1 << 40);
    earlier.chain.snapshot.objects = 1;
    let run = earlier.chain.snapshot;
    remote.delete_garbage(&earlier).await.unwrap();
    put(&run.name(0), "damaged, but named by a head".into()).await;
    put(&Run::new(7, 7).name(0), sealed.clone()).await;

    let other_names = [
        "data/01-forest.tmx",
        "data/2026-03-01/purchases.csv",
        "data/2026-03/1",
        "data/07-0000000000000007/0",
        "data/7-0000000000000007/00",
        "data/7-0000000000000007/0.bak",
    ];
    for name in other_names {
        put(name, sealed.clone()).await;
    }
    let other_contents = [
        (run.name(1), Bytes::from("a replay")),
        (Run::new(2026, 3).name(0), Bytes::new()),
        (Run::new(2026, 3).name(1), vec![1; 100].into()),
        (Run::new(2026, 3).name(2), (1..100).collect()),
    ];
    for (name, bytes) in &other_contents {
        put(name, bytes.clone()).await;
    }
    remote.delete_garbage(&head(&remote, 1 << 41)).await.unwrap();
    let left = remote.bucket.list(DATA_PREFIX, None).await.unwrap().names;
    assert_eq!(left.len(), other_names.len() + other_contents.len(), "{left:?}");
    assert!(!left.contains(&run.name(0)) && !left.contains(&Run::new(7, 7).name(0)));
}

#[tokio::test(start_paused = true)]
async fn the_owners_are_stored_where_the_last_release_ignores_them() {
    let remote = open(Bucket::new(Memory::default().handle()), 1);
    let service = Service { name: "a".to_owned(), kind: ServiceKind::Server, declared: Vec::new() };
    let owners = Some(service.next_owners(None, false));
    let owned = Head { owners: owners.clone(), is_unused: true, ..head(&remote, 1) };
    let bytes = remote.encode_head(owned).unwrap();
    let (_, read) = super::format::decode_head(&bytes).unwrap();
    assert_eq!((read.owners, read.is_unused), (owners, true));

    let mut stored: (u16, String, Head) = codec::decode(&bytes).unwrap();
    let key = &mut stored.2.chain.key;
    assert_eq!(key.split_off(key.len() - 7)[1..], [1, 1, 1, b'a', 1, 1]);
    assert_eq!(super::format::decode_head(&codec::encode(&stored)).unwrap().1.owners, None);
}

#[tokio::test(start_paused = true)]
async fn an_old_leader_cannot_replace_the_spare_head() {
    let memory = Memory::default().handle();
    let remote = open(Bucket::new(memory.clone()), 1);
    assert!(matches!(remote.read().await, Ok(Found::Absent)));
    remote.write_spare(&head(&remote, 1)).await.unwrap();
    assert!(matches!(remote.read().await, Ok(Found::Lost)));

    let delay = Duration::from_secs(30);
    memory.set_fault(Some(Fault::LateWrites(delay)));
    remote.write_spare(&head(&remote, 2)).await.unwrap_err();
    memory.set_fault(None);
    remote.write_spare(&head(&remote, 3)).await.unwrap();
    // The old leader's write lands, and then it tries again.
    tokio::time::sleep(delay * 2).await;
    remote.write_spare(&head(&remote, 2)).await.unwrap();
    assert!(memory.rename(SPARE_HEAD, HEAD));
    assert_eq!(remote.read().await.unwrap().head().unwrap().sequence, 3);
}

fn second(index: u64) -> Timestamp {
    Timestamp::from_millis(index * 1_000)
}

fn at(index: u64) -> Position {
    Position { leader: Some((1, NodeId::default())), index, ..Position::default() }
}

/// Returns a state in which the entry `index` was applied in the second `index`.
fn state_at(index: u64) -> Keyspace {
    let mut keyspace = Keyspace::at_start_of_log(Limits::default());
    let action = Action::SetUnixTime { offset: UnixOffset::default() };
    keyspace.apply(index, &Entry { at: second(index), action });
    keyspace
}

async fn begin_chain(remote: &Remote, index: u64, keyspace: &Keyspace) -> Chain {
    let (run, place) = (Run::new(index, 1), (History::default(), at(index)));
    remote.write_snapshot(run, &keyspace.snapshot(), place, second(index)).await.unwrap()
}

fn add_inline(chain: &mut Chain, last: u64) {
    for index in chain.position.index + 1..=last {
        let frames = chain.extend_inline(History::default(), at(index));
        push_entry(frames, index, &Entry { at: second(index), action: Action::Tick });
    }
    chain.complete_at = second(last);
}

/// Returns a chain with a snapshot at `first`, objects up to `stored`, and inline entries after that.
async fn chain_of(remote: &Remote, [first, stored, last]: [u64; 3]) -> Chain {
    let mut chain = begin_chain(remote, first, &state_at(first)).await;
    add_inline(&mut chain, stored);
    let run = remote.write_inline(&chain, Run::new(first, 2)).await.unwrap();
    chain.entries.push(run);
    chain.extension.inline = None;
    add_inline(&mut chain, last);
    chain
}

#[tokio::test(start_paused = true)]
async fn a_head_without_its_extension_ends_before_its_inline_entries() {
    let remote = open(Bucket::new(Memory::default().handle()), 1);
    remote.check(1).await.unwrap();
    let head = Head::first(chain_of(&remote, [10, 15, 20]).await);
    remote.write(&head, &Found::Absent).await.unwrap();
    let sealed = remote.bucket.get(HEAD).await.unwrap().unwrap().0;
    let plain = remote.unseal(HEAD, &sealed).unwrap();
    let (format, _, old): (u16, String, Head) = codec::decode(&plain).unwrap();
    assert_eq!(format, 1);
    for (chain, end) in [(&old.chain, 15), (&remote.read_head().await.unwrap().chain, 20)] {
        let (_, state) = remote.load(chain, Limits::default(), Extent::Whole).await.unwrap();
        assert_eq!((chain.position.index, chain.complete_at), (end, second(end)));
        assert_eq!(state.now(), second(end));
    }
}

#[tokio::test(start_paused = true)]
async fn the_head_of_another_secret_is_told_from_a_damaged_one() {
    let memory = Memory::default().handle();
    let [ours, theirs] = [1, 2].map(|secret| open(Bucket::new(memory.clone()), secret));
    ours.check(1).await.unwrap();
    ours.write(&head(&ours, 1), &Found::Absent).await.unwrap();
    assert!(matches!(theirs.read().await, Ok(Found::Unreadable { is_foreign: true, .. })));
    let sealed = memory.image()[HEAD].clone();
    for damaged in [sealed.slice(..sealed.len() - 1), Bytes::new(), vec![0; 400].into()] {
        ours.bucket.put(HEAD, damaged, Condition::Always).await.unwrap();
        assert!(matches!(ours.read().await, Ok(Found::Unreadable { is_foreign: false, .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn an_audit_finds_missing_objects_and_a_thorough_one_damaged_ones() {
    let memory = Memory::default().handle();
    let remote = open(Bucket::new(memory.clone()), 1);
    let chain = chain_of(&remote, [10, 15, 20]).await;
    let image = memory.image();
    assert_eq!(remote.audit(&chain, true).await, Ok(()));
    for name in image.keys() {
        let names_it = |result| matches!(result, Err(Error::Invalid(why)) if why.contains(name));
        assert!(memory.damage(name));
        assert_eq!(remote.audit(&chain, false).await, Ok(()));
        assert!(names_it(remote.audit(&chain, true).await));
        remote.bucket.delete(name).await.unwrap();
        assert!(names_it(remote.audit(&chain, false).await));
        memory.set_image(image.clone());
    }
}

#[tokio::test(start_paused = true)]
async fn leaders_that_change_often_read_every_object_back() {
    let memory = Memory::default().handle();
    let remote = open(Bucket::new(memory.clone()), 1);
    let mut chain = chain_of(&remote, [10, 15, 20]).await;
    for _ in 0..100 {
        chain.entries[0] = remote.write_inline(&chain, chain.entries[0]).await.unwrap();
    }
    // A round takes 16 minutes, and each leader lasts for four.
    let round = async || {
        for _ in 0..4 {
            let mut read_until = None;
            for _ in 0..4 {
                remote.audit_in_turns(&chain, &mut read_until).await?;
                tokio::time::advance(Duration::from_secs(60)).await;
            }
        }
        Ok::<(), Error>(())
    };
    let image = memory.image();
    round().await.unwrap();
    assert!(remote.bucket.counters().gets < 2 * image.len() as u64);
    for name in image.keys() {
        assert!(memory.damage(name));
        assert!(matches!(round().await, Err(Error::Invalid(why)) if why.contains(name)), "{name}");
        memory.set_image(image.clone());
    }
}

#[tokio::test(start_paused = true)]
async fn history_restores_each_time_until_it_expires() {
    let remote = open(Bucket::new(Memory::default().handle()), 1);
    for ends in [[10, 15, 20], [19, 25, 30]] {
        remote.archive(&chain_of(&remote, ends).await, second(ends[2])).await.unwrap();
    }
    let head = Head::first(chain_of(&remote, [40, 45, 50]).await);
    remote.delete_garbage(&head).await.unwrap();
    let restore = async |time| {
        let loaded = remote.load_at(&head, second(time), Limits::default()).await;
        loaded.map(|(chain, state)| [chain.complete_at, state.now()])
    };
    for time in (10..=30).chain(40..=50) {
        assert_eq!(restore(time).await, Ok([second(time); 2]));
    }
    assert_eq!(restore(35).await, Ok([second(30); 2]));
    assert_eq!(restore(60).await, Ok([second(50); 2]));
    assert!(restore(9).await.unwrap_err().to_string().contains("begins at 1970-01-01T00:00:10"));

    // A restore at 70 s replaces the chain by one whose last entry is older.
    let place = (History::default(), at(12));
    let snapshot = state_at(12).snapshot();
    let chain = remote.write_snapshot(Run::new(70, 1), &snapshot, place, second(70)).await.unwrap();
    let restored = Head::first(chain);
    let undone = remote.load_at(&restored, second(60), Limits::default()).await.unwrap();
    assert_eq!(undone.1.now(), second(30), "without a record, the last one is the closest");
    let version = remote.bucket.put("any", Bytes::new(), Condition::Always).await.unwrap();
    let found = Found::Head(Arc::new(head.clone()), version);
    remote.archive_replaced(&found, &restored.chain).await.unwrap();
    let undone = remote.load_at(&restored, second(60), Limits::default()).await.unwrap();
    assert_eq!(undone.1.now(), second(50));

    tokio::time::advance(Duration::from_secs(86_400 - 1_000 + 25)).await;
    remote.delete_garbage(&head).await.unwrap();
    assert_eq!(restore(19).await, Ok([second(19); 2]));
    assert!(restore(18).await.is_err());
    assert_eq!(remote.bucket.list(DATA_PREFIX, None).await.unwrap().names.len(), 5);
}

#[tokio::test(start_paused = true)]
async fn a_leader_with_a_fast_clock_hides_no_later_write() {
    let remote = open(Bucket::new(Memory::default().handle()), 1);
    let mut chain = chain_of(&remote, [10, 15, 20]).await;
    let mut set_clock = |index, millis| {
        let action = Action::SetUnixTime { offset: UnixOffset::from_millis(millis) };
        let frames = chain.extend_inline(History::default(), at(index));
        push_entry(frames, index, &Entry { at: second(index), action });
        add_inline(&mut chain, index + 9);
    };
    set_clock(21, 600_000);
    set_clock(31, 0);
    // The fleet is down from second 40 to second 141.
    set_clock(41, 100_000);
    chain.complete_at = second(150);
    for (time, index, reached) in [(20, 20, 20), (35, 35, 35), (90, 40, 40), (145, 45, 145)] {
        let loaded = remote.load(&chain, Limits::default(), Extent::UpTo(second(time))).await;
        let (chain, _) = loaded.unwrap();
        assert_eq!((chain.position.index, chain.complete_at), (index, second(reached)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_chain_with_its_recovery_edits_gives_the_state_that_the_founder_has() {
    let remote = open(Bucket::new(Memory::default().handle()), 1);
    let attachment = |acquisitions| {
        let address = "s3://b/".to_owned();
        Some(Attachment { acquisitions, address, ..head(&remote, 1).attachment("", 1) })
    };
    let mut stored = state_at(10);
    stored.set_attachment(attachment(0));
    let placement = Placement::new("a", "127.0.0.1:1".parse().unwrap());
    let action = Action::Open { nonce: 1, node: NodeId::from_random(1), placement };
    stored.apply(11, &Entry { at: second(11), action });
    let mut chain = begin_chain(&remote, 11, &stored).await;

    let mut recovery_edits = RecoveryEdits::after(&chain.record());
    let mut founded = recovery_edits.end_sessions(&stored).unwrap();
    recovery_edits.apply(&mut founded, Action::set_store(attachment(1)));
    assert!(
        recovery_edits.fits(&chain)
            && !recovery_edits.fits(&Chain { position: at(12), ..chain.clone() })
    );
    let frames = chain.extend_inline(History::default(), at(12));
    recovery_edits.entries.iter().for_each(|entry| push_entry(frames, 11, entry));
    let (_, loaded) = remote.load(&chain, Limits::default(), Extent::Whole).await.unwrap();
    assert!(loaded.sessions().is_empty() && loaded.attachment().unwrap().acquisitions == 1);
    assert!(loaded.snapshot().chunks().eq(founded.snapshot().chunks()));
}

#[tokio::test(start_paused = true)]
async fn the_mark_is_stored_where_the_last_release_ignores_it() {
    let remote = open(Bucket::new(Memory::default().handle()), 1);
    let node = NodeId::from_random(7);
    let machine = quorate_disk::locks::Place::Memory(quorate_disk::locks::MemoryHost::booted(3));
    let mark =
        machine.hold(node, false).unwrap().simulated_mark(node, Timestamp::from_millis(2_000));
    let unmarked = head(&remote, 1);
    let key_of = |head: Head| {
        let bytes = remote.encode_head(head.clone()).unwrap();
        assert_eq!(super::format::decode_head(&bytes).unwrap().1.mark, head.mark);
        codec::decode::<(u16, String, Head)>(&bytes).unwrap().2.chain.key
    };
    let length = key_of(unmarked.clone()).len();
    assert_eq!(key_of(Head { mark, ..unmarked })[length..], [1, 1, 7, 1, b'3', 0, 0, 2, 0]);
}
