//! Writes the cluster's keys back to a Redis, in rounds.
//!
//! Each round sends the full value of every key changed since the previous round. After a failed
//! round, Redis' content is unknown: the next round overwrites all keys, and only then removes
//! those that the cluster lacks. Invariants: Redis is never flushed; a refused key affects no other
//! key.
//!
//! The changed keys are found by comparing snapshots. The logged commands cannot be replayed
//! instead, because they depend on sessions and random seeds that Redis lacks. The price is that a
//! changed collection is sent whole, and that Redis is consistent only between rounds.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ordered::OrdSet;
use quorate_base::task;
use quorate_data::command::entry::DATABASES;
use quorate_data::keyspace::{Change, Keyspace, Snapshot};
use quorate_data::rdb;
use quorate_data::resp::Value;
use tokio::sync::mpsc;

use super::error::Error;
use super::libraries::SentLibraries;
use super::link::{IO_TIMEOUT, Link, Pipeline, field, with_timeout};
use super::refusals::{DatabaseKey, KEYS_MAX, Refusals};
use super::shared::{Activity, Shared};
use crate::node;

/// Bytes to pipeline before reading the replies. A larger key is sent on its own.
const BATCH_BYTES_MAX: usize = 256 * 1024;

/// Prefixes of the errors with which Redis rejects all writes, regardless of the key.
const UNAVAILABLE_PREFIXES: [&str; 7] =
    ["BUSY ", "LOADING ", "MASTERDOWN ", "MISCONF ", "NOAUTH ", "NOREPLICAS ", "READONLY "];

/// Keeps a Redis server in sync with the cluster.
#[derive(Default)]
pub(super) struct WriteBack {
    /// The last snapshot sent, and the connection that proves Redis has not restarted since.
    synced: Option<(Link, Arc<Snapshot>)>,
    /// Queried once per connection.
    server: Option<ServerInfo>,
    refusals: Refusals,
    protected: ProtectedKeys,
    libraries: SentLibraries,
}

#[derive(Clone, Copy)]
struct ServerInfo {
    is_valkey: bool,
    /// The value of `evicted_keys` when the copy began.
    evicted: Option<u64>,
}

/// Keys that the cluster rejected before a forced promotion. Redis has the only copy, so they must
/// not be removed as stale.
#[derive(Default)]
enum ProtectedKeys {
    #[default]
    None,
    /// All keys that are in Redis but not in this snapshot; not listed yet.
    NotIn(Arc<Snapshot>),
    Keys(OrdSet<DatabaseKey>),
    /// Too many to list.
    All,
}

impl WriteBack {
    /// Starts with a Redis that already holds the cluster's current state.
    pub(super) fn in_sync(shared: &Shared, link: Link, has_extra_keys: bool) -> Self {
        let current = snapshot(shared);
        let protected = if has_extra_keys {
            ProtectedKeys::NotIn(Arc::clone(&current))
        } else {
            ProtectedKeys::None
        };
        let libraries = SentLibraries::of(&current.libraries);
        Self { synced: Some((link, current)), protected, libraries, ..Self::default() }
    }

    /// Starts with an empty Redis. Fails if Redis has any keys.
    pub(super) async fn to_empty(shared: &Shared) -> Result<Self, Error> {
        let info = shared.connect().await?.text(&[b"INFO", b"keyspace"]).await?;
        if info.contains("keys=") { Err(Error::RedisNotEmpty) } else { Ok(Self::default()) }
    }

    /// Sends all applied changes and retries refused keys. Fails unless Redis accepts everything.
    ///
    /// Cancel safety: safe.
    pub(super) async fn complete(&mut self, shared: &Shared) -> Result<(), Error> {
        self.round(shared, true).await?;
        self.refusals.report().map_or(Ok(()), |report| Err(Error::Lacking { report }))
    }

