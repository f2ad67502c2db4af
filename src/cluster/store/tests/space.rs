//! Tests of the size limit on the earlier states in the object store, and of what is deleted when
//! the store is full.

use bytesize::ByteSize;
use parking_lot::Mutex;
use quorate_disk::object_store::{Backend, Cause, Page, Pending, Version};

use super::*;

/// A store with a capacity.
#[derive(Debug)]
struct Volume {
    memory: Memory,
    capacity: Mutex<usize>,
}

impl Volume {
    fn used(&self) -> usize {
        self.memory.image().values().map(Bytes::len).sum()
    }

    fn free(&self) -> usize {
        self.capacity.lock().saturating_sub(self.used())
    }

    fn leave(&self, free: usize) {
        *self.capacity.lock() = self.used() + free;
    }

    fn has(&self, sequence: u64) -> bool {
        self.memory.image().contains_key(&Run::new(sequence, 1).name(0))
    }
}

impl Backend for Volume {
    fn get<'a>(&'a self, name: &'a str) -> Pending<'a, Option<(Bytes, Version)>> {
        self.memory.get(name)
    }

    fn put<'a>(&'a self, name: &'a str, bytes: Bytes, when: Condition) -> Pending<'a, Version> {
        if bytes.len() > self.free() {
            return Box::pin(async { Err(Error::rejected(Cause::Full, 403)) });
        }
        self.memory.put(name, bytes, when)
    }

    fn list<'a>(&'a self, prefix: &'a str, cursor: Option<&'a str>) -> Pending<'a, Page> {
        self.memory.list(prefix, cursor)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Pending<'a, ()> {
        self.memory.delete(name)
    }

    fn free_bytes(&self) -> Pending<'_, Option<u64>> {
        Box::pin(async { Ok(Some(self.free() as u64)) })
    }
}

/// The snapshots of the history. Each chain has 900 entries.
const HISTORY: [u64; 4] = [1_000, 2_000, 3_000, 4_000];

/// Returns a store with [`HISTORY`], a process that has not used it yet, and the head.
async fn with_history() -> (Arc<Volume>, Arc<Remote>, Head) {
    let volume = Arc::new(Volume { memory: Memory::default(), capacity: Mutex::new(1 << 30) });
    let remote = open(Bucket::new(volume.clone()), 1);
    let mut head = Head::first(chain_of(&remote, [5_000, 5_900, 5_900]).await);
    for first in HISTORY {
        let chain = chain_of(&remote, [first, first + 900, first + 900]).await;
        remote.archive(&chain, chain.complete_at).await.unwrap();
        head.previous = Some(chain);
    }
    head.sequence = 6_000;
    remote.check(1).await.unwrap();
    remote.write(&head, &Found::Absent).await.unwrap();
    remote.delete_garbage(&head).await.unwrap();
    assert_eq!((HISTORY.map(|it| volume.has(it)), remote.history_problem()), ([true; 4], None));
    (volume.clone(), open(Bucket::new(volume), 1), head)
}

/// Tries to store more entries than the store can hold.
async fn overfill(remote: &Remote, head: &Head) {
    let mut chain = head.chain.clone();
    chain.extend_inline(History::default(), at(5_901)).resize(5 << 20, 0);
    assert!(remote.write_inline(&chain, Run::new(6_000, 3)).await.unwrap_err().is_full());
}

