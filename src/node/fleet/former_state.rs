//! Takes along the state that a machine has from the time before it got a URL, a secret or a data
//! folder.
//!
//! | the node | the former state |
//! |---|---|
//! | begins a new cluster | is its first state. Other nodes leave the bootstrap to this one. |
//! | joins a cluster that has begun since the node started | is merged into it |
//! | joins an older cluster | is merged too if it is a production server's, and otherwise stays where it is |
//!
//! Invariants: the former state never lets a node begin a cluster that it could not begin empty, and
//! never replaces a running cluster's.

use std::path::PathBuf;
use std::sync::Arc;

use futures_util::future::{BoxFuture, OptionFuture};
use quorate_base::ids::FormationId;
use quorate_cluster::{Candidate, DivergedState, Error, Origin};
use quorate_data::keyspace::Keyspace;

use super::facts::FORMER_INDEX;
use super::{BootstrapMode, Fleet, merge};
use crate::node::{Config, Node};

/// The state of a cluster that had only this machine.
pub(crate) struct FormerState {
    /// The index of the last entry, and the data.
    pub(crate) state: (u64, Keyspace),
    pub(crate) formation: FormationId,
    pub(crate) folder: PathBuf,
    /// Whether the cluster has served in earnest.
    pub(crate) was_deployed: bool,
    /// Whether this process runs in production.
    pub(crate) is_production: bool,
    /// Deletes its files.
    pub(crate) remove: BoxFuture<'static, ()>,
}

impl FormerState {
    /// Returns the fact by which other nodes leave the bootstrap to this one, if it may bootstrap.
    pub(in crate::node) fn fact(&self, config: &Config) -> Option<(String, String)> {
        let may_bootstrap = BootstrapMode::from_config(config) == BootstrapMode::Any;
        may_bootstrap.then(|| (FORMER_INDEX.to_owned(), self.state.0.to_string()))
    }
}

impl Fleet {
    /// Begins a cluster that no other node knows of.
    pub(in crate::node) async fn form_alone(&self) -> Result<(), Error> {
        if self.former.lock().is_some() {
            return self.bootstrap(&[], Origin::Established).await;
        }
        self.consensus.form_alone().await
    }

    /// Bootstraps a cluster if all `others` promise to join it, with the former state if any.
    pub(super) async fn bootstrap(
        &self,
        others: &[Candidate],
        origin: Origin,
    ) -> Result<(), Error> {
        let first = self.former.lock().as_ref().map(|it| (it.state.0, it.state.1.fork()));
        if !self.consensus.bootstrap(others, origin, first).await? {
            return Ok(());
        }
        let Some(FormerState { folder, remove, .. }) = self.former.lock().take() else {
            return Ok(());
        };
        let folder = folder.display();
        if self.consensus.is_journal_behind() {
            return Err(Error::Fatal(format!(
                "cannot write a journal with the state from {folder}, which is unchanged. Check the free space"
            )));
        }
        remove.await;
        tracing::warn!("the cluster has begun with the state that this machine had in {folder}");
        Ok(())
    }
}

/// Merges the former state into the cluster that `node` has joined, unless that began with it.
pub(super) fn merge_after_join(node: &Node) {
    let fleet = node.fleet();
    let Some(former) = fleet.former.lock().take() else { return };
    let founded_at = fleet.consensus.history().formation.founded_at();
    if !(former.was_deployed && former.is_production) && founded_at < node.0.started.as_millis() {
        let merge = if former.was_deployed {
            ", and a start with NODE_ENV=production merges it"
        } else {
            ""
        };
        let folder = former.folder.display();
        return tracing::warn!(
            "this process has joined an existing fleet, and does not use the state that its machine has in {folder}. `quorate reset {folder}` deletes that{merge}"
        );
    }
    let merging = node.clone();
    node.spawn_until_end("former state", async move {
        let FormerState { state: (applied, keyspace), formation, remove, .. } = former;
        merging.ready().await;
        let Ok(_copy) = merging.consensus().require_copy().await else { return };
        merging.0.local_claims.carry_over_epoch(keyspace.claims().last_epoch());
        let _guard = Arc::default();
        let state =
            DivergedState { formation, applied, since: 0, is_replaced: false, keyspace, _guard };
        Box::pin(merge::merge(&merging, &state)).await;
        // Otherwise the files stay, and the marker of the merge keeps the next start from repeating it.
        let machine = merging.fleet().machine.as_ref();
        if OptionFuture::from(machine.map(|it| it.keep_copy(&merging))).await != Some(false) {
            remove.await;
        }
    });
}
