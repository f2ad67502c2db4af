//! A seeded hosting platform, which runs a game that has only a secret and a store.
//!
//! A seed draws a `plan`: a `provider`, its behaviour, and the `events`. The `world` steps the
//! `containers`, each with a node and a `game`, and gives them their `surroundings`. The `players`
//! check that they get in, and the `ledger` checks what they are told. Invariant: nothing here
//! knows how nodes decide who serves.

mod containers;
mod events;
mod game;
mod ledger;
mod plan;
mod players;
mod provider;
mod surroundings;
mod world;

use self::plan::Plan;
use self::world::World;
use super::run::{Report, digest, on_seeded_thread};
use crate::harness::failure::Outcome;
use crate::harness::rng::Rng;

/// The families of plans. Each draws its own from a seed, so that recorded seeds keep their meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Family {
    Usual,
    /// Games that need long to start, on a share of a core.
    Starts,
    /// The same plans with a planted fault: the game analyzes its code once its node is ready.
    LateAnalysis,
}

impl Family {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Usual => "platform-",
            Self::Starts => "starts-",
            Self::LateAnalysis => "late-analysis-",
        }
    }

    /// Returns the name of the plan that `seed` draws.
    pub(super) fn plan_name(self, seed: u64) -> String {
        format!("{}{seed}", self.prefix())
    }
}

/// Returns the family and the seed of the plan called `name`, if that is a platform's.
pub(super) fn seed_of(name: &str) -> Option<(Family, u64)> {
    let parse = |it: Family| Some((it, name.strip_prefix(it.prefix())?.parse().ok()?));
    [Family::Usual, Family::Starts, Family::LateAnalysis].into_iter().find_map(parse)
}

/// Runs `seed` up to its first finding.
pub(super) fn run((family, seed): (Family, u64), is_verbose: bool) -> Outcome<Report> {
    let root = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
    let path = root.path().to_owned();
    let drawn = if family == Family::Usual { family } else { Family::Starts };
    let rng_seed = digest(drawn.plan_name(seed).as_bytes());
    let (report, ()) = on_seeded_thread(rng_seed, move || {
        let mut rng = Rng::new(Some(rng_seed));
        let mut plan = Plan::draw(&mut rng);
        if family != Family::Usual {
            plan.slow_down_starts(&mut rng, family == Family::LateAnalysis);
        }
        (World::new(plan, path, rng, is_verbose).run(), ())
    })?;
    Ok(Report { seed, ..report })
}
