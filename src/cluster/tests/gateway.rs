//! Tests that a replica which forwards the writes of a node without a copy of the state never
//! reports a forwarded batch as refused.

use quorate_net::transport::{Class, MemoryNetwork, Purpose};
use quorate_raft::replica::feed_wire::LIGHT_GROUP;
use quorate_raft::replica::wire::ForwardedBatch;
use quorate_raft::requests::writer;
use tokio::sync::mpsc;

use super::{form, hset, node, until};

#[tokio::test(start_paused = true)]
async fn a_gateway_refuses_no_batch_that_it_has_passed_on() {
    let network = MemoryNetwork::new(1);
    let nodes = [node(&network, 1).await, node(&network, 2).await];
    form(&nodes).await;
    let gateway = &nodes[0].consensus.light;
    let caller = &nodes[1].consensus.light;
    let session = nodes[1].consensus.session().unwrap();
    until("the session", || gateway.replica.state.node_of(session).is_some()).await;

    let formation = gateway.replica.links.formation();
    let (to_leader, mut at_leader) = mpsc::channel(1);
    gateway.route.send_replace(Some((formation, to_leader)));
    let lose_leader_after_one_batch = async move {
        assert!(at_leader.recv().await.is_some());
        at_leader.close();
    };

    let (batches, mut inbox) = mpsc::channel(1);
    let requests = [hset("f", "v")].into();
    let batch = ForwardedBatch { session, serial: 1, acknowledged: 0, requests };
    assert!(batches.try_send(batch).is_ok());
    let peer = caller.replica.links.peer(gateway.replica.node, &gateway.replica.placement);
    let purpose = Purpose { class: Class::Forward, group: LIGHT_GROUP, formation };
    let forward = writer::forward(&caller.requests, &peer, purpose, &mut inbox);
    let (refused_from, ()) = tokio::join!(forward, lose_leader_after_one_batch);
    assert_eq!(refused_from, None);
}
