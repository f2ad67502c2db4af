//! Raises the feature level, and adopts a configuration once all members have it.
//!
//! Asks the members and proposes the entry; `keyspace/cluster.rs` applies it. Invariant: nothing
//! enters the log that a member cannot read.
//!
//! The leader asks the members directly, because the log has no entry that says what each member
//! supports. The price is that a silent member delays the rise, and that a node which is rolled
//! back to an older release just then is refused.
//!
//! ```text
//! a request above the level ─► members.rs: all support it?
//!   ├─no──► an error that names those who do not
//!   └─yes─► the leader ─► review.rs: asks all again, logs the agreement ─► the request goes on
//! ```

mod members;
pub mod review;

use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ids::{NodeId, Placement};
use quorate_base::time::Timestamp;
use quorate_data::command::{self, Level};
use tokio::time::{Instant, sleep, timeout_at};

use self::members::Members;
use super::shared::Requests;
use crate::error::Error;
use crate::replica::shared::Replica;
use crate::replica::wire::{Answer, Call};

const REFUSAL_TTL: Duration = Duration::from_secs(1);
const RAISE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Progress towards the next feature level.
#[derive(Debug, Default)]
pub struct Features {
    /// Cluster time since which all members support a higher level. The current level's log format
    /// cannot store it, so each member keeps a copy for the next leader.
    since: Mutex<Option<Timestamp>>,
    /// Nodes that are about to join, according to gossip.
    arriving: Mutex<Vec<(NodeId, Placement)>>,
    /// The last refused level, with time and reason. Locked while the members are queried.
    refusal: tokio::sync::Mutex<Option<(Level, Instant, String)>>,
    /// Whether this node has completed a review. Locked during a review.
    reviewed: tokio::sync::Mutex<bool>,
    /// The reason why the level is not being raised, as of this leader's last review.
    outlook: Mutex<Option<String>>,
}

impl Features {
    pub fn new(replica: &Replica) -> Self {
        let features = Self::default();
        // With another supported level, this start is an upgrade or a rollback.
        let is_new = replica.log.first_level() == Some(replica.local.supported);
        features.set_since(replica, is_new.then_some(Timestamp::ZERO));
        features
    }

    /// Skips the waiting period, because the cluster is new.
    pub fn skip_wait(&self, replica: &Replica) {
        self.set_since(replica, Some(Timestamp::ZERO));
    }

    /// Sets the start of the waiting period. A data folder records that the period is skipped, or a
    /// new cluster that stops before all its members have answered would pass for an upgraded one.
    pub fn set_since(&self, replica: &Replica, since: Option<Timestamp>) {
        let mut current = self.since.lock();
        *current = since;
        let is_new = since == Some(Timestamp::ZERO)
            && replica.state.level() <= Level::MINIMUM
            && replica.local.allowed > Level::MINIMUM;
        replica.log.set_first_level(is_new.then_some(replica.local.supported));
    }

    pub fn set_arriving(&self, nodes: Vec<(NodeId, Placement)>) {
        *self.arriving.lock() = nodes;
    }

    pub fn outlook(&self) -> Option<String> {
        self.outlook.lock().clone()
    }
}

impl Requests {
    /// Returns the members that forbid [`Level::MINIMUM`], if any. A silent one does not.
    pub async fn obstacle_to_minimum_level(&self) -> Option<String> {
        Members::ask(self, None).await.check_level(Level::MINIMUM).err()
    }

    /// Raises the cluster to `level` and waits until that is applied here. The inner error is the
    /// client's reply if the level is refused.
    pub(super) async fn require_level(
        &self,
        level: Level,
        deadline: Instant,
    ) -> Result<Result<(), command::Error>, Error> {
        let rise = async {
            let mut refusal = self.features.refusal.lock().await;
            if let Some((refused, at, reason)) = &*refusal
                && *refused == level
                && at.elapsed() < REFUSAL_TTL
            {
                return Err(reason.clone());
            }
            let result = self.request_level(level).await;
            *refusal = result.clone().err().map(|reason| (level, Instant::now(), reason));
            result
        };
        let mut levels = self.replica.state.level.subscribe();
        let result = timeout_at(deadline, async {
            tokio::select! {
                biased;
                Ok(_) = levels.wait_for(|now| *now >= level) => Ok(()),
                result = rise => result,
            }
        });
        Ok(result.await.map_err(|_| Error::TryAgain)?.map_err(|reason| {
            let now = self.replica.state.level();
            let text = format!(
                "ERR this command needs feature level {level}, and the cluster is at level {now}: {reason}"
            );
            command::Error::Text(text.into())
        }))
    }

    /// Keeps asking the leader to raise the level. Returns only on refusal; on success, the caller
    /// sees the new level and cancels this.
    async fn request_level(&self, level: Level) -> Result<(), String> {
        loop {
            if let Some((leader, placement)) = self.observers.leader() {
                // Check here first, so that a request which must fail costs the leader no review.
                Members::ask(self, None).await.check_level(level)?;
                let answer = if leader == self.replica.node {
                    Ok(review::raise(self, level).await)
                } else {
                    let peer = self.replica.links.peer(leader, &placement);
                    self.replica.links.call(&peer, &Call::Raise { level }, RAISE_TIMEOUT).await
                };
                if let Ok(Answer::Refused { reason }) = answer {
                    return Err(reason);
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
