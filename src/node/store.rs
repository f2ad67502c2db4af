//! Opens the store of a node's settings, and a store that it restores from.
//!
//! Only a restore sends requests here. A store that is down must not keep a node from joining.

use std::sync::Arc;

use super::{Config, Machine, StartError, config};
use crate::base::time::Clock;
use crate::base::variables::Variables;
use crate::cluster::{self, Backup, Consensus, LocalSettings, Remote, StoreAccess};
use crate::data::command::Level;
use crate::data::keyspace::Limits;
use crate::disk::object_store;
use crate::net::transport::Credentials;

pub(super) struct StoreSetup {
    access: StoreAccess,
    remote: Option<Arc<Remote>>,
}

fn unusable(error: &object_store::Error) -> StartError {
    config::Error::Room(format!("store: {error}")).into()
}

impl StoreSetup {
    pub(super) fn new(
        config: &Config,
        credentials: &Credentials,
        machine: Option<&dyn Machine>,
        clock: &Clock,
    ) -> Result<Self, StartError> {
        let secrets = match credentials {
            Credentials::Secret { current, previous } if config.can_be_joined() => {
                // A URL's second secret is part of the first.
                let previous = previous.iter().filter(|_| current.second().is_none());
                previous.chain([current]).cloned().collect()
            }
            Credentials::Secret { .. } | Credentials::Pem { .. } => Vec::new(),
        };
        let (location, simulated) = machine.map(Machine::store).unwrap_or_default();
        let cluster = Some(config.cluster.id.to_string());
        let variables = Variables::current();
        let access = StoreAccess { cluster, secrets, clock: clock.clone(), variables, simulated };
        let remote = location.map(|it| access.open(&it.to_string())).transpose();
        Ok(Self { remote: remote.map_err(|it| unusable(&it))?, access })
    }

    /// Reads `node.restore` if it names a store instead of a file.
    pub(super) async fn read_backup(
        &self,
        source: &str,
        limits: Limits,
    ) -> Result<Option<Backup>, StartError> {
        if !source.starts_with("s3://") && !source.starts_with("file://") {
            return Ok(None);
        }
        let access = StoreAccess { cluster: None, ..self.access.clone() };
        let remote = access.open(source).map_err(|it| unusable(&it))?;
        Box::pin(remote.read_backup(limits)).await.map(Some).map_err(|it| unusable(&it))
    }

    pub(super) async fn start_consensus(
        self,
        parts: cluster::Parts,
        offer: LocalSettings,
    ) -> Result<Consensus, StartError> {
        if self.remote.is_some() && offer.allowed < Level::V0_5 {
            return Err(
                config::Error::Both { one: "a store", other: "a feature level below 5" }.into()
            );
        }
        let consensus = Consensus::start_with(parts, offer).await?;
        consensus.set_store(self.access, self.remote);
        Ok(consensus)
    }
}
