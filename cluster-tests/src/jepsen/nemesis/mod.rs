//! Injects faults into a cluster of real processes, and heals them.
//!
//! A fault counts as installed only once its effect has been observed. Otherwise it is
//! indeterminate and does not count.

mod abilities;
mod clock;
mod disk;
mod family;
mod flapping;
mod kill;
mod light;
mod membership;
mod mixed;
mod modes;
mod packets;
mod partition;
mod pause;
mod power;
mod recovery;
mod sync;
mod target;
mod volume;

use std::collections::BTreeMap;
use std::time::Duration;

pub use abilities::{Abilities, Ability, faketime};
pub use clock::{faketime_vars, set_wall_clock};
pub use family::Family;
pub use light::{LIGHT_SLOT, RoleStats};
pub use modes::{Count, Fault, FaultStats, FaultStatus, Mode};
pub(crate) use recovery::{await_writes, write_until_exit};

use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{Cluster, wait_for};
use crate::harness::rng::Rng;

/// How long to wait for a leader before skipping a fault that needs one.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The cluster and resources that a nemesis acts on.
#[derive(Debug)]
pub struct FaultEnv {
    /// The nodes and their network.
    pub cluster: Cluster,
    /// Slots of the nodes that run when no fault is active.
    pub slots: Vec<usize>,
    /// Slots of the nodes that `--light` adds. They do not count towards a majority.
    pub added: Vec<usize>,
    /// The changes of role seen so far.
    pub roles: RoleStats,
    /// Source of all randomness in the faults.
    pub rng: Rng,
    /// The fault injection tools available on this machine.
    pub abilities: Abilities,
    /// Counts of the faults attempted so far.
    pub modes: FaultStats,
    /// Modes not yet used in the current cycle, by family.
    unused_modes: BTreeMap<Family, Vec<Mode>>,
    /// Per-node file systems, if a family needs them. Declared last so that they outlive the nodes.
    volumes: BTreeMap<usize, volume::Volume>,
}

impl FaultEnv {
    /// Creates an environment of `nodes` nodes, with no faults recorded.
    #[must_use]
    pub fn new(cluster: Cluster, nodes: usize, rng: Rng, abilities: Abilities) -> Self {
        let slots = (1..=nodes).collect();
        let (added, roles, modes, unused_modes, volumes) = Default::default();
        Self { cluster, slots, added, roles, rng, abilities, modes, unused_modes, volumes }
    }

    /// Picks one of `modes` at random, using each once before repeating any.
    pub fn next_mode(&mut self, family: Family, modes: &[Mode]) -> Mode {
        let remaining = self.unused_modes.entry(family).or_default();
        if remaining.is_empty() {
            remaining.extend(modes);
        }
        let at = self.rng.below(remaining.len());
        if remaining.is_empty() { "none" } else { remaining.swap_remove(at) }
    }

    /// Returns the slot of the leader with the highest term among the nodes that reply.
    ///
    /// # Errors
    /// Fails if no node reports being leader within ten seconds.
    pub async fn leader(&self) -> Outcome<usize> {
        wait_for("a leader", LEADER_TIMEOUT, || async {
            let view = self.cluster.view().await;
            view.leader().map(|leader| leader.slot).ok_or_else(|| Failure::new("nobody leads"))
        })
        .await
    }

    /// Returns the size of the largest minority, counting all nodes as voters.
    #[must_use]
    pub fn minority(&self) -> usize {
        self.slots.len().saturating_sub(1) / 2
    }

    /// Picks `count` distinct slots at random, excluding `except`.
    pub fn pick_slots(&mut self, count: usize, except: &[usize]) -> Vec<usize> {
        let mut remaining: Vec<usize> =
            self.slots.iter().copied().filter(|slot| !except.contains(slot)).collect();
        let mut picked = Vec::new();
        while picked.len() < count && !remaining.is_empty() {
            picked.push(remaining.swap_remove(self.rng.below(remaining.len())));
        }
        picked
    }
}

/// Injects and heals the faults of one family. An instance lives for a whole run.
trait Injector {
    /// Returns the modes that a run with `nodes` nodes must install at least once. Each is
    /// attempted before any mode is used a third time.
    fn required(&self, nodes: usize) -> Vec<Mode>;

    /// Called once, before the first node is started.
    async fn prepare(&mut self, _env: &mut FaultEnv) -> Outcome {
        Ok(())
    }

    /// Injects a fault.
    async fn install(&mut self, env: &mut FaultEnv) -> Fault;

    /// Keeps the fault active for `time`. Intermittent and moving faults change state here.
    async fn hold(&mut self, _env: &mut FaultEnv, time: Duration) -> Outcome {
        tokio::time::sleep(time).await;
        Ok(())
    }

    /// Heals the fault and verifies that it is gone. Called after every [`Injector::install`], even
    /// a failed one.
    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome;
}

/// Injects the faults of one [`Family`].
#[derive(Debug)]
pub struct Nemesis {
    family: Family,
    injector: AnyInjector,
}

#[derive(Debug)]
enum AnyInjector {
    None,
    Single(FamilyInjector),
    Mixed(Box<mixed::Mixed>),
}

#[derive(Debug)]
enum FamilyInjector {
    Partition(partition::Partition),
    Flapping(flapping::Flapping),
    Packets(packets::Packets),
    Pause(pause::Pause),
    Kill(kill::Kill),
    Clock(clock::Clock),
    Power(power::Power),
    Disk(disk::Disk),
    Sync(sync::SyncFaults),
    Membership(membership::Membership),
}

