//! Derives the cluster, settings, fault kinds and load of a run from its seed.
//!
//! Each part uses its own branch of the generator, so changing one part leaves the others intact.

use std::net::SocketAddr;
use std::time::Duration;

use quorate::Config;
use quorate_data::command::eviction::EvictionPolicy;
use quorate_net::transport::{Link, Secret};
use serde::{Deserialize, Serialize};

use super::autoscaler::Plan;
use super::fault::Kind;
use super::levels::Upgrade;
use super::light::Light;
use crate::harness::rng::Rng;

/// Percentage of a run during which faults are injected.
const FAULT_PHASE_PERCENT: u32 = 65;

/// A client workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// One value for each key, with compare-and-set.
    Register,
    /// Elements added to and removed from sets.
    Set,
    /// Fields of hashes.
    Hash,
    /// Counters that are incremented.
    Counter,
    /// Lists that are appended to.
    List,
    /// Values that expire.
    Expiry,
    /// Hash fields bound to their writer's session.
    Bound,
    /// Published messages.
    PubSub,
}

impl Workload {
    /// All workloads.
    pub const ALL: [Self; 8] = [
        Self::Register,
        Self::Set,
        Self::Hash,
        Self::Counter,
        Self::List,
        Self::Expiry,
        Self::Bound,
        Self::PubSub,
    ];
}

/// The times that must be equal on all nodes, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Times {
    /// The leader's heartbeat interval.
    pub heartbeat: u64,
    /// The shortest election timeout.
    pub election_min: u64,
    /// The longest election timeout.
    pub election_max: u64,
    /// The session timeout.
    pub session: u64,
    /// How long a voter may be silent before it is replaced.
    pub replace_after: u64,
}

/// Link quality when no fault is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LinkProfile {
    /// Minimum delay, in microseconds.
    pub delay_us: u64,
    /// Maximum additional delay, in microseconds.
    pub jitter_us: u64,
    /// Lost datagrams per thousand.
    pub loss: u32,
    /// Duplicated datagrams per thousand.
    pub duplication: u32,
}

impl LinkProfile {
    /// Converts the profile to the simulated network's link settings.
    #[must_use]
    pub fn link(self) -> Link {
        Link {
            delay: Duration::from_micros(self.delay_us),
            jitter: Duration::from_micros(self.jitter_us),
            loss: f64::from(self.loss) / 1000.0,
            duplication: f64::from(self.duplication) / 1000.0,
            ..Link::default()
        }
    }
}

/// The parameters of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setup {
    /// The seed of all randomness.
    pub seed: u64,
    /// How long the run is, in virtual milliseconds, with both phases.
    pub length_ms: u64,
    /// Initial number of nodes.
    pub nodes: usize,
    /// Number of spare machines on which nodes may join later.
    pub spares: usize,
    /// Whether nodes have disks.
    pub is_durable: bool,
    /// Whether all run on one machine, so that each knows of the others' deaths.
    pub is_one_machine: bool,
    /// Whether a pair keeps journals in a rendezvous folder, so both may be killed. Scenarios only.
    pub has_journals: bool,
    /// Target number of voters.
    pub voters_target: u16,
    /// The cluster's intervals and timeouts.
    pub times: Times,
    /// The size of a log at which a snapshot is taken.
    pub snapshot_log_bytes: u64,
    /// Number of unwanted messages after which a channel is pruned.
    pub prune_after: u32,
    /// How many pruned channels are kept.
    pub prunes_max: usize,
    /// The node's request timeout, in milliseconds.
    pub request_timeout: u64,
    /// The client's timeout, in milliseconds.
    pub patience: u64,
    /// Link quality when no fault is active.
    pub wire: LinkProfile,
    /// The kinds of random faults.
    pub faults: Vec<Kind>,
    /// The time between two faults, on average, in milliseconds.
    pub fault_every: u64,
    /// The client workloads.
    pub workloads: Vec<Workload>,
    /// Whether processes push jobs to each other and wait for them, and compete for claims.
    pub has_jobs: bool,
    /// Whether clients send occasional bursts of register operations.
    pub has_rushes: bool,
    /// Whether each process changes and follows one shared hash.
    pub has_followers: bool,
    /// Whether clients use level 3 commands.
    pub has_newer_commands: bool,
    /// The eviction policy, if any. Only keys with a TTL are evicted, and checked keys then have
    /// none.
    pub eviction: Option<EvictionPolicy>,
    /// The upgrade to perform, if the first processes run an older release.
    pub upgrade: Option<Upgrade>,
    /// Whether leaders answer reads on a lease. If so, no leader is paused with its clocks.
    pub has_leader_lease: bool,
    /// How many clients each process has.
    pub clients: usize,
    /// Operations per second across all clients.
    pub rate: u64,
    /// The fleet plan, if any. In a fleet, `nodes` and `spares` count processes.
    pub fleet: Option<Plan>,
    /// Which nodes have a copy, or `None` if all do.
    pub light: Option<Light>,
}