#[tokio::test(start_paused = true)]
async fn history_keeps_the_newest_chains_that_fit_its_limit() {
    let (volume, remote, head) = with_history().await;
    for (chains, kept) in [(3, [false, false, true, true]), (0, [false, false, false, true])] {
        let mut access = remote.access.clone();
        access.options.history_max = Some(ByteSize(head.chain.entries[0].bytes * chains));
        access.open(&remote.address).unwrap().delete_garbage(&head).await.unwrap();
        assert_eq!(HISTORY.map(|it| volume.has(it)), kept);
        remote.load_at(&head, second(4_500), Limits::default()).await.unwrap();
        let error = remote.load_at(&head, second(2_500), Limits::default()).await.err().unwrap();
        assert!(error.to_string().contains("its history begins at"), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn history_leaves_half_of_a_volumes_room() {
    let (volume, remote, head) = with_history().await;
    volume.leave(1_000);
    remote.delete_garbage(&head).await.unwrap();
    assert_eq!(HISTORY.map(|it| volume.has(it)), [false, false, true, true]);
    assert!(remote.history_problem().unwrap().contains("short of room"));
}

#[tokio::test(start_paused = true)]
async fn each_write_to_a_full_store_gives_up_only_the_oldest_history() {
    for kind in ["check", "head", "spare", "notes", "snapshot", "record"] {
        let (volume, remote, mut head) = with_history().await;
        head.sequence += 1;
        if kind != "check" {
            remote.check(1).await.unwrap();
        }
        volume.leave(0);
        match kind {
            "check" => remote.check(1).await.unwrap(),
            "head" => drop(remote.write(&head, &remote.read().await.unwrap()).await.unwrap()),
            "spare" => drop(remote.write_spare(&head).await.unwrap()),
            "notes" => {
                let both = tokio::join!(remote.write_note("a", b""), remote.write_note("b", b""));
                assert_eq!(both, (Ok(()), Ok(())));
            }
            "snapshot" => drop(begin_chain(&remote, 6_000, &state_at(6_000)).await),
            _ => remote.archive(&head.chain, second(5_900)).await.unwrap(),
        }
        assert_eq!(HISTORY.map(|it| volume.has(it)), [false, true, true, true], "{kind}");
        assert!(remote.history_problem().unwrap().contains("it was full"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_store_keeps_the_current_chain_and_uploads_that_may_go_on() {
    let (volume, remote, head) = with_history().await;
    for sequence in [5_500, 6_000] {
        begin_chain(&remote, sequence, &state_at(sequence)).await;
    }
    remote.put(&Run::new(7, 1).name(0), "a replay".into(), Condition::Always).await.unwrap();
    // The first object of the upload fits, and must not stay.
    volume.leave((4 << 20) + 1_000);
    overfill(&remote, &head).await;
    assert!(volume.free() > 4 << 20);
    assert_eq!(HISTORY.map(|it| volume.has(it)), [false; 4]);
    assert!(volume.has(5_500), "its writer may still lead");
    remote.begin_uploads(&head);
    overfill(&remote, &head).await;
    assert_eq!([7, 5_500, 6_000].map(|it| volume.has(it)), [true, false, true]);
    volume.leave(0);
    remote.archive(&head.chain, second(5_900)).await.expect("a snapshot needs no record");
    remote.load(&head.chain, Limits::default(), Extent::Whole).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_full_store_keeps_the_previous_chain_beside_a_damaged_one() {
    let (volume, remote, head) = with_history().await;
    assert!(volume.memory.damage(&head.chain.snapshot.name(0)));
    volume.leave(0);
    overfill(&remote, &head).await;
    let (chain, _) = remote.salvage(&head, Limits::default()).await.unwrap().unwrap();
    assert_eq!(chain.position.index, 4_900);
}

#[tokio::test(start_paused = true)]
async fn neither_the_doctor_nor_another_fleet_makes_room() {
    let (volume, remote, _) = with_history().await;
    volume.leave(0);
    assert!(remote.examine(1, false).await.unwrap_err().is_full());
    assert!(open(Bucket::new(volume.clone()), 2).check(1).await.unwrap_err().is_full());
    assert_eq!(volume.free(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_write_stays_in_doubt_after_room_was_made() {
    let (_, remote, _) = with_history().await;
    let write = |attempt| -> Pending<'static, ()> {
        let full = Error::rejected(Cause::Full, 507).in_doubt();
        Box::pin(async move { Err(if attempt == 0 { full } else { Error::ConditionFailed }) })
    };
    assert!(remote.with_room(&write).await.unwrap_err().is_in_doubt());
}