    /// Sends all applied changes. Retries refused keys after a delay, or at once if `is_urgent`.
    ///
    /// Cancel safety: safe.
    pub(super) async fn round(&mut self, shared: &Shared, is_urgent: bool) -> Result<(), Error> {
        // Redis' clients may read the listings. A count that is still deferred when Redis takes over
        // the writes would never get there.
        shared.node.counts().await_counts(shared.node.consensus().deadline()).await?;
        // Taken, so that a failed or cancelled round is followed by a full copy.
        let synced = self.synced.take().filter(|_| !self.refusals.wants_copy(is_urgent));
        let (mut link, before) = match synced {
            Some((link, before)) => (link, Some(before)),
            None => {
                let link = shared.connect().await?;
                // This node may have been stalled while another node switched writes back to Redis.
                shared.node.consensus().confirm_read().await.map_err(|_| node::Error::TryAgain)?;
                shared.check_ownership()?;
                shared.set_activity(&Activity::Copying);
                (self.server, self.refusals) = (None, Refusals::default());
                (link, None)
            }
        };
        let current = snapshot(shared);
        shared.check_ownership()?;
        let server = match self.server {
            Some(server) => server,
            None => *self.server.insert(ServerInfo::query(&mut link).await?),
        };
        self.list_protected(&mut link).await?;
        let databases =
            if before.is_none() { nonempty_databases(&mut link).await? } else { Vec::new() };
        let earlier = before.as_ref().map(|before| &before.libraries);
        if let Some(reason) = self.libraries.update(&mut link, earlier, &current.libraries).await? {
            self.refusals.record_gap(reason);
        }
        let (outbox, mut batches) = mpsc::channel(2);
        let state = Arc::clone(&current);
        let retries = self.refusals.due(is_urgent);
        let encoder = task::spawn_blocking(move || {
            let retries = retries.into_iter().map(|(database, key)| state.change_of(database, key));
            encode(state.changes(before.as_deref()).chain(retries), server, &outbox);
        });
        let mut sender = Sender { shared, link: &mut link, selected: None, large_key_link: None };
        while let Some(batch) = batches.recv().await {
            sender.send(batch, &mut self.refusals).await?;
        }
        encoder.await.map_err(io::Error::from)?;
        for database in databases {
            match self.remove_stale_keys(&mut sender, database, &current).await {
                Err(Error::Redis { reply }) => self.refusals.record_gap(format!(
                    "Redis may still have deleted keys in database {database}: {reply}"
                )),
                removed => removed?,
            }
        }
        if evicted_keys(&mut link).await? > server.evicted {
            self.refusals.record_gap("Redis evicts keys; raise its maxmemory".to_owned());
        }
        self.synced = Some((link, current));
        *shared.divergence.lock() = self.refusals.report();
        shared.set_activity(&Activity::WritingBack);
        Ok(())
    }

    /// Lists the keys that exist only in Redis, unless already done.
    async fn list_protected(&mut self, link: &mut Link) -> Result<(), Error> {
        let ProtectedKeys::NotIn(state) = &self.protected else { return Ok(()) };
        let list = async {
            let mut keys = OrdSet::new();
            for database in nonempty_databases(link).await? {
                select(link, database).await?;
                let mut cursor = Some(Bytes::from_static(b"0"));
                while let Some(from) = cursor {
                    let page;
                    (cursor, page) = scan(link, &from).await?;
                    let others = page.into_iter().filter(|key| !state.has(database, key));
                    keys.extend(others.map(|key| (database, Bytes::copy_from_slice(&key))));
                    if keys.len() > KEYS_MAX {
                        return Ok(ProtectedKeys::All);
                    }
                }
            }
            Ok(ProtectedKeys::Keys(keys))
        };
        self.protected = match list.await {
            Err(Error::Redis { reply }) if !is_unavailable(&reply) => ProtectedKeys::All,
            listed => listed?,
        };
        Ok(())
    }

