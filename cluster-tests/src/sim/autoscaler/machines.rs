//! The machines of a fleet, their DNS name, and what an autoscaler and bad luck do to them.
//!
//! Owns addresses, host names and boots. A machine has several of the world's hosts, one for each process. Invariant: one machine at
//! least is always meant to run. No fault spares the majority.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::Config;
use quorate::host::MemoryHost;
use quorate::membership::Resolver;
use quorate::node::config::LostMajority;
use quorate::node::status::State;
use quorate::storage::Survival;
use quorate::transport::Link;

use super::Plan;
use crate::sim::fault::Kind;
use crate::sim::setup::odds;
use crate::sim::world::World;

/// The port of a machine's first process.
const PORT: u16 = 7370;

/// A place for one machine after the other.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Machine {
    /// How many machines have been here. It is part of the host name.
    pub(super) generation: u8,
    /// The generation that had its IP address first.
    ip_generation: u8,
    boot: u64,
    /// Whether its processes are meant to run.
    pub(super) is_on: bool,
}

/// An address behind the name, and when it is there.
#[derive(Debug)]
struct Record {
    ip: IpAddr,
    visible: Range<Duration>,
}

/// The name of the fleet.
#[derive(Debug, Default)]
pub(super) struct Dns {
    records: Vec<Record>,
    answer: Arc<Mutex<Vec<SocketAddr>>>,
    /// When the name shows the last change.
    pub(super) settled_at: Duration,
}

impl Dns {
    /// What the name gives now.
    pub(super) fn answer(&self) -> MutexGuard<'_, Vec<SocketAddr>> {
        self.answer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn current_record(&mut self, ip: IpAddr) -> Option<&mut Record> {
        self.records.iter_mut().find(|it| it.ip == ip && it.visible.end == Duration::MAX)
    }

    fn add(&mut self, ip: IpAddr, at: Duration) {
        if self.current_record(ip).is_none() {
            self.records.push(Record { ip, visible: at..Duration::MAX });
            self.settled_at = at;
        }
    }

    fn remove(&mut self, ip: IpAddr, at: Duration) {
        if let Some(record) = self.current_record(ip) {
            record.visible.end = at;
            self.settled_at = at;
        }
    }
}

impl World {
    pub(super) fn plan(&self) -> Plan {
        self.setup.fleet.unwrap_or_default()
    }

    pub(super) fn machine_of(&self, number: usize) -> usize {
        number / self.plan().processes
    }

    fn processes_of(&self, machine: usize) -> Range<usize> {
        machine * self.plan().processes..(machine + 1) * self.plan().processes
    }

    /// When the name shows what happens now.
    fn after_lag(&self) -> Duration {
        self.now + Duration::from_millis(self.plan().lag_ms)
    }

    /// Makes the first machines of a fleet.
    pub(in crate::sim) fn init_fleet(&mut self) {
        let plan = self.plan();
        self.fleet.machines = vec![Machine::default(); plan.machines + plan.more];
        for machine in 0..plan.machines {
            self.provision(machine, Duration::ZERO);
        }
    }

    /// Makes the configuration of a process that of every node of the fleet, and has the name show its machine.
    pub(in crate::sim) fn join_fleet(&mut self, number: usize, config: &mut Config) {
        let Some(plan) = self.setup.fleet else { return };
        let (machine, at) = (self.machine_of(number), self.after_lag());
        self.fleet.dns.add(self.hosts[number].address.ip(), at);
        let answer = Arc::clone(&self.fleet.dns.answer);
        let resolve = move |_: &str| answer.lock().unwrap_or_else(PoisonError::into_inner).clone();
        config.node.resolver = Some(Resolver::new(resolve));
        config.node.seeds = vec![format!("fleet.test:{PORT}")];
        let generation = self.fleet.machines[machine].generation;
        config.node.host = Some(format!("machine-{machine}-{generation}"));
        config.cluster.bootstrap_expect = 0;
        if plan.continues {
            config.cluster.lost_majority = LostMajority::Continue;
        }
    }

    /// Brings the name up to date. On a real machine any living process answers at the first port. Here the name gives that process.
    pub(in crate::sim) fn refresh_dns(&self) {
        let visible = self.fleet.dns.records.iter().filter(|it| it.visible.contains(&self.now));
        let address = |record: &Record| {
            let mut living = self.hosts.iter().filter(|host| host.is_alive());
            let first = living.find(|host| host.address.ip() == record.ip);
            first.map_or(SocketAddr::new(record.ip, PORT), |host| host.address)
        };
        *self.fleet.dns.answer() = visible.map(address).collect();
    }

    /// Delays the datagrams between regions.
    pub(in crate::sim) fn set_distances(&self) {
        let Some(plan) = self.setup.fleet else { return };
        let near = self.setup.wire.link();
        let far = Link { delay: Duration::from_millis(plan.round_trip_ms) / 2, ..near };
        let region = |number| self.machine_of(number) % plan.regions;
        for from in &self.hosts {
            for to in self.hosts.iter().filter(|to| region(to.number) != region(from.number)) {
                self.network.set_link(from.address, to.address, far);
            }
        }
    }

