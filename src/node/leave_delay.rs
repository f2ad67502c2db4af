//! Lets rooms, seats and ports finish their work before the node stops serving.
//!
//! Invariant: a step begins only when every delay of the step before it has been dropped.

use tokio::sync::watch;

use super::Node;

/// What a node winds down while it still serves, in this order. Seats follow rooms, because
/// their players go on playing in a room that cannot move.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LeaveStep {
    Rooms,
    Seats,
    /// Redis ports answer their running writes. This step comes after the hand-over.
    Ports,
}

/// Whether each [`LeaveStep`] has begun. Each delay is a receiver.
pub(super) type LeaveSteps = [watch::Sender<bool>; 3];

/// Keeps the node from leaving, or from stepping aside, until it is dropped.
#[derive(Clone, Debug)]
pub(crate) struct LeaveDelay(pub(super) watch::Receiver<bool>);

impl LeaveDelay {
    pub(crate) fn has_begun(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) async fn begun(&mut self) {
        let _node_is_gone = self.0.wait_for(|has_begun| *has_begun).await.is_err();
    }
}

impl Node {
    pub(crate) fn delay_leave(&self, step: LeaveStep) -> LeaveDelay {
        LeaveDelay(self.0.leave_steps[step as usize].subscribe())
    }

    pub(super) async fn await_leave_delays(&self, steps: &[LeaveStep]) {
        for step in steps {
            let step = &self.0.leave_steps[*step as usize];
            step.send_replace(true);
            step.closed().await;
        }
    }
}
