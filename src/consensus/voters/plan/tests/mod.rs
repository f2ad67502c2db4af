//! Example and property tests of the planner.
//!
//! In the model, nodes join, leave, die and stall while the planner moves votes.

mod distance;
mod rollout;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;
use crate::ids::SessionId;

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

/// An event in the model.
#[derive(Clone, Debug)]
enum Event {
    Join {
        zone: u8,
        host: u8,
    },
    Crash(usize),
    Recover(usize),
    Leave(usize),
    ChangeLeader(usize),
    /// Advances time by this many seconds.
    Advance(u8),
    /// Runs the planner once. `muted` lists nodes that appear silent, and for how many seconds.
    Plan {
        muted: Vec<(usize, u8)>,
        outcome: Outcome,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Done,
    Lost,
    Interrupted,
}

#[derive(Clone, Debug)]
struct Process {
    zone: u8,
    host: u8,
    /// Seconds since the process died or stalled.
    dead_for: Option<u64>,
    leaving_for: Option<u64>,
    has_session: bool,
    is_caught_up: bool,
}

#[derive(Debug)]
struct World {
    processes: BTreeMap<NodeId, Process>,
    configs: Vec<Nodes>,
    learners: Nodes,
    leader: NodeId,
    target: usize,
}

impl World {
    fn new(target: usize) -> Self {
        let mut world = Self {
            processes: BTreeMap::new(),
            configs: vec![ids(&[1])],
            learners: Nodes::new(),
            leader: id(1),
            target,
        };
        world.join(0, 0);
        world
    }

    fn join(&mut self, zone: u8, host: u8) {
        let new = id(self.processes.len() as u64 + 1);
        let process = Process {
            zone,
            host,
            dead_for: None,
            leaving_for: None,
            has_session: true,
            is_caught_up: false,
        };
        self.processes.insert(new, process);
    }

    fn pick(&mut self, index: usize) -> &mut Process {
        let position = index % self.processes.len();
        self.processes.values_mut().nth(position).unwrap()
    }

    fn is_alive(&self, id: &NodeId) -> bool {
        self.processes.get(id).is_some_and(|process| process.dead_for.is_none())
    }

    fn is_quorate(&self, voters: &Nodes) -> bool {
        voters.iter().filter(|id| self.is_alive(id)).count() > voters.len() / 2
    }

    /// Replaces a dead leader; a demoted one keeps leading. Returns `false` without a quorum.
    fn elect(&mut self, preferred: usize) -> bool {
        if !self.configs.iter().all(|voters| self.is_quorate(voters)) {
            return false;
        }
        if !self.is_alive(&self.leader) {
            let last = self.configs.last().unwrap();
            let alive: Vec<_> = last.iter().copied().filter(|id| self.is_alive(id)).collect();
            self.leader = alive[preferred % alive.len()];
        }
        true
    }

    fn view(&self, muted: &[(usize, u8)]) -> View {
        let name = |number: u8| if number == 0 { String::new() } else { number.to_string() };
        let mut nodes = BTreeMap::new();
        for (position, (id, process)) in self.processes.iter().enumerate() {
            let muted_for =
                muted.iter().find(|(index, _)| index % self.processes.len() == position);
            let muted_for =
                muted_for.filter(|_| *id != self.leader).map_or(0, |(_, seconds)| *seconds);
            let silence = process.dead_for.unwrap_or(0).max(u64::from(muted_for));
            let node_view = NodeView {
                host: name(process.host),
                zone: name(process.zone),
                silence: Duration::from_secs(silence),
                leaving: process.leaving_for.map(Duration::from_secs),
                session: process.has_session.then_some(SessionId(id.as_u64())),
                is_settled: true,
                is_caught_up: process.is_caught_up,
                is_abandoned: !process.has_session,
                ..NodeView::default()
            };
            nodes.insert(*id, node_view);
        }
        View {
            leader: self.leader,
            configs: self.configs.clone(),
            learners: self.learners.clone(),
            nodes,
            target: self.target,
            replace_after: REPLACE_AFTER,
            neighbours: Nodes::new(),
        }
    }