    /// The processes on one side of a cut: those on the machines of `targets`. Machines that come later are on either side.
    pub(in crate::sim) fn split(&mut self, targets: &[usize]) -> Option<Vec<usize>> {
        let mut inside = self.machines_of(targets);
        if self.machines_on().iter().all(|machine| inside.contains(machine)) {
            inside.pop_last();
        }
        for machine in 0..self.fleet.machines.len() {
            if !self.fleet.machines[machine].is_on && odds(&mut self.rng, 40) {
                inside.insert(machine);
            }
        }
        let numbers: Vec<_> = inside.iter().flat_map(|it| self.processes_of(*it)).collect();
        (!numbers.is_empty()).then_some(numbers)
    }

    fn machines_of(&self, numbers: &[usize]) -> BTreeSet<usize> {
        let machines = numbers.iter().map(|number| self.machine_of(*number));
        machines.filter(|machine| self.fleet.machines[*machine].is_on).collect()
    }

    fn machines_on(&self) -> Vec<usize> {
        (0..self.fleet.machines.len()).filter(|it| self.fleet.machines[*it].is_on).collect()
    }

    /// Has a fault of a fleet happen; gives the processes that it meets.
    pub(in crate::sim) fn scale(
        &mut self,
        kind: Kind,
        targets: &[usize],
        length: Duration,
    ) -> Vec<usize> {
        let restart_at = self.now + length;
        if kind == Kind::Crash {
            targets.iter().for_each(|number| self.kill(*number, Survival::Everything, restart_at));
            return targets.to_vec();
        }
        let machines = match kind {
            Kind::ScaleUp => self.free_slots().into_iter().take(targets.len()).collect(),
            Kind::ScaleDown => self.dispensable(targets),
            Kind::Vanish => {
                self.machines_of(targets).into_iter().take(self.machines_on().len() - 1).collect()
            }
            _ => self.machines_of(targets),
        };
        for machine in machines.iter().copied() {
            let numbers = self.processes_of(machine);
            if matches!(kind, Kind::ScaleDown | Kind::Vanish | Kind::Replace) {
                self.retire(machine);
            }
            for number in numbers {
                if kind == Kind::ScaleDown && self.hosts[number].is_alive() {
                    self.begin_leave(number, Duration::ZERO);
                } else {
                    self.kill(number, Survival::Everything, restart_at);
                }
            }
            match kind {
                Kind::ScaleUp => self.provision(machine, self.now),
                Kind::Replace => self.provision(machine, restart_at),
                Kind::Reboot => self.boot(machine, restart_at),
                _ => {}
            }
        }
        machines.into_iter().flat_map(|machine| self.processes_of(machine)).collect()
    }

    fn free_slots(&self) -> Vec<usize> {
        let is_free = |machine: &usize| {
            let is_empty = self.processes_of(*machine).all(|it| !self.hosts[it].is_alive());
            is_empty && !self.fleet.machines[*machine].is_on
        };
        (0..self.fleet.machines.len()).filter(is_free).collect()
    }

    /// The machines of `targets` that may be shut down: a node that is ready stays on another one.
    fn dispensable(&self, targets: &[usize]) -> BTreeSet<usize> {
        let is_ready = |number: usize| {
            self.hosts[number].status().is_some_and(|status| status.node.state == State::Ready)
        };
        let mut machines = self.machines_of(targets);
        machines.retain(|it| self.processes_of(*it).all(|number| !self.hosts[number].is_paused()));
        let mut ready = self.machines_on();
        ready.retain(|machine| self.processes_of(*machine).any(is_ready));
        while ready.iter().all(|it| machines.contains(it)) && machines.pop_last().is_some() {}
        machines
    }

    /// Puts a new machine in a place. One of four gets the IP address of the one before.
    fn provision(&mut self, machine: usize, at: Duration) {
        let is_reused = odds(&mut self.rng, 25);
        let slot = &mut self.fleet.machines[machine];
        (slot.generation, slot.is_on) = (slot.generation.wrapping_add(1), true);
        if !is_reused {
            slot.ip_generation = slot.generation;
        }
        let ip = [10, 1, slot.ip_generation, u8::try_from(machine + 1).unwrap_or(u8::MAX)];
        for (number, port) in self.processes_of(machine).zip(PORT..) {
            self.hosts[number].address = SocketAddr::from((ip, port));
            self.states[number].should_run = true;
        }
        self.boot(machine, at);
    }

    /// Starts a machine without any lock.
    fn boot(&mut self, machine: usize, at: Duration) {
        self.fleet.machines[machine].boot += 1;
        let locks = MemoryHost::booted(self.fleet.machines[machine].boot << 8 | machine as u64);
        for number in self.processes_of(machine) {
            self.locks[number] = locks.clone();
            let jitter = Duration::from_millis(self.rng.below(300) as u64);
            self.states[number].start_at = Some(at + jitter);
        }
    }

    /// Starts no more processes on a machine, and takes it out of the name.
    fn retire(&mut self, machine: usize) {
        self.fleet.machines[machine].is_on = false;
        let at = self.after_lag();
        for number in self.processes_of(machine) {
            self.states[number].should_run = false;
            self.fleet.dns.remove(self.hosts[number].address.ip(), at);
        }
    }
}
