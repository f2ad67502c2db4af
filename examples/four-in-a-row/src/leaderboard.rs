//! The win counts, in a sorted set that all processes share.
//!
//! Invariant: a match counts once, even if two owners of its room both record it.

use std::time::Duration;

use futures_util::{Stream, StreamExt, stream};
use quorate::node::Claim;
use quorate::{Db, Result};

const WINS: &str = "wins";
const CHANGED: &str = "wins-changed";
/// How long a match stays marked as recorded. Must outlast the room's saved state.
const RECORDED_TTL: Duration = Claim::KEEP.saturating_mul(2);

pub async fn record(db: &Db, room: &str, winner: &str) -> Result<()> {
    let recorded = format!("recorded:{room}");
    let watch = db.watch(&recorded).await?;
    if !db.exists(&recorded).await? {
        let mark = db.set_ex(&recorded, true, RECORDED_TTL);
        watch.transaction((mark, db.zincr_by(WINS, winner, 1.0), db.publish(CHANGED, ""))).await?;
    }
    Ok(())
}

/// Yields the top ten now and after each change.
pub async fn follow(db: Db) -> Result<impl Stream<Item = Result<Vec<(String, u32)>>>> {
    // A loss notice also triggers a new read.
    let changes = db.subscribe::<()>(CHANGED).await?.map(drop);
    let read = move |()| db.zrevrange_with_scores(WINS, 0, 9).into_future();
    Ok(stream::iter([()]).chain(changes).then(read))
}
