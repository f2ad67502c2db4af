//! Tests of the choice of voters, by example: how the set grows, and how dead or leaving voters are
//! replaced.

mod distance;
mod model;
mod rollout;
mod starts;

use quorate_base::ids::SessionId;

use super::*;

const REPLACE_AFTER: Duration = Duration::from_secs(10);

pub(super) fn id(number: u64) -> NodeId {
    NodeId::from_random(number)
}

pub(super) fn ids(numbers: &[u64]) -> Nodes {
    numbers.iter().map(|number| id(*number)).collect()
}

/// Returns a view in which every node is responsive and the non-voters are caught-up learners.
pub(super) fn healthy(voters: &[u64], all: &[u64]) -> View {
    let node_view = |number: &u64| NodeView {
        session: Some(SessionId(*number)),
        is_settled: true,
        is_caught_up: true,
        ..NodeView::default()
    };
    View {
        leader: id(voters[0]),
        configs: vec![ids(voters)],
        learners: ids(all).difference(&ids(voters)).copied().collect(),
        nodes: all.iter().map(|number| (id(*number), node_view(number))).collect(),
        target: 3,
        replace_after: REPLACE_AFTER,
        neighbours: Nodes::new(),
        has_store: false,
        is_marked_alone: false,
    }
}

fn set_silence(view: &mut View, number: u64, seconds: u64) {
    view.nodes.get_mut(&id(number)).unwrap().silence = Duration::from_secs(seconds);
}

pub(super) fn set_locations(view: &mut View, locations: &[(u64, &str, &str)]) {
    for (number, zone, host) in locations {
        let node = view.nodes.get_mut(&id(*number)).unwrap();
        (node.zone, node.host) = ((*zone).to_owned(), (*host).to_owned());
    }
}

pub(super) fn leave(view: &mut View, number: u64) {
    view.nodes.get_mut(&id(number)).unwrap().leaving = Some(Duration::ZERO);
}

#[test]
fn the_voter_set_grows_with_the_live_nodes() {
    for (all, target, expected) in [
        (vec![1], 3, 1),
        (vec![1, 2], 3, 2),
        (vec![1, 2, 3], 3, 3),
        (vec![1, 2, 3, 4], 5, 3),
        (vec![1, 2, 3, 4, 5], 5, 5),
        (vec![1, 2, 3, 4, 5, 6], 3, 3),
        (vec![1, 2], 1, 1),
    ] {
        let view = View { target, ..healthy(&[1], &all) };
        let step = plan(&view).step;
        if let Step::SetVoters(voters) = step {
            assert_eq!(voters.len(), expected, "{all:?}");
        } else {
            let keeps_voters = matches!(step, Step::Idle | Step::RemoveLearners(_));
            assert!(expected == 1 && keeps_voters, "{all:?}: {step:?}");
        }
    }
}

#[test]
fn a_candidate_becomes_a_learner_and_is_promoted_once_caught_up() {
    let mut view = healthy(&[1, 2], &[1, 2, 3]);
    view.learners.clear();
    view.nodes.get_mut(&id(3)).unwrap().is_caught_up = false;
    assert_eq!(plan(&view).step, Step::AddLearners(ids(&[3])));
    view.learners = ids(&[3]);
    assert_eq!(plan(&view).step, Step::Wait);
    view.nodes.get_mut(&id(3)).unwrap().is_caught_up = true;
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 3])));
}

#[test]
fn a_dead_voter_is_replaced_by_a_spare_and_kept_without_one() {
    let mut spare = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    set_silence(&mut spare, 3, 9);
    assert_eq!(plan(&spare).step, Step::RemoveLearners(ids(&[4])), "it may only stall");
    set_silence(&mut spare, 3, 11);
    assert_eq!(plan(&spare).step, Step::SetVoters(ids(&[1, 2, 4])));
    let mut no_spare = healthy(&[1, 2, 3], &[1, 2, 3]);
    set_silence(&mut no_spare, 3, 11);
    assert_eq!(plan(&no_spare).step, Step::Idle);
}

#[test]
fn a_dead_voter_is_dropped_where_that_leaves_two_neighbours() {
    for (neighbours, expected) in [
        (&[1, 2][..], Step::SetVoters(ids(&[1, 2]))),
        (&[1], Step::Idle),
        (&[1, 3], Step::Idle),
        (&[1, 2, 3], Step::Idle),
    ] {
        let mut view = View { neighbours: ids(neighbours), ..healthy(&[1, 2, 3], &[1, 2, 3]) };
        set_silence(&mut view, 3, 11);
        assert_eq!(plan(&view).step, expected, "{neighbours:?}");
    }
}

#[test]
fn a_voter_whose_process_has_ended_is_replaced_at_once() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    view.nodes.get_mut(&id(3)).unwrap().is_proven_dead = true;
    let decision = plan(&view);
    assert_eq!(decision.step, Step::SetVoters(ids(&[1, 2, 4])));
    assert!(decision.reason.contains("has ended"), "{}", decision.reason);
}

#[test]
fn two_dead_voters_of_five_are_dropped_to_tolerate_another_failure() {
    let mut view = View { target: 5, ..healthy(&[1, 2, 3, 4, 5], &[1, 2, 3, 4, 5]) };
    set_silence(&mut view, 5, 11);
    assert_eq!(plan(&view).step, Step::Idle, "four of five bear one more, as three would");
    set_silence(&mut view, 4, 11);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 3])));
}

