//! Leaderboards and priority queues for any presence, as commands on sorted sets.
//!
//! Invariant: ranks count from 0 at the highest score, as players read a leaderboard.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::contract::{query, query_with, timeout_arg, words};
use super::typed_reply::TypedReply;
use super::{Asked, Error, Presence};

/// Attempts that `zaround` makes while the member's rank keeps changing.
const ATTEMPTS_MAX: usize = 4;

/// A leaderboard entry.
#[derive(Clone, Debug, PartialEq)]
pub struct Standing {
    /// The number of members with a higher score, or an equal score and a greater name.
    pub rank: u64,
    /// The member's name.
    pub member: Bytes,
    /// The member's score.
    pub score: f64,
}

/// Sorted-set methods for every [`Presence`], named after their Redis commands.
///
/// ```
/// use quorate::presence::{Leaderboard, LocalPresence};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), quorate::presence::Error> {
/// let presence = LocalPresence::default();
/// presence.zadd("wins", "ann".into(), 12.0).await?;
/// presence.zincrby("wins", "bob".into(), 3.0).await?;
/// let best = presence.zrevrange("wins", 0, 9).await?;
/// assert_eq!(best, [("ann".into(), 12.0), ("bob".into(), 3.0)]);
/// assert_eq!(presence.zrevrank("wins", "bob".into()).await?, Some(1));
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// See [`Presence`]. Every call fails with `WRONGTYPE` if the key holds another type.
///
/// # Cancel safety
/// A command whose future is dropped may still take effect.
#[async_trait]
pub trait Leaderboard: Presence {
    /// Sets a member's score. Returns `true` if the member is new.
    ///
    /// ```text
    /// ZADD key score member
    /// ```
    ///
    /// Fails with `ERR value is not a valid float` for NaN.
    async fn zadd(&self, key: &str, member: Bytes, score: f64) -> Result<bool, Error> {
        query_with(self, "ZADD", &[key, &score.to_string()], [member]).await?.flag()
    }

    /// Increments a member's score, treating a missing one as 0. Returns the new score.
    ///
    /// ```text
    /// ZINCRBY key by member
    /// ```
    ///
    /// Fails with `ERR value is not a valid float` for NaN.
    async fn zincrby(&self, key: &str, member: Bytes, by: f64) -> Result<f64, Error> {
        query_with(self, "ZINCRBY", &[key, &by.to_string()], [member]).await?.required_score()
    }

    /// Returns a member's score, if present.
    ///
    /// ```text
    /// ZSCORE key member
    /// ```
    async fn zscore(&self, key: &str, member: Bytes) -> Result<Option<f64>, Error> {
        query_with(self, "ZSCORE", &[key], [member]).await?.score()
    }

    /// Returns a member's rank, if present. The highest score has rank 0.
    ///
    /// ```text
    /// ZREVRANK key member
    /// ```
    async fn zrevrank(&self, key: &str, member: Bytes) -> Result<Option<u64>, Error> {
        query_with(self, "ZREVRANK", &[key], [member]).await?.rank()
    }

    /// Returns the members with ranks `start..=stop`, highest score first: 0 to 9 is the top ten.
    /// Negative ranks count from the lowest score.
    ///
    /// ```text
    /// ZREVRANGE key start stop WITHSCORES
    /// ```
    async fn zrevrange(
        &self,
        key: &str,
        start: i64,
        stop: i64,
    ) -> Result<Vec<(Bytes, f64)>, Error> {
        let start = start.to_string();
        let stop = stop.to_string();
        query(self, "ZREVRANGE", &[key, &start, &stop, "WITHSCORES"]).await?.scored()
    }

    /// Returns a member and up to `reach` neighbours on each side, highest first. Empty if the
    /// member is missing.
    ///
    /// ```text
    /// ZREVRANK key member
    /// ZREVRANGE key rank-reach rank+reach WITHSCORES
    /// ```
    ///
    /// All ranks come from one snapshot. If scores change constantly, the member may be off-centre.
    async fn zaround(&self, key: &str, member: Bytes, reach: u32) -> Result<Vec<Standing>, Error> {
        let mut rank = self.zrevrank(key, member.clone()).await?;
        for attempt in 1.. {
            let Some(middle) = rank else { break };
            let first = middle.saturating_sub(reach.into());
            let last = middle.saturating_add(reach.into());
            let mut find = words("ZREVRANK", &[key]);
            find.push(member.clone());
            let bounds = [&first.to_string(), &last.to_string()];
            let range = words("ZREVRANGE", &[key, bounds[0], bounds[1], "WITHSCORES"]);
            let mut replies = self.execute(vec![Asked::transaction(vec![find, range])]).await;
            let reply = replies.pop().unwrap_or(Err(Error::ShutDown))?;
            let mut answers = TypedReply::new("ZREVRANGE", reply)?.split()?.into_iter();
            let (Some(find), Some(range)) = (answers.next(), answers.next()) else { break };
            rank = find.rank()?;
            if rank == Some(middle) || attempt == ATTEMPTS_MAX {
                let rows = (first..).zip(range.scored()?);
                let standing = |(rank, (member, score))| Standing { rank, member, score };
                return Ok(rows.map(standing).collect());
            }
        }
        Ok(Vec::new())
    }

    /// Removes members and returns how many were present.
    ///
    /// ```text
    /// ZREM key member [member …]
    /// ```
    ///
    /// Fails if `members` is empty.
    async fn zrem(&self, key: &str, members: Vec<Bytes>) -> Result<u64, Error> {
        query_with(self, "ZREM", &[key], members).await?.count()
    }

    /// Returns the number of members.
    ///
    /// ```text
    /// ZCARD key
    /// ```
    async fn zcard(&self, key: &str) -> Result<u64, Error> {
        query(self, "ZCARD", &[key]).await?.count()
    }

    /// Pops the lowest-scored member of the first non-empty key, waiting up to `timeout` (forever
    /// if `None`). Returns the key, member and score. Waiters in all processes are served in FIFO
    /// order. With arrival times as scores, this yields the player who has waited longest.
    ///
    /// ```text
    /// BZPOPMIN key [key …] timeout
    /// ```
    ///
    /// Fails if `keys` is empty.
    ///
    /// # Cancel safety
    /// As [`Presence::brpop`].
    async fn bzpopmin(
        &self,
        keys: &[&str],
        timeout: Option<Duration>,
    ) -> Result<Option<(String, Bytes, f64)>, Error> {
        let mut args = words("BZPOPMIN", keys);
        args.push(timeout_arg(timeout).into());
        TypedReply::new("BZPOPMIN", self.wait(args).await?)?.popped()
    }
}

impl<P: Presence + ?Sized> Leaderboard for P {}
