//! A bridge to a running Redis, for migrating to the cluster and back without downtime.
//!
//! Invariant: at most one side accepts writes at any time, and the other is its copy.
//!
//! ```text
//!  clients of this node ─► switch ─┬─► proxy ─► Redis ─► replica ─► steps ─► cluster      Redis takes the writes
//!                                  └─► cluster ─► write_back ─► Redis                     the cluster takes them
//!  messages, subscribers           Redis ◄─► cluster                                      in both cases
//! ```
//!
//! Both sides cannot take writes, because no rule for resolving conflicts suits counters or lists.
//! The price is that while Redis takes the writes, the cluster's clients depend on the bridge, and
//! embedded nodes cannot write.
//!
//! `stages.rs` switches between the two sides. `docs/redis/migration.md` has the steps of a
//! migration and what happens after a failure, and `quorate follow --help` has the limits.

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

/// A handle to a node's bridge. Cheap to clone; the bridge stops when the last clone is dropped.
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
    /// Returns [`Error::Url`] or [`Error::File`] if the configuration is invalid.
    pub fn check(config: &BridgeConfig) -> Result<(), Error> {
        Address::read(config).map(drop)
    }

    /// Starts the bridge configured for `node`, or returns `None` if there is none.
    ///
    /// # Errors
    /// Fails like [`Bridge::check`], or if the node cannot take a copy of the state.
    /// [`Bridge::failed`] reports later failures.
    pub fn start(node: &Node) -> Result<Option<Self>, Error> {
        let Some(address) = Address::read(&node.config().bridge)? else { return Ok(None) };
        if !node.consensus().keep_copy() {
            return Err(Error::NoCopy);
        }
        let (switch, paused) = Switch::new();
        let activity = Mutex::new(Activity::Starting);
        let divergence = Mutex::default();
        let shared = Arc::new(Shared { node: node.clone(), address, switch, activity, divergence });
        let (orders, inbox) = mpsc::channel(1);
        let (failure_tx, failure) = watch::channel(None);
        let driver = Box::pin(stages::run(Arc::clone(&shared), paused, inbox));
        let mut task = JoinSet::new();
        task.spawn(node.task("bridge").watch(async move {
            let Err(error) = driver.await;
            failure_tx.send_replace(Some(error.to_string()));
        }));
        Ok(Some(Self { shared, orders, failure, _task: Arc::new(task) }))
    }

    /// Returns a one-line status. The first word is `starting`, `loading`, `following`, `promoted`,
    /// `copying`, `writing` or `disconnected`.
    #[must_use]
    pub fn status(&self) -> String {
        self.shared.to_string()
    }

    /// Executes `order`, and returns a warning for the operator, if any.
    ///
    /// # Errors
    /// Fails if the order was not executed. The side that accepts writes is then unchanged.
    ///
    /// # Cancel safety
    /// An order that has started runs to completion even if the future is dropped.
    pub async fn order(&self, order: Order) -> Result<Option<String>, Error> {
        let is_promotion = matches!(order, Order::Promote { .. });
        let warning = self.execute(order).await?;
        // The next step of a migration may be the first process with a presence.
        let unseen = if is_promotion { self.shared.unseen_keys().await } else { None };
        Ok(warning.into_iter().chain(unseen).reduce(|first, second| format!("{first}; {second}")))
    }

    async fn execute(&self, order: Order) -> Result<Option<String>, Error> {
        let (reply_tx, outcome) = oneshot::channel();
        self.orders.send((order, reply_tx)).await.map_err(|_| node::Error::Stopped)?;
        outcome.await.map_err(|_| node::Error::Stopped)?
    }

    /// Flushes the last changes to Redis, if writing back. Call this before the node leaves.
    pub async fn finish(&self) {
        let writes_back = *self.shared.activity.lock() == Activity::WritingBack;
        let end = Order::Promote { force: false, write_back: false };
        if writes_back && let Ok(Some(warning)) = self.execute(end).await {
            tracing::warn!("bridge: {warning}");
        }
    }

    /// Waits for a fatal error and returns its text. The node's Redis port must then close.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.clone();
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        format!(
            "bridge to {}: {}",
            self.shared.address,
            reason.as_deref().unwrap_or("it has ended")
        )
    }

    /// Creates the proxy for one client. `replies_max` limits the reply bytes per batch.
    pub(crate) fn proxy(&self, replies_max: u64) -> Proxy {
        Proxy::new(Arc::clone(&self.shared), replies_max)
    }
}
