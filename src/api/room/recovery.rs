//! Restarts the game rooms that have a save but no process that runs them, as after a crash.
//!
//! One host of each kind does this as a singleton, so the processes do not race for the rooms.
//! Invariant: a save that no host can read is left untouched, and offered again.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use quorate_base::ordered::{OrdMap, OrdSet};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::kind::Kind;
use super::placement::Offer;
use super::save::{Notice, Save};
use crate::api::{Result, singleton};

const RESTORES_MAX: usize = 32;
const RETRY_MIN: Duration = Duration::from_millis(100);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// A room that is being handed over is left to its successor until the retries are this far apart.
const SUCCESSOR_DELAY: Duration = Duration::from_secs(1);

pub(super) fn start(kind: &Arc<Kind>) -> Result<()> {
    let shared = Arc::clone(kind);
    let start = Box::new(move |_claim| run(Arc::clone(&shared)).boxed());
    // The whole fleet depends on it, so it runs where no game can block it.
    kind.node.spawn("recovery of rooms", singleton::prepare(&kind.node, &kind.hosts, start)?);
    Ok(())
}

async fn run(kind: Arc<Kind>) -> Result<()> {
    let prefix = kind.claim_name("");
    let mut vacant = kind.node.vacant(&prefix).without_delay();
    let turns = Semaphore::new(RESTORES_MAX);
    // The rooms that are being restored, and whether each has become vacant again since.
    let mut rooms = OrdMap::<String, bool>::new();
    let mut restores = FuturesUnordered::new();
    loop {
        let id: String = tokio::select! {
            biased;
            Some(id) = restores.next() => {
                if rooms.remove::<String>(&id) != Some(true) {
                    continue;
                }
                id
            }
            name = vacant.next() => {
                let Some(name) = name else { return Ok(()) };
                String::from_utf8_lossy(&name[prefix.len()..]).into_owned()
            }
        };
        let is_under_way = rooms.contains_key(&id);
        rooms.insert(id.clone(), is_under_way);
        if !is_under_way {
            restores.push(restore(&kind, id, &turns).boxed());
        }
    }
}

/// Returns `id` once that room has an owner or is gone.
async fn restore(kind: &Kind, id: String, turns: &Semaphore) -> String {
    let mut delay = RETRY_MIN;
    let mut has_warned = false;
    loop {
        kind.node.game_server().serves().await;
        let turn = turns.acquire().await;
        match try_restore(kind, &id, delay < SUCCESSOR_DELAY).await {
            Ok(true) => return id,
            Err(error) if !has_warned => {
                has_warned = true;
                tracing::warn!(room = kind.path(&id), %error, "a room waits for a process");
            }
            Ok(false) | Err(_) => {}
        }
        drop(turn);
        sleep(delay).await;
        delay = RETRY_MAX.min(delay * 2);
    }
}

/// Returns `true` if there was nothing to do.
async fn try_restore(kind: &Kind, id: &str, awaits_successor: bool) -> Result<bool> {
    let name = kind.claim_name(id);
    if kind.node.owner(&name).await?.is_some() {
        return Ok(true);
    }
    let Some(save) = kind.node.saved(&name).await? else { return Ok(true) };
    if awaits_successor && Save::decode(&save).is_ok_and(|save| save.has_successor) {
        return Ok(false);
    }
    let offer = Offer { id, save, is_stored: true };
    if let Some(host) = kind.find_host(&offer, &OrdSet::new()).await? {
        let _is_tried_again = host.start(&kind.path(id), Notice::Restored).await.is_err();
    }
    Ok(false)
}
