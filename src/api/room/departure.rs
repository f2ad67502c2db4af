//! Moves all game rooms of a process to other processes before it shuts down, as in a deploy.
//!
//! A successor is found while the room still plays, so a slow or unfit host does not pause it.
//! Invariant: a room that every other host refuses stays, and its process waits for it.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::activity::Activity;
use super::exit::{Move, Reset};
use super::kind::Kind;
use super::paths::Paths;
use super::placement::Offer;
use super::runner::Mail;
use crate::api::{Error, ErrorKind, Result};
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

pub(super) async fn leaderless(node: &Node) {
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
    let reset = |delay| if delay < RETRY_MAX { Reset::UnlessFull } else { Reset::Always };
    while let Err(error) = Box::pin(try_move(kind, id, mailbox, turns, reset(delay))).await {
        // One failure is normal when several processes leave together.
        if delay > RETRY_MIN {
            let _is_told = mailbox.try_send(Mail::Stuck(error.to_string())).is_ok();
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
    reset: Reset,
) -> Result<()> {
    let turn = turns.acquire().await;
    let offer = offer_of(kind, id).await?;
    let successor = kind.find_host(&offer, &OrdSet::from([kind.node.id()])).await?;
    let mut outcome = pin!(hand_over(kind, id, mailbox, Move { successor, reset }));
    if let Ok(outcome) = timeout(TURN_MAX, &mut outcome).await {
        return outcome;
    }
    tracing::warn!(room = kind.path(id), "the leave waits for an event or a write of a room");
    drop(turn);
    outcome.await
}

/// Returns the last save of a running room.
pub(super) async fn offer_of<'a>(kind: &Kind, id: &'a str) -> Result<Offer<'a>> {
    let save = kind.node.saved(&kind.claim_name(id)).await?;
    let save = save.ok_or_else(|| Error::new(ErrorKind::Unavailable, "it has no save yet"))?;
    Ok(Offer { id, save, is_stored: true })
}

/// Has a room move. Fails if it stays.
pub(super) async fn hand_over(
    kind: &Kind,
    id: &str,
    mailbox: &mpsc::Sender<Mail>,
    order: Move,
) -> Result<()> {
    let has_successor = order.successor.is_some();
    let (sender, failure) = oneshot::channel();
    let outcome = async {
        // A room that has ended drops the sender.
        drop(mailbox.send(Mail::HandOver(Box::new(order), sender)).await);
        failure.await.map_or(Ok(()), Err)
    };
    tokio::select! {
        biased;
        outcome = outcome => outcome,
        () = await_stuck(kind, id, has_successor) => {
            tracing::error!(
                room = kind.path(id),
                "a room is stuck in the game's code, and is left to its last save"
            );
            Ok(())
        }
    }
}

/// Returns when the room is no longer worth waiting for, which is never while it saves.
async fn await_stuck(kind: &Kind, id: &str, has_successor: bool) {
    let mut since = Instant::now();
    while since.elapsed() < kind.rules.response_timeout() {
        sleep(RETRY_MIN).await;
        let activity = Paths::of(&kind.node).activity(kind, id);
        // In both cases, the other rooms cannot go on before this process has let go.
        if kind.node.game_server().is_out_of_service() && activity.is_stuck()
            || !has_successor && activity.is_blocked()
        {
            return;
        }
        if matches!(activity, Activity::Saving) {
            since = Instant::now();
        }
    }
}
