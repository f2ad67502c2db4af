//! Runs the choice of voters against a model of a cluster under random events, and checks that it
//! always keeps a quorum and terminates.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;

use super::*;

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
    /// Begins or cancels a drain.
    Drain(usize),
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
    is_draining: bool,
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
            is_draining: false,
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
                draining: process.is_draining.then_some(Duration::from_secs(1)),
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
            nodes: nodes.into_iter().collect(),
            target: self.target,
            replace_after: REPLACE_AFTER,
            neighbours: Nodes::new(),
            has_store: false,
            is_marked_alone: false,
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
                let drains = |id: &&NodeId| view.nodes[*id].draining.is_some();
                let staying = current.iter().filter(|id| !drains(id) && is_responsive(id));
                // The nodes that stay need a majority, even if that takes fewer voters.
                let needs_majority =
                    current.iter().any(|id| drains(&id)) && staying.count() * 2 <= current.len();
                let is_leaving = is_leaving || needs_majority;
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
            Event::Drain(index) => self.pick(index).is_draining ^= true,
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
        if self.processes.keys().filter(stays).any(|id| self.processes[id].is_draining) {
            let lasts = |id: &&NodeId| stays(id) && !self.processes[*id].is_draining;
            if self.processes.keys().any(|id| lasts(&id)) {
                assert!(lasts(&&self.leader), "{} leads while it drains", self.leader);
                assert!(voters.iter().filter(lasts).count() * 2 > voters.len(), "{voters:?}");
            }
            return;
        }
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
        2 => (0..12usize).prop_map(Event::Drain),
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
        world.processes.values_mut().for_each(|process| process.is_draining = false);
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