    /// Asserts that the step is safe according to `view`.
    fn assert_safe(&self, view: &View, decision: &Decision) {
        let is_responsive =
            |id: &NodeId| *id == view.leader || view.nodes[id].silence <= Duration::from_secs(1);
        let is_quorate = |voters: &Nodes| {
            voters.iter().filter(|id| is_responsive(id)).count() > voters.len() / 2
        };
        match &decision.step {
            Step::SetVoters(goal) => {
                let current = &view.configs[0];
                assert!(view.configs.len() == 1 && goal != current && goal.contains(&view.leader));
                assert!(is_quorate(current) && is_quorate(goal), "{current:?} {decision:?}");
                for new in goal.difference(current) {
                    assert!(view.learners.contains(new) && view.nodes[new].is_caught_up);
                    assert!(is_responsive(new) && view.nodes[new].leaving.is_none());
                }
                let is_leaving = current.iter().any(|id| view.nodes[id].leaving.is_some());
                if !is_leaving && current.len() <= view.target {
                    assert!(
                        view.fault_tolerance(goal) >= view.fault_tolerance(current),
                        "{current:?} {decision:?}"
                    );
                }
                assert!(goal.len() <= view.target.max(2) || is_leaving, "{current:?} {decision:?}");
            }
            Step::Finish => assert!(is_quorate(view.configs.last().unwrap())),
            Step::AddLearners(new) => {
                assert!(new.iter().all(|id| is_responsive(id) && !view.learners.contains(id)));
            }
            Step::RemoveLearners(old) => assert!(old.is_subset(&view.learners)),
            Step::HandOver(successor) => {
                assert!(
                    view.configs[0].contains(successor)
                        && is_responsive(successor)
                        && *successor != view.leader
                );
            }
            Step::UpdateAddress(_) | Step::Idle | Step::Wait => {}
        }
    }

    fn apply(&mut self, step: &Step, outcome: Outcome) {
        if outcome == Outcome::Lost {
            return;
        }
        match step {
            Step::SetVoters(goal) => {
                let joint_voters = goal.union(&self.configs[0]);
                assert!(joint_voters.count() > 0);
                self.configs.push(goal.clone());
                if outcome == Outcome::Done {
                    self.finish();
                }
            }
            Step::Finish => self.finish(),
            Step::AddLearners(new) => self.learners.extend(new),
            Step::RemoveLearners(old) => self.learners.retain(|id| !old.contains(id)),
            Step::HandOver(successor) => self.leader = *successor,
            Step::UpdateAddress(_) | Step::Idle | Step::Wait => {}
        }
    }

    fn finish(&mut self) {
        let last = self.configs.pop().unwrap();
        let old_voters: Nodes = self.configs.iter().flatten().copied().collect();
        self.learners.extend(old_voters);
        self.learners.retain(|id| !last.contains(id));
        self.configs = vec![last];
    }

    fn advance(&mut self, seconds: u64) {
        for process in self.processes.values_mut() {
            let add_time = |time: &mut Option<u64>| *time = time.map(|time| time + seconds);
            add_time(&mut process.dead_for);
            add_time(&mut process.leaving_for);
            if process.dead_for > Some(2) {
                process.has_session = false;
            }
        }
        for id in &self.learners {
            self.processes.get_mut(id).unwrap().is_caught_up = true;
        }
    }

    fn turn(&mut self, event: Event) {
        match event {
            Event::Join { zone, host } if self.processes.len() < 12 => self.join(zone, host),
            Event::Join { .. } => {}
            Event::Crash(index) => {
                self.pick(index).dead_for.get_or_insert(0);
                self.advance(1);
            }
            Event::Recover(index) => {
                let process = self.pick(index);
                (process.dead_for, process.leaving_for) = (None, None);
                process.has_session = true;
            }
            Event::Leave(index) => {
                self.pick(index).leaving_for.get_or_insert(0);
            }
            Event::ChangeLeader(index) => {
                // In a joint configuration, an outgoing voter can win the election.
                let all: Nodes = self.configs.iter().flatten().copied().collect();
                let alive: Vec<_> = all.into_iter().filter(|id| self.is_alive(id)).collect();
                if !alive.is_empty() {
                    self.leader = alive[index % alive.len()];
                }
            }
            Event::Advance(seconds) => self.advance(u64::from(seconds)),
            Event::Plan { muted, outcome } => {
                if !self.elect(0) {
                    return;
                }
                let is_view_accurate = self
                    .processes
                    .values()
                    .all(|process| process.dead_for != Some(0) && process.dead_for != Some(1));
                let view = self.view(&muted);
                let decision = plan(&view);
                self.assert_safe(&view, &decision);
                self.apply(&decision.step, outcome);
                if is_view_accurate {
                    let are_quorate = self.configs.iter().all(|voters| self.is_quorate(voters));
                    assert!(are_quorate, "{decision:?} lost the quorum of {:?}", self.configs);
                }
            }
        }
    }

