//! Tests of what a survivor decides when lock files show that other voters on its machine have
//! died.
//!
//! All views are from node 1.

use quorate_raft::replica::raft::Types;

use super::*;

const DEAD: Evidence = Evidence::Dead { is_durable: false };

fn node(number: u64) -> NodeId {
    NodeId::from_random(number)
}

fn at(index: u64) -> Option<LogId> {
    type Leader =
        <<Types as openraft::RaftTypeConfig>::LeaderId as openraft::vote::RaftLeaderId>::Committed;
    let leader = openraft::impls::leader_id_adv::LeaderId { term: 1, node_id: node(9) };
    let leader: Leader = leader;
    Some(LogId::new(leader, index))
}

/// Returns node 1's view, with nodes `1..=voters` as voters.
fn view(voters: u64, others: &[(u64, Evidence, SurveyAnswer)]) -> View {
    let other = |(id, evidence, answer): &(u64, Evidence, SurveyAnswer)| {
        let is_in_memory = *evidence == Evidence::Alive;
        let other = PeerStatus {
            evidence: *evidence,
            answer: *answer,
            is_in_memory,
            may_continue: is_in_memory,
        };
        (node(*id), other)
    };
    View {
        node: node(1),
        configurations: vec![(1..=voters).map(node).collect()],
        others: others.iter().map(other).collect(),
        is_led: false,
        is_current: true,
        isolated_for: Some(Duration::from_millis(300)),
        last: at(10),
        is_durable: false,
        silence: Duration::ZERO,
        silence_max: Duration::from_secs(2),
        claim: None,
        may_vote: true,
        is_fleet: false,
        lost_for: timeouts::CATCH_UP_TIMEOUT,
        has_promised: false,
    }
}

#[track_caller]
fn assert_halts(view: &View, word: &str) {
    let Action::Halt(reason) = decide(view) else { panic!("{:?}", decide(view)) };
    assert!(reason.contains(word), "{reason}");
}

#[test]
fn a_node_that_is_catching_up_does_not_reform() {
    let mut joiner = view(1, &[(2, DEAD, SurveyAnswer::Unasked)]);
    joiner.configurations = vec![[node(2)].into()];
    joiner.is_current = false;
    assert_halts(&joiner, "caught up");
    joiner.is_current = true;
    assert_eq!(decide(&joiner), Action::Reform);
}

#[test]
fn a_sole_voter_or_a_node_with_a_leader_does_nothing() {
    assert_eq!(decide(&view(1, &[])), Action::Idle);
    assert_eq!(decide(&view(0, &[])), Action::Idle);
    let mut led =
        view(3, &[(2, Evidence::Unknown, SurveyAnswer::Unasked), (3, DEAD, SurveyAnswer::Unasked)]);
    led.is_led = true;
    assert_eq!(decide(&led), Action::Idle);
    led.is_led = false;
    assert_halts(&led, "no leader");
}

#[test]
fn the_survivor_of_two_local_voters_continues() {
    assert_eq!(decide(&view(2, &[(2, DEAD, SurveyAnswer::Unasked)])), Action::Reform);
    // The other voter could not commit alone, however long this node was cut off.
    let mut long = view(2, &[(2, DEAD, SurveyAnswer::Unasked)]);
    long.isolated_for = Some(Duration::from_secs(3600));
    assert_eq!(decide(&long), Action::Reform);
    // Even before any node has noticed the silence.
    let mut soon = view(2, &[(2, DEAD, SurveyAnswer::Unasked)]);
    soon.is_led = true;
    assert_eq!(decide(&soon), Action::Reform);
}

