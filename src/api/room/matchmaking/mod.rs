//! Finds a room with a free place, or creates one.
//!
//! The rooms that take players are in one bound hash for each filter, which their owners keep up to
//! date. Invariant: one process at a time creates a room for a filter, after it has found no open
//! one. So players who come together meet in one room.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};
use xxhash_rust::xxh3::xxh3_128;

use super::creation;
use super::kind::Kind;
use super::queues::Line;
use super::relay::{self, JOIN_TIMEOUT};
use super::rules::from_json;
use crate::api::{Arg, Error, ErrorKind, Json, Result};
use crate::base::ordered::OrdSet;
use crate::node;

const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(100);
/// How many rooms one call creates. Others may fill the first, but a game may also take nobody.
const CREATIONS_MAX: usize = 10;

/// Makes the state of a new room.
pub(super) type Create<'a> = dyn FnMut() -> Result<Bytes> + Send + 'a;

/// Returns a short name for a filter. The order of an object's fields makes no difference.
pub(super) fn name_filter(json: &[u8]) -> Result<String> {
    let mut value: serde_json::Value = from_json(json)?;
    value.sort_all_objects();
    Ok(format!("{:032x}", xxh3_128(&Json(value).to_bytes()?)))
}

/// Returns the name of the hash of open rooms, and of the claim for creating one.
fn key(kind: &Kind, filter: &str) -> String {
    format!("quorate:open:{}:{filter}", kind.name)
}

/// Tells the matchmaking whether the room `id` takes players.
pub(super) async fn publish(kind: &Kind, filter: &str, id: &str, is_open: bool) -> Result<()> {
    let db = kind.node.db().bound();
    let key = key(kind, filter);
    if is_open { db.hset(key, id, "").await.map(drop) } else { db.hdel(key, id).await.map(drop) }
}

pub(super) async fn join_or_create(
    kind: &Arc<Kind>,
    player: &str,
    options: Bytes,
    filter: &str,
    create: &mut Create<'_>,
) -> Result<Line> {
    let deadline = Instant::now() + JOIN_TIMEOUT;
    let mut closed = OrdSet::new();
    let mut created = 0;
    let mut create = || {
        created += 1;
        if created > CREATIONS_MAX {
            let text = format!("{CREATIONS_MAX} new rooms in a row have been full or locked");
            return Err(Error::new(ErrorKind::Unavailable, text));
        }
        create()
    };
    let mut broken: Option<String> = None;
    let mut delay = RETRY_MIN;
    while Instant::now() < deadline {
        let Some(id) = find_or_create(kind, filter, &closed, &mut create).await? else {
            sleep(delay).await;
            delay = RETRY_MAX.min(delay * 2);
            continue;
        };
        let error = match relay::join(kind, &id, player, options.clone()).await {
            Ok(line) => {
                // The fault was that room's, and not this player's.
                if let Some(id) = broken {
                    let _is_hidden = publish(kind, filter, &id, false).await.is_ok();
                }
                return Ok(line);
            }
            Err(error) => error,
        };
        match error.code() {
            Some("FULL" | "LOCKED") => {}
            // A process that was stalled has restored the field of a room that has finished since.
            Some("NOROOM") => publish(kind, filter, &id, false).await?,
            Some("FAILED") if broken.is_none() => broken = Some(id.clone()),
            None if error.kind() == ErrorKind::Unavailable => {
                publish(kind, filter, &id, false).await?;
                return Err(error);
            }
            _ => return Err(error),
        }
        closed.insert(id);
    }
    let name = &kind.name;
    let text = format!("no room of the kind '{name}' has had a free place in {JOIN_TIMEOUT:?}");
    Err(Error::new(ErrorKind::Unavailable, text))
}

/// Returns an open room outside of `closed`, or `None` while another player creates one.
async fn find_or_create(
    kind: &Kind,
    filter: &str,
    closed: &OrdSet<String>,
    create: &mut Create<'_>,
) -> Result<Option<String>> {
    let key = key(kind, filter);
    // Ids begin with the time, so the oldest room fills first.
    let find = async || {
        let open: Vec<String> = kind.node.db().hkeys(&key).await?;
        Result::<_>::Ok(open.into_iter().filter(|id| !closed.contains(id)).min())
    };
    if let Some(id) = find().await? {
        return Ok(Some(id));
    }
    let Some(turn) = kind.node.claim(key.as_bytes()).await? else { return Ok(None) };
    if let Some(id) = find().await? {
        return Ok(Some(id));
    }
    let [a, b, c, d, ..] = node::random()?;
    let id = format!("{:x}{:08x}", turn.epoch(), u32::from_be_bytes([a, b, c, d]));
    creation::create(kind, &id, create()?, Some(filter.to_owned())).await?;
    Ok(Some(id))
}
