//! A partition that is repeatedly installed and healed.
//!
//! Only the first cut and the final heal are verified.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::partition::{cuts, names, shapes};
use super::{Family, Fault, FaultEnv, FaultStatus, Injector, Mode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::network::{Cut, isolate};

/// Range of intervals between cutting and restoring the network.
const FLAP_INTERVAL: (Duration, Duration) =
    (Duration::from_millis(300), Duration::from_millis(1500));

const LEADER: Mode = "flapping leader";
const HALVES: Mode = "flapping halves";
const LINK: Mode = "flapping link";
const MODES: &[Mode] = &[LEADER, HALVES, LINK];

#[derive(Debug, Default)]
pub(super) struct Flapping {
    cuts: BTreeSet<Cut>,
}

impl Injector for Flapping {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.to_vec()
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        self.cuts.clear();
        let mode = env.next_mode(Family::Flapping, MODES);
        let leader = match env.leader().await {
            Ok(leader) => leader,
            Err(failure) => return Fault::skipped(Family::Flapping, mode, failure.to_string()),
        };
        let order = env.pick_slots(env.slots.len(), &[]);
        let (cuts, detail) = match mode {
            LEADER => (isolate(leader, &order), format!("n{leader}, which leads, on and off")),
            HALVES => {
                let count = env.minority().max(1);
                let (minority, majority) = order.split_at(count.min(order.len()));
                let text = format!("{} | {} on and off", names(minority), names(majority));
                (shapes::split(&order, count), text)
            }
            _ => {
                let other = env.pick_slots(1, &[leader]);
                let text = format!("n{leader} | {} on and off", names(&other));
                (isolate(leader, &other), text)
            }
        };
        let cuts = env.place_added_nodes(cuts);
        let status = cuts::install(env, &cuts, &detail).await;
        if !matches!(status, FaultStatus::Skipped(_)) {
            self.cuts = cuts;
        }
        Fault { family: Family::Flapping, mode, status }
    }

    async fn hold(&mut self, env: &mut FaultEnv, time: Duration) -> Outcome {
        let until = Instant::now() + time;
        let mut is_cut = true;
        loop {
            let interval = env.rng.between(FLAP_INTERVAL.0, FLAP_INTERVAL.1);
            sleep(interval.min(until - Instant::now())).await;
            if Instant::now() >= until || self.cuts.is_empty() {
                return Ok(());
            }
            is_cut = !is_cut;
            let network = env.cluster.network().ok_or_else(|| Failure::new("no network"))?;
            network.cut(if is_cut { &self.cuts } else { const { &BTreeSet::new() } })?;
        }
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        self.cuts.clear();
        cuts::heal(env).await
    }
}
