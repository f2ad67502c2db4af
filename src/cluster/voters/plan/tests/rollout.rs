//! Tests of the choice of voters during rolling updates, with old nodes that drain and new ones
//! that may still crash.

use super::{healthy, id, ids, leave};
use crate::voters::plan::*;

fn step(mut view: View, draining: &[u64], unproven: &[u64]) -> Step {
    for (id, node) in &mut view.nodes {
        node.draining = ids(draining).contains(id).then_some(Duration::from_secs(1));
        node.is_unproven = ids(unproven).contains(id);
    }
    plan(&view).step
}

#[test]
fn an_unproven_node_waits_as_second_voter_of_a_staying_leader() {
    let mut pair = healthy(&[1], &[1, 2]);
    assert_eq!(step(pair.clone(), &[], &[2]), Step::Idle);
    assert_eq!(step(pair.clone(), &[1], &[2]), Step::SetVoters(ids(&[1, 2])));
    assert_eq!(step(pair.clone(), &[1, 2], &[2]), Step::Idle, "no node stays");
    leave(&mut pair, 1);
    assert_eq!(step(pair, &[], &[2]), Step::SetVoters(ids(&[1, 2])));
    assert_eq!(step(healthy(&[1], &[1, 2, 3]), &[], &[2, 3]), Step::SetVoters(ids(&[1, 2, 3])));
}

#[test]
fn a_single_voter_gives_no_majority_to_unproven_nodes_of_a_deploy() {
    let mut view = healthy(&[1], &[1, 2, 3]);
    for (node, it) in &mut view.nodes {
        it.is_other_deployment = *node != id(1);
    }
    assert_eq!(step(view.clone(), &[], &[2]), Step::Idle);
    assert_eq!(step(view.clone(), &[], &[]), Step::SetVoters(ids(&[1, 2, 3])));
    let all_vote = Step::SetVoters(ids(&[1, 2, 3]));
    assert_eq!(step(view.clone(), &[1], &[2, 3]), all_vote, "the single voter may be killed");
    assert_eq!(step(view.clone(), &[2], &[2]), all_vote, "a draining node holds no other up");
    for node in view.nodes.values_mut().skip(1) {
        (node.draining, node.is_unproven) = (Some(Duration::ZERO), true);
    }
    assert_eq!(plan(&view).step, Step::Idle, "the deploy has just been aborted");
}

#[test]
fn two_deployments_of_several_nodes_get_two_votes_each() {
    let deploying = |voters: &[u64], all: &[u64]| {
        let mut view = healthy(voters, all);
        for number in all {
            view.nodes.get_mut(&id(*number)).unwrap().deployment = Some(number / 10);
        }
        plan(&view).step
    };
    assert_eq!(deploying(&[1, 2, 3], &[1, 2, 3, 11, 12]), Step::SetVoters(ids(&[1, 2, 11, 12])));
    assert_eq!(deploying(&[1, 2, 11, 12], &[1, 2, 11, 12]), Step::Idle);
    assert!(!matches!(deploying(&[1, 2, 3], &[1, 2, 3, 11]), Step::SetVoters(_)));
    assert!(!matches!(deploying(&[1, 2, 3], &[1, 2, 3, 11, 12, 21]), Step::SetVoters(_)));
}

#[test]
fn drains_count_only_while_another_node_can_take_over() {
    assert_eq!(step(healthy(&[1, 2, 3], &[1, 2, 3]), &[1, 2], &[]), Step::HandOver(id(3)));
    assert_eq!(step(healthy(&[1, 2, 3], &[1, 2, 3]), &[1, 2, 3], &[]), Step::Idle);
    let mut view = healthy(&[1, 2], &[1, 2, 3]);
    view.nodes.get_mut(&id(3)).unwrap().is_caught_up = false;
    leave(&mut view, 1);
    assert_eq!(step(view, &[2], &[]), Step::HandOver(id(2)));
}

#[test]
fn a_draining_voter_of_three_keeps_its_vote_without_a_spare() {
    assert_eq!(step(healthy(&[1, 2, 3], &[1, 2, 3]), &[3], &[]), Step::Idle);
}

#[test]
fn a_stall_during_a_drain_moves_no_vote() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3]);
    let stalled = view.nodes.get_mut(&id(2)).unwrap();
    (stalled.silence, stalled.session) = (Duration::from_secs(5), None);
    assert_eq!(step(view, &[3], &[]), Step::Idle);
}
