//! Steps a cluster of simulated machines through virtual time, and restarts their processes.
//!
//! The same setup produces the same datagrams at the same times, in any process.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use quorate::ids::NodeId;
use quorate::node::Status;
use quorate::node::status::{Role, State};
use quorate_disk::locks::MemoryHost;
use quorate_disk::log::Survival;
use quorate_net::transport::MemoryNetwork;

use super::autoscaler::Fleet;
use super::chaos::ActiveFault;
use super::clients;
use super::clients::context::ClientCtx;
use super::host::{EPOCH, Host, STEP};
use super::invariants::Invariants;
use super::light::Roles;
use super::node_log;
use super::setup::Setup;
use super::view::View;
use crate::check::history::{Line, ProcessEvent};
use crate::harness::rng::Rng;

/// Interval for supervising hosts and updating faults.
const TICK_INTERVAL: Duration = Duration::from_millis(10);
pub(super) const INITIAL_UPTIME: Duration = Duration::from_secs(1_000_000);
/// Interval for recording roles and checking feature levels.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(50);
/// Number of recent events that are kept.
const EVENTS_MAX: usize = 200;
/// Limits the findings kept, since a broken run repeats them.
const FINDINGS_MAX: usize = 20;

/// Per-host state that outlives the host's processes.
#[derive(Debug, Default)]
pub(super) struct HostState {
    /// The node that runs on the host or has its data there.
    pub(super) id: Option<NodeId>,
    /// Number of address changes.
    pub(super) moves: u16,
    /// The original machine's locks, while the node is relocated.
    home_locks: Option<MemoryHost>,
    /// When the next process starts.
    pub(super) start_at: Option<Duration>,
    /// Whether a bit on the disk was flipped, which allows the node to stop or refuse to start.
    pub(super) is_corrupted: bool,
    /// Whether the current process has been exposed to a disk fault.
    pub(super) has_disk_fault: bool,
    pub(super) leaving_since: Option<Duration>,
    /// Whether the node has had a leader during the current leave.
    was_led: bool,
    /// Whether the only voter that was to stay has been killed during the current leave, after
    /// this node had a leader, and without a proof of that death.
    has_lost_successor: bool,
    /// Whether the process is restarted after it ends.
    pub(super) should_run: bool,
    /// When the process will ask for a copy.
    pub(super) pin_at: Option<Duration>,
    /// Whether the process has asked for a copy.
    pub(super) is_pinned: bool,
}

impl HostState {
    const fn end_leave(&mut self) {
        self.leaving_since = None;
        self.was_led = false;
        self.has_lost_successor = false;
    }
}

/// A cluster on simulated machines.
#[derive(Debug)]
pub struct World {
    /// The parameters of the run.
    pub setup: Setup,
    /// The true time since the run began.
    pub now: Duration,
    /// State shared by the clients.
    pub ctx: ClientCtx,
    /// The simulated network.
    pub network: MemoryNetwork,
    pub(super) hosts: Vec<Host>,
    pub(super) states: Vec<HostState>,
    pub(super) active: Vec<ActiveFault>,
    pub(super) rng: Rng,
    /// Counts of injected and of skipped faults, by kind.
    pub(super) installed: BTreeMap<String, u64>,
    pub(super) skipped: BTreeMap<String, u64>,
    /// Coverage counters for other events.
    pub(super) counts: BTreeMap<String, u64>,
    pub(super) fleet: Fleet,
    pub(super) roles: Roles,
    pub(super) locks: Vec<MemoryHost>,
    pub(super) invariants: Invariants,
    events: VecDeque<String>,
    is_verbose: bool,
    findings: Vec<String>,
    /// Every leader seen, by term.
    leaders: BTreeMap<u64, BTreeSet<usize>>,
}

