//! Stands in for the recovery's driver in a simulated [`World`], and performs the actions of each
//! node's state machine. Each step takes a random time, and each request or reply may be lost.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_disk::locks::{Claim, Evidence};
use quorate_raft::replica::raft::{LogId, foreign_id};
use quorate_raft::replica::record::{Kind, Record, newest};
use rand::RngExt;

use super::world::{SESSION_TIMEOUT, State, World};
use crate::recovery::machine::change::{Change, Move, Start};
use crate::recovery::machine::decision::Peer;
use crate::recovery::machine::destination::Destination;
use crate::recovery::machine::facts::Candidate;
use crate::recovery::machine::fast_decision::{self, PeerStatus, SurveyAnswer};
use crate::recovery::machine::fast_path::Locks;
use crate::recovery::machine::founding::{Scan, Source};
use crate::recovery::machine::observation::Observation;
use crate::recovery::machine::proof::Replies;
use crate::recovery::machine::report::Report;
use crate::recovery::machine::slow_path::RoundResult;
use crate::recovery::machine::{Action, Event};

/// The share of requests that are lost, and of replies.
const LOSS: f64 = 0.03;

impl World {
    /// Runs `task` soon, or now and then much later, unless the process dies first.
    fn later(&mut self, number: usize, task: impl FnOnce(&mut Self) + 'static) {
        let longest = if self.rng.random_bool(0.1) { 1_500 } else { 150 };
        let delay = Duration::from_millis(self.rng.random_range(0..longest));
        self.tasks.push((self.now + delay, number, Box::new(task)));
    }