/// Evaluates `$call` on the injector inside any variant.
macro_rules! each {
    ($one:expr, $inner:ident => $call:expr) => {
        match $one {
            FamilyInjector::Partition($inner) => $call,
            FamilyInjector::Flapping($inner) => $call,
            FamilyInjector::Packets($inner) => $call,
            FamilyInjector::Pause($inner) => $call,
            FamilyInjector::Kill($inner) => $call,
            FamilyInjector::Clock($inner) => $call,
            FamilyInjector::Power($inner) => $call,
            FamilyInjector::Disk($inner) => $call,
            FamilyInjector::Sync($inner) => $call,
            FamilyInjector::Membership($inner) => $call,
        }
    };
}

impl FamilyInjector {
    fn new(family: Family) -> Option<Self> {
        Some(match family {
            Family::IsolatedLeader
            | Family::Halves
            | Family::MinorityThird
            | Family::MajoritiesRing
            | Family::Bridge
            | Family::OneWay => Self::Partition(partition::Partition::new(family)),
            Family::Flapping => Self::Flapping(flapping::Flapping::default()),
            Family::Packets => Self::Packets(packets::Packets::default()),
            Family::Pause => Self::Pause(pause::Pause::default()),
            Family::Kill => Self::Kill(kill::Kill::default()),
            Family::Clock => Self::Clock(clock::Clock::default()),
            Family::PowerCut => Self::Power(power::Power::default()),
            Family::FullDisk => Self::Disk(disk::Disk::default()),
            Family::SyncError => Self::Sync(sync::SyncFaults::default()),
            Family::Membership => Self::Membership(membership::Membership::default()),
            Family::None | Family::Mixed | Family::MixedAlive => return None,
        })
    }

    /// Removes the fault without waiting for recovery, since other faults may still be active.
    async fn undo(&mut self, env: &mut FaultEnv) -> Outcome {
        match self {
            Self::Partition(it) => it.heal(env).await,
            Self::Flapping(it) => it.heal(env).await,
            Self::Packets(it) => it.heal(env).await,
            Self::Pause(it) => it.undo(env).await,
            Self::Kill(it) => it.undo(env).await,
            Self::Clock(it) => it.undo(env).await,
            Self::Power(it) => it.undo(env).await,
            Self::Disk(it) => it.undo(env).await,
            Self::Sync(it) => it.undo(env).await,
            Self::Membership(it) => it.undo(env).await,
        }
    }
}

impl Injector for FamilyInjector {
    fn required(&self, nodes: usize) -> Vec<Mode> {
        each!(self, it => it.required(nodes))
    }

    async fn prepare(&mut self, env: &mut FaultEnv) -> Outcome {
        each!(self, it => it.prepare(env).await)
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        each!(self, it => it.install(env).await)
    }

    async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        each!(self, it => it.hold(env, time).await)
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        each!(self, it => it.heal(env).await)
    }
}

impl Nemesis {
    /// Creates the nemesis for `family`.
    #[must_use]
    pub fn new(family: Family) -> Self {
        let injector = match (family, FamilyInjector::new(family)) {
            (_, Some(single)) => AnyInjector::Single(single),
            (Family::Mixed | Family::MixedAlive, None) => {
                AnyInjector::Mixed(Box::new(mixed::Mixed::new(family)))
            }
            (_, None) => AnyInjector::None,
        };
        Self { family, injector }
    }

    /// Returns the fault family.
    #[must_use]
    pub const fn family(&self) -> Family {
        self.family
    }

    /// Returns the modes that a run with `nodes` nodes must install. See [`FaultStats::missing`].
    #[must_use]
    pub fn required(&self, nodes: usize) -> Vec<Mode> {
        match &self.injector {
            AnyInjector::None => Vec::new(),
            AnyInjector::Single(single) => single.required(nodes),
            AnyInjector::Mixed(mixed) => mixed.required(nodes),
        }
    }

    /// Sets up the resources for the faults. Call once, before the first node starts.
    ///
    /// # Errors
    /// Fails if a system operation fails although the probe for it succeeded.
    pub async fn prepare(&mut self, env: &mut FaultEnv) -> Outcome {
        match &mut self.injector {
            AnyInjector::None => Ok(()),
            AnyInjector::Single(single) => single.prepare(env).await,
            AnyInjector::Mixed(mixed) => mixed.prepare(env).await,
        }
    }

    /// Injects a fault and records the outcome in `env`.
    pub async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let fault = match &mut self.injector {
            AnyInjector::None => Fault::skipped(Family::None, "none", "no faults are wanted"),
            AnyInjector::Single(single) => single.install(env).await,
            AnyInjector::Mixed(mixed) => mixed.install(env).await,
        };
        env.modes.record(&fault);
        fault
    }

    /// Keeps the fault active for `time`.
    ///
    /// # Errors
    /// Fails if a system operation fails.
    pub async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        match &mut self.injector {
            AnyInjector::None => {
                tokio::time::sleep(time).await;
                Ok(())
            }
            AnyInjector::Single(single) => single.hold(env, time).await,
            AnyInjector::Mixed(mixed) => mixed.hold(env, time).await,
        }
    }

    /// Heals the fault. Call after every [`Nemesis::install`], even a failed one.
    ///
    /// # Errors
    /// Fails if the fault cannot be confirmed gone. This counts against the run, not the cluster.
    pub async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        match &mut self.injector {
            AnyInjector::None => Ok(()),
            AnyInjector::Single(single) => single.heal(env).await,
            AnyInjector::Mixed(mixed) => mixed.heal(env).await,
        }
    }
}