impl World {
    /// Creates the hosts and schedules their first processes.
    #[must_use]
    pub fn new(setup: Setup, ctx: ClientCtx, is_verbose: bool) -> Self {
        let mut root = Rng::new(Some(setup.seed ^ 0x5eed));
        let network = MemoryNetwork::stepped(root.next());
        network.set_default(setup.wire.link());
        let shared_locks = MemoryHost::default();
        let machines = setup.machines();
        let locks =
            |_| if setup.is_one_machine { shared_locks.clone() } else { MemoryHost::default() };
        let locks = (0..machines).map(locks).collect();
        let host = |number| Host::new(number, Setup::address(number, 0), setup.has_disk(number));
        let hosts = (0..machines).map(host).collect();
        let states = (0..machines).map(|number| {
            let should_run = number < setup.nodes;
            let delay = Duration::from_millis(root.below(300) as u64);
            HostState { start_at: should_run.then_some(delay), should_run, ..HostState::default() }
        });
        let mut world = Self {
            states: states.collect(),
            now: Duration::ZERO,
            ctx,
            network,
            hosts,
            active: Vec::new(),
            rng: root.fork(),
            installed: BTreeMap::new(),
            skipped: BTreeMap::new(),
            counts: BTreeMap::new(),
            fleet: Fleet::default(),
            roles: Roles::default(),
            locks,
            invariants: Invariants::new(Duration::from_millis(setup.times.session)),
            events: VecDeque::new(),
            is_verbose,
            findings: Vec::new(),
            leaders: BTreeMap::new(),
            setup,
        };
        world.prepare_rendezvous();
        world.set_clocks();
        if world.setup.fleet.is_some() {
            world.invariants.allow_splits();
            world.init_fleet();
            world.apply_network();
        }
        world
    }

    /// Advances the simulation by one step.
    pub fn step(&mut self) {
        self.now += STEP;
        self.set_clocks();
        self.ctx.set_now(self.now);
        self.network.advance_to(self.now);
        for host in &mut self.hosts {
            node_log::set_current_host(self.now, host.number);
            host.step();
        }
        let view = View { now: self.now, hosts: self.hosts.iter().map(Host::view).collect() };
        for finding in self.invariants.observe(&view) {
            self.report(finding.to_string());
        }
        if self.is_tick_of(TICK_INTERVAL) {
            self.supervise();
            self.tick_faults();
            self.monitor_fleet();
        }
        if self.is_tick_of(SAMPLE_INTERVAL) {
            self.record_roles();
            self.check_levels();
        }
    }

    /// Sets the time seen by libraries that read the system clocks directly.
    fn set_clocks(&self) {
        seeded::set_clocks(Duration::from_millis(EPOCH) + self.now, INITIAL_UPTIME + self.now);
    }

    /// Steps until `until`, polling `done` on each tick. Returns `true` if `done` ended the run.
    pub fn run_until(&mut self, until: Duration, mut done: impl FnMut(&mut Self) -> bool) -> bool {
        while self.now < until {
            self.step();
            if self.is_tick_of(TICK_INTERVAL) && done(self) {
                return true;
            }
        }
        false
    }

    pub(super) fn is_tick_of(&self, interval: Duration) -> bool {
        self.now.as_millis().is_multiple_of(interval.as_millis())
    }

