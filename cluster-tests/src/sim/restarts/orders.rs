//! Every order in which one to three machines each end once and start once.
//!
//! Machine 0 leads. Machines 1 and 2 join together and differ only by chance, so only the orders
//! in which 1 ends before 2 are listed. Two machines have only one cut.

use super::plan::{Plan, Step};
use super::random::shuffle;
use crate::harness::rng::Rng;

/// One interleaving of stops, kills and starts.
#[derive(Clone, Debug)]
pub(super) struct Order {
    /// Lists each machine twice: first when it ends, then when it restarts.
    turns: Vec<usize>,
    /// One bit for each machine that is killed instead of stopped.
    kills: usize,
    /// The machine that is cut off before the first turn, and after how many turns the cut ends.
    cut: Option<(usize, usize)>,
}

/// Returns all orders. They are shuffled, so that any range is a sample.
pub(super) fn all() -> Vec<Order> {
    let mut orders = Vec::new();
    for (count, cut_off) in [(1, 0..0), (2, 1..2), (3, 0..3)] {
        for turns in sequences(count) {
            let mut cuts = vec![None];
            cuts.extend(cut_off.clone().map(|machine| Some((machine, 2 * count))));
            // A cut may also end while all machines are down.
            if (0..count).all(|machine| turns[..count].contains(&machine)) {
                cuts.extend(cut_off.clone().map(|machine| Some((machine, count))));
            }
            for cut in cuts {
                orders.extend((0..1 << count).map(|kills| Order {
                    turns: turns.clone(),
                    kills,
                    cut,
                }));
            }
        }
    }
    shuffle(&mut Rng::new(Some(0)), &mut orders);
    orders
}

/// Returns the sequences that have each of `count` machines twice.
fn sequences(count: usize) -> Vec<Vec<usize>> {
    let mut all: Vec<Vec<usize>> = vec![Vec::new()];
    for _ in 0..2 * count {
        for prefix in std::mem::take(&mut all) {
            let turns_of = |machine| prefix.iter().filter(|it| **it == machine).count();
            let next = (0..count).filter(|it| turns_of(*it) < 2 && (*it != 2 || turns_of(1) > 0));
            all.extend(next.map(|machine| [prefix.as_slice(), &[machine]].concat()));
        }
    }
    all
}

impl Order {
    /// Returns the steps of this order.
    pub(super) fn plan(&self) -> Plan {
        let count = self.turns.len() / 2;
        let mut plan = Plan::new(count).form(count);
        if let Some((machine, _)) = self.cut {
            plan = plan.then([Step::Cut(vec![machine])]);
        }
        for (turn, &machine) in self.turns.iter().enumerate() {
            plan = if self.turns[..turn].contains(&machine) {
                plan.start(&[machine])
            } else if self.kills & (1 << machine) == 0 {
                plan.then([Step::Stop(vec![machine])])
            } else {
                plan.then([Step::Kill(vec![machine])])
            };
            if self.cut.is_some_and(|(_, turns)| turns == turn + 1) {
                plan = plan.then([Step::Heal]);
            }
        }
        plan
    }
}
