//! The steps of a run: their JSON, their text in the timeline, and their choice by a seed.

use std::fmt;

use clap::ValueEnum;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use serde::Deserialize;

/// One action on the fleet. In JSON it is `"heal"`, `{"kill":0}` or `{"cut":[[0],[1,2]]}`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Step {
    Isolate(usize),
    Cut(Vec<usize>, Vec<usize>),
    CutOneWay(Vec<usize>, Vec<usize>),
    /// Two groups, and the milliseconds that a packet takes between them.
    Delay(Vec<usize>, Vec<usize>, u64),
    /// Two groups, and the share of the packets between them that is lost.
    Lose(Vec<usize>, Vec<usize>, f64),
    Heal,
    Kill(usize),
    Stop(usize),
    Restart(usize),
    Stall(usize),
    Resume(usize),
    Settle,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Isolate(machine) => write!(f, "isolate machine {machine}"),
            Self::Cut(one, other) => write!(f, "cut between {one:?} and {other:?}"),
            Self::CutOneWay(from, to) => write!(f, "cut one way, from {from:?} to {to:?}"),
            Self::Delay(one, other, ms) => write!(f, "delay {ms} ms between {one:?} and {other:?}"),
            Self::Lose(one, other, share) => {
                write!(f, "lose {:.1} % between {one:?} and {other:?}", share * 100.0)
            }
            Self::Heal => f.write_str("heal"),
            Self::Kill(machine) => write!(f, "kill machine {machine}"),
            Self::Stop(machine) => write!(f, "stop machine {machine}"),
            Self::Restart(machine) => write!(f, "restart machine {machine}"),
            Self::Stall(machine) => write!(f, "stall machine {machine}"),
            Self::Resume(machine) => write!(f, "resume machine {machine}"),
            Self::Settle => f.write_str("wait for the fleet"),
        }
    }
}

/// A kind of fault, as `--faults` names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Fault {
    /// Partition the machines into two groups
    Cut,
    /// Drop the packets from one group to the other, but not those that go back
    OneWay,
    /// Delay the packets between two groups by 20 to 300 ms
    Delay,
    /// Lose 5 to 40 % of the packets between two groups
    Loss,
    /// Kill one process, and start it again later
    Kill,
    /// Stop one process with SIGTERM, and start it again later
    Stop,
    /// Freeze one process with SIGSTOP, and resume it later
    Stall,
}

impl Fault {
    pub(super) const fn needs_link(self) -> bool {
        !matches!(self, Self::Kill | Self::Stop | Self::Stall)
    }

    /// Chooses a fault of this kind, and returns it with the step that ends it.
    pub(super) fn draw(self, machines: usize, rng: &mut StdRng) -> (Step, Step) {
        let mut order: Vec<usize> = (0..machines).collect();
        order.shuffle(rng);
        let chosen = &order[..rng.random_range(1..machines.max(2))];
        let (one, other) = (0..machines).partition(|machine| chosen.contains(machine));
        match self {
            Self::Cut => (Step::Cut(one, other), Step::Heal),
            Self::OneWay => (Step::CutOneWay(one, other), Step::Heal),
            Self::Delay => (Step::Delay(one, other, rng.random_range(20..300)), Step::Heal),
            Self::Loss => (Step::Lose(one, other, rng.random_range(0.05..0.4)), Step::Heal),
            Self::Kill => (Step::Kill(order[0]), Step::Restart(order[0])),
            Self::Stop => (Step::Stop(order[0]), Step::Restart(order[0])),
            Self::Stall => (Step::Stall(order[0]), Step::Resume(order[0])),
        }
    }
}
