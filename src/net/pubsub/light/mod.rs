//! Pub/sub for light nodes, which send and receive everything through their gateway.
//!
//! ```text
//!  light node: uplink ◄── one stream ──► downlink: gateway ◄── peer streams ──► other replicas
//! ```
//!
//! A light node opens one stream to its gateway, and lists its subscriptions and responders there.
//! So it never gets a message that it has not asked for. The gateway treats them as its own towards
//! the other replicas, which go on using prunes among themselves (`interest/mod.rs`). `switch.rs`
//! explains why a change of gateway or of role loses nothing, and `downlinks.rs` has the limits of
//! a gateway.
//!
//! | call | on a light node |
//! |---|---|
//! | subscribe | It is in effect after one round trip to the gateway, and any grafts that the gateway needs. After `graft_timeout` without an answer, subscribers are told of a loss. |
//! | publish, `PUBSUB` | Gateways count for their light nodes, so only replicas are asked. A message that has been counted may still be on its last hop. |
//! | unreliable messages | Gateways pass the datagrams on. |
//! | request | The gateway finds the responder. The request fails when the responder's stream, session or process ends. |
//! | respond | The responder can be found once `Responder::in_effect` completes. For callers that do not await that, a search that finds none is repeated after 25 ms. |
//! | a script that publishes | Its reply waits until the gateway has delivered its messages to this node. |
//! | causal subscribers | No message waits, because a light node's reads are linearizable. |
//!
//! Gateways tell each other which light nodes they serve. While a light node has no gateway, its
//! subscriptions and responders are unknown. No count is then complete, and no request fails with
//! "no responders".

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
