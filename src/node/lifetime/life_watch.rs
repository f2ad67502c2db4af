//! Holds the current state of a node, such as joining, ready or leaving, and lets tasks wait for a
//! state.
//!
//! `life.rs` defines the states and their transitions. Invariant: only [`LifeWatch::transition`]
//! changes the state, so every change is logged.

use tokio::sync::watch;

use super::life::{Life, LifeEvent};

/// The shared [`Life`] of one node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct LifeWatch(watch::Sender<Life>);

impl LifeWatch {
    pub(in crate::node) fn new() -> Self {
        Self(watch::Sender::new(Life::FIRST))
    }

    pub(in crate::node) fn current(&self) -> Life {
        self.0.borrow().clone()
    }

    pub(in crate::node) fn subscribe(&self) -> watch::Receiver<Life> {
        self.0.subscribe()
    }

    /// Makes the transition for `event`, and logs it.
    pub(in crate::node) fn transition(&self, event: &LifeEvent) {
        let mut change = None;
        self.0.send_if_modified(|life| {
            change = life.after(event).map(|to| (std::mem::replace(life, to.clone()), to));
            change.is_some()
        });
        let Some((from, to)) = change else { return };
        if let LifeEvent::Failure(why) = event {
            tracing::error!(why, ?from, "this node cannot go on");
        } else {
            tracing::info!(?from, ?to, reason = ?event, "this node's state has changed");
        }
    }

    /// See [`Life::is_running`].
    pub(in crate::node) fn is_running(&self) -> bool {
        self.0.borrow().is_running()
    }

    /// See [`Life::is_serving`].
    pub(in crate::node) fn is_serving(&self) -> bool {
        self.0.borrow().is_serving()
    }

    /// See [`Life::is_before_ready`].
    pub(in crate::node) fn is_before_ready(&self) -> bool {
        self.0.borrow().is_before_ready()
    }

    /// See [`Life::has_handed_over`].
    pub(in crate::node) fn has_handed_over(&self) -> bool {
        self.0.borrow().has_handed_over()
    }

    /// Returns `true` from the start of the hand-over, and after a failure.
    pub(crate) fn is_leaving(&self) -> bool {
        self.0.borrow().is_ending()
    }

    pub(in crate::node) fn has_failed(&self) -> bool {
        self.0.borrow().failure().is_some()
    }

    /// Waits until the node has been ready, or has begun to leave.
    pub(in crate::node) async fn ready(&self) {
        self.wait_for(|life| !life.is_before_ready()).await;
    }

    /// Waits until the node starts leaving or fails.
    pub(in crate::node) async fn ends(&self) {
        self.wait_for(|life| !life.is_running()).await;
    }

    /// Waits until the node has left or failed.
    pub(crate) async fn has_ended(&self) {
        self.wait_for(|life| matches!(life, Life::Left { .. } | Life::Failed { .. })).await;
    }

    pub(in crate::node) async fn wait_for(&self, condition: fn(&Life) -> bool) {
        let mut life = self.0.subscribe();
        // Cannot fail: `self` is a sender.
        let _reached = life.wait_for(condition).await;
    }

    /// Runs `work`, and cancels it when the node starts leaving or fails.
    pub(crate) async fn run_until_end(&self, work: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.ends() => {}
            () = work => {}
        }
    }
}