#[test]
fn a_leaving_voter_is_removed_even_if_another_is_silent() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    leave(&mut view, 2);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 3, 4])));
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3]);
    leave(&mut view, 2);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 3])));
    set_silence(&mut view, 3, 5);
    assert_eq!(plan(&view).step, Step::Wait, "it may be that a new leader has not heard of it yet");
    view.nodes.get_mut(&id(2)).unwrap().leaving = Some(REPLACEMENT_WAIT);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1])));
}

#[test]
fn a_leaving_leader_hands_over_or_promotes_a_successor_first() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    leave(&mut view, 1);
    assert_eq!(plan(&view).step, Step::HandOver(id(2)));
    let mut view = healthy(&[1], &[1, 2]);
    leave(&mut view, 1);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2])));
    let mut view = healthy(&[1], &[1]);
    leave(&mut view, 1);
    assert_eq!(plan(&view).step, Step::Idle);
}

#[test]
fn the_successor_of_a_leaving_leader_replaces_a_voter_that_has_gone() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    leave(&mut view, 1);
    leave(&mut view, 2);
    set_silence(&mut view, 3, 11);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 4])));
    set_silence(&mut view, 3, 5);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 3, 4])), "it still has a session");
    view.nodes.get_mut(&id(3)).unwrap().session = None;
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 4])));
    view.has_store = true;
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 3, 4])));
}

#[test]
fn a_draining_voter_stays_until_a_spare_has_caught_up_that_is_as_well_placed() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    view.nodes.get_mut(&id(3)).unwrap().draining = Some(Duration::from_secs(3_600));
    set_locations(&mut view, &[(1, "", "a"), (2, "", "b"), (3, "", "c"), (4, "", "b")]);
    assert_eq!(plan(&view).step, Step::RemoveLearners(ids(&[4])));
    set_locations(&mut view, &[(4, "", "c")]);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 2, 4])));
    view.nodes.get_mut(&id(4)).unwrap().is_caught_up = false;
    assert_eq!(plan(&view).step, Step::Wait);
    view.learners.clear();
    assert_eq!(plan(&view).step, Step::AddLearners(ids(&[4])));
}

#[test]
fn a_leader_without_a_vote_hands_over() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3]);
    view.configs.push(ids(&[2, 3]));
    assert_eq!(plan(&view).step, Step::Finish);
    let mut view = healthy(&[2, 3, 4], &[1, 2, 3, 4]);
    view.leader = id(1);
    view.nodes.get_mut(&id(2)).unwrap().is_caught_up = false;
    assert_eq!(plan(&view).step, Step::HandOver(id(3)));
    set_silence(&mut view, 3, 2);
    assert_eq!(plan(&view).step, Step::HandOver(id(4)));
    for number in [2, 3, 4] {
        set_silence(&mut view, number, 2);
    }
    assert_eq!(plan(&view).step, Step::Idle);
}

#[test]
fn a_joint_configuration_is_completed_first() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    view.configs.push(ids(&[1, 2, 4]));
    assert_eq!(plan(&view).step, Step::Finish);
    set_silence(&mut view, 2, 20);
    set_silence(&mut view, 4, 20);
    assert_eq!(plan(&view).step, Step::Idle, "where it leads, there is no quorum");
}

#[test]
fn voters_are_spread_over_zones_and_hosts() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    set_locations(&mut view, &[(1, "", "a"), (2, "", "a"), (3, "", "b"), (4, "", "c")]);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 3, 4])));
    view.nodes.get_mut(&id(4)).unwrap().is_settled = false;
    assert_eq!(
        plan(&view).step,
        Step::RemoveLearners(ids(&[4])),
        "not for a node that has just come"
    );
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    set_locations(&mut view, &[(1, "x", "a"), (2, "x", "b"), (3, "y", "c"), (4, "z", "c")]);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 3, 4])));
    let mut view = healthy(&[1], &[1, 2, 3, 4]);
    set_locations(&mut view, &[(1, "", "a"), (2, "", "a"), (3, "", "b"), (4, "", "c")]);
    assert_eq!(plan(&view).step, Step::SetVoters(ids(&[1, 3, 4])));
}

#[test]
fn unneeded_learners_are_removed() {
    let mut view = healthy(&[1, 2, 3], &[1, 2, 3, 4]);
    assert_eq!(plan(&view).step, Step::RemoveLearners(ids(&[4])));
    let node = view.nodes.get_mut(&id(4)).unwrap();
    (node.session, node.leaving) = (None, Some(Duration::ZERO));
    assert_eq!(plan(&view).step, Step::RemoveLearners(ids(&[4])));
}

#[test]
fn with_a_store_two_machines_get_equal_votes() {
    // One node for each letter, which names its machine. The first three vote.
    for (hosts, has_store, expected) in [
        ("aab", true, "ab"),
        ("aaab", true, "ab"),
        ("aababb", true, "aabb"),
        ("aabc", true, "aab"),
        ("aaa", true, "aaa"),
        ("aab", false, "aab"),
    ] {
        let mut view = View { has_store, ..healthy(&[1, 2, 3], &[1, 2, 3]) };
        let model = view.nodes[&view.leader].clone();
        for (number, host) in (1..).zip(hosts.chars()) {
            let node = NodeView { host: host.to_string(), ..model.clone() };
            view.nodes.extend(ids(&[number]).into_iter().map(|id| (id, node.clone())));
        }
        let goal = choice::goal(&view, &view.configs[0], &view.candidates());
        let actual: String = goal.iter().map(|id| view.nodes[id].host.as_str()).collect();
        assert_eq!(actual, expected, "{hosts}");
    }
}
