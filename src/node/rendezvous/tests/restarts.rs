//! Tests that the data survives restarts of whole machines, with real folders on a simulated
//! network.
//!
//! The simulator covers other orders of stops and starts.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_base::time::{Clock, Timestamp};
use quorate_disk::locks::MemoryHost;
use quorate_disk::log::{SimDisk, Survival};
use quorate_net::gossip::Resolver;
use quorate_net::transport::{MemoryNetwork, Socket};

use super::*;
use crate::node::Parts;
use crate::node::status::State;

const SEEDS: &str = "10.0.0.1,10.0.0.2";

pub(super) struct Fleet {
    root: TempDir,
    url: Url,
    pub(super) network: MemoryNetwork,
    pub(super) clock: Clock,
    /// The machines that a DNS name lists.
    pub(super) listed: Arc<Mutex<Vec<u8>>>,
    locks: [MemoryHost; 6],
    disks: Vec<Option<SimDisk>>,
    restore: Option<PathBuf>,
    starts: u8,
}

pub(super) fn address(machine: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, machine + 1], Url::PORT))
}

impl Fleet {
    pub(super) fn new(hosts: &str) -> Self {
        Self {
            root: tempfile::tempdir().unwrap(),
            url: format!("quorate://{}@{hosts}", "5e".repeat(32)).parse().unwrap(),
            network: MemoryNetwork::new(1),
            clock: Clock::simulated(Timestamp::from_millis(1_700_000_000_000)),
            listed: Arc::new(Mutex::new(vec![0, 1])),
            locks: [1, 2, 3, 4, 5, 6].map(MemoryHost::booted),
            disks: vec![None; 6],
            restore: None,
            starts: 0,
        }
    }

    pub(super) async fn start(&mut self, machine: u8) -> Node {
        self.try_start(machine).await.unwrap()
    }

    async fn try_start(&mut self, machine: u8) -> Result<Node, Error> {
        let mut config = Config::default();
        let name = format!("machine-{machine}");
        (config.node.listen, config.node.host) = (address(machine), Some(name.clone()));
        config.node.restore = self.restore.take();
        let listed = Arc::clone(&self.listed);
        config.node.resolver = Some(Resolver::new(move |seed: &str| {
            seed.parse().map_or_else(
                |_| listed.lock().iter().copied().map(address).collect(),
                |it| vec![it],
            )
        }));
        self.starts += 1;
        self.network.remove(address(machine));
        let disk = &mut self.disks[usize::from(machine)];
        *disk = disk.as_ref().map(|it| it.power_cut(Survival::Everything));
        let parts = Parts {
            socket: Socket::Simulated(self.network.socket(address(machine))),
            clock: self.clock.clone(),
            rng_seed: [self.starts; 32],
            locks: Place::Memory(self.locks[usize::from(machine)].clone()),
            disk: disk.clone().map(|it| Arc::new(it) as _),
            witness: None,
        };
        assemble_in_fleet(&self.root.path().join(name), &self.url, config, parts).await
    }

    async fn stop(&self, node: &Node) {
        node.leave().await;
        self.network.remove(node.address());
    }

    /// Takes a backup, writes `early`, stops machine 0, writes `late`, and stops machine 1. Returns
    /// the backup's path.
    async fn run_and_stop(&mut self) -> PathBuf {
        let first = self.start(0).await;
        let last = self.start(1).await;
        until_serving(&[&first, &last]).await;
        set(&first, "backed-up").await;
        let bytes = backup_of(&first).await;
        set(&first, "early").await;
        self.stop(&first).await;
        set(&last, "late").await;
        self.stop(&last).await;
        let path = self.root.path().join("backup");
        std::fs::write(&path, bytes).unwrap();
        path
    }
}

pub(super) async fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            sleep(Duration::from_millis(100)).await;
        }
    };
    timeout(TEST_TIMEOUT, poll).await.expect(what);
}

pub(super) async fn until_serving(nodes: &[&Node]) {
    let serves =
        |it: &&Node| it.status().node.state == State::Ready && formation(it) == formation(nodes[0]);
    wait_until("one ready cluster", || nodes.iter().all(serves)).await;
}

async fn until_reason(node: &Node, text: &str) {
    wait_until(text, || node.status().node.reason.is_some_and(|it| it.contains(text))).await;
}

async fn present_keys(node: &Node) -> [bool; 3] {
    [has_key(node, "backed-up").await, has_key(node, "early").await, has_key(node, "late").await]
}

