//! What each process of a fleet writes beside the workloads: a room that is bound to it, and keys
//! that no other process writes.
//!
//! Owns the list of those keys. Does not judge. Invariant: a key is listed once its write was acknowledged, and is never written again.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate::ids::NodeId;
use tokio::time::sleep;

use crate::check::history::{Call, Outcome};
use crate::sim::clients::perform::perform;
use crate::sim::world::World;

/// The hash with one bound field for each process.
pub(super) const ROOMS: &str = "rooms";
/// The time between two keys of a process.
const EVERY: Duration = Duration::from_secs(1);
/// A process waits for its room for ever.
const PATIENCE: Duration = Duration::from_secs(3_600);

/// A key that one process has written once.
#[derive(Clone, Debug)]
pub(super) struct Mark {
    pub(super) key: String,
    pub(super) writer: NodeId,
    /// When the write began.
    pub(super) at: Duration,
}

/// All of them.
#[derive(Clone, Debug, Default)]
pub(super) struct Marks(Arc<Mutex<Vec<Mark>>>);

impl Marks {
    pub(super) fn lock(&self) -> MutexGuard<'_, Vec<Mark>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl World {
    /// Has a process of a fleet that has just started open its room and write its keys.
    pub(in crate::sim) fn start_player(&self, number: usize) {
        if self.setup.fleet.is_none() {
            return;
        }
        let (ground, marks) = (self.ground.clone(), self.fleet.marks.clone());
        let leaves = self.hosts[number].leaves();
        let is_over = move |is_stopping| is_stopping || leaves.load(Ordering::Relaxed);
        let room = Call::Bind { field: u32::try_from(ground.value()).unwrap_or(0), value: 1 };
        self.hosts[number].spawn(move |node| async move {
            node.ready().await;
            while !matches!(perform(&node, 1, ROOMS, &room, PATIENCE).await, Outcome::Ok(_)) {
                sleep(EVERY / 4).await;
            }
            while !is_over(ground.is_stopping()) {
                let key = format!("own-{number}-{}", ground.value());
                let at = Duration::from_nanos(ground.moment());
                if let Outcome::Ok(_) = perform(&node, 1, &key, &Call::Write(1), PATIENCE).await {
                    marks.lock().push(Mark { key, writer: node.id(), at });
                }
                sleep(EVERY).await;
            }
        });
    }
}
