//! Simulated processes that share a rendezvous folder, whose journals survive killing all of them.
//!
//! Real threads write real files. The paused clock waits for them, so they take no virtual time.
//! Only scenarios use this. As in a game, clients start only after the rendezvous has finished.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate::node::{Parts, StartError};
use quorate::{Config, Node, rendezvous};
use quorate_cluster::CopyMode;
use tokio::sync::{oneshot, watch};

use super::invariants::Invariants;
use super::world::World;
use crate::harness::failure::{Failure, Outcome};

/// The result of a rendezvous, once it has finished.
pub(super) type JoinResult = watch::Receiver<Option<Result<(), String>>>;

/// Starts a node. With a `folder`, the rendezvous continues in a background task.
pub(super) async fn start(
    folder: Option<PathBuf>,
    mut config: Config,
    parts: Parts,
    copy: CopyMode,
) -> Outcome<(Node, Option<JoinResult>)> {
    let Some(folder) = folder else {
        let node = Node::assemble_with_copy(config, parts, copy).await;
        return Ok((node.map_err(|error| Failure::new(error.to_string()))?, None));
    };
    (config.node.seeds, config.cluster.bootstrap_expect) = (Vec::new(), 1);
    let ((node_tx, node_rx), (result_tx, result_rx)) = (oneshot::channel(), watch::channel(None));
    let (locks, once) = (parts.locks.clone(), Mutex::new(Some((parts, node_tx))));
    let _task = tokio::spawn(async move {
        let starter: &rendezvous::Starter = &move |config, state| {
            let unused = once.lock().unwrap_or_else(PoisonError::into_inner).take();
            Box::pin(async move {
                let no_parts = || StartError::Random("a simulated process has one node".to_owned());
                let (parts, node_tx) = unused.ok_or_else(no_parts)?;
                let node = Node::assemble_from(config, parts, state).await?;
                let _sent = node_tx.send(node.clone());
                Ok(node)
            })
        };
        let result = rendezvous::assemble_in(&folder, config, locks, starter).await;
        result_tx.send_replace(Some(result.map(drop).map_err(|error| error.to_string())));
    });
    let node = node_rx.await.map_err(|_| Failure::new(format!("{:?}", *result_rx.borrow())))?;
    Ok((node, Some(result_rx)))
}

impl World {
    /// Gives all hosts one new rendezvous folder if the setup uses journals.
    pub(super) fn prepare_rendezvous(&mut self) {
        match self.setup.has_journals.then(tempfile::tempdir).transpose() {
            Ok(folder) => {
                let folder = folder.map(Arc::new);
                self.hosts.iter_mut().for_each(|host| host.folder.clone_from(&folder));
            }
            Err(error) => self.report(format!("there is no folder to meet in: {error}")),
        }
    }

    /// Returns `false` during a rendezvous: a second process would wait for it and block the
    /// simulation.
    pub(super) fn may_start(&self) -> bool {
        !self.hosts.iter().any(super::host::Host::is_joining)
    }

    /// Resets the invariants once all processes are dead, because the next one starts a new log.
    /// Only the client history spans both logs.
    pub(super) fn renew_invariants(&mut self) {
        if self.setup.has_journals && !self.hosts.iter().any(super::host::Host::is_alive) {
            self.invariants = Invariants::new(Duration::from_millis(self.setup.times.session));
        }
    }
}
