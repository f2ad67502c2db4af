//! Which entries a leader sends to a follower at once, which it batches, and which the follower may
//! commit.

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;

use super::lease::{group, leads};
use super::*;
use crate::command::Entry;
use crate::consensus::replica::outbox::Outbox;
use crate::consensus::replica::raft::{LogEntry, LogId, Proposal, Types, Vote};
use crate::consensus::replica::wire::COMMIT_NEXT;

/// The outboxes of a leader of three, and a log of its own for them that begins at 1000.
struct Bench {
    vote: Vote,
    /// Those of the leader, the needed follower and the spare one.
    sessions: [SessionId; 3],
    needed: Outbox,
    spare: Outbox,
    _nodes: Vec<TestNode>,
}

const LEADER: usize = 0;
const NEEDED: usize = 1;
const SPARE: usize = 2;

impl Bench {
    async fn new(can_commit: bool) -> Self {
        let mut nodes = group(&MemoryNetwork::new(1)).await;
        nodes.sort_by_key(|node| !leads(&node));
        let shared = &nodes[LEADER].consensus.shared;
        let [needed, spare] = [NEEDED, SPARE].map(|place| {
            let (links, state) =
                (Arc::clone(&shared.replica.links), Arc::clone(&shared.replica.state));
            Outbox::new(links, state, nodes[place].candidate.node, can_commit)
        });
        let sessions = [LEADER, NEEDED, SPARE].map(|at| nodes[at].consensus.session().unwrap());
        let vote = shared.replica.log.vote().unwrap();
        let mut bench = Self { vote, sessions, needed, spare, _nodes: nodes };
        let first = bench.request(1000, LEADER, 1);
        for outbox in [&mut bench.needed, &mut bench.spare] {
            assert!(outbox.put(first.clone()).is_some());
            outbox.acknowledged(first.entries[0].log_id);
        }
        bench
    }

    /// One entry of about `size` bytes. All before it is committed.
    fn request(&self, index: u64, origin: usize, size: usize) -> AppendEntriesRequest<Types> {
        let id = |index| LogId::new(self.vote.leader_id, index);
        let (session, requests) = (self.sessions[origin], [hset("f", &"v".repeat(size))].into());
        let action = Action::Batch { session, serial: index, acknowledged: 0, requests };
        let payload =
            EntryPayload::Normal(Proposal(Arc::new(Entry { at: Timestamp::ZERO, action })));
        let (before, entries) =
            (Some(id(index - 1)), vec![LogEntry { log_id: id(index), payload }]);
        AppendEntriesRequest {
            vote: self.vote,
            prev_log_id: before,
            entries,
            leader_commit: before,
        }
    }

    /// Gives the indexes of what the spare follower is sent at once.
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
async fn entries_in_quick_succession_wait_only_for_the_spare_follower_and_go_as_one() {
    let mut bench = Bench::new(true).await;
    for index in 1001..=1003 {
        assert!(bench.put(index, LEADER, 1).is_empty());
        let request = bench.request(index, LEADER, 1);
        assert_eq!(indexes(bench.needed.put(request)), [index]);
    }
    assert_eq!(indexes(bench.spare.release()), [1001, 1002, 1003]);
}

#[tokio::test(start_paused = true)]
async fn an_entry_after_a_pause_goes_at_once() {
    let mut bench = Bench::new(true).await;
    tokio::time::advance(Duration::from_millis(2)).await;
    assert_eq!(bench.put(1001, LEADER, 1), [1001]);
}

#[tokio::test(start_paused = true)]
async fn an_entry_of_the_spare_follower_takes_those_along_that_wait() {
    let mut bench = Bench::new(true).await;
    assert!(bench.put(1001, NEEDED, 1).is_empty());
    assert_eq!(bench.put(1002, SPARE, 1), [1001, 1002]);
}

#[tokio::test(start_paused = true)]
async fn what_waits_is_bounded_and_a_large_entry_goes_alone() {
    let mut bench = Bench::new(true).await;
    assert!(bench.put(1001, LEADER, 40_000).is_empty());
    assert_eq!(bench.put(1002, LEADER, 40_000), [1001, 1002]);
    assert!(bench.put(1003, LEADER, 1).is_empty());
    assert_eq!(bench.put(1004, LEADER, 100_000), [1003]);
    assert_eq!(indexes(bench.spare.release()), [1004]);
}

#[tokio::test(start_paused = true)]
async fn a_follower_commits_only_its_own_entries_and_only_if_it_knows_how() {
    for (can_commit, origin, commits) in
        [(true, NEEDED, true), (true, LEADER, false), (true, SPARE, false), (false, NEEDED, false)]
    {
        let mut bench = Bench::new(can_commit).await;
        let request = bench.request(1001, origin, 1);
        assert_eq!(bench.needed.frames(&request)[0] == COMMIT_NEXT, commits);
    }
}
