//! Schedules random faults of the kinds that the setup allows. `chaos` applies them.

use std::time::Duration;

use super::fault::{Kind, Target};
use super::setup::{odds, weighted};
use super::world::World;
use crate::harness::rng::Rng;

const ACTIVE_FAULTS_MAX: usize = 4;

/// Injects random, possibly overlapping faults.
#[derive(Debug)]
pub struct Nemesis {
    rng: Rng,
    kinds: Vec<Kind>,
    interval_ms: u64,
    next_at: Duration,
}

impl Nemesis {
    /// Creates a nemesis whose first fault is delayed to let the cluster form.
    #[must_use]
    pub fn new(world: &World) -> Self {
        let mut rng = Rng::new(Some(world.setup.seed ^ 0x00ba_dcab));
        let first = Duration::from_millis(500 + rng.below(3_000) as u64);
        let (kinds, interval_ms) = (world.setup.faults.clone(), world.setup.fault_every);
        Self { rng, kinds, interval_ms, next_at: first }
    }

    /// Injects a fault if one is due.
    pub fn tick(&mut self, world: &mut World) {
        if world.now < self.next_at {
            return;
        }
        let (min, max) = (self.interval_ms / 4, self.interval_ms * 2);
        let millis = Duration::from_millis;
        self.next_at = world.now + self.rng.between(millis(min), millis(max));
        if world.active_fault_count() >= ACTIVE_FAULTS_MAX {
            return;
        }
        let Some(kind) = self.rng.pick(&self.kinds) else { return };
        let target = weighted(&mut self.rng, &Target::WEIGHTS).unwrap_or(Target::One);
        let length = match kind {
            Kind::Rolling => millis(20_000),
            Kind::Split if odds(&mut self.rng, 60) => {
                self.rng.between(millis(8_000), millis(25_000))
            }
            _ => {
                let lengths = [(2, (20, 200)), (5, (200, 2_000)), (3, (2_000, 8_000))];
                let (from, to) = weighted(&mut self.rng, &lengths).unwrap_or((200, 2_000));
                self.rng.between(millis(from), millis(to))
            }
        };
        world.inject(kind, target, length);
    }
}
