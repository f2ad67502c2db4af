//! A node in a fleet of machines: seeds, bootstrap, network problems, and merging keys after a
//! split.
//!
//! Holds their shared state, and the node's interface to its machine. `consensus` decides which
//! side yields. Invariant: nothing here changes the voters.

mod bootstrap;
mod facts;
mod merge;
mod merge_files;
mod merge_marker;
mod problems;
mod seeds;
#[cfg(test)]
mod tests;

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;

pub(super) use self::bootstrap::{BootstrapMode, seek_cluster};
pub(super) use self::facts::{initial_facts, is_in_memory};
use self::problems::Problems;
use self::seeds::Contacts;
use super::{Node, StartError};
use crate::consensus::Record;
use crate::transport::{self, Socket};

/// What the processes of one machine share in a fleet.
#[async_trait]
pub(crate) trait Machine: fmt::Debug + Send + Sync {
    /// Is called before the node does anything.
    fn attach(&self, node: &Node);

    /// Where the other processes of the machine are reached.
    fn neighbours(&self) -> Vec<SocketAddr>;

    /// Returns for how long a copy outlives its process.
    fn keep_state(&self) -> Duration;

    /// Returns how long the processes before this one have waited for a newer copy.
    fn waited(&self) -> Duration;

    /// Returns how long an empty node waits for a silent address of a DNS name, if the URL says.
    fn bootstrap_wait(&self) -> Option<Duration>;

    /// Is called when the node is in sync, before it serves.
    async fn admit(&self, node: &Node);
}

/// What the tasks of this module share.
#[derive(Debug)]
pub(super) struct Fleet {
    pub(super) machine: Option<Arc<dyn Machine>>,
    /// Where keys are saved that a healed split could not keep. None in a simulation, which has neither files nor threads.
    pub(super) folder: Option<PathBuf>,
    contacts: Contacts,
    problems: Problems,
}

impl Fleet {
    pub(super) fn new(machine: Option<Arc<dyn Machine>>, folder: Option<PathBuf>) -> Self {
        Self { machine, folder, contacts: Contacts::default(), problems: Problems::default() }
    }
}

/// Calls on the seeds, passes facts on, and reports problems. Runs until the node leaves.
pub(super) async fn run(node: &Node) {
    tokio::join!(seeds::run(node), facts::run(node), problems::run(node));
}

/// Lets the machine of a node know that it is in sync.
pub(super) async fn admit(node: &Node) {
    if let Some(machine) = &node.0.fleet.machine {
        machine.admit(node).await;
    }
}

impl Node {
    /// Begins to merge a stored copy of another history. Returns `false` if it cannot be read.
    pub(crate) async fn merge_copy(&self, copy: &Record) -> bool {
        let (view, consensus) = (self.0.membership.view(), self.consensus());
        let history = consensus.history();
        let members = view.values().filter(|it| it.facts.formation == Some(history.formation));
        let start_index =
            members.filter_map(|member| facts::read(&member.facts, facts::START_INDEX)).max();
        // Up to release 0.3.0, only the index shows that a cluster continues a copy.
        let is_continued = copy.formation().lineage != history.formation.lineage
            && copy.history.diverged_at(&history).is_none()
            && copy.position.index <= start_index.unwrap_or_else(|| consensus.applied_index());
        if !is_continued && let Err(error) = consensus.queue_merge(copy).await {
            tracing::error!(%error, "cannot merge a state that this machine has kept");
            self.report_incident(error.to_string());
            return false;
        }
        true
    }

    /// Takes connections on a second socket too, which others reach at `address`.
    pub(crate) fn listen_also(
        &self,
        socket: Socket,
        address: SocketAddr,
    ) -> Result<(), StartError> {
        let rng_seed = super::assembly::random()?;
        let credentials = self.0.config.credentials(rng_seed)?;
        let parts = transport::Parts { socket, rng_seed };
        Ok(self.0.transport.listen_also(&credentials, parts, address)?)
    }
}
