//! Matchmaking: finds a game room with a free place for a player, or creates one.
//!
//! For each filter, one hash lists the rooms that take players, and their hosts keep it up to date.
//! One `matchmaker` for each filter reads it, and tells the players in its `queue` which room to
//! join or create. Invariant: only the room decides who may join. So a matchmaker that is wrong or
//! ends costs a player another attempt, and never overfills a room.
//!
//! One process gives out a filter's places from its memory, because players who chose for
//! themselves would all try the same room. The price is a claim for each filter in use. If that
//! process crashes, the filter's players also wait until the cluster detects it.

mod matchmaker;
mod protocol;
mod queue;
mod unanswered_join;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ordered::OrdSet;
use tokio::time::{Instant, sleep, timeout_at};
use xxhash_rust::xxh3::xxh3_128;

use self::protocol::{Assignment, Conversation, MatchRequest, Report};
use super::creation;
use super::kind::Kind;
use super::queues::RawSeat;
use super::relay::{self, JOIN_TIMEOUT};
use super::rules::from_json;
use crate::api::{Arg, Error, ErrorKind, Json, Result};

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

/// Tells the matchmaking how many places of the room `id` are taken, or `None` if it takes nobody.
pub(super) async fn publish(
    kind: &Kind,
    filter: &str,
    id: &str,
    taken: Option<usize>,
) -> Result<()> {
    let db = kind.node.db().bound();
    let key = key(kind, filter);
    match taken {
        Some(taken) => db.hset(key, id, taken).await.map(drop),
        None => db.hdel(key, id).await.map(drop),
    }
}

pub(super) async fn join_or_create(
    kind: &Arc<Kind>,
    player: &str,
    options: Bytes,
    filter: &str,
    create: &mut Create<'_>,
) -> Result<RawSeat> {
    if let Some(id) = unanswered_join::find(kind, filter, player).await? {
        let error = match relay::join(kind, &id, player, options.clone()).await {
            Ok(raw_seat) => return Ok(raw_seat),
            Err(error) => error,
        };
        match error.code() {
            Some("NOROOM" | "FULL" | "LOCKED" | "FAILED") => {}
            // The room does not answer, and others may.
            None if error.kind() == ErrorKind::Unavailable
                && !kind.node.game_server().is_out_of_service() =>
            {
                unanswered_join::forget(kind, filter, player).await?;
                return Err(error);
            }
            _ => return Err(error),
        }
    }
    find_new_place(kind, player, options, filter, create).await
}

async fn find_new_place(
    kind: &Arc<Kind>,
    player: &str,
    options: Bytes,
    filter: &str,
    create: &mut Create<'_>,
) -> Result<RawSeat> {
    let began = Instant::now();
    let deadline = began + JOIN_TIMEOUT;
    let mut tried = OrdSet::new();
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
    let mut fault = String::new();
    while Instant::now() < deadline
        && let Ok(answer) = timeout_at(deadline, ask(kind, filter, began, &tried)).await
    {
        let (assignment, mut matchmaker) = answer?;
        let id = match assignment {
            Assignment::Join(id) => id,
            Assignment::Create(id) => {
                creation::create(kind, &id, create()?, Some(filter.to_owned())).await?;
                matchmaker.send(Report::Created).await;
                id
            }
            Assignment::Fail(reason) => {
                fault = format!("; a matchmaker has failed: {reason}");
                sleep(RETRY_MAX).await;
                continue;
            }
        };
        unanswered_join::note(kind, filter, player, &id).await?;
        let error = match relay::join(kind, &id, player, options.clone()).await {
            Ok(raw_seat) => {
                matchmaker.send(Report::Joined).await;
                // The fault was that room's, and not this player's.
                if let Some(id) = broken {
                    let _is_hidden = publish(kind, filter, &id, None).await.is_ok();
                }
                return Ok(raw_seat);
            }
            Err(error) => error,
        };
        match error.code() {
            Some("FULL") => matchmaker.send(Report::Full).await,
            Some("LOCKED") => matchmaker.send(Report::Locked).await,
            // A process that was stalled has restored the field of a room that has finished since.
            Some("NOROOM") => publish(kind, filter, &id, None).await?,
            Some("FAILED") if broken.is_none() => broken = Some(id.clone()),
            None if error.kind() == ErrorKind::Unavailable => {
                publish(kind, filter, &id, None).await?;
                return Err(error);
            }
            _ => return Err(error),
        }
        tried.insert(id);
    }
    let name = &kind.name;
    let text =
        format!("no room of the kind '{name}' has had a free place in {JOIN_TIMEOUT:?}{fault}");
    Err(Error::new(ErrorKind::Unavailable, text))
}

/// Waits for an assignment, from one matchmaker after another.
async fn ask(
    kind: &Kind,
    filter: &str,
    began: Instant,
    tried: &OrdSet<String>,
) -> Result<(Assignment, Conversation)> {
    let mut delay = RETRY_MIN;
    loop {
        if let Some(mut matchmaker) = matchmaker::connect(kind, filter).await? {
            matchmaker.send(MatchRequest { waited: began.elapsed(), tried: tried.clone() }).await;
            if let Some(assignment) = matchmaker.receive().await {
                return Ok((assignment, matchmaker));
            }
        }
        sleep(delay).await;
        delay = RETRY_MAX.min(delay * 2);
    }
}
