//! Tests of when a leader batches entries and when a follower may commit them early.

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use quorate_base::codec;
use quorate_data::command::Entry;
use quorate_raft::replica::outbox::Outbox;
use quorate_raft::replica::raft::{LogEntry, LogId, Proposal, Types, Vote};
use quorate_raft::replica::wire::COMMIT_NEXT;
use quorate_raft::requests::read_index;

use super::lease::{group, leads};
use super::*;

/// The two outboxes of a three-voter leader, fed from a synthetic log that starts at 1000.
struct Fixture {
    vote: Vote,
    /// Indexed by `LEADER`, `NEEDED` and `SPARE`.
    sessions: [SessionId; 3],
    needed: Outbox,
    spare: Outbox,
    nodes: Vec<TestNode>,
}

const LEADER: usize = 0;
const NEEDED: usize = 1;
const SPARE: usize = 2;

impl Fixture {
    async fn new() -> Self {
        let mut nodes = group(&MemoryNetwork::new(1)).await;
        nodes.sort_by_key(|node| !leads(&node));
        let shared = &nodes[LEADER].consensus.shared;
        let [needed, spare] = [NEEDED, SPARE].map(|index| {
            let links = Arc::clone(&shared.replica.links);
            let state = Arc::clone(&shared.replica.state);
            Outbox::new(links, state, nodes[index].candidate.node)
        });
        let sessions = [LEADER, NEEDED, SPARE].map(|i| nodes[i].consensus.session().unwrap());
        let vote = shared.replica.log.vote().unwrap();
        let mut fixture = Self { vote, sessions, needed, spare, nodes };
        let first = fixture.request(1000, LEADER, 1);
        for outbox in [&mut fixture.needed, &mut fixture.spare] {
            assert!(outbox.put(first.clone()).is_some());
            outbox.record_ack(first.entries[0].log_id);
        }
        fixture
    }

    /// Builds a request with one entry of about `size` bytes, with all earlier entries committed.
    fn request(&self, index: u64, origin: usize, size: usize) -> AppendEntriesRequest<Types> {
        let id = |index| LogId::new(self.vote.leader_id, index);
        let session = self.sessions[origin];
        let requests = [hset("f", &"v".repeat(size))].into();
        let action = Action::Batch { session, serial: index, acknowledged: 0, requests };
        let payload =
            EntryPayload::Normal(Proposal(Arc::new(Entry { at: Timestamp::ZERO, action })));
        let before = Some(id(index - 1));
        let entries = vec![LogEntry { log_id: id(index), payload }];
        AppendEntriesRequest {
            vote: self.vote,
            prev_log_id: before,
            entries,
            leader_commit: before,
        }
    }

    /// Queues an entry for the spare follower and returns the indexes sent immediately.
    fn put(&mut self, index: u64, origin: usize, size: usize) -> Vec<u64> {
        let request = self.request(index, origin, size);
        indexes(self.spare.put(request))
    }
}

