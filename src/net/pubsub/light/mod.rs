//! Pub/sub for light nodes, which send and receive everything through their gateway.
//!
//! ```text
//!  light node: uplink ◄── one stream ──► downlink: gateway ◄── peer streams ──► other replicas
//! ```
//!
//! The gateway holds a copy of each light node's subscriptions and responders, and treats them as
//! its own towards the other replicas. `switch.rs` explains why a change of gateway or of role
//! loses nothing.

mod barrier;
pub(super) mod calls;
pub(super) mod downlinks;
pub(super) mod intake;
pub(super) mod roster;
pub(super) mod serve;
pub(super) mod stamp;
mod stream;
pub(super) mod switch;
pub(super) mod uplink;
pub(super) mod wire;

use std::time::Duration;

use tokio::time::timeout;

use self::roster::Roster;
use super::hub::State;
use super::{PubSub, STOP_TIMEOUT};

/// How long a replica waits for its light nodes to move away, and for their open requests.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);

#[doc(hidden)]
impl PubSub {
    /// Links and unlinks peers, and changes the gateway, as `roster` requires.
    pub fn set_roster(&self, roster: Roster) {
        self.hub().set_roster(roster);
    }

    /// Returns `true` if this node links the replicas, and so needs [`Roster::members`].
    pub fn is_in_mesh(&self) -> bool {
        self.hub().state().fleet.is_in_mesh()
    }

    /// Lets light nodes attach. Call it once the messages of all replicas and the log arrive here.
    pub fn begin_serving(&self) {
        let mut state = self.hub().state();
        state.downlinks.is_serving = true;
        state.notify_change();
    }

    /// Waits until this node uses the gateway that `set_roster` has named, or its own peer streams
    /// if there is none. Also returns when pub/sub has stopped.
    pub async fn settled(&self) {
        let is_settled = |state: &State| {
            let needs_gateway = state.fleet.roster.is_light && state.uplink.target.is_none();
            state.is_stopped || (!needs_gateway && state.is_on_target())
        };
        self.hub().wait_for(is_settled).await;
    }

    /// Waits until this replica's light nodes have moved away. If the roster no longer lists it, it
    /// also moves its own subscribers to a gateway. It must deliver the log's messages meanwhile.
    pub async fn hand_over(&self) {
        self.hub().choose_gateway();
        let is_done = |state: &State| {
            let is_moving = state.intake.is_switching() || !state.is_on_target();
            state.is_stopped || !(is_moving || state.awaits_light_nodes())
        };
        if timeout(HAND_OVER_TIMEOUT, self.hub().wait_for(is_done)).await.is_err() {
            self.hub().state().downlinks.is_stuck = true;
            tracing::info!("not all subscribers have moved to another gateway");
        } else if self.hub().state().fleet.has_had_light_nodes() {
            // A peer that unlinks this node before their streams are up would report a loss.
            let _timed_out = timeout(STOP_TIMEOUT, self.hub().barrier()).await;
        }
    }

    /// Orders this node's later messages after those of its log entry at `position`. On a light
    /// node, waits until the gateway has delivered them here.
    pub async fn follow_logged(&self, position: u64) {
        let (wait, position) = {
            let mut state = self.hub().state();
            if std::mem::replace(&mut state.uplink.logged_reported, position) != position {
                state.logged_position = position;
            }
            if state.uplink.logged_synced == state.logged_position {
                return;
            }
            (self.hub().begin_sync(&mut state), state.logged_position)
        };
        if let Some(wait) = wait {
            wait.wait().await;
        }
        self.hub().state().uplink.logged_synced = position;
    }
}
