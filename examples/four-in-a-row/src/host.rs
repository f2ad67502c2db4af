//! Which process runs the lobby and each room, and how the others reach it.
//!
//! Each of them is a claim, and a byte stream service of the same name. Invariant: a name without
//! an owner is started by the first process that needs it or hears of it.

use std::time::Duration;

use anyhow::{Result, ensure};
use quorate::node::Claim;
use quorate::tunnel::Listener;
use quorate::{Db, Node};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::wire::Wire;
use crate::{lobby, room};

/// Keeps a room that fails on every start from flooding the cluster.
const RESTART_AFTER: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Host {
    node: Node,
    /// Each running room holds a receiver.
    is_stopping: watch::Sender<bool>,
}

/// The resources of a running lobby or room.
pub struct Service {
    pub db: Db,
    pub claim: Claim,
    pub listener: Listener,
}

impl Host {
    pub fn new(node: Node) -> Self {
        Self { node, is_stopping: watch::Sender::new(false) }
    }

    pub fn db(&self) -> Db {
        self.node.db()
    }

    /// Opens a stream to the owner of `name`. Returns `None` if there is no such room. Retry on
    /// error.
    pub async fn connect(&self, name: &str) -> Result<Option<Wire>> {
        let name = name.as_bytes();
        let owner = match self.node.owner(name).await? {
            Some(owner) => owner.node,
            None if name != lobby::NAME.as_bytes() && self.node.saved(name).await?.is_none() => {
                return Ok(None);
            }
            None => {
                ensure!(self.start(name).await?, "another process was faster");
                self.node.id()
            }
        };
        Ok(Some(Wire::new(self.node.connect(owner, name).await?)))
    }

    /// Takes over rooms that have no owner: new ones, and those of processes that have left or
    /// died.
    pub async fn adopt_rooms(self) {
        let mut vacant = self.node.vacant(room::PREFIX.as_bytes());
        while let Some(name) = vacant.next().await {
            let host = self.clone();
            tokio::spawn(async move {
                if let Err(error) = host.start(&name).await {
                    tracing::warn!(?name, %error, "a room waits for another process or a player");
                }
            });
        }
    }

    /// Ends the lobby and the rooms of this process, and frees their names for the others.
    pub async fn release_all(&self) {
        self.is_stopping.send_replace(true);
        self.is_stopping.closed().await;
    }

    /// Claims `name` and runs its service. Returns `true` if this process got the claim.
    async fn start(&self, name: &[u8]) -> Result<bool> {
        let mut is_stopping = self.is_stopping.subscribe();
        if *is_stopping.borrow() {
            return Ok(false);
        }
        let Some(claim) = self.node.claim(name).await? else { return Ok(false) };
        let mut service = Service { db: self.db(), listener: self.node.listen(name)?, claim };
        tokio::spawn(async move {
            let lost = service.claim.lost();
            let ended = tokio::select! {
                ended = service.run() => ended,
                () = lost => Ok(()),
                _ = is_stopping.changed() => Ok(()),
            };
            let Service { claim, listener, .. } = service;
            drop(listener);
            if let Err(error) = ended {
                tracing::warn!(name = ?claim.name(), %error, "it will go on from its last save");
                sleep(RESTART_AFTER).await;
            }
            // Each move is saved already, so the release carries no state.
            if !claim.is_lost()
                && let Err(error) = claim.release(None).await
            {
                tracing::warn!(name = ?claim.name(), %error, "the release was not confirmed");
            }
        });
        Ok(true)
    }
}

impl Service {
    async fn run(&mut self) -> Result<()> {
        if self.claim.name() == lobby::NAME {
            lobby::run(self).await
        } else {
            room::run(self).await
        }
    }
}
