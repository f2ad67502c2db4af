//! Link faults: loss, delay, duplication, corruption, reordering, MTU holes and rate limits.
//!
//! A fault counts once the switch reports affected packets. It is healed once all nodes reach each
//! other over the bridge again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::sleep;

use super::partition::cuts;
use super::{Family, Fault, FaultEnv, FaultStatus, Injector, Mode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::network::{Cut, Link, Network, Tally, isolate};
use crate::harness::rng::Rng;

const LOSS: Mode = "loss";
const DELAY: Mode = "delay and jitter";
const DUPLICATE: Mode = "duplication";
const CORRUPT: Mode = "corruption";
const REORDER: Mode = "reordering";
const MTU_HOLE_HIGH: Mode = "MTU hole above 1300 bytes";
const MTU_HOLE_LOW: Mode = "MTU hole above 600 bytes";
const SLOW_LINK: Mode = "slow link";
const MODES: &[Mode] =
    &[LOSS, DELAY, DUPLICATE, CORRUPT, REORDER, MTU_HOLE_HIGH, MTU_HOLE_LOW, SLOW_LINK];

/// Number and size of the probe packets that confirm a fault.
const PROBES: (usize, usize) = (40, 1400);
/// How many times the switch is polled for affected packets.
const POLLS_MAX: usize = 100;

#[derive(Debug, Default)]
pub(super) struct Packets {
    /// Set if nodes join during the fault. They need new connections and enough bandwidth to catch
    /// up, so the faults are milder.
    pub(super) nodes_join: bool,
}

/// Returns random link settings for `mode`, with a description.
fn random_link(mode: Mode, env: &mut FaultEnv, nodes_join: bool) -> (Link, String) {
    let rng = &mut env.rng;
    let mut between = |from: u32, to: u32| {
        from + u32::try_from(rng.below((to - from) as usize + 1)).unwrap_or_default()
    };
    let mut link = Link::default();
    let text = match mode {
        LOSS => {
            link.loss = between(200, 300);
            format!("{} in 1000 lost", link.loss)
        }
        DELAY => {
            (link.delay, link.jitter) = (Duration::from_millis(50), Duration::from_millis(30));
            "20 to 80 ms later".into()
        }
        DUPLICATE => {
            link.duplicate = between(150, 300);
            format!("{} in 1000 twice", link.duplicate)
        }
        CORRUPT => {
            link.corrupt = between(20, 200);
            format!("{} in 1000 with flipped bits", link.corrupt)
        }
        REORDER => {
            link.reorder = between(150, 300);
            format!("{} in 1000 overtaken", link.reorder)
        }
        // QUIC's initial packets fit, but packets of the discovered path MTU do not.
        MTU_HOLE_HIGH => {
            link.mtu = Some(1300);
            "nothing above 1300 bytes".into()
        }
        // Handshakes fail, and established connections lose all but small packets.
        MTU_HOLE_LOW => {
            link.mtu = Some(600);
            "nothing above 600 bytes".into()
        }
        _ => {
            let rate = 1000 * if nodes_join { between(400, 800) } else { between(60, 250) };
            link.rate = Some(rate);
            format!("{} kB/s", rate / 1000)
        }
    };
    (link, text)
}

fn affected_packets(mode: Mode, tally: &Tally) -> u64 {
    match mode {
        LOSS => tally.lost,
        DELAY => tally.delayed,
        DUPLICATE => tally.duplicated,
        CORRUPT => tally.corrupted,
        REORDER => tally.reordered,
        SLOW_LINK => tally.queued + tally.overflowed,
        _ => tally.too_long,
    }
}

/// Picks the links to degrade: a single link, all links of one node, or all links.
fn pick_links(env: &mut FaultEnv, leader: usize) -> (BTreeSet<Cut>, String) {
    let slots = env.serving_slots();
    // Target the leader half the time.
    let other = env.pick_slots(1, &[leader]).first().copied().filter(|_| env.rng.below(2) == 0);
    let slot = other.unwrap_or(leader);
    match env.rng.below(3) {
        0 => {
            let peer = env.pick_slots(1, &[slot]);
            (isolate(slot, &peer), format!("n{slot} and {}", super::partition::names(&peer)))
        }
        1 => (isolate(slot, &slots), format!("all links of n{slot}")),
        _ => {
            let all = slots.iter().flat_map(|slot| isolate(*slot, &slots)).collect();
            (all, "all links".into())
        }
    }
}

/// Degrades the links and waits until packets are affected.
async fn install(
    network: &Network,
    mode: Mode,
    links: BTreeMap<Cut, Link>,
    rng: &mut Rng,
) -> Outcome<u64> {
    let switch = network.switch(rng)?;
    let pairs = links.keys().copied().collect();
    switch.set(links);
    let before = affected_packets(mode, &switch.tally());
    network.use_switch(true)?;
    network.probes().send(&pairs, PROBES.0, PROBES.1);
    for _ in 0..POLLS_MAX {
        sleep(Duration::from_millis(20)).await;
        let count = affected_packets(mode, &switch.tally()) - before;
        if count > 0 {
            return Ok(count);
        }
    }
    Err(Failure::new(format!("no packet met with it: {:?}", switch.tally())))
}

impl Injector for Packets {
    fn required(&self, _nodes: usize) -> Vec<Mode> {
        MODES.to_vec()
    }

    async fn install(&mut self, env: &mut FaultEnv) -> Fault {
        let mode = match env.next_mode(Family::Packets, MODES) {
            MTU_HOLE_LOW if self.nodes_join => MTU_HOLE_HIGH,
            mode => mode,
        };
        let fault = |status| Fault { family: Family::Packets, mode, status };
        // Without a leader, use a random node.
        let leader = env.leader().await.ok();
        let leader = leader.or_else(|| env.pick_slots(1, &[]).first().copied()).unwrap_or_default();
        let (pairs, scope) = pick_links(env, leader);
        let (link, text) = random_link(mode, env, self.nodes_join);
        let Some(network) = env.cluster.network() else {
            return fault(FaultStatus::Skipped("the nodes have no network of their own".into()));
        };
        let links = pairs.into_iter().map(|pair| (pair, link)).collect();
        let detail = format!("{scope}: {text}");
        fault(match install(network, mode, links, &mut env.rng).await {
            Ok(_) => FaultStatus::Installed(detail),
            Err(failure) => FaultStatus::Indeterminate(format!("{detail}: {failure}")),
        })
    }

    async fn heal(&mut self, env: &mut FaultEnv) -> Outcome {
        if let Some(network) = env.cluster.network() {
            network.switch(&mut env.rng)?.set(BTreeMap::new());
            network.use_switch(false)?;
        }
        cuts::heal(env).await
    }
}
