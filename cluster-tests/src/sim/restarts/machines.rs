//! The machines of a fleet with their folders, locks and processes, the network, and the time.
//!
//! Process `n` runs on machine `n / 10`, so `n21` in a log is the second process of machine 2.
//! Invariant: the destructors of a killed process cannot create, rename or remove a file.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate::ids::NodeId;
use quorate::node::config::Url;
use quorate::{Config, Node, rendezvous};
use quorate_base::variables::Variables;
use quorate_disk::locks::MemoryHost;
use quorate_disk::log::Survival;
use quorate_net::transport::{Link, MemoryNetwork, Secret};
use tokio::sync::watch;

use super::checker::{Holder, SharedChecker};
use super::excuses::{self, Excuse};
use super::light::RoleLog;
use super::plan::{Plan, Step};
use super::pods::LOG_BYTES;
use super::store::Store;
use super::{power, surroundings};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::rng::Rng;
use crate::sim::host::{EPOCH, Host};
use crate::sim::invariants::Invariants;
use crate::sim::view::View;
use crate::sim::world::INITIAL_UPTIME;

/// The length of a step, which is also the round trip between two processes.
pub(super) const TICK: Duration = Duration::from_millis(10);
/// How many process numbers each machine has.
pub(super) const SLOTS: usize = 10;

/// A fleet that follows a plan.
#[derive(Debug)]
pub(super) struct Fleet {
    pub(super) plan: Plan,
    pub(super) now: Duration,
    pub(super) network: MemoryNetwork,
    pub(super) hosts: BTreeMap<usize, Host>,
    pub(super) checker: SharedChecker,
    pub(super) invariants: Invariants,
    pub(super) rng: Rng,
    /// The machines that have been started and not removed.
    pub(super) present: watch::Sender<BTreeSet<usize>>,
    pub(super) surroundings: surroundings::Shared,
    /// Set during a fleet's very first start, if that lacks some machines of the URL. The operator
    /// then gives `bootstrap_wait`.
    pub(super) is_founding: bool,
    /// The machines on one side of the cut.
    pub(super) cut_off: Vec<usize>,
    /// The machines that are down because they left a healthy fleet cleanly.
    pub(super) left_cleanly: BTreeSet<usize>,
    /// Those of them whose leave is not on every disk yet, because some are full.
    pub(super) unrecorded_leaves: BTreeSet<usize>,
    /// When the last stop of a machine has ended.
    pub(super) stopped_at: Duration,
    /// The nodes that have ended while their disks were full.
    pub(super) ended_on_full_disks: BTreeSet<NodeId>,
    /// The running processes that drain.
    pub(super) draining: BTreeSet<usize>,
    /// Why the fleet may wait for an operator.
    pub(super) may_wait: Option<Excuse>,
    /// The process at which an operator ran `recover`.
    pub(super) recovered: Option<usize>,
    pub(super) is_verbose: bool,
    pub(super) role_log: RoleLog,
    /// The disks that have been full, and since when they have room again.
    pub(super) full_disks: BTreeMap<usize, Option<Duration>>,
    /// How long it takes to send the state to another node.
    pub(super) copy_time: Duration,
    pub(super) any_removed: bool,
    pub(super) store: Store,
    locks: Vec<MemoryHost>,
    root: PathBuf,
}

pub(super) fn address(process: usize) -> SocketAddr {
    let byte = |number| u8::try_from(number).unwrap_or(u8::MAX);
    SocketAddr::from(([10, 0, byte(process / SLOTS), 1], 7370 + u16::from(byte(process % SLOTS))))
}

impl Fleet {
    /// Returns the machines of `plan`, with their folders in `root`. No process runs yet.
    pub(super) fn new(plan: Plan, root: &Path, rng_seed: u64, is_verbose: bool) -> Self {
        let mut rng = Rng::new(Some(rng_seed));
        let network = MemoryNetwork::stepped(rng.next());
        network.set_default(Link { delay: Duration::ZERO, ..Link::default() });
        let host = |it| (it, Host::new(it, address(it), plan.has_disk(it)));
        let checker = SharedChecker::default();
        if plan.steps.iter().any(|it| matches!(it, Step::PowerCut(_))) {
            seeded::watch_syncs(power::record_sync);
        }
        checker.lock().takes.has_store = plan.has_store;
        seeded::set_clocks(Duration::from_millis(EPOCH), INITIAL_UPTIME);
        let boots: Vec<_> = (0..plan.machines).map(|_| rng.next()).collect();
        let mut invariants = Invariants::new(Config::default().cluster.session_timeout);
        // A machine that has lost its folder may found a cluster of its own.
        invariants.allow_splits();
        let mut fleet = Self {
            now: Duration::ZERO,
            network,
            hosts: plan.processes().map(host).collect(),
            checker,
            invariants,
            present: watch::Sender::default(),
            surroundings: watch::Sender::default(),
            is_founding: false,
            cut_off: Vec::new(),
            left_cleanly: BTreeSet::new(),
            unrecorded_leaves: BTreeSet::new(),
            stopped_at: Duration::ZERO,
            ended_on_full_disks: BTreeSet::new(),
            draining: BTreeSet::new(),
            may_wait: None,
            recovered: None,
            role_log: RoleLog::default(),
            full_disks: BTreeMap::new(),
            copy_time: Duration::ZERO,
            any_removed: false,
            store: Store::new(plan.machines),
            is_verbose,
            locks: (0..plan.machines)
                .map(|it| MemoryHost::booted(boots[plan.kernel_of(it)]))
                .collect(),
            root: root.to_owned(),
            rng,
            plan,
        };
        fleet.set_cuts();
        fleet
    }

