//! Tests that the voter set adapts as nodes join, die and leave.
//!
//! In scenarios without a death, no write may fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_disk::locks::Place;
use quorate_net::transport::MemoryNetwork;
use quorate_raft::replica::raft::Membership;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::*;

/// A test cluster whose nodes join one at a time.
struct Fleet {
    network: MemoryNetwork,
    voting: Voting,
    nodes: Vec<TestNode>,
}

impl Fleet {
    fn new(target: usize) -> Self {
        let voting = Voting { target, ..Voting::default() };
        Self { network: MemoryNetwork::new(1), voting, nodes: Vec::new() }
    }

    async fn with_hosts(target: usize, hosts: &[&str]) -> Self {
        let mut fleet = Self::new(target);
        for host in hosts {
            fleet.join(host).await;
        }
        fleet.until_voters(hosts.len().min(target)).await;
        fleet
    }

    async fn join(&mut self, host: &str) {
        let number = u8::try_from(self.nodes.len() + 1).unwrap();
        let setting = (self.voting, host);
        let store = Store::in_memory(NodeId::from_random(u64::from(number)));
        let config = Config::default();
        let node = start(&self.network, number, config, &Place::Nowhere, store, setting).await;
        if let Some(first) = self.nodes.first() {
            let formation = first.consensus.formation();
            let seed = Candidate { formation, ..first.candidate.clone() };
            node.consensus.step_towards_cluster(std::slice::from_ref(&seed), None).await;
        } else {
            node.consensus.form_alone().await.unwrap();
        }
        until("a session", || node.consensus.session().is_some()).await;
        self.nodes.push(node);
    }

    fn voters(&self) -> BTreeSet<NodeId> {
        self.leader().consensus.shared.replica.voters()
    }

    /// Waits until there are `count` voters and no joint configuration.
    async fn until_voters(&self, count: usize) {
        let is_stable = || {
            self.find_leader().is_some_and(|leader| {
                let membership = leader.consensus.shared.replica.membership();
                let configs = membership.membership().get_joint_config().clone();
                configs.len() == 1 && configs.iter().all(|voters| voters.len() == count)
            })
        };
        until(&format!("{count} voters"), is_stable).await;
    }

    fn find_leader(&self) -> Option<&TestNode> {
        let leads = |node: &&TestNode| node.consensus.status().role == Role::Leader;
        let leaders = self.nodes.iter().filter(leads);
        leaders.max_by_key(|node| node.consensus.status().term)
    }

    fn leader(&self) -> &TestNode {
        self.find_leader().unwrap()
    }

    fn index_of(&self, id: NodeId) -> usize {
        self.nodes.iter().position(|node| node.candidate.node == id).unwrap()
    }

    /// Shuts a node down gracefully and returns how long its leave took.
    async fn leave(&mut self, index: usize) -> Duration {
        let node = self.nodes.remove(index);
        let started = Instant::now();
        node.consensus.hand_over().await;
        node.consensus.leave().await;
        let elapsed = started.elapsed();
        node.consensus.stop().await;
        node.transport.close("leaving").await;
        elapsed
    }

    /// Isolates and stops a node.
    fn kill(&mut self, index: usize) {
        let node = self.nodes.remove(index);
        self.network.isolate(node.candidate.placement.address);
        tokio::spawn(async move { node.consensus.stop().await });
    }
}

/// A background write loop that counts its writes and panics if one fails.
struct Load {
    stop: Arc<AtomicBool>,
    task: JoinHandle<u64>,
}

impl Load {
    fn spawn(node: &TestNode) -> Self {
        let consensus = node.consensus.clone();
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let task = tokio::spawn(async move {
            let mut count = 0;
            while !stopped.load(Ordering::SeqCst) {
                let field = format!("load{}", count % 10);
                let result = consensus.submit(vec![hset(&field, &count.to_string())]).await;
                assert!(result.is_ok(), "write {count}: {result:?}");
                count += 1;
            }
            count
        });
        Self { stop, task }
    }