    /// Runs the planner without further events until it is idle.
    fn settle(&mut self) {
        self.advance(20);
        let mut seen = BTreeSet::new();
        for _ in 0..60 {
            if !self.elect(0) {
                return;
            }
            let view = self.view(&[]);
            let decision = plan(&view);
            self.assert_safe(&view, &decision);
            if let Step::SetVoters(goal) = &decision.step {
                assert!(seen.insert(goal.clone()), "{goal:?} for the second time: {decision:?}");
            }
            if decision.step == Step::Idle {
                self.apply(&decision.step, Outcome::Done);
                assert_eq!(plan(&self.view(&[])), decision);
                return self.assert_settled(&view);
            }
            self.apply(&decision.step, Outcome::Done);
            self.advance(2);
            // A leaving node exits once it is demoted.
            let voters = self.configs.last().unwrap().clone();
            for (id, process) in &mut self.processes {
                if process.leaving_for.is_some() && !voters.contains(id) {
                    process.has_session = false;
                    process.dead_for.get_or_insert(20);
                }
            }
        }
        panic!("no end of plans: {:?}", plan(&self.view(&[])));
    }

    fn assert_settled(&self, view: &View) {
        let voters = &self.configs[0];
        assert!(voters.contains(&self.leader), "{} leads without a vote", self.leader);
        let stays = |id: &&NodeId| {
            let process = &self.processes[*id];
            process.dead_for.is_none() && process.leaving_for.is_none()
        };
        let live = self.processes.keys().filter(stays).count();
        if live == 0 {
            return;
        }
        let leavers = voters.iter().filter(|id| self.processes[*id].leaving_for.is_some());
        assert_eq!(leavers.filter(|id| self.is_alive(id)).count(), 0, "{voters:?}");
        let staying = voters.iter().filter(stays).count();
        let expected = choice::voter_count(live, self.target);
        assert!(staying >= expected.min(live), "{staying} of {voters:?}, expected {expected}");
        if staying == voters.len() {
            assert_eq!(staying, expected);
        } else {
            // A dead voter is kept only if no set of live nodes would tolerate more failures.
            assert!(
                live < self.target && view.fault_tolerance(voters) >= (expected - 1) / 2,
                "{voters:?}"
            );
        }
        for out in voters.iter().filter(|_| staying == voters.len()) {
            for new in self.processes.keys().filter(stays).filter(|id| !voters.contains(id)) {
                let mut swapped = voters.clone();
                swapped.remove(out);
                swapped.insert(*new);
                let is_leader = *out == self.leader;
                let is_better = choice::crowding(view, &swapped) < choice::crowding(view, voters);
                assert!(is_leader || !is_better, "{new} instead of {out} would spread votes");
            }
        }
    }
}

fn turns() -> impl Strategy<Value = Vec<Event>> {
    let outcome = prop_oneof![
        4 => Just(Outcome::Done),
        1 => Just(Outcome::Lost),
        1 => Just(Outcome::Interrupted),
    ];
    let muted = prop::collection::vec((0..12usize, prop_oneof![Just(2u8), Just(12u8)]), 0..3);
    let muted = prop_oneof![3 => Just(Vec::new()), 1 => muted];
    let event = prop_oneof![
        4 => (0..4u8, 0..5u8).prop_map(|(zone, host)| Event::Join { zone, host }),
        2 => (0..12usize).prop_map(Event::Crash),
        1 => (0..12usize).prop_map(Event::Recover),
        1 => (0..12usize).prop_map(Event::Leave),
        1 => (0..12usize).prop_map(Event::ChangeLeader),
        3 => (1..15u8).prop_map(Event::Advance),
        12 => (muted, outcome).prop_map(|(muted, outcome)| Event::Plan { muted, outcome }),
    ];
    prop::collection::vec(event, 0..60)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    #[test]
    fn planning_always_keeps_the_quorum_and_terminates(
        target in prop_oneof![Just(1usize), Just(3), Just(5)],
        turns in turns(),
    ) {
        let mut world = World::new(target);
        for event in turns {
            world.turn(event);
        }
        world.settle();
    }
}

/// An outgoing voter wins the election during a joint configuration.
#[test]
fn no_leader_is_left_without_a_vote() {
    let plan = |outcome| Event::Plan { muted: Vec::new(), outcome };
    let join = || Event::Join { zone: 0, host: 0 };
    let mut world = World::new(3);
    (0..7).for_each(|_| world.turn(join()));
    for event in [
        plan(Outcome::Done),
        Event::Crash(3),
        plan(Outcome::Done),
        join(),
        Event::Leave(9),
        Event::ChangeLeader(1),
        Event::Crash(3),
        plan(Outcome::Done),
        plan(Outcome::Interrupted),
        Event::ChangeLeader(0),
        plan(Outcome::Done),
    ] {
        world.turn(event);
    }
    world.settle();
}
