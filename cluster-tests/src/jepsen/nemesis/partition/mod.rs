//! Network partitions that stay in place until healed.
//!
//! A mode that specifies the leader's side counts only if the same node leads before and after the
//! cut.

pub(super) mod cuts;
pub(super) mod shapes;

use std::collections::BTreeSet;

use super::{Family, Fault, FaultEnv, FaultStatus, Injector, Mode};
use crate::harness::failure::Outcome;
use crate::harness::network::{Cut, block_inbound, block_outbound, isolate};

const LEADER_ALONE: Mode = "leader alone";
const LEADER_IN_MINORITY: Mode = "leader in minority";
const LEADER_IN_MAJORITY: Mode = "leader in majority";
const LEADER_IN_THIRD: Mode = "leader in the third";
const LEADER_OUTSIDE_THIRD: Mode = "leader outside the third";
const RING: Mode = "ring of majorities";
const LEADER_IS_BRIDGE: Mode = "leader is the bridge";
const LEADER_ON_A_SIDE: Mode = "leader on a side";
const DEAF_LEADER: Mode = "deaf leader";
const MUTE_LEADER: Mode = "mute leader";
const ONE_WAY: Mode = "random one-way cuts";

/// One family of partitions.
#[derive(Debug)]
pub(super) struct Partition {
    family: Family,
}

impl Partition {
    pub(super) const fn new(family: Family) -> Self {
        Self { family }
    }

    const fn modes(&self) -> &'static [Mode] {
        match self.family {
            Family::IsolatedLeader => &[LEADER_ALONE],
            Family::Halves => &[LEADER_IN_MINORITY, LEADER_IN_MAJORITY],
            Family::MinorityThird => &[LEADER_IN_THIRD, LEADER_OUTSIDE_THIRD],
            Family::MajoritiesRing => &[RING],
            Family::Bridge => &[LEADER_IS_BRIDGE, LEADER_ON_A_SIDE],
            Family::OneWay => &[DEAF_LEADER, MUTE_LEADER, ONE_WAY],
            Family::None
            | Family::Flapping
            | Family::Packets
            | Family::Pause
            | Family::Kill
            | Family::Clock
            | Family::PowerCut
            | Family::FullDisk
            | Family::SyncError
            | Family::Membership
            | Family::Mixed
            | Family::MixedAlive => &[],
        }
    }
}

/// Returns random cuts for `mode`, with a description.
fn cuts_of(mode: Mode, leader: usize, env: &mut FaultEnv) -> (BTreeSet<Cut>, String) {
    let slots = env.slots.clone();
    let others = env.pick_slots(slots.len(), &[leader]);
    let (first, last) = ([&[leader], &others[..]].concat(), [&others[..], &[leader]].concat());
    let third = (slots.len().saturating_sub(1) / 3).max(1);
    let sides = |order: &[usize], count: usize| {
        let (left, right) = order.split_at(count.min(order.len()));
        (shapes::split(order, count), format!("{} | {}", names(left), names(right)))
    };
    match mode {
        LEADER_IN_MINORITY => sides(&first, env.minority().max(1)),
        LEADER_IN_MAJORITY => sides(&last, env.minority().max(1)),
        LEADER_IN_THIRD => sides(&first, third),
        LEADER_OUTSIDE_THIRD => sides(&last, third),
        RING => {
            let order = env.pick_slots(slots.len(), &[]);
            let form =
                if order.len() <= 3 { "one link cut, the first hears all" } else { "circle" };
            (shapes::ring(&order), format!("{form}: {}", names(&order)))
        }
        LEADER_IS_BRIDGE | LEADER_ON_A_SIDE => {
            let order = if mode == LEADER_IS_BRIDGE { first } else { last };
            let (bridge, sides) = order.split_at(1.min(order.len()));
            let (left, right) = sides.split_at(sides.len() / 2);
            let text = format!("{} | {} over {}", names(left), names(right), names(bridge));
            (shapes::bridge(&order), text)
        }
        DEAF_LEADER => (block_inbound(leader, &slots), format!("n{leader} hears nobody")),
        MUTE_LEADER => (block_outbound(leader, &slots), format!("nobody hears n{leader}")),
        ONE_WAY => {
            let cuts = shapes::one_way(&slots, &mut env.rng);
            let text: Vec<String> =
                cuts.iter().map(|(from, to)| format!("n{from}\u{219b}n{to}")).collect();
            (cuts, text.join(" "))
        }
        _ => (isolate(leader, &slots), format!("n{leader} | {}", names(&others))),
    }
}

/// Formats `slots` as `n1 n2`.
pub(super) fn names(slots: &[usize]) -> String {
    let names: Vec<String> = slots.iter().map(|slot| format!("n{slot}")).collect();
    names.join(" ")
}

impl Injector for Partition {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        self.modes().to_vec()
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let mode = env.next_mode(self.family, self.modes());
        let fault = |status| Fault { family: self.family, mode, status };
        let leader = match env.leader().await {
            Ok(leader) => leader,
            Err(failure) => return fault(FaultStatus::Skipped(failure.to_string())),
        };
        let (cuts, text) = cuts_of(mode, leader, env);
        let text = format!("{text}, n{leader} leads");
        let cuts = env.place_added_nodes(cuts);
        let status = cuts::install(env, &cuts, &text).await;
        let depends_on_leader = ![RING, ONE_WAY].contains(&mode);
        if depends_on_leader && matches!(status, FaultStatus::Installed(_)) {
            // The node keeps its role until a new election, which takes longer than this check.
            let view = env.cluster.view().await;
            let is_same =
                view.statuses.iter().any(|node| node.slot == leader && node.role == "leader");
            let lost = || FaultStatus::Indeterminate(format!("{text}: n{leader} leads no longer"));
            return fault(if is_same { status } else { lost() });
        }
        fault(status)
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        cuts::heal(env).await
    }
}
