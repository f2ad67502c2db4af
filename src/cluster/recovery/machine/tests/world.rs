//! The simulated cluster for the randomized tests of recovery: processes on a few hosts, with
//! partitions, lagging gossip and an idealized Raft.
//!
//! A leader copies its state to all that it reaches in one step, so logs never conflict. A
//! *formation* is one unbroken Raft history, and each recovery begins the next one of its *branch*.
//! Invariants:
//!
//! - A formation acknowledges nothing once a later one of its branch has begun.
//! - No formation begins while a living process is in another of the same branch and epoch.
//! - A formation has each acknowledged write of every living replica that its founder knew of.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_disk::locks::Claim;
use quorate_raft::replica::history::{History, Origin};
use quorate_raft::replica::record::{Kind, Position, Record};
use quorate_raft::replica::settings::FleetPolicy;
use rand::rngs::StdRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::time::Instant;

use crate::recovery::machine::Machine;
use crate::recovery::machine::decision::Verdict;
use crate::recovery::machine::destination::Destination;
use crate::recovery::machine::facts::{Candidate, Facts};
use crate::recovery::machine::observation::Observation;

pub(super) const HOSTS: u8 = 4;
const TICK: Duration = Duration::from_millis(100);
const ELECTION_MAX: Duration = Duration::from_millis(400);
pub(super) const SESSION_TIMEOUT: Duration = Duration::from_secs(3);
const GOSSIP_LAG: Duration = Duration::from_secs(2);

/// A replicated state. Processes are named by their numbers.
#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) history: History,
    pub(super) index: u64,
    pub(super) voters: BTreeSet<usize>,
    pub(super) replicas: BTreeSet<usize>,
    /// For each formation that this state has gone through, the last index that it has of it.
    pub(super) writes: Vec<(FormationId, u64)>,
}

pub(super) struct Process {
    pub(super) number: usize,
    pub(super) host: u8,
    pub(super) id: (NodeId, Placement),
    pub(super) machine: Machine,
    pub(super) is_alive: bool,
    started_at: Instant,
    stall: Range<Instant>,
    /// Only processes on the same side reach each other.
    side: u32,
    pub(super) history: History,
    pub(super) log: Option<State>,
    /// The state that it has kept in memory since it dropped its log.
    pub(super) former: Option<State>,
    /// What a light node last heard from its gateway.
    pub(super) trace: Option<State>,
    wants_no_copy: bool,
    pub(super) has_moved: bool,
    /// The replicas that it cannot have overlooked.
    pub(super) known: BTreeSet<usize>,
    pub(super) led: Option<(usize, Instant)>,
    pub(super) promised: Option<(usize, FormationId, Instant)>,
    pub(super) recorded_promises: Vec<Record>,
    heard: BTreeMap<usize, (Candidate, Instant)>,
    pub(super) loaded: Option<State>,
    pub(super) is_counting: bool,
    pub(super) is_surveying: bool,
}

pub(super) type Task = Box<dyn FnOnce(&mut World)>;

pub(super) struct World {
    seed: u64,
    pub(super) rng: StdRng,
    began_at: Instant,
    pub(super) now: Instant,
    pub(super) processes: Vec<Process>,
    pub(super) keeps_journals: bool,
    pub(super) claims: Vec<(FormationId, Claim)>,
    pub(super) tasks: Vec<(Instant, usize, Task)>,
    begun: Vec<FormationId>,
    story: Vec<String>,
}

impl State {
    /// Returns `true` if this state has the last write of `other`, and so all of them.
    fn covers(&self, other: &Self) -> bool {
        let last = other.writes.last();
        last.is_none_or(|(of, index)| self.writes.iter().any(|it| it.0 == *of && it.1 >= *index))
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let now = Instant::now();
        Self {
            seed,
            keeps_journals: rng.random_bool(0.3),
            rng,
            began_at: now,
            now,
            processes: Vec::new(),
            claims: Vec::new(),
            tasks: Vec::new(),
            begun: Vec::new(),
            story: Vec::new(),
        }
    }

