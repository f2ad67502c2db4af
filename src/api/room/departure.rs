//! Hands over the rooms of a process that leaves.
//!
//! A successor is found while the room still plays, so a slow or unfit host does not pause it.
//! Invariant: a room that every other host refuses stays, and its process waits for it.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::placement::Kind;
use super::runner::Mail;
use crate::api::{Error, ErrorKind, Result};
use crate::base::ordered::OrdMap;
use crate::node::Node;

/// How many rooms move at a time. More would lengthen the pause of each.
const MOVES_MAX: usize = 16;
/// After this long, a room that is stuck in an event lets the next room move.
const TURN_MAX: Duration = Duration::from_secs(3);
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// A process that waits this long may be killed soon, so it gives its vote away.
const DRAIN_AFTER: Duration = Duration::from_secs(3);
/// Nothing can move without a leader. After this long, the rooms are left to their last saves.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns when all `rooms` have moved or finished.
pub(super) async fn run(kind: &Kind, rooms: OrdMap<String, mpsc::Sender<Mail>>) {
    let turns = Semaphore::new(MOVES_MAX);
    let mut moves = Vec::new();
    for (id, mailbox) in &rooms {
        moves.push(move_room(kind, id, mailbox, &turns));
    }
    let drain = async {
        sleep(DRAIN_AFTER).await;
        kind.node.drain().await;
        pending::<()>().await;
    };
    tokio::select! {
        biased;
        _ = join_all(moves) => {}
        () = drain => {}
        () = leaderless(&kind.node) => {
            tracing::warn!(kind = kind.name, "rooms are not handed over, because there is no leader");
        }
    }
}

async fn leaderless(node: &Node) {
    let mut last_led = Instant::now();
    while last_led.elapsed() < LEADER_TIMEOUT {
        sleep(RETRY_MIN).await;
        if node.consensus().has_leader() {
            last_led = Instant::now();
        }
    }
}

async fn move_room(kind: &Kind, id: &str, mailbox: &mpsc::Sender<Mail>, turns: &Semaphore) {
    let mut delay = RETRY_MIN;
    while let Err(error) = Box::pin(try_move(kind, id, mailbox, turns)).await {
        // One failure is normal when several processes leave together.
        if delay > RETRY_MIN {
            let _has_ended = mailbox.send(Mail::Stuck(error.to_string())).await;
        }
        if timeout(delay, mailbox.closed()).await.is_ok() {
            return;
        }
        delay = RETRY_MAX.min(delay * 2);
    }
}

async fn try_move(
    kind: &Kind,
    id: &str,
    mailbox: &mpsc::Sender<Mail>,
    turns: &Semaphore,
) -> Result<()> {
    let turn = turns.acquire().await;
    let save = kind.node.saved(&kind.claim_name(id)).await?;
    let save = save.ok_or_else(|| Error::new(ErrorKind::Unavailable, "it has no save yet"))?;
    let successor = kind.find_host(id, &save, Some(kind.node.id())).await?;
    let (sender, failure) = oneshot::channel();
    let mut outcome = pin!(async {
        // A room that has ended drops the sender.
        drop(mailbox.send(Mail::HandOver(successor, sender)).await);
        failure.await.map_or(Ok(()), Err)
    });
    if let Ok(outcome) = timeout(TURN_MAX, &mut outcome).await {
        return outcome;
    }
    tracing::warn!(room = kind.path(id), "the leave waits for an event or a write of a room");
    drop(turn);
    outcome.await
}