    /// Returns the processes of `machines`, running or not.
    pub(super) fn processes(&self, machines: &[usize]) -> Vec<usize> {
        self.hosts.keys().copied().filter(|it| machines.contains(&(it / SLOTS))).collect()
    }

    pub(super) fn running(&self) -> impl Iterator<Item = usize> {
        self.hosts.values().filter(|host| host.is_alive()).map(|host| host.number)
    }

    pub(super) fn folder(&self, machine: usize) -> PathBuf {
        self.root.join(format!("machine-{machine}"))
    }

    fn url(&self, process: usize) -> Outcome<Url> {
        let servers = (0..self.plan.machines).filter(|it| self.plan.worker != Some(*it));
        let list: Vec<_> = servers.map(|it| address(it * SLOTS).to_string()).collect();
        let seeds = match &self.plan {
            Plan { finds_hosts: true, .. } => String::new(),
            Plan { uses_dns: true, .. } => "fleet.test".to_owned(),
            _ => list.join(","),
        };
        let mut options = format!("?copy={}", self.plan.copy_option(process));
        options.extend((self.plan.worker == Some(process / SLOTS)).then_some("&vote=false"));
        options.extend(self.plan.keep_state_secs.map(|secs| format!("&keep_state={secs}s")));
        options.extend(self.is_founding.then_some("&bootstrap_wait=3s"));
        options.extend(self.plan.is_unattended.then_some("&trust_dns=deploys"));
        options.extend(self.plan.has_store.then_some("&store=s3://simulated"));
        let secrets: Vec<_> =
            self.store.secrets.iter().map(|it| Secret::generate([*it; 32]).to_text()).collect();
        let url = format!("quorate://{}@{seeds}{options}", secrets.join(","));
        url.parse::<Url>().map_err(|error| Failure::new(error.to_string()))
    }

    /// Starts a process, unless it runs.
    pub(super) fn start(&mut self, process: usize) -> Outcome {
        let machine = process / SLOTS;
        let (folder, url) = (self.folder(machine), self.url(process)?);
        let resolver = self.resolver(machine);
        self.switch_to(process);
        let Some(host) = self.hosts.get_mut(&process).filter(|host| !host.is_alive()) else {
            return Ok(());
        };
        self.present.send_if_modified(|present| present.insert(machine));
        self.left_cleanly.remove(&machine);
        self.unrecorded_leaves.remove(&machine);
        let mut config = Config::default();
        config.node.resolver = Some(resolver);
        (config.node.listen, config.node.advertise) = (host.address, Some(host.address));
        // Pods have only their boot id to show which of them share a machine.
        config.node.host = self.plan.kernels.is_none().then(|| format!("machine-{machine}"));
        if self.plan.kernels.is_some() {
            config.consensus.snapshot_log_bytes.0 = LOG_BYTES;
        }
        config.node.data_dir = host.disk().map(|_| folder.join(format!("data-{process}")));
        fs::create_dir_all(config.node.data_dir.as_ref().unwrap_or(&folder))?;
        let (locks, rng_seed) = (&self.locks[machine], self.rng.bytes());
        let bucket = Some(self.store.bucket(machine));
        let witnesses = self.invariants.witnesses();
        let deployment = self.plan.deployment_size.map(|size| (machine / size).to_string());
        let variables = deployment.map(|it| ("QUORATE_DEPLOYMENT".to_owned(), it));
        host.start_with(&self.network, locks, self.now, rng_seed, &witnesses, async |parts| {
            let folder = folder.join("meet");
            let start = rendezvous::assemble_with_store(&folder, &url, config, parts, bucket);
            match Variables::new(Vec::from_iter(variables)).scope(start).await {
                Ok(node) => Ok((node, None)),
                Err(error) => Err(Failure::new(format!("n{process} does not start: {error}"))),
            }
        })?;
        self.count_lost_sessions(process);
        self.update_refusals();
        Ok(())
    }

    /// Ends a process, if it runs. No file is being written, since threads run only within a step.
    pub(super) fn kill(&mut self, process: usize, survival: Survival) -> Outcome {
        let folder = self.folder(process / SLOTS);
        self.switch_to(process);
        let Some(host) = self.hosts.get_mut(&process) else { return Ok(()) };
        let Some(id) = host.node().map(Node::id) else { return Ok(()) };
        let voters = host.status().map(|it| it.voters).unwrap_or_default();
        host.kill_beside(&folder, &self.network, survival)?;
        self.locks[process / SLOTS].kill(id);
        self.draining.remove(&process);
        self.checker.lock().destroy(Holder::Process(process));
        self.lose_unrecorded_leaves(process / SLOTS, id, &voters);
        self.update_refusals();
        Ok(())
    }

