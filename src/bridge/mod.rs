//! A bridge to a running Redis, over which a deployment migrates to the cluster and back without
//! downtime.
//!
//! Owns the connections to Redis, and switches the side that takes writes. Does not know the ports
//! or the command line. Invariant: one side takes writes at any time, and the other is its copy.
//!
//! ```text
//!  clients of this node ─► switch ─┬─► proxy ─► Redis ─► replica ─► steps ─► cluster      Redis takes the writes
//!                                  └─► cluster ─► write_back ─► Redis                     the cluster takes them
//!  messages, subscribers           Redis ◄─► cluster                                      in both cases
//! ```

mod address;
mod error;
mod key_import;
mod libraries;
mod link;
mod message_relay;
mod proxy;
mod refusals;
mod replica;
mod shared;
mod snapshot;
mod stages;
mod steps;
mod subscribers;
mod switch;
mod write_back;

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use self::address::Address;
pub use self::error::Error;
pub(crate) use self::proxy::{Proxy, RawCommand};
use self::shared::{Activity, Shared};
pub use self::stages::Order;
use self::stages::ReplySender;
pub(crate) use self::switch::RoutePermit;
use self::switch::Switch;
use crate::node::config::BridgeConfig;
use crate::node::{self, Node};

/// The bridge of a node. Cheap to clone; it ends when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Bridge {
    shared: Arc<Shared>,
    orders: mpsc::Sender<(Order, ReplySender)>,
    failure: watch::Receiver<Option<String>>,
    _task: Arc<JoinSet<()>>,
}

impl Bridge {
    /// Checks the URL and the files of a configuration.
    ///
    /// # Errors
    /// [`Error::Url`] and [`Error::File`].
    pub fn check(config: &BridgeConfig) -> Result<(), Error> {
        Address::read(config).map(drop)
    }

    /// Starts the bridge that the node's configuration names, if it names one.
    ///
    /// # Errors
    /// As [`Bridge::check`]. What goes wrong later is told by [`Bridge::failed`].
    pub fn start(node: &Node) -> Result<Option<Self>, Error> {
        let Some(address) = Address::read(&node.config().bridge)? else { return Ok(None) };
        let (switch, paused) = Switch::new();
        let activity = Mutex::new(Activity::Starting);
        let divergence = Mutex::default();
        let shared = Arc::new(Shared { node: node.clone(), address, switch, activity, divergence });
        let (orders, inbox) = mpsc::channel(1);
        let (failure_tx, failure) = watch::channel(None);
        let driver = Box::pin(stages::run(Arc::clone(&shared), paused, inbox));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let Err(error) = driver.await;
            failure_tx.send_replace(Some(error.to_string()));
        });
        Ok(Some(Self { shared, orders, failure, _task: Arc::new(task) }))
    }

    /// Tells what it is doing, in one line. The first word is `starting`, `loading`, `following`, `promoted`, `copying`, `writing`
    /// or `disconnected`.
    #[must_use]
    pub fn status(&self) -> String {
        self.shared.to_string()
    }

    /// Carries out an order. Gives a warning for the operator, if there is one.
    ///
    /// # Errors
    /// When it was not carried out. The same side as before takes the writes.
    ///
    /// # Cancel safety
    /// An order that was begun is completed.
    pub async fn order(&self, order: Order) -> Result<Option<String>, Error> {
        let (reply_tx, outcome) = oneshot::channel();
        self.orders.send((order, reply_tx)).await.map_err(|_| node::Error::Stopped)?;
        outcome.await.map_err(|_| node::Error::Stopped)?
    }

    /// Sends Redis the last changes, if the bridge writes back. For a node that is about to leave.
    pub async fn finish(&self) {
        let writes_back = *self.shared.activity.lock() == Activity::WritingBack;
        let end = Order::Promote { force: false, write_back: false };
        if writes_back && let Ok(Some(warning)) = self.order(end).await {
            tracing::warn!("bridge: {warning}");
        }
    }

    /// Waits until the bridge cannot go on; gives why. The node's Redis port must close then.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.clone();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        format!(
            "bridge to {}: {}",
            self.shared.address,
            reason.as_deref().unwrap_or("it has ended")
        )
    }

    /// Makes the way of one client, whose replies may have `replies_max` bytes at a time.
    pub(crate) fn proxy(&self, replies_max: u64) -> Proxy {
        Proxy::new(Arc::clone(&self.shared), replies_max)
    }
}