    /// Returns a view of all hosts at the current instant.
    #[must_use]
    pub fn view(&self) -> View<'_> {
        View { now: self.now, hosts: self.hosts.iter().map(Host::view).collect() }
    }

    /// Returns the host number and status of every live node.
    #[must_use]
    pub fn statuses(&self) -> Vec<(usize, Status)> {
        let nodes = self.hosts.iter().filter_map(|host| Some((host.number, host.status()?)));
        nodes.collect()
    }

    /// Returns the host of the leader with the highest term, if any.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let leaders = self.statuses().into_iter().filter(|(_, s)| s.raft.role == Role::Leader);
        leaders.max_by_key(|(_, status)| status.raft.term).map(|(number, _)| number)
    }

    /// Appends a line to the event log.
    pub fn log(&mut self, text: impl Into<String>) {
        let line = format!("{:>9.3} {}", self.now.as_secs_f64(), text.into());
        if self.is_verbose {
            crate::harness::figures::note(&line);
        }
        if self.events.len() >= EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(line);
    }

    pub(super) fn count(&mut self, name: &str) {
        *self.counts.entry(name.to_owned()).or_default() += 1;
    }

    /// Reports a violation.
    pub fn report(&mut self, text: impl Into<String>) {
        let text = text.into();
        self.log(format!("FOUND: {text}"));
        if self.findings.len() < FINDINGS_MAX {
            self.findings.push(format!("at {:.3} s: {text}", self.now.as_secs_f64()));
        }
    }

    /// Returns the violations found so far.
    #[must_use]
    pub fn findings(&self) -> &[String] {
        &self.findings
    }

    /// Returns the most recent events.
    #[must_use]
    pub fn events(&self) -> Vec<String> {
        self.events.iter().cloned().collect()
    }

    /// Returns the number of events checked against the invariants.
    #[must_use]
    pub const fn checked(&self) -> u64 {
        self.invariants.checked()
    }

    /// Returns the number of terms that had a leader.
    #[must_use]
    pub fn elections(&self) -> usize {
        self.leaders.len()
    }

    pub(super) fn record_process(&self, number: usize, what: ProcessEvent) {
        let node = u8::try_from(number).unwrap_or(u8::MAX);
        self.ctx.record(Line::Process { at: self.ctx.stamp(), node, what });
    }

    /// Cleans up nodes that stopped or left, and starts the processes that are due.
    fn supervise(&mut self) {
        for finding in self.ctx.take_findings() {
            self.report(finding);
        }
        for number in 0..self.hosts.len() {
            if let Some(reason) = self.hosts[number].failure() {
                self.reap_stopped(number, &reason);
            }
            if self.hosts[number].has_left() {
                self.log(format!("n{number} has left"));
                self.hosts[number].kill(&self.network, Survival::Everything);
                self.states[number].end_leave();
                self.forget_unless_durable(number);
            }
            // Allow 40 extra round trips for a leave across regions.
            let round_trip_ms = self.setup.fleet.map_or(0, |plan| plan.round_trip_ms);
            let handover = self.setup.light.map_or(Duration::ZERO, |_| SUCCESSOR_TIMEOUT);
            let leave_max = LEAVE_TIMEOUT + handover + Duration::from_millis(40 * round_trip_ms);
            if self.states[number].leaving_since.is_some_and(|since| self.now > since + leave_max) {
                if self.waits_for_majority(number) {
                    self.count("leaves that waited for a lost majority");
                } else {
                    self.report(format!("n{number} has not left within {leave_max:?}"));
                }
                self.kill(number, Survival::Everything, self.now);
            }
            let state = &self.states[number];
            let is_due = state.start_at.is_some_and(|at| at <= self.now);
            if is_due && !self.hosts[number].is_alive() && self.may_start() {
                self.renew_invariants();
                self.start(number);
            }
        }
    }

    /// Forgets the ID of an in-memory node, which does not outlive its process.
    fn forget_unless_durable(&mut self, number: usize) {
        if !self.setup.has_disk(number) {
            self.states[number].id = None;
        }
    }

    fn reap_stopped(&mut self, number: usize, reason: &str) {
        let state = &self.states[number];
        if state.has_disk_fault || state.is_corrupted {
            self.log(format!("n{number} has stopped: {reason}"));
        } else {
            self.report(format!("n{number} has stopped by itself: {reason}"));
        }
        self.record_process(number, ProcessEvent::Ended);
        let pause = Duration::from_millis(200 + self.rng.below(1_500) as u64);
        self.kill(number, Survival::Everything, self.now + pause);
        if self.states[number].is_corrupted {
            self.wipe(number);
        }
    }

    /// Kills a host's process and, if the host should run, schedules a restart at `start_at`.
    pub(super) fn kill(&mut self, number: usize, survival: Survival, start_at: Duration) {
        if self.hosts[number].is_alive() {
            self.record_process(number, ProcessEvent::Killed);
            self.restart_hand_overs_to(number);
        }
        self.hosts[number].kill(&self.network, survival);
        self.forget_unless_durable(number);
        let state = &mut self.states[number];
        state.end_leave();
        state.start_at = state.should_run.then_some(start_at);
    }

    /// Restarts the time limit of each leaving voter for which `victim` is the only voter that
    /// stays. Such a node must hand over again, or the state would leave with it.
    fn restart_hand_overs_to(&mut self, victim: usize) {
        if self.states.iter().all(|state| state.leaving_since.is_none()) {
            return;
        }
        for (leaver, status) in self.statuses() {
            let votes = |n: usize| self.states[n].id.is_some_and(|id| status.voters.contains(&id));
            let stays =
                |n: usize| self.hosts[n].is_alive() && self.states[n].leaving_since.is_none();
            let successors = (0..self.hosts.len()).filter(|n| votes(*n) && stays(*n));
            if votes(leaver) && !stays(leaver) && successors.eq([victim]) {
                self.states[leaver].leaving_since = Some(self.now);
                // On one machine, the leaver can prove the death.
                let state = &mut self.states[leaver];
                state.has_lost_successor |= state.was_led && !self.setup.is_one_machine;
            }
        }
    }

    /// Returns `true` if a leaving voter has a successor in its formation, or has lost one during
    /// its leave, and most voters of that formation are gone. It cannot tell them from voters that
    /// will return and need its vote, so it stays until it is killed
    /// (`src/cluster/voters/reasons_to_stay.rs`).
    fn waits_for_majority(&self, leaver: usize) -> bool {
        let statuses = self.statuses();
        let Some((_, own)) = statuses.iter().find(|(n, _)| *n == leaver) else { return false };
        let fellows =
            statuses.iter().filter(|(_, it)| it.cluster.formation == own.cluster.formation);
        let fellows: Vec<usize> = fellows.map(|(n, _)| *n).collect();
        let votes = |n: usize| self.states[n].id.is_some_and(|id| own.voters.contains(&id));
        votes(leaver)
            && fellows.iter().filter(|n| votes(**n)).count() <= own.voters.len() / 2
            && (self.states[leaver].has_lost_successor
                || fellows.iter().any(|n| self.states[*n].leaving_since.is_none()))
    }

    /// Empties the disk of a host that has no process.
    pub(super) fn wipe(&mut self, number: usize) {
        self.hosts[number].wipe();
        if !self.setup.is_one_machine {
            // The lock files go too. Nothing proves the death of the old process, so only silence
            // ends its session.
            self.locks[number] = MemoryHost::default();
        }
        self.states[number].id = None;
        self.states[number].is_corrupted = false;
        self.log(format!("n{number} has an empty disk"));
    }

    /// Moves a stopped node's disk to a separate machine, or back.
    pub(super) fn relocate(&mut self, number: usize) {
        let (state, locks) = (&mut self.states[number], &mut self.locks[number]);
        match state.home_locks.take() {
            Some(home) => *locks = home,
            None => state.home_locks = Some(std::mem::take(locks)),
        }
    }

    fn start(&mut self, number: usize) {
        if self.setup.fleet.is_none() {
            self.hosts[number].address = Setup::address(number, self.states[number].moves);
        }
        let address = self.hosts[number].address;
        let seeds = self.hosts.iter().map(|host| host.address.to_string()).collect();
        let mut config = self.setup.config(number, address, seeds);
        self.choose_release(number, &mut config);
        self.join_fleet(number, &mut config);
        if self.states[number].home_locks.is_some() {
            config.node.host = Some(format!("elsewhere-{number}"));
        }
        let rng_seed = self.rng.bytes();
        let locks = &self.locks[number];
        let witnesses = self.invariants.witnesses();
        let host = &mut self.hosts[number];
        host.copy = self.setup.copy_mode(number);
        let started = host.start(&self.network, locks, config, self.now, rng_seed, &witnesses);
        let is_disk_faulty = self.has_active_disk_fault(number);
        let state = &mut self.states[number];
        state.start_at = None;
        state.has_disk_fault = is_disk_faulty;
        if let Err(reason) = started {
            if is_disk_faulty {
                self.log(format!("n{number} cannot start: {reason}"));
            } else if state.is_corrupted {
                self.log(format!("n{number} refuses to start: {reason}"));
                self.wipe(number);
            } else {
                self.report(format!("n{number} does not start: {reason}"));
            }
            self.states[number].start_at = Some(self.now + Duration::from_millis(500));
            return;
        }
        let host = &self.hosts[number];
        let id = host.node().map(quorate::Node::id);
        if let Some(id) = id {
            self.ctx.register_node(id, u8::try_from(number).unwrap_or(u8::MAX));
            self.log(format!("n{number} starts as {id} at {address}"));
        }
        self.states[number].id = id;
        self.record_process(number, ProcessEvent::Started);
        let local_from = self.schedule_pin(number);
        clients::start(&self.hosts[number], &self.setup, &self.ctx, local_from, &mut self.rng);
        self.start_player(number);
    }

    fn record_roles(&mut self) {
        for (number, status) in self.statuses() {
            self.track_role(number, &status);
            let state = &mut self.states[number];
            state.was_led |= state.leaving_since.is_some() && status.raft.leader.is_some();
            let term = status.raft.term;
            if status.raft.role != Role::Leader {
                continue;
            }
            if self.leaders.entry(term).or_default().insert(number) {
                self.log(format!("n{number} leads in term {term}"));
                let node = u8::try_from(number).ok();
                self.ctx.record(Line::Leader { at: self.ctx.stamp(), node, term });
            }
        }
    }

    /// Returns `true` if every host that should run has a ready node.
    #[must_use]
    pub fn all_ready(&self) -> bool {
        let is_up = |number: usize| {
            let status = self.hosts[number].status();
            status.is_some_and(|status| status.node.state == State::Ready)
        };
        (0..self.hosts.len()).all(|number| !self.states[number].should_run || is_up(number))
    }

    /// Returns `true` if a majority of voters survives the permanent loss of these hosts, even if a
    /// leader unaware of the loss still promotes them to voters.
    pub(super) fn may_lose(&self, numbers: &[usize]) -> bool {
        let kept = |number: &usize| {
            let state = &self.states[*number];
            // A leaving node may exit before it is removed, and a guest never returns with its ID.
            let stays = state.should_run && state.leaving_since.is_none();
            !numbers.contains(number) && !state.is_corrupted && stays
        };
        let kept = (0..self.states.len()).filter(kept).filter_map(|n| self.states[n].id);
        let kept: BTreeSet<NodeId> = kept.collect();
        let replicas = self.statuses().into_iter().filter(|(n, _)| self.hosts[*n].has_copy());
        let views: Vec<_> = replicas.map(|(n, s)| (n, s.voters)).collect();
        let target = usize::from(self.setup.voters_target);
        let lost: Vec<NodeId> = numbers.iter().filter_map(|n| self.states[*n].id).collect();
        let is_safe = |(number, voters): &(usize, Vec<NodeId>)| {
            let surviving = voters.iter().filter(|voter| kept.contains(voter)).count();
            let is_kept = |voter| kept.contains(&voter);
            let id = self.states[*number].id;
            let promotable = lost.iter().filter(|id| !voters.contains(id)).count();
            let max_voters = (voters.len() + promotable).min(target.max(voters.len()));
            surviving > max_voters / 2
                && id.is_none_or(|id| self.invariants.has_quorum(id, is_kept))
        };
        let known: Vec<_> = views.into_iter().filter(|(_, voters)| !voters.is_empty()).collect();
        !known.is_empty() && known.iter().all(is_safe)
    }
}

/// Timeout for a graceful leave, which is documented to take up to about 3 s.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long a leaving voter may wait until a light node has taken its place.
pub(super) const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(20);
