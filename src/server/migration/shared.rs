//! The state that all parts of a bridge share, and its status for the operator.
//!
//! Invariant: the first word of a status names the stage.

use std::fmt;

use parking_lot::Mutex;
use quorate_base::task;
use quorate_data::colyseus_keys::warning_of_unseen;
use quorate_data::command::bridge::BridgeMark;
use quorate_data::keyspace::Keyspace;

use super::address::Address;
use super::error::Error;
use super::link::Link;
use super::switch::Switch;
use crate::node::Node;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    Starting,
    Loading,
    Following,
    Copying,
    WritingBack,
    Disconnected { reason: String },
    Promoted,
}

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) node: Node,
    pub(super) address: Address,
    pub(super) switch: Switch,
    pub(super) activity: Mutex<Activity>,
    /// A report of the data that Redis was missing after the last write-back round.
    pub(super) divergence: Mutex<Option<String>>,
}

impl Shared {
    pub(super) async fn connect(&self) -> Result<Link, Error> {
        Link::open(&self.address).await
    }

    /// Returns the bridge's replicated state, as this node has applied it.
    pub(super) fn mark(&self) -> Option<BridgeMark> {
        self.node.consensus().with_state(|state| state.bridge().cloned())
    }

    pub(super) fn check_ownership(&self) -> Result<(), Error> {
        let other = self.mark().map(|mark| mark.node).filter(|node| *node != self.node.id());
        other.map_or(Ok(()), |node| Err(Error::OtherBridge { node }))
    }

    pub(super) fn key_count(&self) -> usize {
        self.node.sizes().iter().map(|size| size.keys).sum()
    }

    /// Returns a warning if the cluster has keys that a presence sees only with options.
    pub(super) async fn unseen_keys(&self) -> Option<String> {
        let snapshot = self.node.consensus().with_state(Keyspace::snapshot);
        task::spawn_blocking(move || warning_of_unseen(snapshot.stored_keys())).await.ok()?
    }

    pub(super) fn set_activity(&self, activity: &Activity) {
        let before = std::mem::replace(&mut *self.activity.lock(), activity.clone());
        if before == *activity {
            return;
        }
        if matches!(activity, Activity::Disconnected { .. }) {
            tracing::warn!("bridge: {self}");
        } else {
            tracing::info!("bridge: {self}");
        }
    }
}

impl fmt::Display for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let redis = &self.address;
        let keys = self.key_count();
        let activity = self.activity.lock().clone();
        let mark = self.mark();
        let offset = mark.as_ref().and_then(|mark| mark.place.as_ref()).map_or(0, |it| it.offset);
        match activity {
            Activity::Starting => write!(f, "starting"),
            Activity::Loading => write!(f, "loading the snapshot of {redis}: {keys} keys"),
            Activity::Following => write!(f, "following {redis}: {keys} keys, offset {offset}"),
            Activity::Copying => write!(f, "copying {keys} keys to {redis}"),
            Activity::WritingBack => {
                write!(f, "writing back to {redis}: {keys} keys")?;
                self.divergence.lock().as_ref().map_or(Ok(()), |report| write!(f, "; {report}"))
            }
            Activity::Disconnected { reason } => write!(f, "disconnected from {redis}: {reason}"),
            Activity::Promoted => write!(f, "promoted: {keys} keys; {redis} is not used"),
        }?;
        match mark.map_or(0, |mark| mark.refused) {
            0 => Ok(()),
            count => write!(f, "; {count} keys or commands were refused, see the log"),
        }
    }
}
