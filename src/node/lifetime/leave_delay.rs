//! Lets game rooms, player connections and the Redis ports finish their work before a node shuts
//! down.
//!
//! Each holds a guard that tells it when to wind down, and the shutdown waits until the guard is
//! dropped. Invariant: a step begins only when every guard of the step before it has been dropped.

use tokio::sync::watch;

/// What a node winds down while it still serves, in this order. Seats follow rooms, because
/// their players go on playing in a room that cannot move.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaveStep {
    Rooms,
    Seats,
    /// Redis ports answer their running writes. This step comes after the hand-over.
    Ports,
    /// The stopped node gives up its place in the machine's folder.
    Folder,
}

/// Whether each [`LeaveStep`] has begun. Each delay is a receiver.
#[derive(Default)]
pub(in crate::node) struct LeaveSteps([watch::Sender<bool>; 4]);

/// Keeps the node from leaving, or from going out of service, until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct LeaveDelay(pub(in crate::node) watch::Receiver<bool>);

impl LeaveDelay {
    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) async fn begun(&mut self) {
        let _node_is_gone = self.0.wait_for(|has_begun| *has_begun).await.is_err();
    }
}

impl LeaveSteps {
    pub(in crate::node) fn delay(&self, step: LeaveStep) -> LeaveDelay {
        LeaveDelay(self.0[step as usize].subscribe())
    }

    /// Begins `step`, and waits until all its delays have been dropped.
    pub(in crate::node) async fn run(&self, step: LeaveStep) {
        let step = &self.0[step as usize];
        step.send_replace(true);
        step.closed().await;
    }
}
