//! Mixes of several fault families, concurrent and sequential, with fault-free periods.
//!
//! Families overlap only if neither masks the other and no data loss is justified. At most one of
//! them kills processes or breaks disks, no data is wiped during another fault, and the network is
//! healed before any restart. Under `mixed-alive` no process is terminated.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::recovery::await_recovery;
use super::{Family, FamilyInjector, Fault, FaultEnv, Injector, Mode};
use crate::harness::failure::Outcome;
use crate::harness::rng::Rng;

const NO_FAULTS: Mode = "no faults for a while";
const MODES: [Mode; 3] = ["one family", "two families together", "three families together"];
/// Sizes of the mixes after the first three, cycled in random order.
const SIZES: [Mode; 6] = [NO_FAULTS, MODES[0], MODES[1], MODES[1], MODES[2], MODES[2]];
const FAULT_FREE_MAX: Duration = Duration::from_secs(5);
/// How long one family's `hold` runs before the next family takes over.
const TIME_SLICE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_millis(2_500));

#[derive(Debug)]
pub(super) struct Mixed {
    /// `mixed` or `mixed-alive`.
    family: Family,
    injectors: BTreeMap<Family, FamilyInjector>,
    active: Vec<Family>,
    /// The first three mixes have one, two and three families, so that short runs cover all sizes.
    mix_count: usize,
}

/// A group of families that share the same mixing rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Cut,
    Packets,
    Clock,
    Pause,
    Crash,
    Sync,
    Membership,
    Unmixable,
}

const fn kind(family: Family) -> Kind {
    match family {
        Family::IsolatedLeader
        | Family::Halves
        | Family::MinorityThird
        | Family::MajoritiesRing
        | Family::Bridge
        | Family::OneWay
        | Family::Flapping => Kind::Cut,
        Family::Packets => Kind::Packets,
        Family::Clock => Kind::Clock,
        Family::Pause => Kind::Pause,
        Family::Kill | Family::PowerCut | Family::FullDisk => Kind::Crash,
        Family::SyncError => Kind::Sync,
        Family::Membership => Kind::Membership,
        Family::None | Family::Mixed | Family::MixedAlive => Kind::Unmixable,
    }
}

/// Returns `true` if `mix` includes `family`.
const fn is_in_mix(family: Family, mix: Family) -> bool {
    match kind(family) {
        Kind::Cut | Kind::Packets | Kind::Clock | Kind::Pause => true,
        Kind::Crash | Kind::Sync | Kind::Membership => matches!(mix, Family::Mixed),
        Kind::Unmixable => false,
    }
}

/// Returns `true` if two families may be active at the same time.
fn may_coincide(one: Family, other: Family) -> bool {
    let (one, other) = (kind(one), kind(other));
    let fits = |one: Kind, other: Kind| match one {
        // A starting node trusts its wall clock, so never restart one during a clock fault.
        Kind::Clock => matches!(other, Kind::Cut | Kind::Packets | Kind::Pause),
        Kind::Cut => matches!(other, Kind::Pause | Kind::Crash),
        // Sync and membership faults need commits to show, which a cut or a pause would block.
        Kind::Packets => matches!(other, Kind::Pause | Kind::Crash | Kind::Sync | Kind::Membership),
        Kind::Pause => other == Kind::Crash,
        Kind::Crash | Kind::Sync | Kind::Membership | Kind::Unmixable => false,
    };
    one != Kind::Unmixable && other != Kind::Unmixable && (fits(one, other) || fits(other, one))
}

/// Picks up to `count` compatible families, sorted by install order.
fn pick_families(rng: &mut Rng, families: &[Family], count: usize) -> Vec<Family> {
    let (mut remaining, mut picked) = (families.to_vec(), Vec::new());
    while picked.len() < count && !remaining.is_empty() {
        let family = remaining.swap_remove(rng.below(remaining.len()));
        if picked.iter().all(|other| may_coincide(family, *other)) {
            picked.push(family);
        }
    }
    picked.sort_by_key(|family| install_order(*family));
    picked
}

const fn install_order(family: Family) -> u8 {
    match kind(family) {
        Kind::Clock => 0,
        Kind::Sync | Kind::Membership => 1,
        Kind::Cut | Kind::Packets => 2,
        Kind::Crash => 3,
        // Last, so that only nodes that are still running get paused.
        Kind::Pause | Kind::Unmixable => 4,
    }
}

/// Heals the network, then pauses, then crashes: a restarted node needs a reachable majority.
const fn heal_order(family: Family) -> u8 {
    match kind(family) {
        Kind::Cut | Kind::Packets => 0,
        Kind::Pause => 1,
        Kind::Sync | Kind::Membership | Kind::Crash | Kind::Unmixable => 2,
        Kind::Clock => 3,
    }
}

impl Mixed {
    pub(super) fn new(family: Family) -> Self {
        Self { family, injectors: BTreeMap::new(), active: Vec::new(), mix_count: 0 }
    }
}

