//! Sends a player who searches again back to the room that was already joined, if the answer to
//! that join may have been lost.
//!
//! A connection or its process can end between the save of a join and the answer. The client then
//! searches again, while its first room would wait for it in vain. Invariant: a room is noted before
//! it is joined, so each copy of the data that has the join also has the note.

use std::time::Duration;

use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_128;

use crate::api::Result;
use crate::api::room::kind::Kind;
use crate::api::room::save::Save;
use crate::api::room::seat_liveness;

/// Outlasts the tries of a client with its default settings.
const NOTE_TTL: Duration = Duration::from_secs(6 * 60);
/// How long it may take to learn that a seat has ended, or its process.
const END_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns `None` for rooms that keep no places.
fn key(kind: &Kind, filter: &str, player: &str) -> Option<String> {
    let keeps_places = !kind.rules.reconnection_timeout.is_zero();
    let player = xxh3_128(player.as_bytes());
    keeps_places.then(|| format!("quorate:matched:{}:{filter}:{player:032x}", kind.name))
}

/// Notes that `player` is about to join the room `id`.
pub(super) async fn note(kind: &Kind, filter: &str, player: &str, id: &str) -> Result<()> {
    let Some(key) = key(kind, filter, player) else { return Ok(()) };
    kind.node.db().set_ex(key, id, NOTE_TTL).await
}

/// Keeps the next search of `player` from going to the same room.
pub(super) async fn forget(kind: &Kind, filter: &str, player: &str) -> Result<()> {
    let Some(key) = key(kind, filter, player) else { return Ok(()) };
    kind.node.db().del(key).await.map(drop)
}

/// Returns the player's last room, if it has the place, but neither an input nor an open seat.
pub(super) async fn find(kind: &Kind, filter: &str, player: &str) -> Result<Option<String>> {
    let Some(key) = key(kind, filter, player) else { return Ok(None) };
    let Some(id) = kind.node.db().get::<String>(key).await? else { return Ok(None) };
    let saved = kind.node.saved(&kind.claim_name(&id)).await?;
    let Some(Ok(save)) = saved.map(|it| Save::decode(&it)) else { return Ok(None) };
    let roster = &save.annex.roster;
    let seat = save.seats.iter().find(|it| it.player == player && it.progress.ending.is_none());
    let has_place = !save.is_finished && (seat.is_some() || roster.keeps_place(player));
    let inputs = roster.inputs(player) + seat.map_or(0, |it| it.progress.handled);
    if !has_place || inputs > 0 {
        return Ok(None);
    }
    let Some(seat) = seat else { return Ok(Some(id)) };
    let end = seat_liveness::await_end(kind.node.clone(), seat.node, seat.seat, Duration::ZERO);
    Ok(timeout(END_TIMEOUT, Box::pin(end)).await.is_ok().then_some(id))
}
