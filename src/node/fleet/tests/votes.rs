//! Tests of the voter set while nodes drain, and when a node joins a single voter.

use super::*;

/// Returns whether exactly these nodes vote.
fn are_voters(nodes: &[Node]) -> bool {
    let ids: BTreeSet<_> = nodes.iter().map(Node::id).collect();
    nodes.iter().all(|node| BTreeSet::from_iter(node.status().voters) == ids)
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn nodes_that_drain_vote_only_if_needed_under_every_leader() {
    let mut world = World::new(&[1]);
    let mut old = world.fleet(&[1, 2, 3, 4]).await;
    let mut new = old.split_off(2);
    tokio::join!(old[0].drain(), old[1].drain());
    let vote_with = |drainer: &Node| are_voters(&[new[0].clone(), new[1].clone(), drainer.clone()]);
    wait_until("the others vote with one of them", || old.iter().any(vote_with)).await;
    assert_holds("a drain is not forgotten", 70, || old.iter().any(vote_with)).await;
    new.sort_by_key(|node| node.status().raft.role == Role::Leader);
    new.pop().unwrap().leave().await;
    wait_until("one votes", || are_voters(&new)).await;
    for node in &old {
        exec(node, "INCR n").await;
        world.kill(node).await;
    }
    assert_eq!(exec(&new[0], "INCR n").await, Reply::Integer(3));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_drain_vote_again_when_no_other_stays() {
    for last_drains in [true, false] {
        let mut world = World::new(&[1]);
        let nodes = world.fleet(&[1, 2, 3]).await;
        nodes[0].drain().await;
        nodes[1].drain().await;
        wait_until("the last one votes alone", || are_voters(&nodes[2..])).await;
        if last_drains {
            nodes[2].drain().await;
            wait_until("all vote", || are_voters(&nodes)).await;
        } else {
            nodes[2].leave().await;
        }
        world.kill(&nodes[2]).await;
        assert_eq!(exec(&nodes[0], "INCR n").await, Reply::Integer(1));
        world.kill(&nodes[0]).await;
        world.kill(&nodes[1]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_single_voter_survives_a_newcomer_that_crashes_soon() {
    let mut world = World::new(&[1]);
    let first = world.fleet(&[1]).await;
    let bad = world.start((2, 0)).await;
    wait_until("it is ready", || is_ready(&bad)).await;
    assert_holds("it has no vote", 3, || are_voters(&first)).await;
    world.kill(&bad).await;
    assert_eq!(exec(&first[0], "INCR n").await, Reply::Integer(1));
    wait_until("its session ends", || first[0].status().sessions == 1).await;
    let both = [first[0].clone(), world.start((3, 0)).await];
    wait_until("one that keeps running votes", || are_voters(&both)).await;
}