    pub(super) fn reboot(&mut self, machine: usize) -> Outcome {
        self.processes(&[machine])
            .into_iter()
            .try_for_each(|it| self.kill(it, Survival::Nothing))?;
        self.locks[machine] = MemoryHost::booted(self.rng.next());
        Ok(())
    }

    /// Reboots a machine without its folders. If it `is_removed`, it also leaves the DNS name.
    pub(super) fn destroy(&mut self, machine: usize, is_removed: bool) -> Outcome {
        self.reboot(machine)?;
        self.collect_conflicts();
        fs::remove_dir_all(self.folder(machine))?;
        self.hosts.values_mut().filter(|host| host.number / SLOTS == machine).for_each(Host::wipe);
        let has_left_cleanly = self.left_cleanly.contains(&machine);
        self.checker.lock().destroy(Holder::Machine(machine));
        if !(has_left_cleanly && self.plan.kernels.is_some()) {
            self.checker.lock().record_lost_folder();
        }
        self.present.send_if_modified(|present| is_removed && present.remove(&machine));
        self.surroundings.send_modify(|it| it.removed.extend(is_removed.then_some(machine)));
        self.update_refusals();
        let is_durable = self.plan.durable.contains(&machine);
        let excuse = excuses::for_wait(is_removed, is_durable, has_left_cleanly);
        let stale_url = excuses::for_stale_url(self.plan.uses_dns, self.any_removed, !is_removed);
        self.any_removed |= is_removed;
        self.may_wait = self.may_wait.or(excuse).or(stale_url);
        Ok(())
    }

    /// Cuts `machines` off from the others, and ends any earlier cut.
    pub(super) fn cut(&mut self, machines: &[usize]) {
        self.cut_off = machines.to_vec();
        self.checker.lock().takes.was_cut = true;
        self.set_cuts();
    }

    fn set_cuts(&mut self) {
        self.network.heal();
        self.checker.lock().takes.was_cut |= self.plan.has_no_network;
        for from in self.hosts.keys() {
            for to in self.hosts.keys().filter(|to| self.is_cut(from / SLOTS, *to / SLOTS)) {
                self.network.cut(address(*from), address(*to));
            }
        }
        self.update_refusals();
    }

    pub(super) fn is_cut(&self, from: usize, to: usize) -> bool {
        from != to && self.plan.has_no_network
            || self.cut_off.contains(&from) != self.cut_off.contains(&to)
    }

    /// Advances the time by one step. Fails on a finding.
    pub(super) fn tick(&mut self) -> Outcome {
        self.now += TICK;
        seeded::set_clocks(Duration::from_millis(EPOCH) + self.now, INITIAL_UPTIME + self.now);
        self.network.advance_to(self.now);
        self.checker.lock().takes.now = self.now;
        let mut ended = Vec::new();
        for process in self.running().collect::<Vec<_>>() {
            self.switch_to(process);
            let Some(host) = self.hosts.get_mut(&process) else { continue };
            host.step_by(TICK);
            if host.has_left() || host.failure().is_some() {
                ended.push((host.number, host.failure()));
            }
        }
        self.check_invariants()?;
        for (process, failure) in ended {
            self.kill(process, Survival::Everything)?;
            if let Some(reason) = failure {
                self.restart_failed(process, &reason)?;
            }
        }
        self.track_roles();
        if self.now.subsec_millis().is_multiple_of(200) {
            self.watch_disks();
            self.collect_takes();
        }
        self.record_isolated();
        if self.now.subsec_millis() == 0 {
            self.collect_conflicts();
        }
        self.checker.lock().finding.take().map_or(Ok(()), |text| Err(Failure::new(text)))
    }

    /// Fails if the events of the last step violate an invariant.
    fn check_invariants(&mut self) -> Outcome {
        let view = View { now: self.now, hosts: self.hosts.values().map(Host::view).collect() };
        let findings = self.invariants.observe(&view);
        findings.first().map_or(Ok(()), |finding| Err(Failure::new(finding.to_string())))
    }

    fn restart_failed(&mut self, process: usize, reason: &str) -> Outcome {
        let is_durable = self.plan.has_disk(process);
        let excuse = excuses::for_exit(is_durable, self.recovered.is_some_and(|it| it != process))
            .ok_or_else(|| Failure::new(format!("n{process} has stopped by itself: {reason}")))?;
        self.checker.lock().excused.insert(excuse);
        self.hosts.entry(process).and_modify(Host::wipe);
        self.start(process)
    }

    /// Records the empty machines that reach a running, empty node at every listed address.
    fn record_isolated(&self) {
        let mut checker = self.checker.lock();
        let machines = || self.running().map(|process| process / SLOTS);
        for machine in machines() {
            let established = &checker.established;
            let has_answered = |seed: usize| {
                !established.contains(&seed)
                    && !self.is_cut(machine, seed)
                    && machines().any(|it| it == seed)
            };
            if !established.is_empty()
                && !established.contains(&machine)
                && self.seeds().all(has_answered)
            {
                checker.alone.insert(machine);
            }
        }
    }
}