    /// Removes the keys of a database that the cluster does not have.
    async fn remove_stale_keys(
        &mut self,
        sender: &mut Sender<'_>,
        database: u8,
        current: &Snapshot,
    ) -> Result<(), Error> {
        let protected = match &self.protected {
            ProtectedKeys::None => None,
            ProtectedKeys::Keys(keys) => Some(keys),
            ProtectedKeys::NotIn(_) | ProtectedKeys::All => {
                let reason =
                    "Redis has keys that the cluster has refused, and may still have deleted ones";
                self.refusals.record_gap(reason.to_owned());
                return Ok(());
            }
        };
        sender.select(database).await?;
        let mut cursor = Some(Bytes::from_static(b"0"));
        while let Some(from) = cursor {
            let page;
            (cursor, page) = scan(sender.link, &from).await?;
            let mut batch = Batch { database, ..Batch::default() };
            for key in page.into_iter().filter(|key| !current.has(database, key)) {
                if protected.is_none_or(|protected| !protected.contains(&(database, key.clone()))) {
                    batch.push(Bytes::copy_from_slice(&key), None, None);
                }
            }
            sender.send(batch, &mut self.refusals).await?;
        }
        Ok(())
    }

    /// Loads the last round's scripts into Redis, so that `EVALSHA` finds them.
    pub(super) async fn load_scripts(&self, shared: &Shared) -> Result<(), Error> {
        let mut pipeline = Pipeline::default();
        for body in self.synced.iter().flat_map(|(_, state)| state.script_bodies()) {
            pipeline.push(&[b"SCRIPT", b"LOAD", body]);
        }
        shared.connect().await?.run(&pipeline).await.map(drop)
    }
}

impl ServerInfo {
    async fn query(link: &mut Link) -> Result<Self, Error> {
        let info = link.text(&[b"INFO", b"server"]).await?;
        let is_valkey = field(&info, "valkey_version").is_some();
        Ok(Self { is_valkey, evicted: evicted_keys(link).await? })
    }
}

async fn evicted_keys(link: &mut Link) -> Result<Option<u64>, Error> {
    let info = link.text(&[b"INFO", b"stats"]).await?;
    Ok(field(&info, "evicted_keys").and_then(|count| count.parse().ok()))
}

/// Returns the databases below `DATABASES` in which Redis has keys.
async fn nonempty_databases(link: &mut Link) -> Result<Vec<u8>, Error> {
    let info = link.text(&[b"INFO", b"keyspace"]).await?;
    Ok((0..DATABASES).filter(|number| field(&info, &format!("db{number}")).is_some()).collect())
}

async fn select(link: &mut Link, database: u8) -> Result<(), Error> {
    let mut pipeline = Pipeline::default();
    pipeline.select(database);
    link.run(&pipeline).await.map(drop)
}

/// Returns the next cursor, if any, and one page of keys.
async fn scan(link: &mut Link, cursor: &[u8]) -> Result<(Option<Bytes>, Vec<Bytes>), Error> {
    let reply = link.request(&[b"SCAN", cursor, b"COUNT", b"1000"]).await?;
    let parts = if let Value::Array(parts) = &reply { &parts[..] } else { &[] };
    let [Value::Bulk(next), Value::Array(keys)] = parts else {
        return Err(Error::redis(format!("{reply:?}").as_bytes()));
    };
    let key = |key: &Value| if let Value::Bulk(key) = key { Some(key.clone()) } else { None };
    Ok(((next != "0").then(|| next.clone()), keys.iter().filter_map(key).collect()))
}

fn snapshot(shared: &Shared) -> Arc<Snapshot> {
    Arc::new(shared.node.consensus().with_state(Keyspace::snapshot))
}

fn is_unavailable(reply: &str) -> bool {
    UNAVAILABLE_PREFIXES.iter().any(|start| reply.starts_with(start))
}

/// Returns the message of an error that affects one command. Propagates errors that end the round.
pub(super) fn refusal<T>(outcome: Result<T, Error>) -> Result<Option<String>, Error> {
    match outcome {
        Ok(_) => Ok(None),
        Err(Error::Redis { reply }) if !is_unavailable(&reply) => Ok(Some(reply)),
        Err(error) => Err(error),
    }
}