#[tokio::test(start_paused = true)]
async fn the_machine_that_left_first_waits_for_the_one_that_left_last() {
    let mut fleet = Fleet::new(SEEDS);
    fleet.run_and_stop().await;
    let first = fleet.start(0).await;
    until_reason(&first, "waiting for machine-1").await;
    assert!(timeout(TEST_TIMEOUT, first.ready()).await.is_err());
    until_serving(&[&first, &fleet.start(1).await]).await;
    assert_eq!(present_keys(&first).await, [true; 3]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; `.ci/long slow-tests` runs it"]
async fn no_time_ends_the_wait_for_the_newest_state() {
    let mut fleet = Fleet::new(SEEDS);
    fleet.run_and_stop().await;
    let first = fleet.start(0).await;
    assert!(timeout(Duration::from_mins(15), first.ready()).await.is_err());
    until_serving(&[&first, &fleet.start(1).await]).await;
    assert_eq!(present_keys(&first).await, [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn an_empty_node_waits_for_each_listed_address_until_the_operator_decides() {
    let mut fleet = Fleet::new(&format!("{SEEDS},10.0.0.3"));
    let nodes = [fleet.start(0).await, fleet.start(1).await];
    until_reason(&nodes[0], "waiting for 10.0.0.3").await;
    assert!(timeout(TEST_TIMEOUT, nodes[0].ready()).await.is_err());
    nodes[0].recover().await.unwrap();
    until_serving(&nodes.each_ref()).await;
}

#[tokio::test(start_paused = true)]
async fn recover_ends_a_wait_and_supersedes_the_state_of_the_missing_machine() {
    let mut fleet = Fleet::new(SEEDS);
    fleet.run_and_stop().await;
    fleet.network.isolate(address(1));
    for _ in 0..2 {
        let alone = fleet.start(1).await;
        until_serving(&[&alone]).await;
        fleet.stop(&alone).await;
    }
    let first = fleet.start(0).await;
    let last = fleet.start(1).await;
    until_serving(&[&last]).await;
    until_reason(&first, "quorate recover").await;
    first.recover().await.unwrap();
    fleet.network.heal();
    until_serving(&[&first, &last]).await;
    assert_eq!(present_keys(&last).await, [true, true, false]);
}

#[tokio::test(start_paused = true)]
async fn a_data_folder_that_recover_has_replaced_takes_no_write() {
    let mut fleet = Fleet::new(SEEDS);
    fleet.disks = vec![Some(SimDisk::new()), Some(SimDisk::new())];
    fleet.run_and_stop().await;
    let first = fleet.start(0).await;
    until_reason(&first, "quorate recover").await;
    first.recover().await.unwrap();
    let last = fleet.start(1).await;
    assert!(last.command(command("SET lock mine")).await.is_err());
    assert!(
        timeout(TEST_TIMEOUT, last.stopped()).await.unwrap().contains("move the data folder away")
    );
}

#[tokio::test(start_paused = true)]
async fn a_restored_backup_replaces_the_copies_of_a_stopped_fleet_only() {
    let mut fleet = Fleet::new(SEEDS);
    let backup = fleet.run_and_stop().await;
    fleet.restore = Some(backup.clone());
    let restoring = fleet.start(0).await;
    until_serving(&[&restoring]).await;
    fleet.stop(&restoring).await;
    let last = fleet.start(1).await;
    until_serving(&[&last]).await;
    let first = fleet.start(0).await;
    until_serving(&[&first, &last]).await;
    assert_eq!(present_keys(&last).await, [true, false, false]);
    fleet.stop(&first).await;
    fleet.restore = Some(backup);
    let refused = fleet.start(0).await;
    assert!(
        timeout(TEST_TIMEOUT, refused.stopped()).await.unwrap().contains("the fleet is running")
    );
}

#[tokio::test(start_paused = true)]
async fn a_restore_into_a_used_data_folder_is_refused_and_changes_nothing() {
    let mut fleet = Fleet::new(SEEDS);
    fleet.disks = vec![Some(SimDisk::new()), Some(SimDisk::new())];
    let backup = fleet.run_and_stop().await;
    for machine in [0, 1] {
        fleet.restore = Some(backup.clone());
        let error = fleet.try_start(machine).await.unwrap_err();
        assert!(error.to_string().contains("nothing was restored"), "{error}");
    }
    let first = fleet.start(0).await;
    let last = fleet.start(1).await;
    until_serving(&[&first, &last]).await;
    assert_eq!(present_keys(&first).await, [true; 3]);
}

#[tokio::test(start_paused = true)]
async fn an_empty_node_waits_for_an_unresponsive_address_from_dns() {
    let mut fleet = Fleet::new("game.test?bootstrap_wait=30s");
    let warning = "began empty";
    let node = fleet.start(0).await;
    until_reason(&node, "QUORATE_BOOTSTRAP_WAIT").await;
    assert!(timeout(TEST_TIMEOUT, node.ready()).await.is_err());
    until_serving(&[&node]).await;
    wait_until(warning, || node.status().problems.iter().any(|it| it.contains(warning))).await;
    until_serving(&[&node, &fleet.start(1).await]).await;
    wait_until("it is established", || node.status().problems.is_empty()).await;
}

#[tokio::test(start_paused = true)]
async fn a_new_data_folder_yields_to_the_fleet_also_after_a_restart() {
    let mut fleet = Fleet::new(SEEDS);
    fleet.disks = vec![Some(SimDisk::new()), Some(SimDisk::new())];
    fleet.run_and_stop().await;
    fleet.disks[0] = Some(SimDisk::new());
    let empty = fleet.start(0).await;
    until_reason(&empty, "quorate recover").await;
    empty.recover().await.unwrap();
    until_serving(&[&empty]).await;
    set(&empty, "apart").await;
    fleet.stop(&empty).await;
    let first = fleet.start(0).await;
    let last = fleet.start(1).await;
    until_serving(&[&first, &last]).await;
    wait_until("its write", || last.status().keys.values().sum::<u64>() == 4).await;
    fleet.stop(&first).await;
    let restarted = fleet.start(0).await;
    until_serving(&[&restarted, &last]).await;
    assert_eq!(present_keys(&restarted).await, [true; 3]);
}
