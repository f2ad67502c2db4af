//! Leaderboards and priority queues for any presence, as commands on sorted sets.
//!
//! Invariant: ranks count from 0 at the highest score, as players read a leaderboard.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use super::contract::{query, query_with, timeout_arg, words};
use super::typed_reply::TypedReply;
use super::{Asked, Error, Presence};

/// How often the members around one are asked for while it moves.
const ATTEMPTS_MAX: usize = 4;

/// A member of a leaderboard where it stands.
#[derive(Clone, Debug, PartialEq)]
pub struct Standing {
    /// How many have a higher score, or the same one and a greater name.
    pub rank: u64,
    /// The member.
    pub member: Bytes,
    /// Its score.
    pub score: f64,
}

/// Members with scores. Every [`Presence`] has it. The name of each call is that of its Redis command.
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
/// Every call as in [`Presence`]; refused with `WRONGTYPE` when the key holds another type.
///
/// # Cancel safety
/// A command whose future is dropped may still take effect.
#[async_trait]
pub trait Leaderboard: Presence {
    /// Gives a member a score, whatever it had; gives true when the member is new.
    ///
    /// ```text
    /// ZADD key score member
    /// ```
    ///
    /// Refused: `ERR value is not a valid float` for NaN.
    async fn zadd(&self, key: &str, member: Bytes, score: f64) -> Result<bool, Error> {
        query_with(self, "ZADD", &[key, &score.to_string()], [member]).await?.flag()
    }

    /// Adds to the score of a member, which counts as 0 when it is missing; gives the sum.
    ///
    /// ```text
    /// ZINCRBY key by member
    /// ```
    ///
    /// Refused: `ERR value is not a valid float` for NaN.
    async fn zincrby(&self, key: &str, member: Bytes, by: f64) -> Result<f64, Error> {
        query_with(self, "ZINCRBY", &[key, &by.to_string()], [member]).await?.required_score()
    }

    /// Gives the score of a member, if it is there.
    ///
    /// ```text
    /// ZSCORE key member
    /// ```
    async fn zscore(&self, key: &str, member: Bytes) -> Result<Option<f64>, Error> {
        query_with(self, "ZSCORE", &[key], [member]).await?.score()
    }

    /// Gives the rank of a member, 0 for the highest score; none if it is not there.
    ///
    /// ```text
    /// ZREVRANK key member
    /// ```
    async fn zrevrank(&self, key: &str, member: Bytes) -> Result<Option<u64>, Error> {
        query_with(self, "ZREVRANK", &[key], [member]).await?.rank()
    }

    /// Gives the members from one rank to another, both included, the highest first. The best ten are those from 0 to 9; from -1
    /// ranks count from the lowest.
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
        let (start, stop) = (start.to_string(), stop.to_string());
        query(self, "ZREVRANGE", &[key, &start, &stop, "WITHSCORES"]).await?.scored()
    }

    /// Gives a member with those around it, up to `reach` on each side, the highest first; none if it is not there.
    ///
    /// ```text
    /// ZREVRANK key member
    /// ZREVRANGE key rank-reach rank+reach WITHSCORES
    /// ```
    ///
    /// All ranks are of one moment. In a leaderboard that changes all the time, the member may stand off the middle.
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

    /// Removes members; gives how many were there.
    ///
    /// ```text
    /// ZREM key member [member …]
    /// ```
    ///
    /// Refused: no member at all.
    async fn zrem(&self, key: &str, members: Vec<Bytes>) -> Result<u64, Error> {
        query_with(self, "ZREM", &[key], members).await?.count()
    }

    /// Gives how many members there are.
    ///
    /// ```text
    /// ZCARD key
    /// ```
    async fn zcard(&self, key: &str) -> Result<u64, Error> {
        query(self, "ZCARD", &[key]).await?.count()
    }

    /// Takes the member with the lowest score off the first key that has one, or waits for it, at most `timeout`, or for ever.
    /// Gives the key, the member and its score. Who waits longest is served first, in any process. A queue of players whose scores
    /// are the times at which they came gives the one that came first.
    ///
    /// ```text
    /// BZPOPMIN key [key …] timeout
    /// ```
    ///
    /// Refused: no key at all.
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