    pub(super) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.rng.random_range(0..items.len())]
    }

    pub(super) fn note(&mut self, text: &str) {
        self.story.push(format!("{:?} {text}", self.now - self.began_at));
    }

    pub(super) fn require(&self, holds: bool, rule: &str) {
        let describe = |it: &Process| {
            let verdict = it.machine.verdict();
            format!("{} in {}: {:?}, {verdict:?}", it.number, it.history.formation, it.log)
        };
        let living = self.processes.iter().filter(|it| it.is_alive).map(describe);
        let story = || self.story.iter().cloned().chain(living).collect::<Vec<_>>().join("\n");
        assert!(holds, "schedule {}: {rule}\n{}", self.seed, story());
    }

    pub(super) fn start(&mut self, host: u8, wants_no_copy: bool) {
        let number = self.processes.len();
        let port = 7_370 + u16::try_from(number).unwrap();
        let address = SocketAddr::from(([10, 0, 0, host], port));
        let placement = Placement { host: format!("host-{host}"), ..Placement::new("", address) };
        let node = NodeId::from_random(self.rng.next_u64());
        let policy = FleetPolicy { is_fleet: true, ..FleetPolicy::default() };
        let neighbour = self.processes.iter().find(|it| it.is_alive && it.host == host);
        self.processes.push(Process {
            number,
            host,
            machine: Machine::new(node, placement.clone(), policy, self.rng.next_u64()),
            id: (node, placement),
            is_alive: true,
            started_at: self.now,
            stall: self.now..self.now,
            side: neighbour.map_or(0, |it| it.side),
            history: History::default(),
            log: None,
            former: None,
            trace: None,
            wants_no_copy,
            has_moved: false,
            known: BTreeSet::new(),
            led: None,
            promised: None,
            recorded_promises: Vec::new(),
            heard: BTreeMap::new(),
            loaded: None,
            is_counting: false,
            is_surveying: false,
        });
        self.note(&format!("{number} starts on host {host}, light: {wants_no_copy}"));
    }

    pub(super) fn kill(&mut self, number: usize) {
        self.processes[number].is_alive = false;
        self.note(&format!("{number} is killed"));
    }

    pub(super) fn cut_off(&mut self, is_cut: impl Fn(&Process) -> bool) {
        let side = self.rng.next_u32();
        let cut = self.processes.iter_mut().filter(|it| it.is_alive && is_cut(it));
        let cut: Vec<_> = cut.map(|it| (it.side = side, it.number).1).collect();
        self.note(&format!("{cut:?} are cut off"));
    }

    /// Cuts the processes off, and delays their timers and the steps that they have begun by `pause`.
    pub(super) fn stall(&mut self, numbers: &[usize], pause: Duration) {
        self.cut_off(|it| numbers.contains(&it.number));
        self.tasks.iter_mut().filter(|it| numbers.contains(&it.1)).for_each(|it| it.0 += pause);
        // A timer that is due may still fire, in the middle of a founding.
        let start = self.now + TICK * 2;
        numbers.iter().for_each(|it| self.processes[*it].stall = start..start + pause);
        self.note(&format!("{numbers:?} stall for {pause:?}"));
    }

    pub(super) fn heal(&mut self) {
        self.processes.iter_mut().for_each(|it| it.side = 0);
        self.note("the network heals");
    }

    fn select(&self, is_wanted: impl Fn(&Process) -> bool) -> Vec<usize> {
        self.processes
            .iter()
            .filter(|it| it.is_alive && is_wanted(it))
            .map(|it| it.number)
            .collect()
    }

    pub(super) fn living(&self) -> Vec<usize> {
        self.select(|_| true)
    }

    pub(super) fn moving(&self) -> Vec<usize> {
        self.select(|it| it.former.is_some() && it.log.is_none())
    }

    pub(super) fn voters(&self) -> Vec<usize> {
        self.select(|it| it.log.as_ref().is_some_and(|log| log.voters.contains(&it.number)))
    }

    pub(super) fn reaches(&self, one: usize, other: usize) -> bool {
        let other = &self.processes[other];
        other.is_alive && other.side == self.processes[one].side
    }

    pub(super) fn number_of(&self, node: NodeId) -> usize {
        self.processes.iter().position(|it| it.id.0 == node).unwrap()
    }

    pub(super) fn ids(&self, numbers: &BTreeSet<usize>) -> Vec<(NodeId, Placement)> {
        numbers.iter().map(|number| self.processes[*number].id.clone()).collect()
    }

    pub(super) fn leader_of(&self, number: usize, patience: Duration) -> Option<usize> {
        let led = self.processes[number].led;
        led.filter(|(_, at)| self.now - *at <= patience).map(|(leader, _)| leader)
    }

    pub(super) fn is_one_cluster(&self) -> bool {
        let leaders: BTreeSet<_> =
            self.living().into_iter().map(|it| self.leader_of(it, Duration::ZERO)).collect();
        leaders.len() == 1 && !leaders.contains(&None)
    }

    pub(super) fn record(&self, number: usize, kind: Kind, state: &State) -> Record {
        let holders = self.ids(&state.voters);
        let voters = vec![holders.iter().map(|it| it.0).collect()];
        let leader = Some((1, NodeId::default()));
        let position = Position { leader, index: state.index, voters, holders };
        Record::new(self.processes[number].id.0, kind, state.history.clone(), position)
    }

    pub(super) fn promise_of(&self, number: usize) -> Option<(NodeId, FormationId)> {
        let process = &self.processes[number];
        let (to, next, at) = process.promised?;
        let to = &self.processes[to];
        let is_seen_dead = !to.is_alive && to.host == process.host;
        (self.now - at < Duration::from_secs(3) && !is_seen_dead).then_some((to.id.0, next))
    }

    pub(super) fn facts(&self, number: usize) -> Facts {
        let process = &self.processes[number];
        let log = process.log.as_ref();
        let is_light = process.trace.is_some();
        let has_gateway = is_light && self.leader_of(number, SESSION_TIMEOUT).is_some();
        let voters = log.into_iter().flat_map(|it| &it.voters);
        Facts {
            history: process.history.clone(),
            voters: voters.map(|it| self.processes[*it].id.0).collect(),
            has_entries: log.is_some(),
            is_member: log.is_some(),
            is_current: log.is_some_and(|it| it.replicas.contains(&number)),
            is_led: !is_light && self.leader_of(number, ELECTION_MAX).is_some(),
            is_light,
            is_led_by_gateway: has_gateway,
            is_following: !has_gateway,
            awaits_snapshot: log.is_none() && (is_light || process.has_moved),
            marks_recoveries: true,
            promised: self.promise_of(number),
            election_max: ELECTION_MAX,
            pace: 1,
            slowdown: 1,
            unix_millis: 1_000_000 + u64::try_from((self.now - self.began_at).as_millis()).unwrap(),
            ..Facts::default()
        }
    }

    /// Runs until `is_done` or for `limit`, and returns whether it is done.
    pub(super) fn run_until(&mut self, limit: Duration, is_done: impl Fn(&Self) -> bool) -> bool {
        let end = self.now + limit;
        while self.now < end {
            self.now += TICK;
            let now = self.now;
            let due: Vec<_> = self.tasks.extract_if(.., |(at, ..)| *at <= now).collect();
            for (_, number, task) in due {
                if self.processes[number].is_alive {
                    task(self);
                }
            }
            for number in self.select(|it| !it.stall.contains(&now)) {
                self.lead(number);
                if self.rng.random_bool(0.3) {
                    self.gossip(number);
                }
                self.fire_timers(number);
            }
            if is_done(self) {
                return true;
            }
        }
        false
    }

    /// Lets the process commit one entry, if it is the best voter among a majority.
    fn lead(&mut self, leader: usize) {
        let Some(state) = &self.processes[leader].log else { return };
        let formation = state.history.formation;
        if !state.voters.contains(&leader) {
            return;
        }
        let near =
            self.select(|it| it.history.formation == formation && self.reaches(leader, it.number));
        let index_of = |number: &usize| self.processes[*number].log.as_ref().map(|it| it.index);
        let votes = |it: &usize| index_of(it).is_some() && self.promise_of(*it).is_none();
        let present: Vec<_> =
            near.iter().copied().filter(|it| state.voters.contains(it) && votes(it)).collect();
        let is_best = present.first() == Some(&leader)
            && near.iter().filter_map(index_of).max() == present.iter().filter_map(index_of).max();
        if present.len() <= state.voters.len() / 2 || !is_best {
            return;
        }
        let newest = present.iter().max_by_key(|it| index_of(it)).unwrap();
        let mut next = self.processes[*newest].log.clone().unwrap();
        if next.voters == state.voters {
            let spare = near.iter().copied().find(|it| votes(it) && !next.voters.contains(it));
            self.commit(&mut next, &near, spare);
        }
        for number in near {
            self.replicate(leader, &next, number);
        }
    }

    fn commit(&mut self, state: &mut State, near: &[usize], spare: Option<usize>) {
        let formation = state.history.formation;
        let is_replaced = self.begun.iter().any(|it| it.succeeds(formation));
        self.require(!is_replaced, "a formation must end when its successor begins");
        state.index += 1;
        state.writes.pop_if(|it| it.0 == formation);
        state.writes.push((formation, state.index));
        let is_silent = |it: &usize| self.leader_of(*it, SESSION_TIMEOUT).is_none();
        let gone = state.replicas.iter().copied().find(|it| !near.contains(it) && is_silent(it));
        if let Some(gone) = gone {
            state.voters.remove(&gone);
            state.replicas.remove(&gone);
        } else if let Some(spare) = spare.filter(|it| state.replicas.contains(it))
            && state.voters.len() < 3
            && state.voters.iter().all(|it| near.contains(it))
        {
            state.voters.insert(spare);
        }
        state.replicas.extend(near.iter().filter(|it| self.processes[**it].log.is_some()));
    }

    fn replicate(&mut self, leader: usize, state: &State, number: usize) {
        let has_arrived = self.processes[number].trace.is_some() || self.rng.random_bool(0.2);
        let process = &mut self.processes[number];
        // A node that has dropped its log must not count as a voter with a fresh one.
        if process.log.is_none() && (!has_arrived || state.voters.contains(&number)) {
            return;
        }
        if process.wants_no_copy && process.log.is_none() && process.former.is_none() {
            process.trace = Some(state.clone());
            process.machine.observe(Observation::StoppedFollowing);
        } else {
            process.log = Some(state.clone());
        }
        process.history = state.history.clone();
        process.known = state.replicas.clone();
        process.led = Some((leader, self.now));
    }

    /// Does what the node does with gossip: it tells the machine, and joins or bootstraps.
    fn gossip(&mut self, number: usize) {
        let facts = self.facts(number);
        if !facts.is_following {
            return;
        }
        for other in self.select(|it| it.number != number && self.reaches(number, it.number)) {
            let Process { id, log, history, trace, .. } = &self.processes[other];
            if trace.is_none() || self.leader_of(other, SESSION_TIMEOUT).is_none() {
                let formation = log.as_ref().map(|_| history.formation);
                let (node, placement) = id.clone();
                let candidate = Candidate { node, placement, formation, is_forming: false };
                self.processes[number].heard.insert(other, (candidate, self.now));
            }
        }
        let now = self.now;
        self.processes[number].heard.retain(|_, (_, at)| now - *at < GOSSIP_LAG);
        let heard = &self.processes[number].heard;
        let others: Vec<_> = heard.values().map(|it| it.0.clone()).collect();
        let remembers = |it: &&usize| self.processes[**it].log.is_none() && self.remembers(**it);
        let stored =
            heard.keys().filter(remembers).map(|it| (self.processes[*it].id.0, 1)).collect();
        let hosts: Vec<_> =
            heard.keys().chain([&number]).map(|it| self.processes[*it].host).collect();
        let process = &mut self.processes[number];
        let mut discovery = Box::new(process.machine.discovery.clone());
        discovery.is_settled = now - process.started_at > GOSSIP_LAG;
        discovery.stored = stored;
        discovery.keeps_journals = true;
        discovery.may_bootstrap = true;
        let silent = (0..HOSTS).filter(|host| !hosts.contains(host));
        discovery.silent_seeds = silent.map(|host| ([10, 0, 0, host], 7_370).into()).collect();
        process.machine.observe(Observation::Discovered(discovery));
        process.machine.observe(Observation::Met { facts: &facts, others: &others });
        process.machine.observe(Observation::Gossiped { now, facts: &facts, others: &others });
        if let Some(next) = process.machine.successor(now, &facts) {
            self.follow(number, next, others);
        } else if !facts.is_member {
            self.join(number, &facts, &others);
        }
    }

    fn remembers(&self, number: usize) -> bool {
        let process = &self.processes[number];
        process.trace.is_some() || process.former.is_some() || !self.journals(number).is_empty()
    }

    fn join(&mut self, number: usize, facts: &Facts, others: &[Candidate]) {
        let process = &self.processes[number];
        let mut records = self.journals(number);
        records.extend(process.trace.iter().map(|it| self.record(number, Kind::Trace, it)));
        let is_allowed = |it: &FormationId| {
            *it == facts.formation()
                || process.machine.may_enter(facts, *it)
                    && process.machine.may_join(facts, *it, &records)
        };
        let formed = others.iter().filter_map(|it| it.formation).filter(is_allowed);
        match formed.max_by_key(|it| (*it == facts.formation(), it.rank())) {
            Some(formation) if formation != facts.formation() => {
                let process = &mut self.processes[number];
                process.machine.observe(Observation::Entering(Destination::new(formation, others)));
                process.history = process.history.for_formation(formation);
                process.known.clear();
                self.note(&format!("{number} enters {formation}"));
            }
            None if process.machine.verdict() == Some(&Verdict::Bootstrap) => {
                self.bootstrap(number, facts);
            }
            Some(_) | None => {}
        }
    }

    /// Begins an empty cluster if all nodes in reach allow it.
    fn bootstrap(&mut self, number: usize, facts: &Facts) {
        let founder = &self.processes[number];
        let allows = |other: &usize| {
            let machine = &self.processes[*other].machine;
            let facts = self.facts(*other);
            !facts.is_member && !machine.has_left_state(&facts) && machine.allows_bootstrap()
        };
        let asked = self.select(|it| self.reaches(number, it.number));
        if founder.machine.discovery.is_settled
            && (facts.is_light || !facts.awaits_snapshot)
            && asked.iter().all(allows)
        {
            let is_sure = founder.machine.discovery.silent_seeds.is_empty();
            let origin = if is_sure { Origin::Established } else { Origin::Provisional };
            let formation = FormationId::founded(facts.unix_millis, self.rng.next_u64());
            let history = History::new(formation, origin);
            self.begin(number, State { history: history.clone(), ..State::default() });
            for other in asked {
                self.processes[other].history = history.clone();
            }
        }
    }

    /// Makes the process the only voter of `state`, which is in a new formation.
    pub(super) fn begin(&mut self, number: usize, state: State) {
        let formation = state.history.formation;
        self.note(&format!("{number} begins {formation} at {}", state.index));
        let founder = &self.processes[number];
        for other in founder.known.iter().filter(|it| **it != number).map(|it| &self.processes[*it])
        {
            let their_formation = other.history.formation;
            let is_related = their_formation.branch() == founder.history.formation.branch();
            let theirs = other.log.as_ref().filter(|_| other.is_alive && is_related);
            let rule = format!("a founder must have the writes of node {}", other.number);
            self.require(theirs.is_none_or(|it| state.covers(it)), &rule);
        }
        let is_rival = |it: &State| {
            let theirs = it.history.formation;
            theirs.branch() == formation.branch() && theirs.epoch == formation.epoch
        };
        let rivals = self.select(|it| it.log.as_ref().is_some_and(is_rival));
        self.require(rivals.is_empty(), "an epoch must have one founder");
        self.begun.push(formation);
        let process = &mut self.processes[number];
        process.history = state.history.clone();
        process.trace = None;
        process.known.clear();
        process.log = Some(State { voters: [number].into(), replicas: [number].into(), ..state });
    }
}