    /// Has each of `nodes` answer later, and passes the replies that arrive to `then` later still.
    fn call<T: 'static>(
        &mut self,
        caller: usize,
        nodes: Vec<NodeId>,
        answer: impl Fn(&mut Self, usize) -> Option<T> + 'static,
        then: impl FnOnce(&mut Self, Vec<Option<T>>) + 'static,
    ) {
        self.later(caller, move |world| {
            let ask = |node| {
                let other = world.number_of(node);
                let arrives = world.reaches(caller, other) && !world.rng.random_bool(LOSS);
                let reply = arrives.then(|| answer(world, other))?;
                reply.filter(|_| !world.rng.random_bool(LOSS))
            };
            let replies = nodes.into_iter().map(ask).collect();
            world.later(caller, move |world| then(world, replies));
        });
    }

    /// Passes `event` to the process's machine. Returns `false` if that refuses it.
    fn handle(&mut self, number: usize, event: Event) -> bool {
        let facts = self.facts(number);
        let actions = self.processes[number].machine.handle(self.now, &facts, event);
        let is_refused = actions.iter().any(|it| matches!(it, Action::Refuse(_)));
        actions.into_iter().for_each(|action| self.perform(number, action));
        !is_refused
    }

    fn deliver(&mut self, number: usize, event: Event) {
        self.later(number, move |world| _ = world.handle(number, event));
    }

    pub(super) fn fire_timers(&mut self, number: usize) {
        let now = self.now;
        let process = &self.processes[number];
        let is_member = process.log.is_some();
        let is_due = |at| at <= now;
        let may_survey =
            !process.is_surveying && process.machine.next_lock_check(now).is_some_and(is_due);
        let may_count =
            !process.is_counting && process.machine.next_probe_round(now).is_some_and(is_due);
        if may_survey && is_member {
            if self.leader_of(number, Duration::from_millis(100)).is_some() {
                self.processes[number].machine.observe(Observation::LeaderHeard);
            } else {
                self.handle(number, Event::LocksRead(Box::new(self.read_locks(number))));
            }
        }
        if may_count && self.rng.random_bool(0.2) {
            let has_records = !is_member && !self.journals(number).is_empty();
            self.handle(number, Event::ProbeRoundDue { has_records });
        }
    }

    pub(super) fn follow(&mut self, number: usize, next: FormationId, members: Vec<Candidate>) {
        self.handle(number, Event::SuccessorSeen { next, members });
    }

    fn perform(&mut self, number: usize, action: Action) {
        let process = &mut self.processes[number];
        match action {
            Action::Probe(asked) => self.count(number, asked),
            Action::AskAdmission(request) => self.ask_admission(number, request),
            Action::Survey { nodes, next } => self.survey(number, nodes, next),
            Action::FollowClaim(claim) => {
                let by = self.number_of(claim.by);
                if self.reaches(number, by) && self.processes[by].history.formation == claim.next {
                    self.follow(number, claim.next, vec![self.candidate(by, claim.next)]);
                }
            }
            Action::Scan { reads_journals } => {
                let log = self.log_record(number);
                let records = self.folder(number);
                let is_newer = |it: &&Record| {
                    let is_related =
                        |log: &Record| it.formation().branch() == log.formation().branch();
                    reads_journals
                        && it.is_stored()
                        && log
                            .as_ref()
                            .is_some_and(|log| is_related(log) && it.compare(log).is_gt())
                };
                let newer = newest(records.iter().filter(is_newer)).cloned();
                self.deliver(number, Event::Scanned(Box::new(Scan { newer, log, records })));
            }
            Action::Load(source) => {
                self.processes[number].loaded = self.load(&source);
                self.deliver(number, Event::Loaded(Ok(None)));
            }
            Action::AskPromises { peers, from, next } => {
                self.ask_promises(number, &peers, from, next)
            }
            Action::Install(start) => self.later(number, move |world| {
                let change = Change::Found(start);
                let is_done = world.change(number, &change);
                world.handle(number, Event::Installed(change, Ok(is_done)));
            }),
            Action::Change(change) => self.later(number, move |world| {
                let is_done = world.change(number, &change);
                world.handle(number, Event::Changed(change, Ok(is_done)));
            }),
            Action::Conclude(_) => process.loaded = None,
            Action::StopVoting { to, next } => {
                self.processes[number].promised = Some((self.number_of(to), next, self.now));
            }
            Action::ResumeVoting => process.promised = None,
            Action::RecordPromises(promises) => process.recorded_promises = promises,
            Action::Announce(next) => self.announce(number, next),
            Action::Refuse(_) => {}
            Action::ShareTickets(_)
            | Action::AcquireLease(_)
            | Action::WatchStore(_)
            | Action::RevokePermit => {
                panic!("this world has no store")
            }
        }
    }

    fn candidate(&self, number: usize, formation: FormationId) -> Candidate {
        let (node, placement) = self.processes[number].id.clone();
        Candidate { node, placement, formation: Some(formation), is_forming: false }
    }

    fn evidence(&self, number: usize, node: NodeId) -> Evidence {
        let other = &self.processes[self.number_of(node)];
        match (other.host == self.processes[number].host, other.is_alive) {
            (true, true) => Evidence::Alive,
            (true, false) => Evidence::Dead { is_durable: false },
            (false, _) => Evidence::Unknown,
        }
    }

    fn claim_over(&self, number: usize) -> Option<Claim> {
        let formation = self.processes[number].history.formation;
        let claim = self.claims.iter().find(|(over, _)| *over == formation)?.1;
        (self.evidence(number, claim.by) != Evidence::Unknown).then_some(claim)
    }

    fn log_record(&self, number: usize) -> Option<Record> {
        Some(self.record(number, Kind::Log, self.processes[number].log.as_ref()?))
    }

    fn last_id(&self, number: usize) -> Option<LogId> {
        Some(foreign_id(NodeId::default(), self.processes[number].log.as_ref()?.index))
    }

    /// Returns the records that other processes have on this one's host. Those of the dead are copies.
    pub(super) fn journals(&self, number: usize) -> Vec<Record> {
        let host = self.processes[number].host;
        let others = self.processes.iter().filter(|it| it.host == host && it.number != number);
        let records = others.filter(|_| self.keeps_journals).filter_map(|it| {
            let kind = if it.is_alive { Kind::Trace } else { Kind::Stored { generation: 1 } };
            let record = self.record(it.number, kind, it.log.as_ref().or(it.former.as_ref())?);
            Some(Record { is_dead: !it.is_alive, ..record })
        });
        records.collect()
    }

    /// Returns the journals and the promises on this process's host.
    fn folder(&self, number: usize) -> Vec<Record> {
        let process = &self.processes[number];
        let mut records = self.journals(number);
        let neighbours =
            self.processes.iter().filter(|it| self.keeps_journals && it.host == process.host);
        let promises =
            neighbours.flat_map(|it| it.recorded_promises.iter().map(|one| (one, !it.is_alive)));
        records.extend(promises.map(|(it, is_dead)| Record { is_dead, ..it.clone() }));
        records
    }

    fn members(&self, number: usize) -> Vec<(NodeId, Placement)> {
        let process = &self.processes[number];
        let state = process.log.as_ref().or(process.trace.as_ref());
        state.map(|it| self.ids(&it.replicas)).unwrap_or_default()
    }

    fn trace(&self, number: usize) -> Option<Record> {
        Some(self.record(number, Kind::Trace, self.processes[number].trace.as_ref()?))
    }

    fn report(&self, number: usize, about: &[(NodeId, Placement)]) -> Option<Peer> {
        let process = &self.processes[number];
        let facts = self.facts(number);
        let (mut dead, open) = process.machine.judge(&facts, about);
        let is_dead = |node: &NodeId| matches!(self.evidence(number, *node), Evidence::Dead { .. });
        dead.extend(open.iter().map(|it| it.0).filter(is_dead));
        let mut records = self.folder(number);
        records.extend(self.log_record(number).into_iter().chain(self.trace(number)));
        records.extend(self.claim_over(number).map(|claim| {
            let claimant = self.processes[self.number_of(claim.by)].id.clone();
            Record::promise(process.id.0, claimant, claim.next)
        }));
        let leader = process.led.filter(|_| facts.has_leader());
        let found = Report {
            is_light: facts.is_light,
            leader: leader.map(|(leader, _)| self.processes[leader].id.clone()),
            dead,
            keeps_journals: self.keeps_journals,
            records,
            ..Report::default()
        };
        let (node, placement) = process.id.clone();
        Some(Peer { node, placement, report: process.machine.report(&facts, found) })
    }

    fn count(&mut self, number: usize, asked: Vec<Candidate>) {
        self.processes[number].is_counting = true;
        let machine = &self.processes[number].machine;
        let trace = self.trace(number);
        let mut suspects =
            machine.suspects(&self.facts(number), self.members(number), trace.as_ref());
        suspects.retain(|(node, _)| self.evidence(number, *node) != Evidence::Alive);
        let about = suspects.clone();
        let nodes = asked.iter().map(|it| it.node).collect();
        let answer = move |world: &mut Self, other| world.report(other, &about);
        self.call(number, nodes, answer, move |world, replies| {
            let facts = world.facts(number);
            let replies = Replies {
                asked,
                others: replies.into_iter().flatten().collect(),
                local: world.report(number, &suspects).unwrap(),
                suspects,
                traits: Default::default(),
                members: world.members(number),
            };
            let machine = &mut world.processes[number].machine;
            let dead = replies.proven_dead();
            machine.observe(Observation::Probed { now: world.now, facts: &facts, dead });
            let view = machine.view(world.now, &facts, replies);
            world.processes[number].is_counting = false;
            let count = RoundResult { view, store_read: None, has_remote_voter: true };
            world.handle(number, Event::Counted(Box::new(count)));
        });
    }

    fn ask_admission(&mut self, number: usize, request: Box<Move>) {
        self.processes[number].is_counting = true;
        let formation = request.to.formation;
        let admit = move |world: &mut Self, leader: usize| {
            let state = world.processes[leader].log.as_ref()?;
            let leads = world.leader_of(leader, Duration::from_millis(100)) == Some(leader);
            let is_member = state.replicas.contains(&number);
            (leads && state.history.formation == formation && !is_member).then_some(())
        };
        let leader = request.leader.iter().map(|it| it.0).collect();
        self.call(number, leader, admit, move |world, replies| {
            world.processes[number].is_counting = false;
            world.handle(number, Event::Admitted(replies[0].map(|()| request)));
        });
    }

    fn ask_promises(
        &mut self,
        number: usize,
        peers: &[Peer],
        from: FormationId,
        next: FormationId,
    ) {
        let founder = self.processes[number].id.clone();
        let promise = move |world: &mut Self, other| {
            let asked = Event::ResumeAsked { founder: founder.clone(), from, next };
            world.handle(other, asked).then(|| world.report(other, &[]))?
        };
        self.call(
            number,
            peers.iter().map(|it| it.node).collect(),
            promise,
            move |world, replies| {
                let reports =
                    replies.into_iter().collect::<Option<_>>().zip(world.report(number, &[]));
                world.handle(number, Event::Promised(reports.map(Box::new)));
            },
        );
    }

    fn read_locks(&self, number: usize) -> Locks {
        let process = &self.processes[number];
        let facts = self.facts(number);
        let status = |(node, _)| {
            let evidence = self.evidence(number, node);
            let is_in_memory = !facts.is_led && evidence != Evidence::Unknown;
            let may_continue = evidence == Evidence::Alive;
            (
                node,
                PeerStatus { evidence, answer: SurveyAnswer::Unasked, is_in_memory, may_continue },
            )
        };
        let others = self.members(number).into_iter().filter(|it| it.0 != process.id.0);
        let view = fast_decision::View {
            node: process.id.0,
            configurations: vec![facts.voters.clone()],
            others: others.map(status).collect(),
            is_led: facts.is_led,
            is_current: facts.is_current,
            isolated_for: None,
            last: self.last_id(number),
            is_durable: false,
            silence: Duration::ZERO,
            silence_max: SESSION_TIMEOUT,
            claim: self.claim_over(number),
            may_vote: true,
            is_fleet: true,
            lost_for: Duration::ZERO,
            has_promised: false,
        };
        let last_quorum = process.led.map(|(_, at)| at);
        Locks { view, error: None, last_quorum, committed: 0, is_leaving: false }
    }

    fn survey(&mut self, number: usize, nodes: Vec<NodeId>, next: Option<FormationId>) {
        self.processes[number].is_surveying = true;
        let formation = self.processes[number].history.formation;
        let (to, placement) = self.processes[number].id.clone();
        let answer = move |world: &mut Self, other: usize| {
            let view = world.read_locks(other).view;
            let has_quorum = view.has_quorum();
            if world.processes[other].history.formation != formation {
                return None;
            } else if has_quorum && view.is_led {
                return Some(SurveyAnswer::HasLeader);
            }
            let Some(next) = next else { return Some(SurveyAnswer::Free { last: view.last }) };
            let asked =
                Event::YieldAsked { to, placement: Some(placement.clone()), next, has_quorum };
            world.handle(other, asked).then_some(SurveyAnswer::Promised { last: view.last })
        };
        self.call(number, nodes.clone(), answer, move |world, replies| {
            world.processes[number].is_surveying = false;
            let replies = replies.into_iter().map(|it| it.unwrap_or(SurveyAnswer::Silent));
            world.handle(number, Event::Surveyed(nodes.into_iter().zip(replies).collect()));
        });
    }

    fn announce(&mut self, number: usize, next: FormationId) {
        let founder = self.candidate(number, next);
        let follow = move |world: &mut Self, other| {
            let facts = world.facts(other);
            let accepts = facts.is_following && facts.accepts_announcement(next);
            accepts.then(|| world.follow(other, next, vec![founder.clone()]))
        };
        let nodes = self.living().into_iter().map(|it| self.processes[it].id.0).collect();
        self.call(number, nodes, follow, |_, _| {});
    }

    /// Returns the state of `source`, or `None` if it is the founder's log.
    fn load(&self, source: &Source) -> Option<State> {
        let (Source::Copy { copy, .. } | Source::Journal(copy)) = source else {
            panic!("this world has no store")
        };
        let owner = &self.processes[self.number_of(copy.node)];
        (copy.kind != Kind::Log).then(|| owner.log.clone().or(owner.former.clone()))?
    }

    /// Performs `change`, and returns whether it was still due.
    fn change(&mut self, number: usize, change: &Change) -> bool {
        if !self.processes[number].machine.allows(&self.facts(number), change) {
            return false;
        }
        match change {
            Change::Found(start) => return self.found(number, start),
            Change::Follow(destination) => self.leave(number, destination.clone()),
            Change::Yield(it) => {
                let members = Vec::from_iter(it.leader.clone());
                self.leave(number, Destination { formation: it.to.formation, members });
                self.processes[number].history = it.to.clone();
            }
            Change::Initialize { .. } | Change::Retime | Change::DropCopy(_) | Change::Fail(_) => {
                panic!("nothing in this world causes {change:?}")
            }
        }
        true
    }

    fn found(&mut self, number: usize, start: &Start) -> bool {
        if let Some(other) = start.rival {
            let by = self.processes[number].id.0;
            let voters = [self.facts(number).voters];
            if !fast_decision::can_take_over(&voters, by, other)
                || self.claim_over(number).is_some()
            {
                return false;
            }
            self.claims
                .push((start.before, Claim { next: start.next, by, other, is_shared: true }));
        }
        let process = &mut self.processes[number];
        let loaded = process.loaded.take_if(|_| start.rival.is_none());
        let mut state = loaded.or(process.log.clone()).unwrap();
        state.history = state.history.continued_as(start.next, state.index);
        process.machine.observe(Observation::Left(start.before));
        self.note(start.reason.as_ref().unwrap());
        self.begin(number, state);
        true
    }

    fn leave(&mut self, number: usize, destination: Destination) {
        self.note(&format!("{number} leaves for {}", destination.formation));
        let members = destination.members.iter().map(|it| self.number_of(it.0));
        let known: BTreeSet<_> = members.collect();
        let record = self.log_record(number).map(|it| Record { kind: Kind::Memory, ..it });
        let process = &mut self.processes[number];
        let before = process.history.formation;
        process.history = process.history.for_formation(destination.formation);
        process.former = process.log.take().or(process.former.take());
        // A node that never had a state follows the rules for a full stop.
        process.known = if process.former.is_some() { known } else { BTreeSet::new() };
        process.led = None;
        process.has_moved = true;
        let state = record.map(Box::new);
        process.machine.observe(Observation::Leaving { before, state, to: destination });
    }
}
