//! Stops a process's game rooms when it goes out of service without a host to move them to. They
//! are saved and released, and joins fail so that clients connect again.
//!
//! That happens when a container that this one cannot reach takes over through the object store,
//! and when a shutdown runs out of time; see `src/node/hosting/game_server.rs`.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::departure;
use super::exit::{Move, Reset};
use super::host::Host;
use super::kind::Kind;
use super::queues::RawSeat;
use crate::api::{Effect, Error, ErrorKind, Result};

/// How long a new player waits for the upload of the join, without which a crash undoes it.
const JOIN_UPLOAD_WAIT: Duration = Duration::from_secs(2);

/// Returns the error of a seat or a join, at which a client connects again.
pub(super) fn error() -> Error {
    Error::new(ErrorKind::Unavailable, "another instance takes over; connect again")
}

/// Reports a player's arrival, and runs its `join` unless the game goes out of service.
pub(super) async fn visit(
    kind: &Kind,
    join: impl Future<Output = Result<RawSeat>>,
) -> Result<RawSeat> {
    kind.node.note_visitor();
    let join = async {
        let raw_seat = join.await?;
        if raw_seat.queues.saved_inputs() == 0 && kind.node.consensus().needs_upload() {
            // The node logs a store that is slow or fails.
            let _is_stored = timeout(JOIN_UPLOAD_WAIT, kind.node.durable()).await == Ok(Ok(()));
        }
        Ok(raw_seat)
    };
    tokio::select! {
        biased;
        () = kind.node.game_server().leaves_service() => Err(error().with_effect(Effect::Unknown)),
        joined = join => joined,
    }
}

/// Saves and releases all rooms. They go together, because none continues before the last has gone.
pub(super) async fn release_rooms(host: &Host) {
    let kind = host.kind();
    let rooms = host.rooms();
    let mut releases = FuturesUnordered::new();
    for (id, mailbox) in &rooms {
        let order = Move { successor: None, reset: Reset::Always };
        releases.push(departure::hand_over(kind, id, mailbox, order));
    }
    let mut unsaved = releases.len();
    let release_all = async {
        while let Some(outcome) = releases.next().await {
            unsaved -= usize::from(outcome.is_ok());
        }
    };
    tokio::select! {
        biased;
        () = release_all => {}
        () = departure::leaderless(&kind.node) => {}
    }
    if unsaved > 0 {
        tracing::error!(
            kind = kind.name,
            unsaved,
            "the cluster takes no writes, so rooms are left to their last saves"
        );
    }
}
