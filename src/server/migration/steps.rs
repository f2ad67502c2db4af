//! Writes the steps of a bridge to the log, with retries.
//!
//! A step is one log entry that holds a batch of Redis' commands and the offset after them. It is
//! applied exactly once, even across retries and leader changes.

use std::fmt;

use quorate_data::command::bridge::{BridgeMark, Primary};
use quorate_data::command::{Command, Operation, Reply, Request};
use tokio::time::sleep;

use super::error::Error;
use super::link::RETRY_DELAY;
use crate::node::{self, Node};

/// Limits on the operations and bytes of one step. A single operation may be larger.
pub(super) const OPERATIONS_MAX: usize = 1024;
pub(super) const BYTES_MAX: usize = 512 * 1024;
/// A step ends after about this many elements, so that it is no long entry.
pub(super) const ELEMENTS_MAX: usize = quorate_cluster::LONG_EFFORT / 2;
/// Maximum number of rejections logged per full resync.
const LOGGED_MAX: u64 = 100;

#[derive(Debug)]
pub(super) struct StepWriter {
    node: Node,
    /// The bridge's state that the next step logs: its number, the primary and Redis' offset.
    pub(super) mark: BridgeMark,
    /// Whether an operation was rejected by the state size limit.
    pub(super) hit_oom: bool,
}

impl StepWriter {
    /// Creates a writer that continues after the `last` step of any node.
    pub(super) fn new(node: Node, last: Option<BridgeMark>) -> Self {
        let id = node.id();
        let first =
            BridgeMark { node: id, step: 0, primary: Primary::Cluster, place: None, refused: 0 };
        let next =
            |last: BridgeMark| BridgeMark { node: id, step: last.step.saturating_add(1), ..last };
        Self { node, mark: last.map_or(first, next), hit_oom: false }
    }

    pub(super) async fn set_primary(&mut self, primary: Primary) -> Result<(), Error> {
        if self.mark.primary != primary {
            (self.mark.primary, self.mark.place, self.mark.refused) = (primary, None, 0);
        }
        self.commit(Vec::new()).await
    }

    pub(super) fn record_refusal(&mut self, why: &dyn fmt::Display) {
        self.mark.refused = self.mark.refused.saturating_add(1);
        if self.mark.refused <= LOGGED_MAX {
            tracing::warn!(%why, "bridge: the cluster has refused a key or a command of Redis");
        }
    }

    /// Commits `operations` atomically with the mark, retrying until the cluster replies.
    ///
    /// Not cancel safe.
    pub(super) async fn commit(&mut self, mut operations: Vec<Operation>) -> Result<(), Error> {
        loop {
            let level = self.node.level();
            let fits = |operation: &Operation| operation.command.level() <= level;
            match self.submit(&operations).await {
                Ok(Reply::Array(replies)) => {
                    for reply in replies {
                        if let Reply::Error(error) = reply {
                            self.hit_oom |= error.to_string().starts_with("OOM ");
                            self.record_refusal(&error);
                        }
                    }
                    return self.advance();
                }
                // The feature level could not be raised. Retry without the commands that need it.
                Ok(Reply::Error(error)) if !operations.iter().all(fits) => {
                    operations
                        .iter()
                        .filter(|it| !fits(it))
                        .for_each(|_| self.record_refusal(&error));
                    operations.retain(fits);
                }
                // An earlier try was applied, or another node has taken over.
                Ok(_) => return self.advance(),
                Err(error @ node::Error::TooLarge { .. }) => {
                    self.record_refusal(&error);
                    operations.clear();
                }
                Err(error @ node::Error::Stopped) => return Err(error.into()),
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn submit(&self, operations: &[Operation]) -> Result<Reply, node::Error> {
        let step = Operation::new(0, Command::Bridge(Box::new(self.mark.clone())));
        let operations = [&[step], operations].concat();
        let request = Request::Transaction { watched: Vec::new(), operations };
        self.node.execute_as_bound(vec![request]).await.pop().unwrap_or(Err(node::Error::Stopped))
    }

    /// Advances to the next step. Fails unless the current step was applied.
    fn advance(&mut self) -> Result<(), Error> {
        match self.node.consensus().with_state(|state| state.bridge().cloned()) {
            Some(last) if last.node != self.mark.node => {
                Err(Error::OtherBridge { node: last.node })
            }
            Some(last) if last.step == self.mark.step => {
                self.mark = BridgeMark { step: last.step.saturating_add(1), ..last };
                Ok(())
            }
            _ => Err(Error::Unfit(
                "the cluster was recovered without the last steps of the bridge; start it again",
            )),
        }
    }
}
