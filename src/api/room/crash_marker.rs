//! Finds the game room that keeps crashing its whole process, as with a stack overflow or
//! `panic = "abort"`, and stops that room or the players who cause it.
//!
//! A room that is restored after a crash handles the same events again, so a fatal one would end
//! host after host. Each restored room therefore puts a marker into its save before it catches up,
//! and clears it afterwards. A marker that the next host finds shows that the process died in
//! between.
//!
//! Invariant: a room is blamed only if no other room of its process was catching up. A host lets as
//! many rooms catch up alone as it can without delaying the others. The rest catch up together, and
//! alone after the next death.
//!
//! The marker is in the save because a process that aborts leaves no other trace on another
//! machine. It costs two writes for each restored room, and a process that is killed for another
//! reason while a healthy room catches up ends that room's seats.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::failure::OF_WHOLE_ROOM;
use super::kind::Kind;
use super::save::Save;
use crate::node::Claim;

/// How long a room that is not suspected waits to be alone.
const WAIT_MAX: Duration = Duration::from_millis(200);
/// A room that is not suspected lets the others catch up after this time.
const EXCLUSIVE_TIME_MAX: Duration = Duration::from_secs(2);

/// The mark in the save of a room that is catching up.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct CrashMarker {
    pub(super) release: u64,
    pub(super) epoch: u64,
    pub(super) is_alone: bool,
    /// The seats that have sent inputs again.
    pub(super) seats: Vec<u64>,
}

/// How likely a restored room has ended its last host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Suspicion {
    None,
    /// That host had restored the room too, so a later event may be fatal.
    Relapsed,
    /// That host died while the room was catching up.
    Marked,
}

/// Keeps other rooms from catching up, as far as needed, until it is dropped.
pub(super) struct CatchUpGuard {
    pub(super) is_alone: bool,
    _end: oneshot::Sender<()>,
}

impl CatchUpGuard {
    pub(super) async fn take(
        kind: &Kind,
        epoch: u64,
        suspicion: Suspicion,
        has_inputs: bool,
    ) -> Self {
        let lock = || Arc::clone(kind.node.catch_up_lock());
        let alone = match suspicion {
            Suspicion::Marked => Some(lock().write_owned().await),
            Suspicion::None if !has_inputs => None,
            Suspicion::None | Suspicion::Relapsed => {
                timeout(WAIT_MAX, lock().write_owned()).await.ok()
            }
        };
        let is_alone = alone.is_some();
        let shared = if is_alone { None } else { Some(lock().read_owned().await) };
        let is_suspected = suspicion == Suspicion::Marked;
        let time = if is_suspected { kind.rules.response_timeout() } else { EXCLUSIVE_TIME_MAX };
        let (end, ended) = oneshot::channel();
        let db = kind.node.db();
        // Another task holds the lock, because an endless loop would block the room's for ever.
        kind.node.spawn_until_end("turn of a room", async move {
            if timeout(time, ended).await.is_err() && is_alone && !is_suspected {
                let _is_noted = db.set_ex(overtaken_key(epoch), true, Claim::KEEP).await.is_ok();
            }
            drop((alone, shared));
        });
        Self { is_alone, _end: end }
    }
}

/// Returns the name of the key which says that a room was alone only at the start of its catch-up.
fn overtaken_key(epoch: u64) -> String {
    format!("quorate:overtaken:{epoch}")
}

/// Draws the consequences from the mark in `save`. The blame goes to the seats whose inputs were
/// being handled, or else to the release.
pub(super) async fn judge(kind: &Kind, save: &mut Save, path: &str, now: Duration) -> Suspicion {
    let rules = &kind.rules;
    let history = &mut save.annex.history;
    let Some(crash_marker) = history.crash_marker.take() else {
        return if history.has_relapsed(now) { Suspicion::Relapsed } else { Suspicion::None };
    };
    if !crash_marker.is_alone
        || kind.node.db().exists(overtaken_key(crash_marker.epoch)).await != Ok(false)
    {
        return Suspicion::Marked;
    }
    let keep = rules.reconnection_timeout;
    if crash_marker.seats.is_empty() {
        let reason = "processes keep dying, the last one during an event of this room";
        tracing::error!(room = path, reason, "a room is stopped; its save remains");
        history.record(crash_marker.release, now, true, reason);
        if crash_marker.release == rules.release {
            save.fail_seats(|_| true, &format!("{reason}{OF_WHOLE_ROOM}"), now, keep);
        }
    } else {
        let reason = "two processes in a row have died, the second during this seat's last inputs";
        tracing::error!(room = path, seats = crash_marker.seats.len(), reason, "seats are ended");
        save.fail_seats(|seat| crash_marker.seats.contains(&seat), reason, now, keep);
    }
    Suspicion::Marked
}
