//! Tests of when votes are withheld: from nodes whose games are still starting, and by a leader
//! that has recorded in the object store that it is alone.

use super::*;

fn with_starting(voters: &[u64], all: &[u64], starting: &[u64]) -> View {
    let mut view = healthy(voters, all);
    for number in starting {
        view.nodes.get_mut(&id(*number)).unwrap().is_starting = true;
    }
    view
}

#[test]
fn a_starting_node_gets_no_vote_while_a_voter_stays() {
    let view = with_starting(&[1], &[1, 2, 3], &[2]);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 3])));
    let mut view = with_starting(&[1, 2], &[1, 2, 3], &[3]);
    leave(&mut view, 2);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1])));
}

#[test]
fn a_starting_node_is_the_last_resort_of_a_leader_that_leaves() {
    for (all, successor) in [(&[1, 2][..], 2), (&[1, 2, 3], 3)] {
        let mut view = with_starting(&[1], all, &[2]);
        leave(&mut view, 1);
        assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, successor])));
    }
}

#[test]
fn a_starting_node_replaces_a_dead_voter() {
    let mut view = with_starting(&[1, 2, 3], &[1, 2, 3, 4], &[4]);
    set_silence(&mut view, 3, 60);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 4])));
}

#[test]
fn a_leader_that_is_marked_as_alone_gives_no_vote_even_when_it_leaves() {
    let mut view = View { is_marked_alone: true, ..healthy(&[1], &[1, 2]) };
    assert_eq!(plan(&view).step, Step::Wait);
    leave(&mut view, 1);
    assert_eq!(plan(&view).step, Step::Wait);
}
