//! The machines of a fleet, their DNS name, and the scaling events and failures that hit them.
//!
//! A machine consists of one simulated host per process. At least one machine always stays on, but
//! faults may destroy the majority.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::Config;
use quorate::node::config::LostMajority;
use quorate::node::status::State;
use quorate_disk::locks::MemoryHost;
use quorate_disk::log::Survival;
use quorate_net::gossip::Resolver;
use quorate_net::transport::Link;

use super::Plan;
use crate::sim::fault::Kind;
use crate::sim::setup::odds;
use crate::sim::world::World;

/// The port of a machine's first process.
const PORT: u16 = 7370;

/// A slot occupied by successive machines.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Machine {
    /// Number of machines that have occupied the slot; part of the host name.
    pub(super) generation: u8,
    /// The generation that first used the current IP address.
    ip_generation: u8,
    boot: u64,
    /// Whether the machine's processes should run.
    pub(super) is_on: bool,
}

/// A DNS record and the period during which lookups return it.
#[derive(Debug)]
struct Record {
    ip: IpAddr,
    visible: Range<Duration>,
}

/// The fleet's simulated DNS name.
#[derive(Debug, Default)]
pub(super) struct Dns {
    records: Vec<Record>,
    answer: Arc<Mutex<Vec<SocketAddr>>>,
    /// When the latest change becomes visible.
    pub(super) settled_at: Duration,
}

impl Dns {
    /// Returns the addresses that the name currently resolves to.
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

    /// Returns when a change made now becomes visible in DNS.
    fn after_lag(&self) -> Duration {
        self.now + Duration::from_millis(self.plan().lag_ms)
    }

    /// Creates the fleet's initial machines.
    pub(in crate::sim) fn init_fleet(&mut self) {
        let plan = self.plan();
        self.fleet.machines = vec![Machine::default(); plan.machines + plan.more];
        for machine in 0..plan.machines {
            self.provision(machine, Duration::ZERO);
        }
    }

    /// Applies the fleet's shared settings to `config` and registers the machine in DNS.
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

    /// Refreshes the DNS answer. On a real machine any live process serves the first port; this is
    /// modelled by resolving to that process's address.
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

    /// Returns one side of a partition: the targets' machines, plus random slots for future
    /// machines.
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

    /// Applies a fleet fault and returns the affected processes.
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

    /// Returns the targets' machines that can shut down while a ready node remains elsewhere.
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

    /// Starts a new machine in a slot. One in four reuses its predecessor's IP address.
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

    /// Boots a machine with no locks held.
    fn boot(&mut self, machine: usize, at: Duration) {
        self.fleet.machines[machine].boot += 1;
        let locks = MemoryHost::booted(self.fleet.machines[machine].boot << 8 | machine as u64);
        for number in self.processes_of(machine) {
            self.locks[number] = locks.clone();
            let jitter = Duration::from_millis(self.rng.below(300) as u64);
            self.states[number].start_at = Some(at + jitter);
        }
    }

    /// Stops restarting a machine's processes and removes it from DNS.
    fn retire(&mut self, machine: usize) {
        self.fleet.machines[machine].is_on = false;
        let at = self.after_lag();
        for number in self.processes_of(machine) {
            self.states[number].should_run = false;
            self.fleet.dns.remove(self.hosts[number].address.ip(), at);
        }
    }
}