#[test]
fn a_stopped_or_foreign_or_durable_peer_halts_the_survivor() {
    assert_halts(&view(2, &[(2, Evidence::Alive, SurveyAnswer::Unasked)]), "no leader");
    assert_halts(&view(2, &[(2, Evidence::Unknown, SurveyAnswer::Unasked)]), "no leader");
    assert_halts(
        &view(2, &[(2, Evidence::Dead { is_durable: true }, SurveyAnswer::Unasked)]),
        "on disk",
    );
    assert_halts(
        &view(
            3,
            &[(2, DEAD, SurveyAnswer::Unasked), (3, Evidence::Unknown, SurveyAnswer::Unasked)],
        ),
        "no leader",
    );
    let others = [
        (2, DEAD, SurveyAnswer::Unasked),
        (3, DEAD, SurveyAnswer::Unasked),
        (4, DEAD, SurveyAnswer::Unasked),
        (5, Evidence::Unknown, SurveyAnswer::Free { last: None }),
    ];
    assert_halts(&view(5, &others), "nothing proves");
    let mut never = view(2, &[(2, DEAD, SurveyAnswer::Unasked)]);
    never.isolated_for = None;
    assert_halts(&never, "since its start");
}

#[test]
fn the_survivor_with_the_longer_log_continues() {
    let others = |answer| {
        let dead = [2, 3, 4].map(|id| (id, DEAD, SurveyAnswer::Unasked));
        [dead[0], dead[1], dead[2], (5, Evidence::Alive, answer)]
    };
    let action = |answer| decide(&view(5, &others(answer)));
    assert_eq!(action(SurveyAnswer::Unasked), Action::Ask(vec![node(5)]));
    assert_eq!(action(SurveyAnswer::Free { last: at(11) }), Action::Await(node(5)));
    assert_eq!(action(SurveyAnswer::Free { last: at(10) }), Action::Collect(vec![node(5)]));
    assert_eq!(action(SurveyAnswer::Free { last: None }), Action::Collect(vec![node(5)]));
    assert_eq!(action(SurveyAnswer::Promised { last: at(9) }), Action::Reform);
    assert_eq!(action(SurveyAnswer::HasLeader), Action::Idle);
    assert_halts(&view(5, &others(SurveyAnswer::Silent)), "does not answer");
    // With equal logs, both survivors choose the same node.
    let mut theirs = view(5, &[(1, Evidence::Alive, SurveyAnswer::Free { last: at(10) })]);
    theirs.node = node(5);
    theirs.others.extend(view(5, &others(SurveyAnswer::Unasked)).others);
    theirs.others.remove(&node(5));
    assert_eq!(decide(&theirs), Action::Await(node(1)));
}

#[test]
fn a_survivor_that_was_isolated_for_too_long_halts() {
    let mut isolated =
        view(3, &[(2, DEAD, SurveyAnswer::Unasked), (3, DEAD, SurveyAnswer::Unasked)]);
    assert_eq!(decide(&isolated), Action::Reform);
    isolated.isolated_for = Some(ISOLATION_MAX + Duration::from_millis(1));
    assert_halts(&isolated, "apart");
}

#[test]
fn observers_are_surveyed_and_a_joint_quorum_needs_both_sets() {
    let observer = |answer| {
        decide(&view(2, &[(2, DEAD, SurveyAnswer::Unasked), (7, Evidence::Unknown, answer)]))
    };
    assert_eq!(observer(SurveyAnswer::Unasked), Action::Ask(vec![node(7)]));
    assert!(matches!(observer(SurveyAnswer::Silent), Action::Halt(_)));
    // The observer has more entries, but cannot prove the deaths from its host.
    assert_eq!(observer(SurveyAnswer::Free { last: at(99) }), Action::Collect(vec![node(7)]));
    assert_eq!(observer(SurveyAnswer::Promised { last: at(99) }), Action::Reform);
    let others = [(2, DEAD, SurveyAnswer::Unasked), (3, Evidence::Alive, SurveyAnswer::Unasked)];
    let mut joint = view(1, &others);
    joint.configurations.push([1, 2, 3].map(node).into());
    assert_halts(&joint, "no leader");
    joint.configurations.push([2].map(node).into());
    assert_eq!(decide(&joint), Action::Ask(vec![node(3)]));
}

