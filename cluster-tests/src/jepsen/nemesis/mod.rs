//! Does harm to a cluster of real processes, and undoes it.
//!
//! Owns: the families of faults, what one of them may touch, and whether a fault was really there. Does not own: when faults
//! come and how long they stay, the load, the verdict on the data. Invariant: a fault counts as installed only after it was
//! seen to be there; whatever is not known to be there is indeterminate, and counts for nothing.

mod abilities;
mod clock;
mod disk;
mod family;
mod flapping;
mod kill;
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
pub use modes::{Count, Fault, FaultStats, FaultStatus, Mode};

use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{Group, wait_for};
use crate::harness::rng::Rng;

/// How long the cluster may take to say who leads before a fault that needs a leader is left out.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// What a nemesis may touch.
#[derive(Debug)]
pub struct FaultEnv {
    /// The nodes, and through them the network.
    pub group: Group,
    /// The places of the nodes that belong there when no fault is on.
    pub slots: Vec<usize>,
    /// All chance of the faults.
    pub rng: Rng,
    /// What this machine can do.
    pub abilities: Abilities,
    /// What has happened so far.
    pub modes: FaultStats,
    /// The modes of each family that have not had their turn.
    unused_modes: BTreeMap<Family, Vec<Mode>>,
    /// Disks of their own, where a family has asked for them. They go after the nodes.
    volumes: BTreeMap<usize, volume::Volume>,
}

impl FaultEnv {
    /// Makes one, with the books empty.
    #[must_use]
    pub fn new(group: Group, slots: Vec<usize>, rng: Rng, abilities: Abilities) -> Self {
        let (modes, unused_modes, volumes) = Default::default();
        Self { group, slots, rng, abilities, modes, unused_modes, volumes }
    }

    /// Draws one of `modes`: each once in an order that chance gives, then all again.
    pub fn next_mode(&mut self, family: Family, modes: &[Mode]) -> Mode {
        let remaining = self.unused_modes.entry(family).or_default();
        if remaining.is_empty() {
            remaining.extend(modes);
        }
        let at = self.rng.below(remaining.len());
        if remaining.is_empty() { "none" } else { remaining.swap_remove(at) }
    }

    /// Returns the place of the node that leads, by the latest term of those that answer.
    ///
    /// # Errors
    /// When no node says so within ten seconds.
    pub async fn leader(&self) -> Outcome<usize> {
        wait_for("a leader", LEADER_TIMEOUT, || async {
            let view = self.group.view().await;
            view.leader().map(|leader| leader.slot).ok_or_else(|| Failure::new("nobody leads"))
        })
        .await
    }

    /// Returns how many nodes can be lost without losing the majority: all nodes vote as far as this count goes.
    #[must_use]
    pub fn minority(&self) -> usize {
        self.slots.len().saturating_sub(1) / 2
    }

    /// Draws `count` different places, none of them in `except`.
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

/// What each family does. One value lives for a whole run.
trait Injector {
    /// What must have been installed at least once in a run with this many nodes; the nemesis sees to it that it comes to each
    /// of them before it comes to any a third time.
    fn required(&self, nodes: usize) -> Vec<Mode>;

    /// Called once, before the first node is started.
    async fn prepare(&mut self, _env: &mut FaultEnv) -> Outcome {
        Ok(())
    }

    /// Begins a fault.
    async fn install(&mut self, env: &mut FaultEnv) -> Fault;

    /// Lets it last; a fault that goes on and off, or that moves, does so in here.
    async fn hold(&mut self, _env: &mut FaultEnv, time: Duration) -> Outcome {
        tokio::time::sleep(time).await;
        Ok(())
    }

    /// Ends it, and sees that it is over. Called after each [`Harm::install`], whatever came of that.
    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome;
}

/// The one that does it.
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

/// What one family does.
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

/// Calls `$call` on what the family does.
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

    /// Ends the fault where others may still be on; whether the cluster is whole is not asked.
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
    /// Makes the one for `family`.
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

    /// Returns its family.
    #[must_use]
    pub const fn family(&self) -> Family {
        self.family
    }

    /// Returns what a run with this many nodes must have seen installed; [`Modes::missing`] compares.
    #[must_use]
    pub fn required(&self, nodes: usize) -> Vec<Mode> {
        match &self.injector {
            AnyInjector::None => Vec::new(),
            AnyInjector::Single(single) => single.required(nodes),
            AnyInjector::Mixed(mixed) => mixed.required(nodes),
        }
    }

    /// Makes ready what the faults need. Call it once, before the first node is started.
    ///
    /// # Errors
    /// When the system refuses what the abilities have promised.
    pub async fn prepare(&mut self, env: &mut FaultEnv) -> Outcome {
        match &mut self.injector {
            AnyInjector::None => Ok(()),
            AnyInjector::Single(single) => single.prepare(env).await,
            AnyInjector::Mixed(mixed) => mixed.prepare(env).await,
        }
    }

    /// Begins a fault, and writes what came of it into the field's books.
    pub async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let fault = match &mut self.injector {
            AnyInjector::None => Fault::skipped(Family::None, "none", "no faults are wanted"),
            AnyInjector::Single(single) => single.install(env).await,
            AnyInjector::Mixed(mixed) => mixed.install(env).await,
        };
        env.modes.record(&fault);
        fault
    }

    /// Lets the fault last for `time`.
    ///
    /// # Errors
    /// When the system refuses.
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

    /// Ends the fault. Call it after every [`Nemesis::install`], whatever came of that.
    ///
    /// # Errors
    /// When the fault is not seen to be over: the run has failed, not the cluster.
    pub async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        match &mut self.injector {
            AnyInjector::None => Ok(()),
            AnyInjector::Single(single) => single.heal(env).await,
            AnyInjector::Mixed(mixed) => mixed.heal(env).await,
        }
    }
}
