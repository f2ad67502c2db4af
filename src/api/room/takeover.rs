//! Keeps a new release of a game that cannot read the running matches from replacing the container
//! that can.
//!
//! Containers that cannot reach each other pass the right to serve through a lease in the object
//! store. The old one takes the lease back if the new server does not listen. So a release that
//! cannot read a match waits before it listens. Invariant: it never fails, and starts in the end
//! whenever the lease stays with it.

use std::time::Duration;

use tokio::time::timeout;

use super::fields;
use super::kind::Kind;
use super::room_core::RoomClock;
use super::save::Save;
use crate::api::Error;

/// Twice the time after which a predecessor takes the lease back.
const RETURN_TIMEOUT: Duration = Duration::from_secs(40);
/// An older hand-over was not to this process, so its rooms must not hold up this deploy.
const HAND_OVER_AGE_MAX: Duration = Duration::from_secs(90);

/// Waits while a predecessor may run rooms of `kind` that this release cannot read.
pub(super) async fn yield_to_predecessor(kind: &Kind) {
    let node = &kind.node;
    while node.game_server().is_server_starting()
        && let Some((room, error)) = find_unreadable(kind).await
    {
        tracing::error!(
            room,
            %error,
            "this release cannot read a running match, so it does not listen, and the old instance \
             takes over again. Convert the save in Room::migrate, or stop the old instance to give \
             such matches up"
        );
        if timeout(RETURN_TIMEOUT, node.game_server().leaves_service()).await.is_err() {
            tracing::warn!("the old instance has not taken over again, so this release starts");
            return;
        }
        node.game_server().serves().await;
    }
}

/// Returns the path of a room that was just handed over with players, and why it cannot be read.
async fn find_unreadable(kind: &Kind) -> Option<(String, Error)> {
    let now = RoomClock::read(&kind.node).await.now();
    let prefix = kind.claim_name("");
    kind.node.vacant_saves(&prefix).into_iter().find_map(|(name, save)| {
        let save = Save::decode(&save).ok()?;
        save.annex.handed_over_at.filter(|at| at.abs_diff(now) < HAND_OVER_AGE_MAX)?;
        let error = fields::fit(&kind.rules, &save).err()?;
        Some((kind.path(&String::from_utf8_lossy(&name[prefix.len()..])), error))
    })
}
