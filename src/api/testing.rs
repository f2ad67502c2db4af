//! A fleet for a game's own tests: real nodes in this process, on a network in memory that the test
//! can cut.
//!
//! ```
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> quorate::Result<()> {
//! let mut fleet = quorate::testing::Fleet::start(3).await?;
//! let room = fleet.node(0).claim(b"room:7").await?.expect("the name is free");
//!
//! fleet.isolate(0);
//! assert!(room.save("a move".into()).await.is_err());
//!
//! fleet.heal();
//! room.lost().await;
//! # Ok(())
//! # }
//! ```
//!
//! Under `#[tokio::test(start_paused = true)]`, which needs Tokio's feature `test-util`, the clock
//! skips ahead whenever all tasks are waiting. Leave that option out if your test uses real
//! sockets. `docs/testing/your-game.md` in the repository is the guide.

use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::task;
use quorate_base::time::Clock;
use quorate_disk::locks::{MemoryHost, Place};
use quorate_net::transport::Socket;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep};

use super::{Error, ErrorKind, Result};
use crate::api::testbed::{Testbed, check_size, settled_leader};
use crate::node::config::Url;
use crate::node::rendezvous::assemble_in_fleet;
use crate::node::{Config, Node, Parts};

const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Configures and starts a [`Fleet`].
#[derive(Clone, Debug, Default)]
#[must_use = "no node runs before `start`"]
pub struct FleetBuilder {
    config: Config,
    url_options: String,
    rng_seed: u64,
}

impl FleetBuilder {
    /// Sets the configuration of every node. The fleet supplies the names, addresses, seeds and
    /// secret.
    pub fn config(mut self, config: Config) -> Self {
        self.config = config;
        self
    }

    /// Sets the options of the fleet's URL, such as `lost_majority=continue&voters=3`.
    pub fn url_options(mut self, options: impl Into<String>) -> Self {
        self.url_options = options.into();
        self
    }

    /// Seeds the ids of the nodes and the loss of packets. The default is 0. Tokio still chooses
    /// the order of tasks, so two runs with one seed can differ.
    pub const fn rng_seed(mut self, rng_seed: u64) -> Self {
        self.rng_seed = rng_seed;
        self
    }

    /// Starts 1 to 64 machines with one node each, and waits until they have
    /// [settled](Fleet::settle).
    ///
    /// That takes a few seconds of the runtime's clock. With two machines it takes about 10 s
    /// longer, because the second node of a fleet waits that long before it becomes a voter.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Config`] if a setting or the folder for temporary files is unusable,
    /// and [`ErrorKind::Unavailable`] if the fleet does not settle.
    pub fn start(self, machines: usize) -> BoxFuture<'static, Result<Fleet>> {
        Box::pin(async move {
            let Self { mut config, url_options, rng_seed } = self;
            let invalid = |text: String| Error::new(ErrorKind::Config, text);
            check_size(machines).map_err(invalid)?;
            if config.node.data_dir.is_some() || config.node.restore.is_some() {
                return Err(invalid("a test fleet takes no node.data_dir or restore".to_owned()));
            }
            let address = |number| SocketAddr::from(([10, 0, 0, number], Url::PORT));
            let addresses = (1..).take(machines).map(address).collect();
            let testbed = Testbed::new(addresses, &url_options, rng_seed).map_err(invalid)?;
            let url: Url = testbed.url.parse()?;
            config.node.seeds.clear();
            config.node.advertise = None;
            config.cluster.secret_file = None;
            url.apply(&mut config);
            let mut fleet = Fleet {
                machines: (0..).take(machines).map(Machine::new).collect(),
                testbed,
                url,
                config,
                clock: Clock::simulated(Clock::system().now()),
                rng: StdRng::seed_from_u64(rng_seed),
            };
            for machine in 0..machines {
                fleet.restart(machine).await?;
            }
            fleet.settle().await?;
            Ok(fleet)
        })
    }
}

#[derive(Debug)]
struct Machine {
    locks: MemoryHost,
    node: Option<Node>,
    /// The game's tasks, which end with the node.
    tasks: Vec<AbortHandle>,
}