/// Returns `true` with a probability of `percent` percent.
pub fn odds(rng: &mut Rng, percent: usize) -> bool {
    rng.below(100) < percent
}

/// Picks a random choice according to the weights.
pub fn weighted<T: Copy>(rng: &mut Rng, choices: &[(usize, T)]) -> Option<T> {
    let mut roll = rng.below(choices.iter().map(|(weight, _)| weight).sum());
    for (weight, choice) in choices {
        if roll < *weight {
            return Some(*choice);
        }
        roll -= weight;
    }
    None
}

impl Setup {
    /// Derives a setup from `seed`.
    #[must_use]
    pub fn from_seed(seed: u64, length: Duration) -> Self {
        let mut root = Rng::new(Some(seed));
        let (mut shape, mut times, mut sizes) = (root.fork(), root.fork(), root.fork());
        let (mut wire, mut faults, mut load) = (root.fork(), root.fork(), root.fork());
        let mut jobs = root.fork();
        let sizes_of_clusters = [(55, 3), (5, 4), (30, 5), (3, 6), (7, 7)];
        let nodes = weighted(&mut shape, &sizes_of_clusters).unwrap_or(3);
        let is_durable = odds(&mut shape, 55);
        let voters_target = if nodes >= 5 && odds(&mut shape, 60) { 5 } else { 3 };
        let times = random_times(&mut times);
        let is_one_machine = odds(&mut shape, 20);
        let spares = if odds(&mut shape, 30) { 1 } else { 0 };
        let is_pair = odds(&mut root.fork(), 10);
        let mut machines = root.fork();
        let has_freezes = odds(&mut machines, 25);
        let upgrades =
            [(70, None), (15, Some(Upgrade::Program)), (15, Some(Upgrade::ProgramAndTimes))];
        let mut setup = Self {
            seed,
            length_ms: u64::try_from(length.as_millis()).unwrap_or(u64::MAX),
            nodes,
            spares,
            is_durable,
            is_one_machine,
            has_journals: false,
            voters_target,
            times,
            snapshot_log_bytes: sizes.pick(&[2, 6, 16, 64, 65_536]).unwrap_or(64) * 1024,
            prune_after: sizes.pick(&[0, 2, 8, 8]).unwrap_or(8),
            prunes_max: sizes.pick(&[1, 3, 65_536, 65_536]).unwrap_or(65_536),
            request_timeout: sizes.pick(&[2_000, 5_000, 10_000]).unwrap_or(5_000),
            patience: sizes.pick(&[800, 3_000, 6_000]).unwrap_or(3_000),
            wire: random_link_profile(&mut wire),
            faults: Kind::ALL
                .into_iter()
                .filter(|kind| odds(&mut faults, 50) && (is_durable || !kind.needs_disk()))
                .collect(),
            fault_every: faults.pick(&[600, 1_500, 4_000]).unwrap_or(1_500),
            workloads: random_workloads(&mut load),
            has_jobs: odds(&mut jobs, 40),
            has_rushes: odds(&mut jobs, 60),
            has_followers: odds(&mut jobs, 60),
            has_leader_lease: !has_freezes || odds(&mut machines, 40),
            upgrade: weighted(&mut root.fork(), &upgrades).flatten(),
            has_newer_commands: true,
            eviction: None,
            clients: 1 + load.below(3),
            rate: 30 + load.below(51) as u64,
            fleet: None,
            light: None,
        };
        setup.faults.extend(has_freezes.then_some(Kind::Freeze));
        // A relocation differs from a move only if a neighbour can see the old lock.
        setup.faults.extend((is_durable && is_one_machine).then_some(Kind::Relocate));
        if !setup.workloads.contains(&Workload::Expiry) {
            setup.eviction = random_eviction(&mut root.fork());
        }
        if is_pair { setup.into_pair() } else { setup }
    }

