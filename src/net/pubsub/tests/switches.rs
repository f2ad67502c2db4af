//! Random changes of gateways and roles over uneven links, while all nodes and the log publish.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::light::apply;
use super::*;
use crate::transport::Link;

const TICK: Duration = Duration::from_millis(15);

#[derive(Default)]
struct Load {
    publishers: BTreeSet<u8>,
    /// The nodes that apply the log. Each is as many entries behind as twice its number.
    appliers: BTreeSet<u8>,
    /// The last message of each node, and of the log under 0.
    sent: BTreeMap<u8, u64>,
    ticks: u64,
}

struct World {
    fleet: Fleet,
    rng: StdRng,
    load: Arc<Mutex<Load>>,
    /// Each subscriber with its node, and what had been sent when it was confirmed.
    subscribers: Vec<(u8, Subscriber, BTreeMap<u8, u64>)>,
}

impl World {
    async fn start(rng_seed: u64) -> Self {
        let fleet = Fleet::start(rng_seed, &[1, 2, 3, 1, 2, 3], Config::default()).await;
        let mut rng = StdRng::seed_from_u64(rng_seed);
        for (from, to) in (1..=6).flat_map(|from| (1..=6).map(move |to| (from, to))) {
            let delay = Duration::from_millis(*[1, 1, 5, 60].choose(&mut rng).unwrap());
            fleet.network.set_link(address(from), address(to), Link { delay, ..Link::default() });
        }
        let publishers = (0..=6).collect();
        let appliers = (1..=3).collect();
        let load = Arc::new(Mutex::new(Load { publishers, appliers, ..Load::default() }));
        let nodes = fleet.nodes.clone();
        let shared = Arc::downgrade(&load);
        tokio::spawn(async move {
            while let Some(load) = shared.upgrade() {
                sleep(TICK).await;
                let Load { publishers, appliers, sent, ticks } = &mut *load.lock();
                *ticks += 1;
                sent.extend(publishers.iter().map(|number| (*number, *ticks)));
                for (number, node) in &nodes {
                    if publishers.contains(number) {
                        publish(&node.0, "c", format!("{number} {ticks}"));
                    }
                    let index = ticks.saturating_sub(2 * u64::from(*number));
                    if appliers.contains(number) && (1..=sent[&0]).contains(&index) {
                        apply(node, index);
                    }
                }
            }
        });
        Self { fleet, rng, load, subscribers: Vec::new() }
    }

    /// Sets the nodes' rosters one by one. `demoted` does not become light yet.
    async fn tell(&mut self, demoted: Option<u8>) {
        let mut numbers: Vec<u8> = self.fleet.gateways.keys().copied().collect();
        numbers.shuffle(&mut self.rng);
        for number in numbers {
            let mut roster = self.fleet.roster(number);
            roster.is_light &= demoted != Some(number);
            self.fleet.node(number).set_roster(roster);
            sleep(Duration::from_millis(self.rng.random_range(0..10))).await;
        }
    }

    async fn step(&mut self, has_faults: bool) {
        let numbers: Vec<u8> = self.fleet.gateways.keys().copied().collect();
        let [node, listener] = [(); 2].map(|()| *numbers.choose(&mut self.rng).unwrap());
        let subscriber = self.fleet.subscribe(listener, Kind::Channel, "c").await;
        self.subscribers.push((listener, subscriber, self.load.lock().sent.clone()));
        let others: Vec<u8> = self.fleet.replicas().into_iter().filter(|it| *it != node).collect();
        let Some(&other) = others.choose(&mut self.rng) else { return };
        let is_cut = has_faults && self.rng.random_bool(0.3);
        if is_cut {
            self.fleet.network.cut(address(node), address(other));
        }
        if self.fleet.gateways[&node] == node {
            let leaves = numbers.len() > 4 && self.rng.random_bool(0.3);
            self.remove_replica(node, other, leaves).await;
        } else if self.rng.random_bool(0.4) {
            self.fleet.gateways.insert(node, node);
            let mut load = self.load.lock();
            load.appliers.insert(node);
            let applied = load.ticks.saturating_sub(2 * u64::from(node));
            self.fleet.nodes[&node].1.applied.send_replace(applied);
        } else {
            self.fleet.gateways.insert(node, other);
        }
        self.tell(None).await;
        sleep(Duration::from_millis(self.rng.random_range(0..if is_cut { 4_000 } else { 200 })))
            .await;
        self.fleet.network.heal();
    }

