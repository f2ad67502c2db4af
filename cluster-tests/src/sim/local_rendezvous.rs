//! Simulated processes that meet in a folder and keep journals there, so that all of them may be killed.
//!
//! Owns the folder, and the start of a process through `rendezvous`. The files are real, and threads write them. A paused clock waits
//! for those threads, so they take no virtual time; but no seed decides the order within that millisecond, and so only scenarios meet.
//! Invariant: the program around a node begins only when the meeting has ended, as in a game.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use quorate::node::{Parts, StartError};
use quorate::{Config, Node, rendezvous};
use tokio::sync::{oneshot, watch};

use super::invariants::Invariants;
use super::world::World;
use crate::harness::failure::{Failure, Outcome};

/// How a meeting has ended, once it has.
pub(super) type JoinResult = watch::Receiver<Option<Result<(), String>>>;

/// Starts a node, through the meeting in `folder` if there is one. That goes on in a task.
pub(super) async fn start(
    folder: Option<PathBuf>,
    mut config: Config,
    parts: Parts,
) -> Outcome<(Node, Option<JoinResult>)> {
    let Some(folder) = folder else {
        let node = Node::assemble(config, parts).await;
        return Ok((node.map_err(|error| Failure::new(error.to_string()))?, None));
    };
    (config.node.seeds, config.cluster.bootstrap_expect) = (Vec::new(), 1);
    let ((node_tx, node_rx), (result_tx, result_rx)) = (oneshot::channel(), watch::channel(None));
    let (locks, once) = (parts.locks.clone(), Mutex::new(Some((parts, node_tx))));
    let _task = tokio::spawn(async move {
        let starter: &rendezvous::Starter = &move |config| {
            let unused = once.lock().unwrap_or_else(PoisonError::into_inner).take();
            Box::pin(async move {
                let no_parts = || StartError::Random("a simulated process has one node".to_owned());
                let (parts, node_tx) = unused.ok_or_else(no_parts)?;
                let node = Node::assemble(config, parts).await?;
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
    /// Has all processes meet in a new folder, if the setup says so.
    pub(super) fn prepare_rendezvous(&mut self) {
        match self.setup.has_journals.then(tempfile::tempdir).transpose() {
            Ok(folder) => {
                let folder = folder.map(Arc::new);
                self.hosts.iter_mut().for_each(|host| host.folder.clone_from(&folder));
            }
            Err(error) => self.report(format!("there is no folder to meet in: {error}")),
        }
    }

    /// Tells whether a process may start now. One that waited for another's turn would hold up the whole world.
    pub(super) fn may_start(&self) -> bool {
        !self.hosts.iter().any(super::host::Host::is_joining)
    }

    /// The first process after the death of all forms another cluster with another log. Only the history of the clients spans both.
    pub(super) fn renew_invariants(&mut self) {
        if self.setup.has_journals && !self.hosts.iter().any(super::host::Host::is_alive) {
            self.invariants = Invariants::new(Duration::from_millis(self.setup.times.session));
        }
    }
}
