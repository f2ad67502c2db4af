//! Matchmaking drivers: one suite for all of them, what only the cluster promises, and how long questions take.
//!
//! Owns: the drivers that are compared, and where their rows are. Does not own: checks (`suite`, `clustered`) and measurements
//! (`bench`). Invariant: the calls of a check go around the drivers, so that no two in a row are of the same process.

pub mod clustered;
pub mod suite;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate::Node;
use quorate::node::Config;
use quorate::presence::driver::{
    ClusterDriver, Driver, Error, Listing, LocalDriver, RedisDriver, Row,
};
use quorate::presence::{LocalPresence, RedisConfig, RedisPresence};
use quorate::transport::Secret;
use tokio::time::timeout;

use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::RedisServer;

/// How long anything may take.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Drivers of several processes, with one list of rooms.
#[derive(Debug)]
pub struct Backend {
    /// What it is, for names of tests.
    pub name: &'static str,
    drivers: Vec<Arc<dyn Driver>>,
    next_index: AtomicUsize,
}

impl Backend {
    /// One process.
    #[must_use]
    pub fn local() -> Self {
        Self::new("local", vec![Arc::new(LocalDriver::default())])
    }

    /// The commands of the driver for Redis, without a Redis.
    #[must_use]
    pub fn commands() -> Self {
        Self::new("commands", vec![Arc::new(RedisDriver::new(LocalPresence::default()))])
    }

    /// A driver over each node.
    #[must_use]
    pub fn cluster(nodes: &[Node]) -> Self {
        let driver = |node: &Node| Arc::new(ClusterDriver::new(node.clone())) as Arc<dyn Driver>;
        Self::new("cluster", nodes.iter().map(driver).collect())
    }

    /// Three connections to a Redis.
    ///
    /// # Errors
    /// When it cannot be reached.
    pub fn redis(server: &RedisServer) -> Outcome<Self> {
        let mut drivers: Vec<Arc<dyn Driver>> = Vec::new();
        for _ in 0..3 {
            let config = RedisConfig::at(format!("redis://{}", server.address));
            let presence = RedisPresence::open(&config);
            let presence = presence.map_err(|error| Failure::new(error.to_string()))?;
            drivers.push(Arc::new(RedisDriver::new(presence)));
        }
        Ok(Self::new("redis", drivers))
    }

    fn new(name: &'static str, drivers: Vec<Arc<dyn Driver>>) -> Self {
        Self { name, drivers, next_index: AtomicUsize::new(0) }
    }

    /// The driver whose turn it is.
    #[must_use]
    pub fn any(&self) -> &dyn Driver {
        self.at(self.next_index.fetch_add(1, Ordering::Relaxed)).as_ref()
    }

    /// One of the drivers; numbers go around.
    ///
    /// # Panics
    /// Never: there is at least one.
    #[must_use]
    pub fn at(&self, number: usize) -> &Arc<dyn Driver> {
        let index = number.checked_rem(self.drivers.len()).unwrap_or_default();
        self.drivers.get(index).expect("there is at least one driver")
    }
}

/// Starts nodes of one cluster within this process, and waits until they are ready.
///
/// # Errors
/// When one does not start.
pub async fn start_nodes(count: usize) -> Outcome<Vec<Node>> {
    let mut nodes: Vec<Node> = Vec::new();
    for _ in 0..count {
        let mut config = Config::default();
        config.node.listen = ([127, 0, 0, 1], 0).into();
        config.node.seeds =
            nodes.first().map(|node| node.address().to_string()).into_iter().collect();
        config.cluster.secret = Some(Secret::generate([9; 32]));
        let node = Node::start(config).await.map_err(|error| Failure::new(error.to_string()))?;
        with_timeout("a node that gets ready", node.ready()).await?;
        nodes.push(node);
    }
    Ok(nodes)
}

/// A listing with what most checks look at.
#[must_use]
pub fn listing(room: &str, process: &str) -> Listing {
    Listing {
        room_id: room.to_owned(),
        process_id: process.to_owned(),
        name: "game".to_owned(),
        created_at: "2026-11-22T00:00:00.000Z".to_owned(),
        ..Listing::default()
    }
}

/// The same as a row.
///
/// # Panics
/// Never: a listing with a room can be written.
#[must_use]
pub fn row(room: &str, process: &str) -> Row {
    Row::try_from(&listing(room, process)).expect("it has a room")
}

/// Fails unless two values are the same.
///
/// # Errors
/// With both.
pub fn ensure_eq<T: PartialEq + std::fmt::Debug>(label: &str, actual: T, expected: T) -> Outcome {
    if actual == expected {
        return Ok(());
    }
    Err(Failure::new(format!("{label}: {actual:?}, and not {expected:?}")))
}

/// Says what a driver was asked when it failed.
///
/// # Errors
/// That failure.
pub fn context<T>(label: &str, result: Result<T, Error>) -> Outcome<T> {
    result.map_err(|error| Failure::new(format!("{label}: {error}")))
}

/// Waits for what must not take long.
///
/// # Errors
/// When it does.
pub async fn with_timeout<T>(label: &str, work: impl Future<Output = T>) -> Outcome<T> {
    let result = timeout(TIMEOUT, work).await;
    result.map_err(|_| Failure::new(format!("{label} takes longer than {TIMEOUT:?}")))
}
