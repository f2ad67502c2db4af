//! The way back: the cluster's keys, written to a Redis in rounds.
//!
//! Owns what Redis is known to have. A round sends each key that has changed since the round before, whole. Invariant: after a
//! round that has not succeeded, nothing is known, and the next one empties Redis and sends everything.

use std::io;

use tokio::sync::mpsc;

use super::error::Error;
use super::link::{Link, Pipeline, field};
use super::shared::{Activity, Shared};
use crate::keyspace::{Change, Keyspace, Snapshot};
use crate::node;

/// How many bytes are sent before the replies are read.
const TOGETHER_MAX: usize = 256 * 1024;

/// A Redis that is kept equal to the cluster.
#[derive(Default)]
pub(super) struct WriteBack {
    /// What it has, and the connection that proves that it has not restarted since.
    known: Option<(Link, Snapshot)>,
    /// How many keys it had evicted when the copy began.
    evicted: Option<u64>,
}

impl WriteBack {
    /// For a Redis that has what the cluster has now.
    pub(super) fn in_step(shared: &Shared, link: Link) -> Self {
        Self { known: Some((link, snapshot(shared))), evicted: None }
    }

    /// For a Redis without keys. Fails if it has some.
    pub(super) async fn to_empty(shared: &Shared) -> Result<Self, Error> {
        let info = shared.link().await?.text(&[b"INFO", b"keyspace"]).await?;
        if info.contains("keys=") { Err(Error::RedisNotEmpty) } else { Ok(Self::default()) }
    }

    /// Gives Redis all that this node has applied. Cancel safety: safe.
    pub(super) async fn round(&mut self, shared: &Shared) -> Result<(), Error> {
        let (mut link, before) = match self.known.take() {
            Some((link, before)) => (link, Some(before)),
            None => {
                let mut link = shared.link().await?;
                // This node may have stood still while another one handed the writes to Redis.
                shared.node.consensus().confirm_read().await.map_err(|_| node::Error::TryAgain)?;
                shared.check_own()?;
                shared.show(&Activity::Copying);
                self.evicted = None;
                link.ask(&[b"FLUSHALL", b"ASYNC"]).await?;
                (link, None)
            }
        };
        let now = snapshot(shared);
        shared.check_own()?;
        if self.evicted.is_none() {
            self.evicted = evicted(&mut link).await?;
        }
        let (outbox, mut pipelines) = mpsc::channel(2);
        let encoded = tokio::task::spawn_blocking(move || {
            encode(&now, before.as_ref(), &outbox);
            now
        });
        while let Some(pipeline) = pipelines.recv().await {
            link.run(&pipeline).await?;
        }
        if evicted(&mut link).await? > self.evicted {
            return Err(Error::Unfit("Redis evicts keys; raise its maxmemory"));
        }
        self.known = Some((link, encoded.await.map_err(io::Error::from)?));
        shared.show(&Activity::WritingBack);
        Ok(())
    }

    /// Gives Redis the scripts of the last round, so that `EVALSHA` finds them there.
    pub(super) async fn load_scripts(&self, shared: &Shared) -> Result<(), Error> {
        let mut pipeline = Pipeline::default();
        for body in self.known.iter().flat_map(|(_, state)| state.script_bodies()) {
            pipeline.push(&[b"SCRIPT", b"LOAD", body]);
        }
        shared.link().await?.run(&pipeline).await.map(drop)
    }
}

async fn evicted(link: &mut Link) -> Result<Option<u64>, Error> {
    let info = link.text(&[b"INFO", b"stats"]).await?;
    Ok(field(&info, "evicted_keys").and_then(|count| count.parse().ok()))
}

fn snapshot(shared: &Shared) -> Snapshot {
    shared.node.consensus().with_state(Keyspace::snapshot)
}

/// Makes commands of the changes. Ends early when nobody takes them. Blocks.
fn encode(now: &Snapshot, before: Option<&Snapshot>, to: &mpsc::Sender<Pipeline>) {
    let (mut pipeline, mut selected) = (Pipeline::default(), None);
    for Change { database, key, payload, deadline } in now.changes(before) {
        if selected.replace(database) != Some(database) {
            pipeline.select(database);
        }
        if let Some(payload) = payload {
            let at = deadline.unwrap_or(0).to_string();
            pipeline.push(&[b"RESTORE", &key, at.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
        } else {
            pipeline.push(&[b"UNLINK", &key]);
        }
        let is_full = pipeline.bytes.len() >= TOGETHER_MAX;
        if is_full && to.blocking_send(std::mem::take(&mut pipeline)).is_err() {
            return;
        }
    }
    let _taken = to.blocking_send(pipeline);
}
