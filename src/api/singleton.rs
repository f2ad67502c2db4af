//! A task that runs on one process of the fleet at a time.
//!
//! Invariant: the task is dropped as soon as this node knows that its claim has ended.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::{sleep, timeout};

use super::{Error, ErrorKind, Result};
use crate::node::{Claim, Node};

const RESTART_DELAY: Duration = Duration::from_secs(1);
/// How often the owner is looked up. One that dies before its first save leaves no vacancy.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

type Start = Box<dyn FnMut(Arc<Claim>) -> BoxFuture<'static, Result<()>> + Send>;

impl Node {
    /// Runs `task` in the background, on one of the processes that call this with `name`.
    ///
    /// Another process starts it when that one leaves or dies. A task that returns or panics is
    /// started again after a second. It gets the claim on `name`, in which it can save for its
    /// successor; until it does, the saved state is absent or empty. If a saved state could end the
    /// process, check [`Claim::is_given_up`] before you load it.
    ///
    /// A stalled or cut-off process runs on until it learns of its loss, but cannot save. Use
    /// [`Claim::epoch`] to protect other stores.
    ///
    /// Until that process learns of its loss, the task can run in two processes.
    ///
    /// ```rust
    /// fn example(node: quorate::Node) -> quorate::Result<()> {
    ///     let db = node.db();
    ///     node.singleton("seasons", move |_claim| {
    ///         let db = db.clone();
    ///         async move {
    ///             loop {
    ///                 tokio::time::sleep(std::time::Duration::from_secs(60)).await;
    ///                 db.publish("season", "tick").await?;
    ///             }
    ///         }
    ///     })
    /// }
    /// ```
    ///
    /// # Errors
    /// Fails if `name` exceeds `cluster.key_max`.
    pub fn singleton<F>(
        &self,
        name: &str,
        mut task: impl FnMut(Arc<Claim>) -> F + Send + 'static,
    ) -> Result<()>
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        let work = prepare(self, name, Box::new(move |claim| Box::pin(task(claim))))?;
        self.spawn_game(format!("singleton {name}"), work);
        Ok(())
    }

    /// Checks the name of a singleton.
    ///
    /// # Errors
    /// See [`Node::singleton`].
    #[doc(hidden)]
    pub fn check_singleton(&self, name: &str) -> Result<()> {
        let size = name.len();
        let limit = self.key_max();
        if size > limit {
            let text = format!("a name of {size} bytes exceeds cluster.key_max of {limit} bytes");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        Ok(())
    }

    /// Claims the singleton `name`, unless it has an owner or this is a trial.
    ///
    /// # Errors
    /// Fails if the state is full, or the cluster does not reply.
    #[doc(hidden)]
    pub async fn claim_singleton(&self, name: &str) -> Result<Option<Claim>> {
        if self.is_trial() || self.owner(name.as_bytes()).await?.is_some() {
            return Ok(None);
        }
        let claim = self.take_claim(name.as_bytes(), Claim::KEEP_FOR_EVER, true).await?;
        let Some(claim) = claim else { return Ok(None) };
        if claim.saved().is_none_or(Bytes::is_empty) {
            // Only a name with a saved state is reported as vacant.
            claim.save(Bytes::new()).await?;
        }
        Ok(Some(claim.into_permanent()))
    }
}

/// Returns the work of this node for the singleton `name`, which ends when the node does.
pub(super) fn prepare(node: &Node, name: &str, start: Start) -> Result<BoxFuture<'static, ()>> {
    node.check_singleton(name)?;
    let work = compete(node.clone(), name.to_owned(), start).boxed();
    let owner = node.clone();
    Ok(Box::pin(async move { owner.life().run_until_end(work).await }))
}

async fn compete(node: Node, name: String, mut start: Start) {
    let mut vacant = node.vacant(name.as_bytes());
    loop {
        if let Err(error) = run_if_free(&node, &name, &mut start).await {
            tracing::warn!(name, %error, "a singleton cannot be claimed");
            sleep(RESTART_DELAY).await;
        } else if timeout(CHECK_INTERVAL, vacant.next()).await == Ok(None) {
            return;
        }
    }
}

async fn run_if_free(node: &Node, name: &str, start: &mut Start) -> Result<()> {
    let Some(claim) = node.claim_singleton(name).await?.map(Arc::new) else { return Ok(()) };
    let task = AssertUnwindSafe(async { start(Arc::clone(&claim)).await }).catch_unwind();
    tokio::select! {
        biased;
        () = claim.lost() => {}
        outcome = task => match outcome {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(name, %error, "a singleton has failed"),
            Err(_) => tracing::error!(name, "a singleton has panicked"),
        },
    }
    sleep(RESTART_DELAY).await;
    // The task may have kept a reference to the claim, so dropping this one is not enough.
    while !claim.is_lost() && claim.release(None).await.is_err() {
        sleep(RESTART_DELAY).await;
    }
    Ok(())
}
