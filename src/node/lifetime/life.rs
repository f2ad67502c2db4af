//! The states that a node goes through, such as joining, ready, draining and leaving, and the
//! transitions between them. This is a state machine without I/O.
//!
//! `life_watch.rs` holds the current state, and ARCHITECTURE.md has the diagram. Invariant: only
//! the cancellation of a drain returns a node to an earlier state.

/// Where a node is in its life.
///
/// The loss of the leader or of the session is no state here. Consensus observes and repairs it,
/// and the status reports it for as long as it lasts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::node) enum Life {
    /// Looks for a cluster, or waits until it may begin one.
    Joining(Intent),
    /// Is in a cluster, and waits for its session and for the messages of the other nodes.
    Syncing(Intent),
    /// Serves.
    Ready,
    /// Serves, but is the last choice as a leader or a voter.
    Draining,
    /// Serves until the cluster no longer needs its vote and its copy, which may take minutes.
    HandingOver,
    /// Ends its background tasks and its session.
    Leaving,
    /// Has stopped as if its process had crashed.
    Failed { reason: String, was_ready: bool },
    /// [`Node::leave`](crate::node::Node::leave) has completed.
    Left { failure: Option<String> },
}

/// The program's pending request to a node that is not ready yet.
///
/// Such a node goes on joining, because the cluster may count on its vote already.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::node) enum Intent {
    Stay,
    Drain,
    Leave,
}

/// The reason for a transition.
#[derive(Clone, Debug)]
pub(in crate::node) enum LifeEvent {
    /// The node has applied the state of a cluster. A light node skips this.
    EnteredCluster,
    /// The session is open, and the messages of all other nodes arrive.
    CaughtUp,
    DrainRequested,
    DrainCancelled,
    LeaveRequested,
    /// The cluster no longer needs this node's vote and copy, or no node can take them.
    Relieved,
    /// Consensus, gossip and the transport have stopped, at the end of a leave.
    Stopped,
    /// A task has died, or the node cannot keep its guarantees for another reason.
    Failure(String),
}

impl Life {
    pub(in crate::node) const FIRST: Self = Self::Joining(Intent::Stay);

    /// Returns the state after `event`, or `None` if the event has no effect in this state.
    pub(in crate::node) fn after(&self, event: &LifeEvent) -> Option<Self> {
        let Some(intent) = self.intent() else {
            let is_end = matches!(event, LifeEvent::Stopped) && !matches!(self, Self::Left { .. });
            return is_end.then(|| Self::Left { failure: self.failure().map(str::to_owned) });
        };
        match (self, intent, event) {
            (Self::Joining(_), _, LifeEvent::EnteredCluster) => Some(Self::Syncing(intent)),
            (Self::Joining(_) | Self::Syncing(_), _, LifeEvent::CaughtUp) => {
                Some(Self::Ready.with_intent(intent))
            }
            (_, Intent::Stay, LifeEvent::DrainRequested) => Some(self.with_intent(Intent::Drain)),
            (_, Intent::Drain, LifeEvent::DrainCancelled) => Some(self.with_intent(Intent::Stay)),
            (_, Intent::Stay | Intent::Drain, LifeEvent::LeaveRequested) => {
                Some(self.with_intent(Intent::Leave))
            }
            (_, Intent::Leave, LifeEvent::Relieved) => Some(Self::Leaving),
            (_, _, LifeEvent::Failure(reason)) => {
                Some(Self::Failed { reason: reason.clone(), was_ready: self.is_serving() })
            }
            _ => None,
        }
    }

    /// Returns `None` once the node has stopped running.
    const fn intent(&self) -> Option<Intent> {
        match self {
            Self::Joining(intent) | Self::Syncing(intent) => Some(*intent),
            Self::Ready => Some(Intent::Stay),
            Self::Draining => Some(Intent::Drain),
            Self::HandingOver => Some(Intent::Leave),
            Self::Leaving | Self::Failed { .. } | Self::Left { .. } => None,
        }
    }

    const fn with_intent(&self, intent: Intent) -> Self {
        match (self, intent) {
            (Self::Joining(_), _) => Self::Joining(intent),
            (Self::Syncing(_), _) => Self::Syncing(intent),
            (_, Intent::Stay) => Self::Ready,
            (_, Intent::Drain) => Self::Draining,
            (_, Intent::Leave) => Self::HandingOver,
        }
    }

    /// Returns `true` while the node's background tasks should run.
    pub(in crate::node) const fn is_running(&self) -> bool {
        self.intent().is_some()
    }

    pub(in crate::node) const fn is_serving(&self) -> bool {
        matches!(self, Self::Ready | Self::Draining | Self::HandingOver)
    }

    /// Returns `true` if the node has neither become ready nor left.
    pub(in crate::node) const fn is_before_ready(&self) -> bool {
        matches!(self, Self::Joining(_) | Self::Syncing(_) | Self::Failed { was_ready: false, .. })
    }

    /// Returns `true` once the node has been asked to leave, or has failed.
    pub(in crate::node) const fn is_ending(&self) -> bool {
        matches!(self.intent(), None | Some(Intent::Leave))
    }

    /// Returns `true` once the hand-over of a leave has ended.
    pub(in crate::node) const fn has_handed_over(&self) -> bool {
        matches!(self, Self::Leaving | Self::Left { .. })
    }

    /// Returns why the node has failed, if it has.
    pub(in crate::node) fn failure(&self) -> Option<&str> {
        match self {
            Self::Failed { reason, .. } => Some(reason),
            Self::Left { failure } => failure.as_deref(),
            Self::Joining(_)
            | Self::Syncing(_)
            | Self::Ready
            | Self::Draining
            | Self::HandingOver
            | Self::Leaving => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quorate_net::transport::MemoryNetwork;
    use tokio::time::timeout;

    use super::*;
    use crate::node::tests::three_nodes;

    #[test]
    fn the_diagram_has_exactly_the_transitions_of_the_code() {
        let events = [
            LifeEvent::EnteredCluster,
            LifeEvent::CaughtUp,
            LifeEvent::DrainRequested,
            LifeEvent::DrainCancelled,
            LifeEvent::LeaveRequested,
            LifeEvent::Relieved,
            LifeEvent::Stopped,
            LifeEvent::Failure("planted".to_owned()),
        ];
        quorate_base::diagram::check(include_str!("life.rs"), Life::FIRST, &events, Life::after);
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_node_loses_its_session_and_can_still_leave() {
        let deadline = Duration::from_secs(60);
        let [failed, healthy, _third] = three_nodes(&MemoryNetwork::new(1)).await;
        let has_voters = async {
            while healthy.status().voters.len() < 3 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(deadline, has_voters).await.unwrap();

        failed.fail("planted");
        let mut sessions = healthy.consensus().sessions();
        let is_gone = sessions.wait_for(|all| all.values().all(|peer| peer.node != failed.id()));
        timeout(deadline, is_gone).await.unwrap().unwrap();

        timeout(deadline, failed.leave()).await.unwrap();
        assert_eq!(failed.life().current(), Life::Left { failure: Some("planted".to_owned()) });
    }
}