fn indexes(request: Option<AppendEntriesRequest<Types>>) -> Vec<u64> {
    let Some(request) = request else { return Vec::new() };
    let indexes: Vec<_> = request.entries.iter().map(|entry| entry.log_id.index).collect();
    assert_eq!(request.prev_log_id.unwrap().index + 1, indexes[0]);
    assert_eq!(request.leader_commit.unwrap().index + 1, *indexes.last().unwrap());
    indexes
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_entries_is_batched_only_for_the_spare_follower() {
    let mut fixture = Fixture::new().await;
    for index in 1001..=1003 {
        assert!(fixture.put(index, LEADER, 1).is_empty());
        let request = fixture.request(index, LEADER, 1);
        assert_eq!(indexes(fixture.needed.put(request)), [index]);
    }
    assert_eq!(indexes(fixture.spare.take_delayed()), [1001, 1002, 1003]);
}

#[tokio::test(start_paused = true)]
async fn an_entry_after_a_pause_is_sent_immediately() {
    let mut fixture = Fixture::new().await;
    tokio::time::advance(Duration::from_millis(2)).await;
    assert_eq!(fixture.put(1001, LEADER, 1), [1001]);
}

#[tokio::test(start_paused = true)]
async fn an_entry_from_the_spare_follower_flushes_its_batch() {
    let mut fixture = Fixture::new().await;
    assert!(fixture.put(1001, NEEDED, 1).is_empty());
    assert_eq!(fixture.put(1002, SPARE, 1), [1001, 1002]);
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_bounded_and_a_large_entry_is_sent_alone() {
    let mut fixture = Fixture::new().await;
    assert!(fixture.put(1001, LEADER, 40_000).is_empty());
    assert_eq!(fixture.put(1002, LEADER, 40_000), [1001, 1002]);
    assert!(fixture.put(1003, LEADER, 1).is_empty());
    assert_eq!(fixture.put(1004, LEADER, 100_000), [1003]);
    assert_eq!(indexes(fixture.spare.take_delayed()), [1004]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_commits_early_if_that_delays_no_read_of_the_leader() {
    for (origin, has_reads, commits) in
        [(NEEDED, true, true), (LEADER, true, false), (LEADER, false, true), (SPARE, true, true)]
    {
        let mut fixture = Fixture::new().await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        if has_reads {
            let requests = &fixture.nodes[LEADER].consensus.shared.requests;
            requests.index_by_majority().await.unwrap();
        }
        let request = fixture.request(1001, origin, 1);
        assert_eq!(fixture.needed.frames(&request)[0] == COMMIT_NEXT, commits);
    }
}

#[tokio::test(start_paused = true)]
async fn sparse_entries_are_batched_once_they_come_steadily_if_the_follower_may_lag() {
    for (may_lag, last_sent) in [(false, 1006), (true, 1003)] {
        let mut fixture = Fixture::new().await;
        fixture.spare.may_lag = may_lag;
        let mut sent = Vec::new();
        for index in 1001..=1006 {
            tokio::time::advance(Duration::from_millis(3)).await;
            sent.extend(fixture.put(index, LEADER, 1));
        }
        assert_eq!(sent, Vec::from_iter(1001..=last_sent));
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_hurries_only_the_stream_of_its_own_node() {
    for (reader, sent) in [(NEEDED, &[][..]), (SPARE, &[1002])] {
        let mut fixture = Fixture::new().await;
        let requests = &fixture.nodes[LEADER].consensus.shared.requests;
        let reader = fixture.nodes[reader].candidate.node;
        read_index::answer(requests, reader, Some(fixture.vote)).await;
        // The answer may have taken time, so this begins another burst.
        fixture.put(1001, LEADER, 1);
        assert_eq!(fixture.put(1002, LEADER, 1), sent);
    }
}

#[tokio::test(start_paused = true)]
async fn followers_share_the_frame_of_a_large_request_only_if_it_is_the_same() {
    let mut fixture = Fixture::new().await;
    let request = fixture.request(1001, LEADER, 100_000);
    let other = AppendEntriesRequest { leader_commit: None, ..request.clone() };
    let first = fixture.needed.frames(&request).pop().unwrap();
    let second = fixture.spare.frames(&request).pop().unwrap();
    assert_eq!((first.as_ptr(), &first), (second.as_ptr(), &codec::encode(&request)));
    assert_eq!(fixture.spare.frames(&other).pop().unwrap(), codec::encode(&other));
}

/// Returns the highest number of entries that a follower lacked when a write had ended.
async fn lag_under_steady_writes(nodes: &[TestNode]) -> u64 {
    let mut lag = 0;
    for round in 0..100 {
        write(&nodes[LEADER], "f", "v").await.unwrap();
        let last = |node: &TestNode| node.consensus.shared.replica.log.last_index();
        let slowest = nodes.iter().map(last).min().unwrap();
        // At first, the followers have not reported their listeners yet.
        lag = if round < 50 { 0 } else { lag.max(last(&nodes[LEADER]) - slowest) };
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    lag
}

#[tokio::test(start_paused = true)]
async fn a_follower_lags_only_while_none_of_its_clients_listens() {
    let mut nodes = group(&MemoryNetwork::new(1)).await;
    nodes.sort_by_key(|node| !leads(&node));
    let upgrade = Command::parse(&[Bytes::from("QUORATE.UPGRADE")]).unwrap();
    scripts::submit(&nodes[LEADER], Request::One(Operation::new(0, upgrade))).await;
    assert!(lag_under_steady_writes(&nodes).await > 1);
    let listen = |node: &TestNode| {
        node.consensus.shared.replica.state.readers.wait(0, [Bytes::from("events")].into_iter())
    };
    let _readers: Vec<_> = nodes.iter().map(listen).collect();
    assert!(lag_under_steady_writes(&nodes).await <= 1);
}
