//! Tests of when the effects of a log entry that takes long to apply become visible in a cluster.
//!
//! Once any node has shown an entry, every later read must see it.

use quorate_raft::replica::long_entry::LONG_EFFORT;
use quorate_raft::replica::wire::Call;

use super::*;
use crate::recovery::shared::Recovery;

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

fn shared(node: &TestNode) -> &Recovery {
    &node.consensus.shared
}

/// Returns the leader, then the two followers.
fn by_role(nodes: &[TestNode]) -> [&TestNode; 3] {
    let mut sorted = [&nodes[0], &nodes[1], &nodes[2]];
    sorted.sort_by_key(|node| !shared(node).replica.is_leader());
    sorted
}

#[tokio::test(start_paused = true)]
async fn every_read_sees_a_long_entry_even_after_the_loss_of_its_leader() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let [leader, near, far] = by_role(&nodes);
    let slow = Link { delay: Duration::from_millis(20), ..Link::default() };
    network.set_link(leader.candidate.placement.address, far.candidate.placement.address, slow);
    leader.consensus.submit(vec![long_write("new")]).await.unwrap();
    assert!(far.consensus.applied_index() < leader.consensus.applied_index());
    network.isolate(leader.candidate.placement.address);
    assert_eq!(read(far, "f").await, bulk("new"));
    assert_eq!(read(near, "f").await, bulk("new"));
    network.heal();
    assert_eq!(read(leader, "f").await, bulk("new"));
}

#[tokio::test(start_paused = true)]
async fn a_follower_of_0_8_is_allowed_to_show_a_long_entry() {
    let network = MemoryNetwork::new(1);
    let nodes = group(&network).await;
    let [leader, follower, _] = by_role(&nodes);
    let links = &shared(follower).replica.links;
    let peer = links.peer(leader.candidate.node, &leader.candidate.placement);
    let call = Call::Ready { node: follower.candidate.node, index: 1_000 };
    assert!(matches!(links.call(&peer, &call, TEST_TIMEOUT).await, Ok(Answer::Done)));
}
