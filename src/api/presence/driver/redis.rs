//! The driver over a Redis. It can share rows with the published Node.js driver.
//!
//! Uses a presence's connection. Invariant: nothing is cached, so other programs' writes are seen.
//! Source: `@colyseus/redis-driver` 0.18.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_data::command::Reply;
use serde_json::{Map, Value};

use super::{Conditions, Driver, Error, ROOMS_KEY, Row, Sort};
use crate::api::presence::async_impl::async_impl;
use crate::api::presence::{self, Presence};

/// Maximum number of rooms per HMGET or HDEL.
const BATCH_LEN_MAX: usize = 500;

/// A driver built on a presence's commands. With a `RedisPresence`, it can share rows with
/// Colyseus' own Redis driver. Cheap to clone.
///
/// Every query, except by room id, transfers all rows. Rows outlive their process until removed,
/// and [`update`](Driver::update) may overwrite a concurrent change.
#[derive(Clone, Debug)]
pub struct RedisDriver {
    presence: Arc<dyn Presence>,
}

impl RedisDriver {
    /// Creates a driver that sends its commands through `presence`.
    #[must_use]
    pub fn new(presence: impl Presence) -> Self {
        Self { presence: Arc::new(presence) }
    }

    async fn rows(&self, conditions: &Conditions) -> Result<Vec<Row>, Error> {
        let pairs = self.presence.hgetall(ROOMS_KEY).await?;
        // A substring search rules out rows without parsing them.
        let name = conditions.name_needle();
        let name = name.as_deref().map(memchr::memmem::Finder::new);
        let may_match = |json: &Bytes| name.as_ref().is_none_or(|name| name.find(json).is_some());
        let texts = pairs.into_iter().map(|(_, json)| json).filter(may_match);
        let rows = texts.filter_map(|json| Row::parse(json).ok());
        Ok(rows.filter(|row| conditions.matches(row)).collect())
    }

    async fn row(&self, room_id: &str) -> Result<Option<Row>, Error> {
        self.presence.hget(ROOMS_KEY, room_id).await?.map(Row::parse).transpose()
    }

    async fn hash_command(
        &self,
        name: &str,
        words: impl Iterator<Item = Bytes>,
    ) -> Result<Reply, Error> {
        let head = [name, ROOMS_KEY].map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let reply = self.presence.command(head.into_iter().chain(words).collect()).await?;
        if let Reply::Error(error) = reply {
            return Err(presence::Error::from(error).into());
        }
        Ok(reply)
    }

    async fn count(&self, name: &str, words: impl Iterator<Item = Bytes>) -> Result<i64, Error> {
        let reply = self.hash_command(name, words).await?;
        if let Reply::Integer(count) = reply { Ok(count) } else { Err(unexpected(name, &reply)) }
    }
}

async_impl!(
impl Driver for RedisDriver {
    async fn has(&self, room_id: &str) -> Result<bool, Error> {
        Ok(self.count("HEXISTS", [word(room_id)].into_iter()).await? > 0)
    }

    async fn query(&self, conditions: &Conditions, sort: &Sort) -> Result<Vec<Row>, Error> {
        let mut rows = self.rows(conditions).await?;
        sort.sort(&mut rows);
        Ok(rows)
    }

    async fn find_one(&self, conditions: &Conditions, sort: &Sort) -> Result<Option<Row>, Error> {
        if let Some(room_id) = conditions.room_id() {
            return Ok(self.row(room_id).await?.filter(|row| conditions.matches(row)));
        }
        let rows = self.rows(conditions).await?;
        Ok(sort.first(rows.iter()).cloned())
    }

    async fn find_by_ids(&self, room_ids: &[String]) -> Result<BTreeMap<String, Row>, Error> {
        let mut rows = BTreeMap::new();
        for chunk in room_ids.chunks(BATCH_LEN_MAX) {
            let reply = self.hash_command("HMGET", chunk.iter().map(|id| word(id))).await?;
            let Reply::Array(values) = reply else {
                return Err(unexpected("HMGET", &reply));
            };
            for (id, value) in chunk.iter().zip(values) {
                if let Reply::Bulk(json) = value
                    && let Ok(row) = Row::parse(json)
                {
                    rows.insert(id.clone(), row);
                }
            }
        }
        Ok(rows)
    }

    async fn insert(&self, row: &Row) -> Result<bool, Error> {
        let words = [word(row.room_id()), row.bytes()].into_iter();
        match self.count("HSETNX", words).await {
            Ok(count) => Ok(count > 0),
            Err(error) if error.effect_is_none() => Err(error),
            // The outcome is unknown, so read the row back.
            Err(error) => match self.row(row.room_id()).await {
                Ok(Some(stored)) => Ok(stored == *row),
                Ok(None) | Err(_) => Err(error),
            },
        }
    }

    async fn persist(&self, row: &Row) -> Result<bool, Error> {
        self.presence.hset(ROOMS_KEY, row.room_id(), row.bytes()).await?;
        Ok(true)
    }

    async fn update(
        &self,
        room_id: &str,
        set: &Map<String, Value>,
        increment: &Map<String, Value>,
    ) -> Result<Option<Row>, Error> {
        let Some(row) = self.row(room_id).await? else {
            return Ok(None);
        };
        let row = row.changed(set, increment)?;
        self.persist(&row).await?;
        Ok(Some(row))
    }

    async fn remove(&self, room_id: &str) -> Result<bool, Error> {
        Ok(self.presence.hdel(ROOMS_KEY, room_id).await?)
    }

    async fn cleanup(&self, process_id: &str) -> Result<usize, Error> {
        let rows = self.rows(&Conditions::none().and("processId", process_id)).await?;
        let mut removed = 0usize;
        for chunk in rows.chunks(BATCH_LEN_MAX) {
            let count = self.count("HDEL", chunk.iter().map(|row| word(row.room_id()))).await?;
            removed = removed.saturating_add(usize::try_from(count).unwrap_or(0));
        }
        Ok(removed)
    }

    async fn clear(&self) -> Result<(), Error> {
        self.presence.del(ROOMS_KEY).await?;
        Ok(())
    }

    async fn boot(&self) -> Result<(), Error> {
        Ok(())
    }

    async fn shutdown(&self) {
        self.presence.shutdown().await;
    }
}
);

fn word(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn unexpected(command: &str, reply: &Reply) -> Error {
    let command = command.to_owned();
    let reply = format!("{reply:?}");
    presence::Error::Unexpected { command, reply }.into()
}