impl Injector for Mixed {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.get(..2).unwrap_or(&MODES).to_vec()
    }

    async fn prepare(&mut self, env: &mut FaultEnv) -> Outcome {
        for family in Family::ALL.into_iter().filter(|it| is_in_mix(*it, self.family)) {
            let Some(mut injector) = FamilyInjector::new(family) else { continue };
            if let Some(reason) = env.abilities.missing(family) {
                env.modes.record(&Fault::skipped(family, "every mode", reason));
                continue;
            }
            injector.prepare(env).await?;
            self.injectors.insert(family, injector);
        }
        Ok(())
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let families: Vec<Family> = self.injectors.keys().copied().collect();
        let first = MODES.get(self.mix_count).copied();
        let size = first.unwrap_or_else(|| env.next_mode(self.family, &SIZES));
        self.mix_count += 1;
        let count = MODES.iter().position(|mode| *mode == size).map_or(0, |at| at + 1);
        self.active = pick_families(&mut env.rng, &families, count);
        let (is_alone, mut details, mut installed) = (self.active.len() == 1, Vec::new(), 0);
        let may_restart = is_alone && self.family == Family::Mixed;
        let nodes_join = self.active.contains(&Family::Membership);
        for family in &self.active {
            let Some(injector) = self.injectors.get_mut(family) else { continue };
            match injector {
                FamilyInjector::Kill(kill) => kill.keep_data = !is_alone,
                FamilyInjector::Clock(clock) => clock.avoid_restarts = !may_restart,
                FamilyInjector::Packets(packets) => packets.nodes_join = nodes_join,
                FamilyInjector::Partition(_)
                | FamilyInjector::Flapping(_)
                | FamilyInjector::Pause(_)
                | FamilyInjector::Power(_)
                | FamilyInjector::Disk(_)
                | FamilyInjector::Sync(_)
                | FamilyInjector::Membership(_) => {}
            }
            let fault = injector.install(env).await;
            env.modes.record(&fault);
            installed += usize::from(fault.is_installed());
            details.push(fault.to_string());
        }
        let details = details.join("; ");
        match installed.checked_sub(1).and_then(|at| MODES.get(at)) {
            Some(mode) => Fault::installed(self.family, mode, details),
            None if self.active.is_empty() => Fault::installed(self.family, NO_FAULTS, "no faults"),
            None => Fault::indeterminate(self.family, MODES.first().unwrap_or(&NO_FAULTS), details),
        }
    }

    async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        let time = if self.active.is_empty() { time.min(FAULT_FREE_MAX) } else { time };
        let until = Instant::now() + time;
        let mut turn = 0;
        loop {
            let remaining = until.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(());
            }
            let length = if self.active.len() == 1 {
                remaining
            } else {
                env.rng.between(TIME_SLICE.0, TIME_SLICE.1)
            };
            let family = self.active.get(turn % self.active.len().max(1));
            match family.and_then(|family| self.injectors.get_mut(family)) {
                Some(injector) => injector.hold(env, length.min(remaining)).await?,
                None => sleep(remaining).await,
            }
            turn += 1;
        }
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        let mut active = std::mem::take(&mut self.active);
        active.sort_by_key(|family| heal_order(*family));
        let mut result = Ok(());
        for family in active {
            if let Some(injector) = self.injectors.get_mut(&family) {
                let undone = injector.undo(env).await;
                // Undo every fault, but report only the first failure.
                result = result.and(undone.map_err(|failure| failure.during(family)));
            }
        }
        result?;
        await_recovery(env).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_compatible_families_are_picked_together() {
        let mut rng = Rng::new(Some(9));
        let mut seen = BTreeMap::new();
        // Exclude the mix itself, as `prepare` does.
        let families: Vec<_> =
            Family::ALL.into_iter().filter(|it| FamilyInjector::new(*it).is_some()).collect();
        for _ in 0..3_000 {
            let count = rng.below(4);
            let picked = pick_families(&mut rng, &families, count);
            for (at, one) in picked.iter().enumerate() {
                let others = picked.iter().skip(at + 1);
                assert!(others.clone().all(|other| may_coincide(*one, *other)), "{picked:?}");
                assert!(
                    others.clone().all(|other| install_order(*one) <= install_order(*other)),
                    "{picked:?}"
                );
            }
            let crashes = picked.iter().filter(|it| matches!(kind(**it), Kind::Crash | Kind::Sync));
            assert!(crashes.count() <= 1, "{picked:?}");
            *seen.entry(picked.len()).or_insert(0) += 1;
            for family in picked {
                *seen
                    .entry(100 + Family::ALL.iter().position(|it| *it == family).unwrap_or(0))
                    .or_insert(0) += 1;
            }
        }
        // Expect every mix size from zero to three, and every family except the mix itself.
        assert!((0..=3).all(|size| seen.contains_key(&size)), "{seen:?}");
        assert!((100..115).all(|family| seen.contains_key(&family)), "{seen:?}");
        assert!(!seen.contains_key(&115), "a mix in a mix");
    }

    #[test]
    fn mixed_alive_excludes_families_that_end_processes() {
        let families_in = |mix| Family::ALL.into_iter().filter(move |it| is_in_mix(*it, mix));
        assert_eq!(families_in(Family::Mixed).count(), 15);
        let alive: Vec<Family> = families_in(Family::MixedAlive).collect();
        for family in [Family::Kill, Family::PowerCut, Family::FullDisk, Family::SyncError] {
            assert!(!alive.contains(&family), "{family}");
        }
        assert!(!alive.contains(&Family::Membership), "nodes leave");
        assert_eq!(alive.len(), 10, "{alive:?}");
    }

    #[test]
    fn network_is_healed_before_restarts() {
        assert!(heal_order(Family::Halves) < heal_order(Family::Kill));
        assert!(heal_order(Family::Pause) < heal_order(Family::PowerCut));
        assert!(heal_order(Family::Kill) < heal_order(Family::Clock));
        assert!(!may_coincide(Family::Kill, Family::PowerCut));
        assert!(!may_coincide(Family::Halves, Family::SyncError));
        assert!(!may_coincide(Family::Pause, Family::Membership));
        assert!(!may_coincide(Family::Clock, Family::Kill));
        assert!(may_coincide(Family::Clock, Family::Halves));
        assert!(may_coincide(Family::Kill, Family::Bridge));
    }
}
