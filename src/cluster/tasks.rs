//! Starts the consensus tasks, and reports the first one that fails.
//!
//! Invariant: no task ends while the node runs; if one does, the node must stop.

use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use quorate_base::task::Owner;
use quorate_raft::error::Error;
use quorate_raft::observers::{follow, idle_timer, relay};
use quorate_raft::replica::engine::{Phase, disk_error};
use quorate_raft::requests::features::review;
use quorate_raft::requests::index_queue::IndexWaiter;
use quorate_raft::requests::reads::{self, PendingRead};
use quorate_raft::requests::{read_index, sessions, submit, unix_time, writer};
use quorate_raft::session::batch::Submission;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use super::features;
use super::light::shared::Light;
use super::light::{attach, gateway, roles, route};
use super::recovery::shared::Recovery;
use super::recovery::{deaths, driver, moved_nodes, quorum, retiming, store_watch};
use super::voters::{copies, manager};

pub(super) struct Inboxes {
    pub(super) submissions: mpsc::Receiver<Submission>,
    pub(super) reads: mpsc::Receiver<PendingRead>,
    pub(super) read_indexes: mpsc::Receiver<IndexWaiter>,
    pub(super) recovery: driver::Inbox,
}

/// Reports on drop that a task has returned or panicked.
struct ExitGuard {
    task: &'static str,
    owner: Owner,
    ended: watch::Sender<Option<&'static str>>,
}

impl ExitGuard {
    /// Boxed, so that the runtime's code for a task is compiled once for all of them.
    fn wrap(self, work: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        self.owner.task(self.task).watch(work).map(move |()| drop(self)).boxed()
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        self.ended.send_modify(|first| *first = first.or(Some(self.task)));
    }
}

type Starter = Box<dyn Fn() -> BoxFuture<'static, ()> + Send>;

fn starter<S, F>(shared: &Arc<S>, task: fn(Arc<S>) -> F) -> Starter
where
    S: Send + Sync + 'static,
    F: Future<Output = ()> + Send + 'static,
{
    let shared = Arc::clone(shared);
    Box::new(move || task(Arc::clone(&shared)).boxed())
}

/// Runs a task whenever this node follows the log. Returns if the task does.
async fn while_following(mut following: watch::Receiver<bool>, start: Starter) {
    while following.wait_for(|is_following| *is_following).await.is_ok() {
        let task = start();
        tokio::select! {
            biased;
            _ = following.changed() => {}
            () = task => return,
        }
    }
}

/// Spawns all tasks. Dropping the set aborts them. `ended` names the first task to exit.
pub(super) fn start(
    light: &Arc<Light>,
    submissions: &mpsc::Sender<Submission>,
    inboxes: Inboxes,
    ended: &watch::Sender<Option<&'static str>>,
) -> JoinSet<()> {
    let shared = &light.recovery;
    let Recovery { replica, observers, requests, voters, .. } = &**shared;
    let owner = replica.links.transport.task_owner();
    let guard = |task| ExitGuard { task, owner: owner.clone(), ended: ended.clone() };
    let mut tasks = JoinSet::new();
    let writer = writer::Writer::new(Arc::clone(requests), inboxes.submissions);
    tasks.spawn(guard("writer").wrap(writer.run()));
    tasks.spawn(guard("reads").wrap(reads::run(Arc::clone(requests), inboxes.reads)));
    let read_indexes = read_index::run(Arc::clone(requests), inboxes.read_indexes);
    tasks.spawn(guard("read index").wrap(read_indexes));
    tasks.spawn(guard("deaths").wrap(deaths::run(Arc::clone(shared))));
    tasks.spawn(guard("features").wrap(features::run(Arc::clone(replica))));
    tasks.spawn(guard("role").wrap(roles::run(Arc::clone(light))));
    tasks.spawn(guard("feed").wrap(attach::run(Arc::clone(light))));
    tasks.spawn(guard("recovery").wrap(driver::run(Arc::clone(shared), inboxes.recovery)));
    tasks.spawn(guard("store's state").wrap(super::store::state::run(Arc::clone(&shared.store))));
    let of_replica = [
        ("quorum", starter(shared, quorum::run)),
        ("moved nodes", starter(shared, moved_nodes::run)),
        ("sessions", starter(requests, sessions::run)),
        ("unix time", starter(requests, unix_time::run)),
        ("manager", starter(voters, manager::run)),
        ("copies", starter(voters, copies::run)),
        ("pulse", starter(observers, idle_timer::run)),
        ("relay", starter(observers, relay::run)),
        ("follow", starter(observers, follow::run)),
        ("session", starter(requests, sessions::keep_session)),
        ("review", starter(requests, review::run)),
        ("retiming", starter(shared, retiming::run)),
        ("route", starter(light, route::run)),
        ("renewals", starter(light, route::renew)),
        ("news", starter(light, gateway::send_news)),
        ("store", starter(shared, store_watch::run)),
    ];
    for (name, start) in of_replica {
        tasks.spawn(guard(name).wrap(while_following(replica.state.role.watch_following(), start)));
    }
    let releases = submit::release_clients(Arc::clone(requests), submissions.clone());
    tasks.spawn(guard("releases").wrap(releases));
    let receipts = submit::settle_receipts(Arc::clone(requests), submissions.clone());
    tasks.spawn(guard("receipts").wrap(receipts));
    tasks
}

pub(super) async fn failed(
    shared: &Recovery,
    ended: &watch::Sender<Option<&'static str>>,
) -> Error {
    let mut phases = shared.replica.engines.watch_phase();
    let mut ended = ended.subscribe();
    let mut phase = phases.borrow_and_update().clone();
    let mut metrics = shared.replica.raft().server_metrics();
    loop {
        // Read before the phase: if that is unchanged, the engine was not stopped on purpose.
        let running = shared.replica.check_running();
        let current = phases.borrow_and_update().clone();
        if current != phase {
            phase = current;
            metrics = shared.replica.raft().server_metrics();
            continue;
        }
        match (&phase, running) {
            (Phase::Failed(why), _) => return Error::Fatal(why.clone()),
            (Phase::Running(_), Err(fatal)) => {
                return root_cause(shared, Error::Fatal(fatal));
            }
            (Phase::Running(_) | Phase::Restarting, _) => {}
        }
        let is_running = matches!(phase, Phase::Running(_));
        tokio::select! {
            changed = metrics.changed(), if is_running => {
                // Replacing the engine also closes its metrics, but is no failure.
                if changed.is_err() && shared.replica.engines.phase() == phase {
                    return root_cause(shared, Error::Stopped);
                }
            }
            changed = phases.changed() => if changed.is_err() {
                return Error::Stopped;
            },
            task = ended.wait_for(Option::is_some) => {
                let task = task.ok().and_then(|task| *task).unwrap_or("unknown");
                return root_cause(shared, Error::Fatal(format!("the task '{task}' has ended")));
            }
        }
    }
}

fn root_cause(shared: &Recovery, error: Error) -> Error {
    disk_error(&shared.replica.log, &shared.replica.snapshots).unwrap_or(error)
}
