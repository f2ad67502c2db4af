//! Tests of how an observer, which follows the log without a vote, passes relayed entries and
//! snapshots to a real Raft engine.
//!
//! Entries that other nodes may rely on must stay in the log.

use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::vote::RaftLeaderId;
use quorate_disk::log::SimDisk;
use quorate_raft::observers::intake::Intake;
use quorate_raft::observers::relay::fill_ring;
use quorate_raft::observers::ring_buffer::Lookup;
use quorate_raft::replica::raft::{LogEntry, LogId, SnapshotMeta, Types, Vote};

use super::*;
use crate::test_hook::{Look, Seen, TestHook};

type LeaderId = openraft::impls::leader_id_adv::LeaderId<u64, NodeId>;

fn leader(term: u64) -> LeaderId {
    LeaderId::new(term, NodeId::from_random(7))
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(leader(term), index)
}

fn request(term: u64, ids: &[(u64, u64)]) -> AppendEntriesRequest<Types> {
    let blank = |&(term, index): &(u64, u64)| LogEntry {
        log_id: id(term, index),
        payload: openraft::EntryPayload::Blank,
    };
    AppendEntriesRequest {
        vote: Vote { leader_id: leader(term), committed: true },
        prev_log_id: Some(id(2, 10)),
        entries: ids.iter().map(blank).collect(),
        leader_commit: ids.last().map(|(term, index)| id(*term, *index)),
    }
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_covered_by_the_log_truncates_nothing() {
    let node = node(&MemoryNetwork::new(1), 1).await;
    let shared = &node.consensus.shared;
    let mut partial_snapshot = None;
    let mut intake = Intake::new(&shared.replica, &mut partial_snapshot);
    let ids: Vec<(u64, u64)> = (0..=10).map(|index| (3, index)).collect();
    let entries = request(4, &ids);
    let entries = AppendEntriesRequest { prev_log_id: None, leader_commit: None, ..entries };
    let vote = entries.vote;
    intake.append(entries).await.unwrap();
    until("the entries", || shared.replica.log.last_index() == 10).await;
    let meta = SnapshotMeta { last_log_id: Some(id(3, 5)), ..SnapshotMeta::default() };
    intake.begin_snapshot(vote, meta, 0).unwrap();
    for chunk in shared.replica.state.with(quorate_data::keyspace::Keyspace::snapshot).chunks() {
        intake.add_chunk(&chunk).unwrap();
    }
    intake.install().await.unwrap();
    until("what it holds", || shared.replica.state.applied_index() == 5).await;
    assert_eq!((shared.replica.log.last_index(), shared.replica.snapshot_index()), (10, 0));
    let more = AppendEntriesRequest { prev_log_id: Some(id(3, 10)), ..request(4, &[(4, 11)]) };
    intake.append(more).await.unwrap();
    until("what is behind it", || shared.replica.state.applied_index() == 11).await;
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_covered_by_the_log_is_accepted_only_if_the_log_is_durable() {
    let network = MemoryNetwork::new(1);
    let disk = SimDisk::new();
    let store = Store::open(Arc::new(disk.clone()), NodeId::from_random(1)).unwrap();
    let node = node_with_store(&network, 1, Config::default(), &Place::Nowhere, store).await;
    let shared = &node.consensus.shared;
    let mut partial_snapshot = None;
    let mut intake = Intake::new(&shared.replica, &mut partial_snapshot);
    let first = request(4, &[(3, 0)]);
    let first = AppendEntriesRequest { prev_log_id: None, leader_commit: None, ..first };
    let vote = first.vote;
    intake.append(first).await.unwrap();
    intake.close().await;
    disk.fail_syncs(true);
    let ids: Vec<(u64, u64)> = (1..=10).map(|index| (3, index)).collect();
    let more = AppendEntriesRequest { prev_log_id: Some(id(3, 0)), ..request(4, &ids) };
    intake.append(AppendEntriesRequest { leader_commit: None, ..more }).await.unwrap();
    until("the entries", || shared.replica.log.last_index() == 10).await;
    let meta = SnapshotMeta { last_log_id: Some(id(3, 5)), ..SnapshotMeta::default() };
    intake.begin_snapshot(vote, meta, 0).unwrap();
    for chunk in shared.replica.state.with(quorate_data::keyspace::Keyspace::snapshot).chunks() {
        intake.add_chunk(&chunk).unwrap();
    }
    assert!(intake.install().await.is_err());
}

/// Records the first index of each log truncation.
#[derive(Debug, Default)]
struct Truncations(Mutex<Vec<u64>>);

impl TestHook for Truncations {
    fn see(&self, event: Seen) {
        if let Seen::Truncated(from) = event {
            self.0.lock().push(from);
        }
    }

    fn look(&self, _: u64) -> Look {
        Look::Away
    }
}

#[tokio::test(start_paused = true)]
async fn possibly_committed_entries_stay_until_a_snapshot_covers_them() {
    let node = node(&MemoryNetwork::new(1), 1).await;
    let shared = &node.consensus.shared;
    let test_hook = Arc::new(Truncations::default());
    shared.replica.log.test_hook().attach(Arc::clone(&test_hook) as Arc<dyn TestHook>);
    let mut partial_snapshot = None;
    let mut intake = Intake::new(&shared.replica, &mut partial_snapshot);
    // The last three entries are from a deposed leader that did not know the commit index.
    let ids: Vec<(u64, u64)> = (0..8).map(|index| (3, index)).collect();
    let ids = [ids, vec![(4, 8), (4, 9), (4, 10)]].concat();
    let entries =
        AppendEntriesRequest { prev_log_id: None, leader_commit: None, ..request(4, &ids) };
    intake.append(entries).await.unwrap();
    until("the entries", || shared.replica.log.last_index() == 10).await;
    intake.close().await;
    let vote = Vote { leader_id: leader(5), committed: true };
    let meta = SnapshotMeta { last_log_id: Some(id(5, 9)), ..SnapshotMeta::default() };
    intake.begin_snapshot(vote, meta, 0).unwrap();
    for chunk in shared.replica.state.with(quorate_data::keyspace::Keyspace::snapshot).chunks() {
        intake.add_chunk(&chunk).unwrap();
    }
    intake.install().await.unwrap();
    until("what it holds", || shared.replica.state.applied_index() == 9).await;
    assert_eq!(*test_hook.0.lock(), [9]);
    let more = AppendEntriesRequest { prev_log_id: Some(id(5, 9)), ..request(5, &[(5, 10)]) };
    intake.append(more).await.unwrap();
    until("what is behind it", || shared.replica.state.applied_index() == 10).await;
}

/// Relays entry `index` of term 3 under the vote of `term`, and waits until it is applied.
async fn relay_entry(node: &TestNode, term: u64, index: u64) {
    let replica = &node.consensus.shared.replica;
    let mut partial_snapshot = None;
    let mut intake = Intake::new(replica, &mut partial_snapshot);
    let prev_log_id = index.checked_sub(1).map(|index| id(3, index));
    let entry = AppendEntriesRequest { prev_log_id, ..request(term, &[(3, index)]) };
    intake.append(entry).await.unwrap();
    until("the entry", || replica.state.last_applied() == Some(id(3, index))).await;
    intake.close().await;
}

#[tokio::test(start_paused = true)]
async fn an_observer_accepts_a_frame_from_before_an_election() {
    let node = node(&MemoryNetwork::new(1), 1).await;
    relay_entry(&node, 4, 0).await;
    relay_entry(&node, 3, 1).await;
    assert_eq!(node.consensus.shared.replica.log.vote().unwrap().leader_id, leader(4));
}

#[tokio::test(start_paused = true)]
async fn a_frame_encoded_during_an_election_is_dropped_when_it_is_won() {
    let node = node(&MemoryNetwork::new(1), 1).await;
    let observers = &node.consensus.shared.requests.observers;
    let raft = observers.replica.raft();
    let ring = &observers.followers.ring;
    let current_vote = || raft.server_metrics().borrow_watched().vote;
    relay_entry(&node, 3, 0).await;
    relay_entry(&node, 3, 1).await;
    let vote = Vote { leader_id: leader(4), committed: false };
    let leadership_transfer_from = observers.replica.log.vote();
    let request = VoteRequest { vote, last_log_id: Some(id(3, 2)), leadership_transfer_from };
    assert!(raft.vote(request).await.unwrap().vote_granted);
    until("the election", || current_vote() == vote).await;
    ring.lock().reset(Some(0));
    fill_ring(observers);
    assert!(matches!(ring.lock().find(1), Lookup::Frames { .. }));

    relay_entry(&node, 4, 2).await;
    until("the new leader", || current_vote().committed).await;
    fill_ring(observers);
    assert_eq!(ring.lock().find(1), Lookup::Log { until: 1 });
}
