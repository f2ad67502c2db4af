//! The plan while nodes drain and newcomers are unproven.

use super::{calm, id, ids, leave};
use crate::consensus::voters::plan::*;

fn step(mut view: View, draining: &[u64], unproven: &[u64]) -> Step {
    for (id, node) in &mut view.nodes {
        node.draining = ids(draining).contains(id).then_some(Duration::from_secs(1));
        node.is_unproven = ids(unproven).contains(id);
    }
    view.count_drains_as_leaves();
    plan(&view).step
}

#[test]
fn only_the_second_vote_beside_a_staying_leader_waits() {
    let mut pair = calm(&[1], &[1, 2]);
    assert_eq!(step(pair.clone(), &[], &[2]), Step::Rest);
    assert_eq!(step(pair.clone(), &[1], &[2]), Step::Vote(ids(&[1, 2])));
    leave(&mut pair, 1);
    assert_eq!(step(pair, &[], &[2]), Step::Vote(ids(&[1, 2])));
    assert_eq!(step(calm(&[1], &[1, 2, 3]), &[], &[2, 3]), Step::Vote(ids(&[1, 2, 3])));
}

#[test]
fn drains_count_only_while_another_node_can_take_over() {
    assert_eq!(step(calm(&[1, 2, 3], &[1, 2, 3]), &[1, 2], &[]), Step::HandOver(id(3)));
    assert_eq!(step(calm(&[1, 2, 3], &[1, 2, 3]), &[1, 2, 3], &[]), Step::Rest);
    let mut view = calm(&[1, 2], &[1, 2, 3]);
    view.nodes.get_mut(&id(3)).unwrap().is_near = false;
    leave(&mut view, 1);
    assert_eq!(step(view, &[2], &[]), Step::HandOver(id(2)));
}
