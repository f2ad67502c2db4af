//! What the tasks of this room share: the promises of this node, what it knows of a lost majority, and who is dead.
//!
//! Owns nothing else. Every part of consensus is reached from here, since this room stands on all others. Invariant: see there.

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use tokio::sync::watch;

use super::first_promise::FirstPromise;
use super::loss::MajorityLoss;
use crate::consensus::voters::shared::Voters;
use crate::ids::NodeId;

/// What the tasks of this room share, over that of the voters.
pub(crate) struct Survival {
    pub(crate) below: Arc<Voters>,
    pub(crate) first_promise: FirstPromise,
    pub(crate) loss: MajorityLoss,
    /// The nodes whose locks show that their processes have ended, while their sessions are open still.
    pub(crate) dead: watch::Sender<BTreeSet<NodeId>>,
}

impl Deref for Survival {
    type Target = Voters;

    fn deref(&self) -> &Voters {
        &self.below
    }
}

impl Survival {
    pub(crate) fn new(below: Arc<Voters>) -> Self {
        let (first_promise, loss) = (FirstPromise::default(), MajorityLoss::default());
        Self { below, first_promise, loss, dead: watch::Sender::default() }
    }

    /// Notes that this node has come into another formation, and why that was formed if this node did it.
    pub(crate) fn begin_anew_as(&self, origin: Option<String>) {
        self.loss.done(origin);
        self.contact.renew();
        self.yield_promise.forget();
    }
}
