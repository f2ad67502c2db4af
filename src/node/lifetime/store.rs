//! Sets up a starting node's access to the *store*, the optional S3 bucket or folder in which the
//! cluster keeps a copy of its data. It can also read a backup from a store.
//!
//! Only two cases send requests here: a restore, and a preview deployment that checks that it is
//! not about to join production. A store that is down must not keep any other node from joining.

use std::sync::{Arc, OnceLock};

use quorate_base::time::{Clock, Timestamp};
use quorate_base::variables::Variables;
use quorate_cluster::{Backup, Consensus, LocalSettings, Remote, ServiceKind, StoreAccess};
use quorate_data::keyspace::Limits;
use quorate_disk::object_store;
use quorate_net::transport::Credentials;

use crate::node::config::{Platform, Url};
use crate::node::{Config, Machine, StartError, config};

/// Separates a store in `node.restore` from a Unix time in milliseconds. No address contains it.
pub(crate) const RESTORE_TIME_MARK: &str = "?at=";

pub(in crate::node) struct StoreSetup {
    access: StoreAccess,
    remote: Option<Arc<Remote>>,
    restored_up_to: OnceLock<Timestamp>,
}

fn unusable(error: &object_store::Error) -> StartError {
    config::Error::Room(format!("store: {error}")).into()
}

/// Returns the means to open the store of `url`, for a command that starts no node.
pub(crate) fn access_for(url: &Url) -> StoreAccess {
    StoreAccess {
        cluster: url.cluster.as_ref().map(ToString::to_string),
        secrets: vec![url.secret.clone()],
        options: *url.store_options,
        service: Platform::detect().service,
        clock: Clock::system(),
        variables: Variables::current(),
        simulated: None,
    }
}

impl StoreSetup {
    pub(in crate::node) fn new(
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
        let mut options = machine.map(Machine::store_options).unwrap_or_default();
        options.loss = options.loss.or(Url::store_loss_variable()?);
        let clock = clock.clone();
        let service = Platform::detect().service;
        let access =
            StoreAccess { cluster, secrets, options, service, clock, variables, simulated };
        let remote = location.map(|it| access.open(&it.to_string())).transpose();
        let remote = remote.map_err(|it| unusable(&it))?;
        Ok(Self { remote, access, restored_up_to: OnceLock::new() })
    }

    pub(in crate::node) fn address(&self) -> Option<String> {
        self.remote.as_ref().map(|it| it.address.clone())
    }

    /// Fails for a preview whose copy of the URL would lead it to the fleet that owns the store.
    pub(in crate::node) async fn refuse_preview(&self) -> Result<(), StartError> {
        let StoreAccess { service, options, .. } = &self.access;
        let would_dial = service.kind == ServiceKind::Preview && !options.names_no_hosts;
        let Some(remote) = self.remote.as_ref().filter(|_| would_dial) else { return Ok(()) };
        Box::pin(remote.refuse_stranger()).await.map_err(|it| unusable(&it))
    }

    /// Reads `node.restore` if it names a store instead of a file.
    pub(in crate::node) async fn read_backup(
        &self,
        source: &str,
        limits: Limits,
    ) -> Result<Option<Backup>, StartError> {
        if !source.starts_with("s3://") && !source.starts_with("file://") {
            return Ok(None);
        }
        let timed = source.split_once(RESTORE_TIME_MARK).and_then(|(address, millis)| {
            Some((address, Some(Timestamp::from_millis(millis.parse().ok()?))))
        });
        let (address, time) = timed.unwrap_or((source, None));
        let access = StoreAccess { cluster: None, ..self.access.clone() };
        let remote = access.open(address).map_err(|it| unusable(&it))?;
        let read = Box::pin(remote.read_backup(time, limits)).await;
        let (backup, complete_at) = read.map_err(|it| unusable(&it))?;
        tracing::warn!("the copy in {address} is complete up to {}", complete_at.to_utc_text());
        self.restored_up_to.get_or_init(|| complete_at);
        Ok(Some(backup))
    }

    pub(in crate::node) async fn start_consensus(
        self,
        parts: quorate_cluster::Parts,
        offer: LocalSettings,
    ) -> Result<Consensus, StartError> {
        let consensus = Consensus::start(parts, offer).await?;
        consensus.set_store(self.access, self.remote);
        consensus.set_restored_up_to(self.restored_up_to.get().copied());
        Ok(consensus)
    }
}