/// Pipelined commands for one database, one per key.
#[derive(Default)]
struct Batch {
    database: u8,
    /// Pairs of a key and whether its command removes the key.
    keys: Vec<(Bytes, bool)>,
    pipeline: Pipeline,
    /// Whether the batch holds a single large key.
    is_large: bool,
}

impl Batch {
    fn push(&mut self, key: Bytes, payload: Option<&[u8]>, deadline: Option<u64>) {
        if let Some(payload) = payload {
            let at = deadline.unwrap_or(0).to_string();
            self.pipeline.push(&[b"RESTORE", &key, at.as_bytes(), payload, b"REPLACE", b"ABSTTL"]);
        } else {
            self.pipeline.push(&[b"UNLINK", &key]);
        }
        self.keys.push((key, payload.is_none()));
    }
}

/// The connections of one round.
struct Sender<'a> {
    shared: &'a Shared,
    link: &'a mut Link,
    selected: Option<u8>,
    /// A separate connection for large keys, because Redis disconnects a client whose request
    /// exceeds `proto-max-bulk-len` or `client-query-buffer-limit`.
    large_key_link: Option<Link>,
}

impl Sender<'_> {
    /// Not pipelined, because keys sent after a failed `SELECT` would go to the wrong database.
    async fn select(&mut self, database: u8) -> Result<(), Error> {
        if self.selected != Some(database) {
            select(self.link, database).await?;
            self.selected = Some(database);
        }
        Ok(())
    }

    async fn send(&mut self, batch: Batch, refusals: &mut Refusals) -> Result<(), Error> {
        let Batch { database, keys, pipeline, is_large } = batch;
        if let Some(reason) = refusal(self.select(database).await)? {
            // With the code `ERR`, the database does not exist, and so has no key to remove.
            let is_missing = reason.starts_with("ERR ");
            for (key, is_removed) in keys {
                refusals
                    .record((database, key), (!(is_removed && is_missing)).then(|| reason.clone()));
            }
            return Ok(());
        }
        if !is_large {
            self.link.send(&pipeline).await?;
        }
        for (key, _) in keys {
            let reason = if is_large {
                self.send_large(database, &pipeline).await?
            } else {
                refusal(with_timeout(IO_TIMEOUT, self.link.value()).await)?
            };
            refusals.record((database, key), reason);
        }
        Ok(())
    }

    /// Sends a large key and returns the reason if Redis refuses it. If Redis is down, the round
    /// fails on the main connection.
    async fn send_large(
        &mut self,
        database: u8,
        pipeline: &Pipeline,
    ) -> Result<Option<String>, Error> {
        let mut link = match self.large_key_link.take() {
            Some(link) => link,
            None => self.shared.connect().await?,
        };
        select(&mut link, database).await?;
        match link.run(pipeline).await {
            Ok(_) => {
                self.large_key_link = Some(link);
                Ok(None)
            }
            Err(Error::Link(error)) => Ok(Some(format!(
                "a request of {} bytes failed ({error}); see proto-max-bulk-len and client-query-buffer-limit",
                pipeline.bytes.len()
            ))),
            refused => refusal(refused),
        }
    }
}

/// Encodes `changes` as batches of commands. Blocking; stops early if the receiver is dropped.
fn encode(changes: impl Iterator<Item = Change>, server: ServerInfo, to: &mpsc::Sender<Batch>) {
    let send = |batch: Batch| batch.keys.is_empty() || to.blocking_send(batch).is_ok();
    let mut batch = Batch::default();
    for Change { database, key, mut payload, deadline } in changes {
        if server.is_valkey {
            payload = payload.map(rdb::payload_for_valkey);
        }
        let is_large = payload.as_ref().is_some_and(|payload| payload.len() > BATCH_BYTES_MAX);
        if is_large || database != batch.database || batch.pipeline.bytes.len() >= BATCH_BYTES_MAX {
            let next = Batch { database, is_large, ..Batch::default() };
            if !send(std::mem::replace(&mut batch, next)) {
                return;
            }
        }
        batch.push(key, payload.as_deref(), deadline);
    }
    send(batch);
}