    async fn finish(self) -> u64 {
        self.stop.store(true, Ordering::SeqCst);
        self.task.await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn votes_follow_the_nodes_from_one_to_five_and_back_without_a_failed_write() {
    let mut fleet = Fleet::new(5);
    fleet.join("").await;
    let load = Load::spawn(&fleet.nodes[0]);
    for voters in [2, 3, 3, 5] {
        fleet.join("").await;
        fleet.until_voters(voters).await;
    }
    for voters in [3, 3, 2, 1] {
        let last = fleet.nodes.len() - 1;
        let elapsed = fleet.leave(last).await;
        assert!(elapsed < Duration::from_secs(1), "{elapsed:?}");
        fleet.until_voters(voters).await;
    }
    assert!(load.finish().await > 100);
    assert_eq!(fleet.nodes[0].consensus.status().voters, [fleet.nodes[0].candidate.node]);
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_is_replaced_by_a_spare() {
    let mut fleet = Fleet::with_hosts(3, &["", "", "", ""]).await;
    let leader = fleet.index_of(fleet.leader().candidate.node);
    let voters = fleet.voters();
    let votes = |node: &TestNode| voters.contains(&node.candidate.node);
    let dead = (0..4).find(|index| *index != leader && votes(&fleet.nodes[*index])).unwrap();
    let dead_id = fleet.nodes[dead].candidate.node;
    fleet.kill(dead);
    let started = Instant::now();
    until("another voter", || {
        let voters = fleet.voters();
        voters.len() == 3 && !voters.contains(&dead_id)
    })
    .await;
    let elapsed = started.elapsed();
    assert!(elapsed > Duration::from_secs(2) && elapsed < Duration::from_secs(4), "{elapsed:?}");
    fleet.until_voters(3).await;
    assert_eq!(write(&fleet.nodes[0], "f", "v").await, Ok(vec![Reply::Integer(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_sole_voter_starts_no_transfer() {
    let fleet = Fleet::with_hosts(1, &["", ""]).await;
    let leader = fleet.leader();
    let observer = fleet.nodes.iter().find(|node| !node.consensus.shared.replica.votes()).unwrap();
    let has_started = leader.consensus.shared.replica.transfer_to(observer.candidate.node).await;
    assert_eq!(write(leader, "f", "v").await, Ok(vec![Reply::Integer(1)]));
    assert!(!has_started);
}

#[tokio::test(start_paused = true)]
async fn a_leader_without_a_vote_notices_the_loss_of_the_only_voter() {
    let fleet = Fleet::with_hosts(3, &["", "", ""]).await;
    let leader = fleet.leader();
    let shared = &leader.consensus.shared;
    let heir = fleet.voters().into_iter().find(|voter| *voter != leader.candidate.node).unwrap();
    // The previous change of voters must be committed first.
    write(leader, "f", "v").await.unwrap();
    // The planner never removes its own leader, but a new leader can inherit such a change.
    shared.replica.raft().change_membership([heir], true).await.unwrap();
    fleet.network.isolate(leader.candidate.placement.address);
    until("no live leader", || !shared.observers.has_live_leader()).await;
    assert!(shared.replica.is_leader());
}

/// Cuts the leader off as it begins to hand over, until the next leader has removed it. Returns the
/// fleet and the index of the former leader.
async fn remove_leader_during_hand_over() -> (Fleet, usize) {
    let fleet = Fleet::with_hosts(3, &["", "", "", ""]).await;
    let former = fleet.leader();
    let id = former.candidate.node;
    let replica = &former.consensus.shared.replica;
    // The leader must be idle, or the reply to a repeated request would reveal the next term.
    tokio::time::sleep(Duration::from_secs(1)).await;
    let successor = fleet.voters().into_iter().find(|voter| *voter != id).unwrap();
    fleet.network.isolate(former.candidate.placement.address);
    assert!(replica.transfer_to(successor).await);
    let is_removed = || {
        let next = fleet.find_leader();
        next.is_some_and(|it| it.consensus.shared.replica.membership().get_node(&id).is_none())
    };
    until("its removal", is_removed).await;
    // The cut outlasts the connections, which would still deliver the next leader's heartbeats.
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert!(replica.is_leader());
    fleet.network.heal();
    let index = fleet.index_of(id);
    (fleet, index)
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_removed_during_its_hand_over_serves_again() {
    let (fleet, index) = remove_leader_during_hand_over().await;
    let former = &fleet.nodes[index];
    let replica = &former.consensus.shared.replica;
    until("its resignation", || !replica.is_leader() && !replica.votes()).await;
    let has_session = || {
        let sessions = fleet.leader().consensus.shared.replica.state.sessions();
        former.consensus.session().is_some_and(|it| sessions.borrow().contains_key(&it))
    };
    until("a new session", has_session).await;
    assert_eq!(write(former, "f", "v").await, Ok(vec![Reply::Integer(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_was_removed_during_its_hand_over_can_leave() {
    let (mut fleet, index) = remove_leader_during_hand_over().await;
    // A leave does not wait for voters that are out of reach.
    let former = &fleet.nodes[index];
    until("its links", || former.transport.linked().borrow().len() >= 2).await;
    timeout(TEST_TIMEOUT, fleet.leave(index)).await.expect("the leave ends");
    fleet.until_voters(3).await;
}

#[tokio::test(start_paused = true)]
async fn a_dead_voter_without_a_spare_keeps_its_vote() {
    let mut fleet = Fleet::with_hosts(3, &["", "", ""]).await;
    let leader = fleet.index_of(fleet.leader().candidate.node);
    let before = fleet.voters();
    fleet.kill((leader + 1) % 3);
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(fleet.voters(), before);
    let decision = fleet.leader().consensus.status().decision.unwrap();
    assert!(decision.text.contains("2 of 3 voters answer"), "{decision:?}");
}

/// Kills the leader in a joint configuration, with all voter managers paused. Returns the fleet and
/// the voter that the change removes.
async fn kill_leader_in_joint_config() -> (Fleet, NodeId) {
    let mut fleet = Fleet::with_hosts(3, &["", "", "", ""]).await;
    fleet.nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.pause());
    let leader = fleet.leader();
    let raft = leader.consensus.shared.replica.raft();
    // Pausing does not cancel a step in progress.
    let is_settled = || {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        metrics.committed_membership_config.log_id() == metrics.membership_config.log_id()
    };
    until("the end of the change before", is_settled).await;
    let old = fleet.voters();
    let spare = fleet.nodes.iter().find(|node| !old.contains(&node.candidate.node)).unwrap();
    let id = spare.candidate.node;
    let placement = spare.candidate.placement.clone();
    raft.add_learner(id, placement, true).await.unwrap();
    let removed = *old.iter().find(|id| **id != leader.candidate.node).unwrap();
    let mut new = old.clone();
    new.remove(&removed);
    new.insert(id);
    let membership = leader.consensus.shared.replica.membership();
    let nodes: BTreeMap<_, _> = membership.nodes().map(|(id, node)| (*id, node.clone())).collect();
    let joint = Membership::new(vec![old, new], nodes).unwrap();
    let payload = openraft::EntryPayload::Blank;
    raft.append_membership(joint, payload, []).await.unwrap();
    let dead = fleet.index_of(leader.candidate.node);
    fleet.kill(dead);
    (fleet, removed)
}

#[tokio::test(start_paused = true)]
async fn the_next_leader_completes_an_interrupted_membership_change() {
    let (fleet, _) = kill_leader_in_joint_config().await;
    fleet.nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.resume());
    fleet.until_voters(3).await;
    assert_eq!(write(&fleet.nodes[0], "f", "v").await, Ok(vec![Reply::Integer(1)]));
}

#[tokio::test(start_paused = true)]
async fn a_leader_that_completes_its_own_removal_hands_over() {
    let (fleet, removed) = kill_leader_in_joint_config().await;
    let elected = &fleet.nodes[fleet.index_of(removed)];
    let deadline = Instant::now() + TEST_TIMEOUT;
    while fleet.find_leader().is_none_or(|leader| leader.candidate.node != removed) {
        assert!(Instant::now() < deadline, "it does not win");
        elected.consensus.shared.replica.raft().trigger().elect(true).await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    fleet.nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.resume());
    fleet.until_voters(3).await;
    let has_vote = || {
        fleet.find_leader().is_some_and(|leader| {
            leader.consensus.shared.replica.voters().contains(&leader.candidate.node)
        })
    };
    until("a leader with a vote", has_vote).await;
    assert_eq!(write(elected, "f", "v").await, Ok(vec![Reply::Integer(1)]));
}

#[tokio::test(start_paused = true)]
async fn votes_spread_over_hosts_once_a_node_on_another_has_settled() {
    let mut fleet = Fleet::with_hosts(3, &["a", "a", "b"]).await;
    fleet.join("c").await;
    let hosts = |fleet: &Fleet| {
        let voters = fleet.voters();
        let is_voter = |node: &&TestNode| voters.contains(&node.candidate.node);
        let votes = fleet.nodes.iter().filter(is_voter);
        votes.map(|node| node.candidate.placement.host.clone()).collect::<BTreeSet<_>>()
    };
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(hosts(&fleet).len(), 2, "it may leave again at once");
    until("a vote on each host", || hosts(&fleet).len() == 3).await;
    fleet.until_voters(3).await;
}

/// Has the node chosen by `pick` leave three voters and `spares` observers while all write.
async fn leave_under_load(spares: usize, pick: impl Fn(&Fleet) -> usize) {
    let mut fleet = Fleet::with_hosts(3, &vec![""; 3 + spares]).await;
    let leaver = pick(&fleet);
    let id = fleet.nodes[leaver].candidate.node;
    let remaining = fleet.nodes.iter().enumerate().filter(|(index, _)| *index != leaver);
    let loads: Vec<_> = remaining.map(|(_, node)| Load::spawn(node)).collect();
    let leaver_load = Load::spawn(&fleet.nodes[leaver]);
    tokio::time::sleep(Duration::from_millis(300)).await;
    // The leaving node serves its clients throughout the hand-over.
    fleet.nodes[leaver].consensus.hand_over().await;
    assert!(leaver_load.finish().await > 0);
    let elapsed = fleet.leave(leaver).await;
    assert!(elapsed < Duration::from_secs(1), "{elapsed:?}");
    fleet.until_voters(if spares > 0 { 3 } else { 2 }).await;
    assert!(!fleet.voters().contains(&id));
    tokio::time::sleep(Duration::from_millis(300)).await;
    for load in loads {
        assert!(load.finish().await > 10);
    }
    let open = fleet.nodes[0].consensus.sessions().borrow().len();
    assert_eq!(open, 2 + spares);
}

#[tokio::test(start_paused = true)]
async fn a_leader_leaves_under_load_without_a_failed_write() {
    for spares in [0, 1] {
        leave_under_load(spares, |fleet| fleet.index_of(fleet.leader().candidate.node)).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn a_voter_leaves_under_load_without_a_failed_write() {
    for spares in [0, 1] {
        leave_under_load(spares, |fleet| {
            let leader = fleet.leader().candidate.node;
            fleet.index_of(*fleet.voters().iter().find(|id| **id != leader).unwrap())
        })
        .await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn an_observer_leaves_under_load_without_a_failed_write() {
    leave_under_load(1, |fleet| {
        let voters = fleet.voters();
        fleet.nodes.iter().position(|node| !voters.contains(&node.candidate.node)).unwrap()
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn either_of_two_nodes_can_leave_without_a_failed_write() {
    for leaver_leads in [false, true] {
        let mut fleet = Fleet::with_hosts(3, &["", ""]).await;
        let leader = fleet.index_of(fleet.leader().candidate.node);
        let leaver = if leaver_leads { leader } else { 1 - leader };
        let load = Load::spawn(&fleet.nodes[1 - leaver]);
        let elapsed = fleet.leave(leaver).await;
        assert!(elapsed < Duration::from_secs(1), "{elapsed:?}");
        fleet.until_voters(1).await;
        assert!(load.finish().await > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn all_leave_at_once_within_bounds() {
    let fleet = Fleet::with_hosts(3, &["", "", "", "", ""]).await;
    let leave = |node: &TestNode| {
        let consensus = node.consensus.clone();
        async move {
            let started = Instant::now();
            consensus.leave().await;
            started.elapsed()
        }
    };
    let elapsed = join_all(fleet.nodes.iter().map(leave)).await;
    assert!(elapsed.iter().all(|elapsed| *elapsed < Duration::from_secs(3)), "{elapsed:?}");
}

/// Has all three voters leave, `stagger` apart, while three other nodes keep writing.
async fn all_voters_leave(stagger: Duration, is_leader_first: bool) {
    let mut fleet = Fleet::with_hosts(3, &[""; 6]).await;
    let voters = fleet.voters();
    let leader = fleet.leader().candidate.node;
    let (mut leavers, remaining): (Vec<_>, Vec<_>) =
        fleet.nodes.drain(..).partition(|node| voters.contains(&node.candidate.node));
    fleet.nodes = remaining;
    leavers.sort_by_key(|node| (node.candidate.node == leader) != is_leader_first);
    let loads: Vec<_> = fleet.nodes.iter().map(Load::spawn).collect();
    tokio::time::sleep(Duration::from_millis(300)).await;
    let leave = |(number, node): (u32, TestNode)| async move {
        tokio::time::sleep(stagger * number).await;
        let started = Instant::now();
        node.consensus.leave().await;
        let elapsed = started.elapsed();
        node.consensus.stop().await;
        node.transport.close("leaving").await;
        elapsed
    };
    let elapsed = join_all((0..).zip(leavers).map(leave)).await;
    assert!(elapsed.iter().all(|elapsed| *elapsed < Duration::from_secs(3)), "{elapsed:?}");
    fleet.until_voters(3).await;
    assert!(fleet.voters().is_disjoint(&voters));
    for load in loads {
        assert!(load.finish().await > 10);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn observers_take_over_when_all_voters_leave_at_once() {
    for stagger in [0, 5, 50] {
        for is_leader_first in [false, true] {
            all_voters_leave(Duration::from_millis(stagger), is_leader_first).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_voter_whose_hand_over_timed_out_is_demoted_before_its_session_ends() {
    let fleet = Fleet::with_hosts(3, &["", "", "", ""]).await;
    let leader = fleet.leader().candidate.node;
    let leaver = *fleet.voters().iter().find(|id| **id != leader).unwrap();
    fleet.nodes.iter().for_each(|node| node.consensus.shared.voters.tracker.pause());
    let managers: Vec<_> =
        fleet.nodes.iter().map(|node| Arc::clone(&node.consensus.shared)).collect();
    let resume_task = tokio::spawn(async move {
        // Longer than the hand-over timeout.
        tokio::time::sleep(Duration::from_millis(1_700)).await;
        managers.iter().for_each(|shared| shared.voters.tracker.resume());
    });
    let started = Instant::now();
    fleet.nodes[fleet.index_of(leaver)].consensus.leave().await;
    assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
    assert!(!fleet.voters().contains(&leaver), "it went with its vote");
    resume_task.await.unwrap();
    fleet.until_voters(3).await;
}

#[tokio::test(start_paused = true)]
async fn leaving_an_unreachable_cluster_takes_bounded_time() {
    let mut fleet = Fleet::with_hosts(3, &["", "", ""]).await;
    let others = fleet.nodes.drain(1..).collect::<Vec<_>>();
    let last = fleet.nodes.remove(0);
    for other in &others {
        fleet.network.isolate(other.candidate.placement.address);
    }
    let started = Instant::now();
    last.consensus.leave().await;
    assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
}