    /// Converts the setup to two in-memory processes on one machine, with pause faults enabled.
    #[must_use]
    pub fn into_pair(mut self) -> Self {
        (self.nodes, self.is_durable, self.is_one_machine) = (2, false, true);
        self.faults.retain(|kind| !kind.needs_disk() && *kind != Kind::Pause);
        self.faults.push(Kind::Pause);
        self
    }

    /// Returns for how long faults are injected.
    pub(super) fn fault_phase(&self) -> Duration {
        Duration::from_millis(self.length_ms) * FAULT_PHASE_PERCENT / 100
    }

    /// Returns the number of machines, including spares.
    #[must_use]
    pub const fn machines(&self) -> usize {
        self.nodes + self.spares
    }

    /// Returns a machine's address, which changes with each move.
    #[must_use]
    pub fn address(machine: usize, moves: u16) -> SocketAddr {
        let number = u16::try_from(machine + 1).unwrap_or(u16::MAX);
        let last = u8::try_from(number).unwrap_or(u8::MAX);
        SocketAddr::from(([10, 0, 0, last], 7_000 + number + 100 * moves))
    }

    /// Returns the configuration for the node on `machine`.
    #[must_use]
    pub fn config(&self, machine: usize, address: SocketAddr, seeds: Vec<String>) -> Config {
        let mut config = Config::default();
        let millis = Duration::from_millis;
        config.node.listen = address;
        config.node.seeds = seeds;
        let host = if self.is_one_machine { 0 } else { machine };
        config.node.host = Some(format!("machine-{host}"));
        let cluster = &mut config.cluster;
        if self.is_founder(machine) {
            let founders = self.light.map_or(self.nodes, |light| light.founders);
            cluster.bootstrap_expect = u16::try_from(founders).unwrap_or(u16::MAX);
        } else {
            cluster.join_only = true;
        }
        cluster.secret = Some(Secret::generate([7; 32]));
        cluster.voters_target = self.voters_target;
        cluster.heartbeat_interval = millis(self.times.heartbeat);
        cluster.election_timeout_min = millis(self.times.election_min);
        cluster.election_timeout_max = millis(self.times.election_max);
        cluster.session_timeout = millis(self.times.session);
        cluster.voter_replace_after = millis(self.times.replace_after);
        if let Some(policy) = self.eviction {
            cluster.eviction_policy = policy;
            cluster.state_max = "768KiB".parse().unwrap_or_default();
        }
        config.consensus.request_timeout = millis(self.request_timeout);
        if let Ok(size) = format!("{}B", self.snapshot_log_bytes).parse() {
            config.consensus.snapshot_log_bytes = size;
        }
        config.consensus.leader_lease = self.has_leader_lease;
        config.pubsub.prune_after = self.prune_after;
        config.pubsub.prunes_max = self.prunes_max;
        config
    }
}

fn random_times(rng: &mut Rng) -> Times {
    let (heartbeat, election_min, election_max, session) = weighted(
        rng,
        &[(60, (50, 200, 400, 2_000)), (25, (20, 80, 160, 800)), (15, (100, 400, 800, 3_000))],
    )
    .unwrap_or((50, 200, 400, 2_000));
    let replace_after = if odds(rng, 40) { 10_000 } else { session + 1_000 };
    Times { heartbeat, election_min, election_max, session, replace_after }
}

fn random_eviction(rng: &mut Rng) -> Option<EvictionPolicy> {
    use EvictionPolicy::{VolatileLfu, VolatileLru, VolatileRandom, VolatileTtl};
    rng.pick(&[VolatileLru, VolatileLfu, VolatileRandom, VolatileTtl]).filter(|_| odds(rng, 40))
}

fn random_link_profile(rng: &mut Rng) -> LinkProfile {
    LinkProfile {
        delay_us: rng.pick(&[200, 1_000, 1_000, 5_000]).unwrap_or(1_000),
        jitter_us: rng.pick(&[0, 500, 2_000, 6_000]).unwrap_or(500),
        loss: rng.pick(&[0, 0, 0, 5, 20]).unwrap_or(0),
        duplication: rng.pick(&[0, 0, 0, 10]).unwrap_or(0),
    }
}

fn random_workloads(rng: &mut Rng) -> Vec<Workload> {
    let mut workloads: Vec<_> = Workload::ALL.into_iter().filter(|_| odds(rng, 50)).collect();
    if workloads.is_empty() {
        workloads.extend(rng.pick(&Workload::ALL));
    }
    workloads
}