#[test]
fn one_of_two_local_voters_takes_over_after_the_timeout() {
    let mut silent = view(2, &[(2, Evidence::Alive, SurveyAnswer::Unasked)]);
    silent.silence = Duration::from_millis(1_999);
    assert_halts(&silent, "no leader");
    silent.silence = Duration::from_secs(2);
    assert_eq!(decide(&silent), Action::TakeOver(node(2)));
    let refuse = |change: &dyn Fn(&mut View)| {
        let mut view = silent.clone();
        change(&mut view);
        assert_halts(&view, "no leader");
    };
    refuse(&|view| view.is_durable = true);
    refuse(&|view| view.is_current = false);
    // The other voter is remote or durable.
    refuse(&|view| view.others.get_mut(&node(2)).unwrap().is_in_memory = false);
    // A third node is, was or is becoming a voter.
    refuse(&|view| view.configurations.push([1, 2, 3].map(node).into()));
    refuse(&|view| view.configurations.insert(0, [1, 2, 3].map(node).into()));
    refuse(&|view| view.configurations = vec![[1, 2, 3].map(node).into()]);
    // This node is only an observer.
    refuse(&|view| view.configurations = vec![[2, 3].map(node).into()]);
    // This node may have lost its vote already, leaving the other to commit alone.
    refuse(&|view| view.configurations.push([node(2)].into()));
    // A second voter is being added, or the other voter is being removed.
    for sets in [vec![vec![1], vec![1, 2]], vec![vec![2], vec![1, 2]], vec![vec![1, 2], vec![1]]] {
        let mut changing = silent.clone();
        let set = |set: &Vec<u64>| set.iter().copied().map(node).collect();
        changing.configurations = sets.iter().map(set).collect();
        assert_eq!(decide(&changing), Action::TakeOver(node(2)), "{sets:?}");
    }
    silent.is_led = true;
    assert_eq!(decide(&silent), Action::Idle);
}

#[test]
fn a_node_respects_a_claim_unless_it_is_void() {
    let next = quorate_base::ids::FormationId::first(7).next(8);
    let claim = Claim { next, by: node(2), other: node(1), is_shared: false };
    let mut left = view(2, &[(2, Evidence::Alive, SurveyAnswer::Unasked)]);
    (left.claim, left.silence) = (Some(claim), Duration::from_secs(60));
    assert_eq!(decide(&left), Action::Follow(claim));
    left.others.get_mut(&node(2)).unwrap().evidence = DEAD;
    assert_eq!(decide(&left), Action::Reform);
    left.claim = Some(Claim { is_shared: true, ..claim });
    assert_halts(&left, "has died since");
    // The cluster of a claimant that left cleanly, or whose fate is unknown, may still run.
    left.others.get_mut(&node(2)).unwrap().evidence = Evidence::Unknown;
    assert_eq!(decide(&left), Action::Follow(Claim { is_shared: true, ..claim }));
}

#[test]
fn a_survivor_that_has_promised_another_node_of_a_fleet_halts() {
    let lost = view(3, &[(2, DEAD, SurveyAnswer::Unasked), (3, DEAD, SurveyAnswer::Unasked)]);
    assert_halts(&View { has_promised: true, is_fleet: true, ..lost }, "may have gone on");
}

#[test]
fn the_survivor_first_catches_up_with_a_node_that_must_not_vote() {
    let ahead = (3, Evidence::Unknown, SurveyAnswer::Free { last: at(11) });
    let mut behind = view(2, &[(2, DEAD, SurveyAnswer::Unasked), ahead]);
    behind.lost_for = Duration::ZERO;
    assert_halts(&behind, "catches up");
    assert_eq!(
        decide(&View { lost_for: timeouts::CATCH_UP_TIMEOUT, ..behind }),
        Action::Collect(vec![node(3)])
    );
}
