//! The presence trait: the 33 calls that game servers know from Redis-based presences.
//!
//! Calls that map to one Redis command have default implementations. Replies follow Redis 7.2,
//! including those that the Node.js presences discard.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_data::command::Reply;

use super::typed_reply::TypedReply;
use super::{Asked, Error, Subscription};

/// State and messaging shared by a game's processes: strings, hashes, sets, lists, counters and
/// topics.
///
/// Keys, fields and topics are text; values are bytes. All processes see the same order of writes,
/// and a read sees every write acknowledged before it began. Messages are delivered at most once
/// and in each publisher's order, even across topics.
///
/// # Errors
/// Any call can fail with [`Error::Unavailable`] if it was not accepted in time, [`Error::Unknown`]
/// if it may have taken effect, or [`Error::ShutDown`] after [`Presence::shutdown`]. Each method
/// lists the Redis errors that it returns as [`Error::Refused`]; `WRONGTYPE` means that the key
/// holds another type.
///
/// # Cancel safety
/// A command whose future is dropped may still take effect.
#[async_trait]
pub trait Presence: std::fmt::Debug + Send + Sync + 'static {
    /// Executes Redis key commands in order and returns one reply each. Redis errors are returned
    /// as replies. The typed methods are built on this one.
    async fn execute(&self, calls: Vec<Asked>) -> Vec<Result<Reply, Error>>;

    /// Like [`Presence::execute`], but deducts `waited` (time spent queued) from the retry budget.
    async fn execute_after(
        &self,
        waited: Duration,
        calls: Vec<Asked>,
    ) -> Vec<Result<Reply, Error>> {
        let _unused = waited;
        self.execute(calls).await
    }

    /// Executes a blocking command such as `BRPOP`, `BLPOP` or `BLMOVE`.
    async fn wait(&self, words: Vec<Bytes>) -> Result<Reply, Error>;

    /// Creates an empty subscription; see [`Subscription::add`]. Each publisher's messages arrive
    /// in order across all of its topics.
    fn listen(&self) -> Subscription;

    /// Ends all of this presence's subscriptions to `topic`. Queued messages can still be received.
    ///
    /// ```text
    /// UNSUBSCRIBE topic
    /// ```
    async fn unsubscribe(&self, topic: &str) -> Result<(), Error>;

    /// Publishes to all subscribers of `topic` in every process. On return, the message is in
    /// flight, ordered after this presence's earlier messages.
    ///
    /// ```text
    /// PUBLISH topic payload
    /// ```
    ///
    /// Fails with [`Error::Messages`] if the message or topic is too large.
    async fn publish(&self, topic: &str, payload: Bytes) -> Result<(), Error>;

    /// Returns the sorted topics that match a Redis glob and have a subscriber in any process.
    ///
    /// ```text
    /// PUBSUB CHANNELS pattern
    /// ```
    async fn channels(&self, pattern: &str) -> Result<Vec<String>, Error>;

    /// Logs a warning when a topic has more than `limit` subscriptions. Default 0: never warns.
    fn set_max_listeners(&self, limit: usize);

    /// Ends all subscriptions and makes later calls fail with [`Error::ShutDown`]. An underlying
    /// node keeps running.
    ///
    /// ```text
    /// QUIT
    /// ```
    async fn shutdown(&self);

    /// Executes one command, given as its name and arguments. Redis errors are returned as replies.
    async fn command(&self, words: Vec<Bytes>) -> Result<Reply, Error> {
        let mut replies = self.execute(vec![Asked::one(words)]).await;
        replies.pop().unwrap_or(Err(Error::ShutDown))
    }

    /// Subscribes to `topic` until the subscription is dropped. It receives every message that any
    /// process publishes after this returns. Each subscription to a topic gets its own copy.
    ///
    /// ```text
    /// SUBSCRIBE topic
    /// ```
    ///
    /// Fails with [`Error::Messages`] if the topic is too long or there are too many subscriptions.
    async fn subscribe(&self, topic: &str) -> Result<Subscription, Error> {
        let subscription = self.listen().single_topic();
        subscription.add(topic).await?;
        Ok(subscription)
    }

    /// Returns `true` if the key exists, whatever its type.
    ///
    /// ```text
    /// EXISTS key
    /// ```
    async fn exists(&self, key: &str) -> Result<bool, Error> {
        query(self, "EXISTS", &[key]).await?.flag()
    }

    /// Sets a key to a string, replacing any previous value and expiry.
    ///
    /// ```text
    /// SET key value
    /// ```
    ///
    /// Fails if the value is too large.
    async fn set(&self, key: &str, value: Bytes) -> Result<(), Error> {
        query_with(self, "SET", &[key], [value]).await?.ok()
    }

    /// Sets a key to a string that expires.
    ///
    /// ```text
    /// SETEX key seconds value
    /// ```
    ///
    /// Fails with `ERR invalid expire time in 'setex' command`, storing nothing, if `seconds <= 0`.
    async fn setex(&self, key: &str, value: Bytes, seconds: i64) -> Result<(), Error> {
        query_with(self, "SETEX", &[key, &seconds.to_string()], [value]).await?.ok()
    }

    /// Sets a key's TTL, or deletes the key if `seconds <= 0`. Returns `false` if it is missing.
    ///
    /// ```text
    /// EXPIRE key seconds
    /// ```
    ///
    /// Fails with `ERR invalid expire time in 'expire' command` if the time is out of range.
    async fn expire(&self, key: &str, seconds: i64) -> Result<bool, Error> {
        query(self, "EXPIRE", &[key, &seconds.to_string()]).await?.flag()
    }

    /// Returns the string at `key`, if any.
    ///
    /// ```text
    /// GET key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn get(&self, key: &str) -> Result<Option<Bytes>, Error> {
        query(self, "GET", &[key]).await?.value()
    }

    /// Removes a key of any type. Returns `false` if it did not exist.
    ///
    /// ```text
    /// DEL key
    /// ```
    async fn del(&self, key: &str) -> Result<bool, Error> {
        query(self, "DEL", &[key]).await?.flag()
    }

    /// Adds members to a set and returns how many were new.
    ///
    /// ```text
    /// SADD key member [member …]
    /// ```
    ///
    /// Fails with `WRONGTYPE`, or if `members` is empty.
    async fn sadd(&self, key: &str, members: Vec<Bytes>) -> Result<u64, Error> {
        query_with(self, "SADD", &[key], members).await?.count()
    }

    /// Returns the members of a set. A missing key counts as empty.
    ///
    /// ```text
    /// SMEMBERS key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn smembers(&self, key: &str) -> Result<Vec<Bytes>, Error> {
        query(self, "SMEMBERS", &[key]).await?.values()
    }

    /// Returns `true` if the set contains `member`.
    ///
    /// ```text
    /// SISMEMBER key member
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn sismember(&self, key: &str, member: Bytes) -> Result<bool, Error> {
        query_with(self, "SISMEMBER", &[key], [member]).await?.flag()
    }

    /// Removes members from a set and returns how many were present.
    ///
    /// ```text
    /// SREM key member [member …]
    /// ```
    ///
    /// Fails with `WRONGTYPE`, or if `members` is empty.
    async fn srem(&self, key: &str, members: Vec<Bytes>) -> Result<u64, Error> {
        query_with(self, "SREM", &[key], members).await?.count()
    }

    /// Returns the number of members in a set.
    ///
    /// ```text
    /// SCARD key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn scard(&self, key: &str) -> Result<u64, Error> {
        query(self, "SCARD", &[key]).await?.count()
    }

    /// Returns the intersection of the sets. A missing key counts as empty.
    ///
    /// ```text
    /// SINTER key [key …]
    /// ```
    ///
    /// Fails with `WRONGTYPE`, or if `keys` is empty.
    async fn sinter(&self, keys: &[&str]) -> Result<Vec<Bytes>, Error> {
        query(self, "SINTER", keys).await?.values()
    }

    /// Sets a hash field. Returns `true` if the field is new.
    ///
    /// ```text
    /// HSET key field value
    /// ```
    ///
    /// Fails with `WRONGTYPE`, or if the value is too large.
    async fn hset(&self, key: &str, field: &str, value: Bytes) -> Result<bool, Error> {
        query_with(self, "HSET", &[key, field], [value]).await?.flag()
    }

    /// Increments a hash field, treating a missing one as 0. Returns the new value.
    ///
    /// ```text
    /// HINCRBY key field by
    /// ```
    ///
    /// Fails with `WRONGTYPE`, `ERR hash value is not an integer` or
    /// `ERR increment or decrement would overflow`.
    async fn hincrby(&self, key: &str, field: &str, by: i64) -> Result<i64, Error> {
        query(self, "HINCRBY", &[key, field, &by.to_string()]).await?.number()
    }

    /// Like [`Presence::hincrby`], but also sets the hash's time to live, atomically.
    ///
    /// ```text
    /// MULTI
    /// HINCRBY key field by
    /// EXPIRE key seconds
    /// EXEC
    /// ```
    ///
    /// Fails like [`Presence::hincrby`], but still sets the expiry. As in a Redis presence, an
    /// invalid expiry is ignored and the increment is kept.
    async fn hincrbyex(&self, key: &str, field: &str, by: i64, seconds: i64) -> Result<i64, Error> {
        let add = words("HINCRBY", &[key, field, &by.to_string()]);
        let expire = words("EXPIRE", &[key, &seconds.to_string()]);
        let mut replies = self.execute(vec![Asked::transaction(vec![add, expire])]).await;
        let reply = replies.pop().unwrap_or(Err(Error::ShutDown))?;
        TypedReply::new("HINCRBY", reply)?.first()?.number()
    }

    /// Returns the value of a hash field, if any.
    ///
    /// ```text
    /// HGET key field
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn hget(&self, key: &str, field: &str) -> Result<Option<Bytes>, Error> {
        query(self, "HGET", &[key, field]).await?.value()
    }

    /// Returns all fields and values of a hash in arbitrary order. A missing key counts as empty.
    ///
    /// ```text
    /// HGETALL key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn hgetall(&self, key: &str) -> Result<Vec<(String, Bytes)>, Error> {
        query(self, "HGETALL", &[key]).await?.pairs()
    }

    /// Removes a hash field. Returns `false` if it did not exist.
    ///
    /// ```text
    /// HDEL key field
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn hdel(&self, key: &str, field: &str) -> Result<bool, Error> {
        query(self, "HDEL", &[key, field]).await?.flag()
    }

    /// Returns the number of fields in a hash.
    ///
    /// ```text
    /// HLEN key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn hlen(&self, key: &str) -> Result<u64, Error> {
        query(self, "HLEN", &[key]).await?.count()
    }

    /// Increments a counter, treating a missing key as 0. Returns the new value.
    ///
    /// ```text
    /// INCR key
    /// ```
    ///
    /// Fails with `WRONGTYPE`, `ERR value is not an integer or out of range` or
    /// `ERR increment or decrement would overflow`.
    async fn incr(&self, key: &str) -> Result<i64, Error> {
        query(self, "INCR", &[key]).await?.number()
    }

    /// Decrements a counter, treating a missing key as 0. Returns the new value.
    ///
    /// ```text
    /// DECR key
    /// ```
    ///
    /// Fails like [`Presence::incr`].
    async fn decr(&self, key: &str) -> Result<i64, Error> {
        query(self, "DECR", &[key]).await?.number()
    }

    /// Returns the length of a list.
    ///
    /// ```text
    /// LLEN key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn llen(&self, key: &str) -> Result<u64, Error> {
        query(self, "LLEN", &[key]).await?.count()
    }

    /// Appends elements to a list and returns its new length.
    ///
    /// ```text
    /// RPUSH key element [element …]
    /// ```
    ///
    /// Fails with `WRONGTYPE`, or if `elements` is empty.
    async fn rpush(&self, key: &str, elements: Vec<Bytes>) -> Result<u64, Error> {
        query_with(self, "RPUSH", &[key], elements).await?.count()
    }

    /// Prepends elements one by one, so the last ends up first. Returns the list's new length.
    ///
    /// ```text
    /// LPUSH key element [element …]
    /// ```
    ///
    /// Fails with `WRONGTYPE`, or if `elements` is empty.
    async fn lpush(&self, key: &str, elements: Vec<Bytes>) -> Result<u64, Error> {
        query_with(self, "LPUSH", &[key], elements).await?.count()
    }

    /// Removes and returns the last element of a list, if any.
    ///
    /// ```text
    /// RPOP key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn rpop(&self, key: &str) -> Result<Option<Bytes>, Error> {
        query(self, "RPOP", &[key]).await?.value()
    }

    /// Removes and returns the first element of a list, if any.
    ///
    /// ```text
    /// LPOP key
    /// ```
    ///
    /// Fails with `WRONGTYPE` if the key holds another type.
    async fn lpop(&self, key: &str) -> Result<Option<Bytes>, Error> {
        query(self, "LPOP", &[key]).await?.value()
    }

    /// Pops the last element of the first non-empty list, waiting up to `timeout` (forever if
    /// `None`). Returns the key and the element. Waiters in all processes are served in FIFO order,
    /// and do not block other calls.
    ///
    /// ```text
    /// BRPOP key [key …] timeout
    /// ```
    ///
    /// Fails with `WRONGTYPE`, or if `keys` is empty.
    ///
    /// # Cancel safety
    /// Dropping the future cancels the wait. An element popped at that moment is put back in a
    /// cluster, but lost with the local and Redis presences.
    async fn brpop(
        &self,
        keys: &[&str],
        timeout: Option<Duration>,
    ) -> Result<Option<(String, Bytes)>, Error> {
        let mut args = words("BRPOP", keys);
        args.push(timeout_arg(timeout).into());
        let answer = TypedReply::new("BRPOP", self.wait(args).await?)?;
        Ok(answer.pairs()?.pop())
    }
}

/// Formats a timeout for Redis: 0 for `None`, otherwise at least one millisecond.
pub(super) fn timeout_arg(timeout: Option<Duration>) -> String {
    let shortest = Duration::from_millis(1);
    timeout.map_or_else(|| "0".to_owned(), |time| time.max(shortest).as_secs_f64().to_string())
}

pub(super) fn words(command: &'static str, texts: &[&str]) -> Vec<Bytes> {
    let texts = texts.iter().map(|text| Bytes::copy_from_slice(text.as_bytes()));
    std::iter::once(Bytes::from_static(command.as_bytes())).chain(texts).collect()
}

pub(super) async fn query<P: Presence + ?Sized>(
    presence: &P,
    command: &'static str,
    texts: &[&str],
) -> Result<TypedReply, Error> {
    query_with(presence, command, texts, []).await
}

pub(super) async fn query_with<P: Presence + ?Sized>(
    presence: &P,
    command: &'static str,
    texts: &[&str],
    values: impl IntoIterator<Item = Bytes> + Send,
) -> Result<TypedReply, Error> {
    let mut args = words(command, texts);
    args.extend(values);
    TypedReply::new(command, presence.command(args).await?)
}
