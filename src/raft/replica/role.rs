//! The state machine of a node's role: whether it serves from its own copy of the state or through
//! a gateway, and whether it follows the log.
//!
//! `light/roles.rs` decides when to change the role, and ARCHITECTURE.md has the diagram.
//! Invariant: only [`RoleState::apply`] changes the role.

use parking_lot::RwLock;
use tokio::sync::watch;

/// The role that this node has now. It lags behind the `SessionRole` in the replicated state, which
/// is the role that the leader wants it to have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalRole {
    /// Has no copy, and is outside gossip. A gateway serves its calls.
    Light,
    /// Gossips and follows the log, while a gateway still serves its calls. It is fetching its
    /// copy, is about to drop it, or has lost its leader and is looking for other survivors.
    Following,
    /// Serves from its own copy, and may be a gateway. A new node's copy is still empty.
    Replica,
    /// Serves from its own copy, but sends its light nodes away before it becomes light or stops.
    Closing,
}

/// The reason for a change of role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleEvent {
    /// A node that has never been in a cluster waits outside gossip, until it is needed there.
    StandsBy,
    /// A node that has never reached a gateway joins gossip. It has no calls to carry over.
    JoinsAsNew,
    /// A light node was promoted, or has lost its leader.
    NeedsCopy,
    /// The copy has every entry that the gateway has shown to this node.
    CopyCaughtUp,
    /// The leader has demoted this replica, or the node stops.
    CopyNotNeeded,
    /// A call or the leader needs the copy after all.
    DemotionCancelled,
    /// No call and no light node uses the copy any more.
    CopyUnused,
    /// The leader has confirmed that nothing relies on this node's log.
    LogReleased,
}

impl LocalRole {
    /// Returns the role after `event`, or `None` if the event has no effect in this role.
    const fn after(self, event: RoleEvent) -> Option<Self> {
        match (self, event) {
            (Self::Replica, RoleEvent::StandsBy) => Some(Self::Light),
            (Self::Light, RoleEvent::JoinsAsNew) => Some(Self::Replica),
            (Self::Light, RoleEvent::NeedsCopy) => Some(Self::Following),
            (Self::Following, RoleEvent::CopyCaughtUp) => Some(Self::Replica),
            (Self::Replica, RoleEvent::CopyNotNeeded) => Some(Self::Closing),
            (Self::Closing, RoleEvent::DemotionCancelled) => Some(Self::Replica),
            (Self::Closing, RoleEvent::CopyUnused) => Some(Self::Following),
            (Self::Following, RoleEvent::LogReleased) => Some(Self::Light),
            _ => None,
        }
    }

    /// Returns `true` if a gateway serves this node's calls.
    pub(crate) const fn is_light(self) -> bool {
        matches!(self, Self::Light | Self::Following)
    }

    /// Returns `true` if this node gossips and follows the log.
    pub(crate) const fn is_following(self) -> bool {
        !matches!(self, Self::Light)
    }
}

/// This node's role, and the channels on which tasks wait for a change.
///
/// Each channel carries one property of the role. A task that restarts on a change would otherwise
/// also be interrupted by the changes that do not concern it.
#[derive(Debug)]
pub struct RoleState {
    current: RwLock<LocalRole>,
    light: watch::Sender<bool>,
    following: watch::Sender<bool>,
}

impl RoleState {
    pub(crate) fn new() -> Self {
        let role = LocalRole::Replica;
        Self {
            current: RwLock::new(role),
            light: watch::Sender::new(role.is_light()),
            following: watch::Sender::new(role.is_following()),
        }
    }

    pub fn get(&self) -> LocalRole {
        *self.current.read()
    }

    /// Watches `LocalRole::is_light`.
    pub fn watch_light(&self) -> watch::Receiver<bool> {
        self.light.subscribe()
    }

    /// Watches `LocalRole::is_following`.
    pub fn watch_following(&self) -> watch::Receiver<bool> {
        self.following.subscribe()
    }

    /// Makes the transition for `event`, and logs it.
    ///
    /// If that changes `LocalRole::is_light`, the caller must have locked `State::mirror`, and no
    /// entry may be in the middle of being applied. Otherwise a pending call could be completed by
    /// both the gateway and the copy, or by neither.
    pub fn apply(&self, event: RoleEvent) {
        let mut current = self.current.write();
        let from = *current;
        let Some(to) = from.after(event) else {
            // A node can stop in any role, and at any moment.
            let is_stop = event == RoleEvent::CopyNotNeeded || from == LocalRole::Closing;
            debug_assert!(is_stop, "{event:?} cannot happen in the role {from:?}");
            return;
        };
        *current = to;
        if from.is_light() != to.is_light() {
            self.light.send_replace(to.is_light());
        }
        if from.is_following() != to.is_following() {
            self.following.send_replace(to.is_following());
        }
        drop(current);
        tracing::info!(?from, ?to, reason = ?event, "this node's role has changed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_diagram_has_exactly_the_transitions_of_the_code() {
        let events = [
            RoleEvent::StandsBy,
            RoleEvent::JoinsAsNew,
            RoleEvent::NeedsCopy,
            RoleEvent::CopyCaughtUp,
            RoleEvent::CopyNotNeeded,
            RoleEvent::DemotionCancelled,
            RoleEvent::CopyUnused,
            RoleEvent::LogReleased,
        ];
        let source = include_str!("role.rs");
        let first = RoleState::new().get();
        quorate_base::diagram::check(source, first, &events, |role, event| role.after(*event));
    }
}
