//! Tests of when the effects of a long entry become visible in a cluster.
//!
//! Once any node has revealed an entry, every later read must see it.

use super::*;
use crate::consensus::replica::long_entry::LONG_EFFORT;
use crate::consensus::replica::raft::{LogId, Vote};
use crate::consensus::requests::reveal::answer;
use crate::consensus::survival::shared::Survival;

/// Builds an `HSET` of `f` and enough other fields to make a long entry.
fn long_write(value: &str) -> Request {
    let value = Bytes::from(value.to_owned());
    let others = (0..LONG_EFFORT).map(|number| Bytes::from(number.to_string()));
    let fields = others.chain([Bytes::from_static(b"f")]);
    let pairs = fields.map(|field| (field, value.clone())).collect();
    let key = Bytes::from_static(b"h");
    let command = Command::Hash(HashCommand::Set { key, pairs, reply_ok: true });
    Request::One(Operation::new(0, command))
}

async fn group(network: &MemoryNetwork) -> Vec<TestNode> {
    let nodes = vec![node(network, 1).await, node(network, 2).await, node(network, 3).await];
    form(&nodes).await;
    until("voters", || nodes.iter().all(|node| shared(node).replica.voters().len() == 3)).await;
    nodes
}

fn shared(node: &TestNode) -> &Survival {
    &node.consensus.shared
}

fn hidden(node: &TestNode) -> Option<LogId> {
    *shared(node).replica.state.long.hidden.borrow()
}

#[tokio::test(start_paused = true)]
async fn a_long_entry_blocks_no_read_and_is_revealed_on_the_leader_first() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let (leaders, others): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| shared(node).replica.is_leader());
    let (leader, near, far) = (leaders[0], others[0], others[1]);
    write(leader, "f", "old").await.unwrap();
    // The leader waits for the delayed voter.
    let address_of = |node: &TestNode| node.candidate.placement.address;
    let late = Link { delay: Duration::from_millis(30), ..Link::default() };
    network.set_link(address_of(leader), address_of(far), late);
    let consensus = near.consensus.clone();
    let write_task = tokio::spawn(async move { consensus.submit(vec![long_write("new")]).await });
    for node in [leader, near] {
        let mut entries = shared(node).replica.state.long.hidden.subscribe();
        let is_hidden = entries.wait_for(Option::is_some);
        timeout(Duration::from_secs(10), is_hidden).await.unwrap().unwrap();
    }
    for node in [leader, near] {
        assert_eq!(read(node, "f").await, bulk("old"));
    }
    assert!(hidden(leader).is_some() && hidden(near).is_some(), "they were read before");
    let index = hidden(leader).unwrap().index();
    let reply = answer(&shared(near).requests, far.candidate.node, index).await;
    assert!(matches!(reply, Answer::NotLeader { .. }), "{reply:?}");
    let mut applied = shared(near).replica.state.applied();
    applied.wait_for(|applied| *applied >= index).await.unwrap();
    assert!(shared(leader).replica.state.applied_index() >= index);
    for node in &nodes {
        assert_eq!(read(node, "f").await, bulk("new"));
    }
    assert_eq!(write_task.await.unwrap(), Ok(vec![Reply::Ok]));
}

#[tokio::test(start_paused = true)]
async fn a_long_entry_survives_the_loss_of_its_leader() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let (leaders, others): (Vec<_>, Vec<_>) =
        nodes.iter().partition(|node| shared(node).replica.is_leader());
    let consensus = others[0].consensus.clone();
    let write_task = tokio::spawn(async move { consensus.submit(vec![long_write("new")]).await });
    until("the entry", || hidden(others[0]).is_some() || write_task.is_finished()).await;
    network.isolate(leaders[0].candidate.placement.address);
    assert_eq!(write_task.await.unwrap(), Ok(vec![Reply::Ok]));
    assert_eq!(read(others[1], "f").await, bulk("new"));
    network.heal();
    assert_eq!(read(leaders[0], "f").await, bulk("new"));
}

#[tokio::test(start_paused = true)]
async fn a_leader_waits_for_entries_that_an_earlier_leader_may_have_revealed() {
    let network = MemoryNetwork::new(1);
    let node = node(&network, 1).await;
    node.consensus.form_alone().await.unwrap();
    write(&node, "f", "v").await.unwrap();
    let state = &shared(&node).replica.state;
    let (last, next) = (state.position().0.unwrap(), state.applied_index() + 1);
    let current = *last.committed_leader_id();
    let earlier = Vote::new(0, shared(&node).replica.node).leader_id;
    for (term, visible) in [(current, next - 1), (earlier, next)] {
        let id = LogId::new(term, next);
        state.long.hide(id);
        assert_eq!(shared(&node).requests.visible_index(next).await, Some(visible));
        assert_eq!(shared(&node).requests.visible_index(next - 1).await, Some(next - 1));
        state.long.reveal(id);
    }
    assert_eq!(shared(&node).requests.visible_index(next).await, None, "nobody has applied it");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_does_not_reach_the_leader_gets_the_permission_from_another() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let leader = nodes.iter().find(|node| shared(node).replica.is_leader()).unwrap();
    let observer = node(&network, 4).await;
    let seed = Candidate { formation: leader.consensus.formation(), ..leader.candidate.clone() };
    observer.consensus.step_towards_cluster(&[seed], None).await;
    until("a session", || observer.consensus.session().is_some()).await;
    network.cut(address(4), leader.candidate.placement.address);
    network.cut(leader.candidate.placement.address, address(4));
    leader.consensus.submit(vec![long_write("new")]).await.unwrap();
    let index = shared(leader).replica.state.applied_index();
    until("the entry", || hidden(&observer).is_some()).await;
    until("the permission", || shared(&observer).replica.state.applied_index() >= index).await;
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_engine_has_stopped_passes_no_permission_on() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let follower = nodes.iter().find(|node| !shared(node).replica.is_leader()).unwrap();
    follower.consensus.submit(vec![long_write("new")]).await.unwrap();
    let follower = shared(follower);
    let (requester, index) = (NodeId::from_random(9), follower.replica.state.applied_index());
    assert!(matches!(answer(&follower.requests, requester, index).await, Answer::Done));
    follower.replica.raft().shutdown().await.unwrap();
    assert!(matches!(answer(&follower.requests, requester, index).await, Answer::NotLeader { .. }));
}