    /// Demotes a replica or lets it leave, in the order that consensus keeps.
    async fn remove_replica(&mut self, node: u8, successor: u8, leaves: bool) {
        for (number, gateway) in &mut self.fleet.gateways {
            if *gateway == node && !(leaves && *number == node) {
                *gateway = successor;
            }
        }
        self.tell(Some(node)).await;
        self.fleet.node(node).hand_over().await;
        self.load.lock().appliers.remove(&node);
        if leaves {
            self.fleet.gateways.remove(&node);
            self.load.lock().publishers.remove(&node);
            self.subscribers.retain(|(number, ..)| *number != node);
            self.tell(None).await;
            self.fleet.node(node).stop().await;
        }
    }
}

async fn run(rng_seed: u64, has_faults: bool) {
    let mut world = World::start(rng_seed).await;
    let mut history = Vec::new();
    for _ in 0..12 {
        world.step(has_faults).await;
        history.push((world.load.lock().ticks, world.fleet.gateways.clone()));
    }
    world.load.lock().publishers.clear();
    world.fleet.settle().await;
    sleep(Duration::from_secs(15)).await;
    let sent = world.load.lock().sent.clone();
    for (node, subscriber, before) in world.subscribers.iter().rev() {
        let what =
            format!("seed {rng_seed}, node {node}, since {:?} of {history:?}", before.get(&0));
        let mut last = BTreeMap::new();
        let mut received = 0;
        let mut lost = 0_u64;
        let start = |publisher: &u8| before.get(publisher).copied().unwrap_or(0);
        while let Some(delivery) = subscriber.try_receive().unwrap() {
            match delivery {
                Delivery::Lost(report) => {
                    assert!(has_faults, "{what}: {report:?}");
                    lost = lost.saturating_add(report.count.unwrap_or(u64::MAX));
                }
                Delivery::Message(Message { payload, .. }) => {
                    let (from, number) = str::from_utf8(&payload).unwrap().split_once(' ').unwrap();
                    let (from, number): (u8, u64) =
                        (from.parse().unwrap(), number.parse().unwrap());
                    assert!(last.insert(from, number) < Some(number), "{what}: {payload:?}");
                    received += u64::from(number > start(&from));
                }
            }
        }
        let due: u64 = sent.iter().map(|(publisher, last)| last - start(publisher)).sum();
        assert!(due - received <= lost, "{what}: {received} of {due}, {lost} reported");
    }
    let replicas = world.fleet.replicas();
    for (number, gateway) in &world.fleet.gateways {
        let state = world.fleet.node(*number).hub().state();
        let peers = if number == gateway { replicas.len() - 1 } else { 0 };
        let served = world.fleet.gateways.iter().filter(|(it, at)| *at == number && it != at);
        let left = (state.peer_streams.len(), state.downlinks.links.len());
        assert_eq!(left, (peers, served.count()), "seed {rng_seed}, node {number}");
    }
}

fn run_seeds(count: u64, has_faults: bool) {
    for rng_seed in quorate_base::tier::seeds(count) {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder
            .enable_all()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(run(rng_seed, has_faults));
    }
}

#[test]
fn planned_changes_lose_nothing_and_report_nothing() {
    run_seeds(11, false);
}

#[test]
fn cuts_during_changes_keep_the_order_and_are_reported() {
    run_seeds(3, true);
}