impl Machine {
    fn new(boot_id: u64) -> Self {
        Self { locks: MemoryHost::booted(boot_id), node: None, tasks: Vec::new() }
    }
}

/// Machines, numbered from 0, that each run one node as a fleet with `QUORATE_URL` does.
///
/// It opens no port, and ignores `QUORATE_URL`. The journals are in a temporary folder. Dropping
/// the fleet kills its nodes and removes that folder.
///
/// # Panics
/// A method panics if it is given a machine that the fleet lacks, a value outside its range, or two
/// groups with no link between them.
pub struct Fleet {
    machines: Vec<Machine>,
    testbed: Testbed,
    url: Url,
    config: Config,
    clock: Clock,
    rng: StdRng,
}

impl Fleet {
    /// Starts a fleet with the default settings.
    ///
    /// # Errors
    /// See [`FleetBuilder::start`].
    pub fn start(machines: usize) -> BoxFuture<'static, Result<Self>> {
        Self::builder().start(machines)
    }

    /// Returns a builder for a fleet with other settings.
    pub fn builder() -> FleetBuilder {
        FleetBuilder::default()
    }

    /// Returns the node that runs on `machine`.
    ///
    /// # Panics
    /// Panics if that node was killed or stopped, and not restarted.
    #[must_use]
    #[track_caller]
    pub fn node(&self, machine: usize) -> Node {
        or_panic(self.testbed.address(machine));
        let node = self.machines[machine].node.clone();
        or_panic(node.ok_or_else(|| format!("machine {machine} runs no node; restart it first")))
    }

    /// Runs a part of the game with the node of `machine`, as a task that is aborted when that node
    /// is killed or stopped. Tasks that it spawns itself are not aborted.
    ///
    /// # Panics
    /// See [`Fleet::node`].
    #[track_caller]
    pub fn spawn<F>(
        &mut self,
        machine: usize,
        game: impl FnOnce(Node) -> F,
    ) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send + 'static> + Send + 'static,
    {
        let handle = task::spawn(game(self.node(machine)));
        let tasks = &mut self.machines[machine].tasks;
        tasks.retain(|task| !task.is_finished());
        tasks.push(handle.abort_handle());
        handle
    }

    /// Cuts `machine` off from all others.
    #[track_caller]
    pub fn isolate(&mut self, machine: usize) {
        or_panic(self.testbed.isolate(machine));
    }

    /// Drops all packets between two groups of machines.
    #[track_caller]
    pub fn cut(&mut self, one: &[usize], other: &[usize]) {
        or_panic(self.testbed.cut(one, other));
    }

    /// Drops the packets from one group to another, but not those in the other direction.
    #[track_caller]
    pub fn cut_one_way(&mut self, from: &[usize], to: &[usize]) {
        or_panic(self.testbed.cut_one_way(from, to));
    }

    /// Makes each packet between two groups take `delay`, of up to a minute, instead of 1 ms.
    #[track_caller]
    pub fn delay(&mut self, one: &[usize], other: &[usize], delay: Duration) {
        or_panic(self.testbed.delay(one, other, delay));
    }

    /// Drops a `share`, from 0 to 1, of the packets between two groups.
    #[track_caller]
    pub fn lose(&mut self, one: &[usize], other: &[usize], share: f64) {
        or_panic(self.testbed.lose(one, other, share));
    }

    /// Ends all cuts, delays and losses.
    pub fn heal(&mut self) {
        self.testbed.heal();
    }

    /// Ends the node and the [tasks](Fleet::spawn) of `machine` as a crash would: the others notice
    /// only its silence. Does nothing if no node runs there.
    #[track_caller]
    pub fn kill(&mut self, machine: usize) -> BoxFuture<'_, ()> {
        or_panic(self.testbed.address(machine));
        Box::pin(async move {
            if let Some(node) = self.disconnect(machine) {
                node.kill().await;
            }
        })
    }

    /// Lets the node of `machine` [leave](Node::leave) as in a deploy, and then aborts its tasks.
    ///
    /// # Panics
    /// See [`Fleet::node`].
    #[track_caller]
    pub fn stop(&mut self, machine: usize) -> BoxFuture<'_, ()> {
        let node = self.node(machine);
        Box::pin(async move {
            node.leave().await;
            self.disconnect(machine);
        })
    }

    /// Starts a new node on `machine`, after killing one that still runs.
    ///
    /// This does not wait until the node is ready, because that may need other machines to restart
    /// first. [`Fleet::settle`] waits.
    ///
    /// The new node finds the journal that the previous one left on that machine.
    ///
    /// # Errors
    /// Fails if the node cannot start.
    #[track_caller]
    pub fn restart(&mut self, machine: usize) -> BoxFuture<'_, Result<Node>> {
        let address = or_panic(self.testbed.address(machine));
        Box::pin(async move {
            self.kill(machine).await;
            let mut config = self.config.clone();
            let name = format!("machine-{machine}");
            config.node.name = name.parse().ok();
            config.node.host = Some(name);
            config.node.listen = address;
            let parts = Parts {
                socket: Socket::Simulated(self.testbed.network.socket(address)),
                clock: self.clock.clone(),
                rng_seed: self.rng.random(),
                locks: Place::Memory(self.machines[machine].locks.clone()),
                disk: None,
                witness: None,
            };
            let folder = self.testbed.folder(machine);
            let node = assemble_in_fleet(&folder, &self.url, config, parts).await?;
            self.machines[machine].node = Some(node.clone());
            Ok(node)
        })
    }

    /// Waits until all running nodes are ready under one leader, the votes are spread, and the
    /// sessions of killed nodes have ended. Returns the leader's machine.
    ///
    /// # Errors
    /// Returns [`ErrorKind::Unavailable`] with the reason after a minute. Heal a cut first: once
    /// the nodes have noticed it, they do not settle.
    pub fn settle(&self) -> BoxFuture<'_, Result<usize>> {
        let status = |(number, machine): (usize, &Machine)| {
            let json = machine.node.as_ref()?.status_json(false);
            Some((number, serde_json::from_str(&json).unwrap_or_default()))
        };
        Box::pin(async move {
            let deadline = Instant::now() + SETTLE_TIMEOUT;
            loop {
                sleep(POLL_INTERVAL).await;
                let statuses: Vec<_> =
                    self.machines.iter().enumerate().filter_map(status).collect();
                match settled_leader(&statuses, &self.config.cluster) {
                    Ok(leader) => return Ok(leader),
                    Err(_) if Instant::now() < deadline => {}
                    Err(reason) => {
                        let text = format!(
                            "the fleet has not settled within {SETTLE_TIMEOUT:?}: {reason}"
                        );
                        return Err(Error::new(ErrorKind::Unavailable, text));
                    }
                }
            }
        })
    }

    /// Does what the operating system does when a process ends, and returns the process's node.
    fn disconnect(&mut self, machine: usize) -> Option<Node> {
        // The network goes first, because an aborted task would otherwise release its claims.
        self.testbed.network.remove(self.testbed.addresses[machine]);
        let Machine { locks, node, tasks } = &mut self.machines[machine];
        tasks.drain(..).for_each(|task| task.abort());
        node.take().inspect(|node| locks.kill(node.id()))
    }
}

impl std::fmt::Debug for Fleet {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fleet").field("machines", &self.machines.len()).finish_non_exhaustive()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for machine in 0..self.machines.len() {
            if let Some(stop) = self.disconnect(machine).map(Node::kill)
                && Handle::try_current().is_ok()
            {
                task::spawn(stop);
            }
        }
    }
}

/// Reports a wrong argument at the line of the test that passed it.
#[track_caller]
fn or_panic<T>(result: Result<T, String>) -> T {
    match result {
        Ok(value) => value,
        Err(text) => panic!("{text}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_fleet_with_light_nodes_settles_with_fewer_voters() {
        let fleet = Fleet::builder().url_options("copy=3").start(5).await.unwrap();
        let leader = fleet.node(fleet.settle().await.unwrap());
        assert_eq!(leader.status().voters.len(), 3);
        assert!((0..5).any(|machine| !fleet.node(machine).has_copy()));
    }
}
