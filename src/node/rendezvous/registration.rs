//! Registers a process in the folder that the processes of one machine share, and decides at
//! shutdown which of them is the last and so must leave a journal.
//!
//! A leaving member relies on another only if it sees one staying while it holds the entry lock, so
//! of several concurrent leavers one becomes the last. A member stays listed until others have
//! taken over or none can. The last member holds the entry lock until its journal is closed, so no new
//! cluster starts meanwhile.
//!
//! # A restart of all processes
//!
//! 1. A member that leaves takes the entry lock and looks for other members. If one of them stays,
//!    the member marks its own file as leaving, and hands over.
//! 2. The last member keeps serving for up to 300 ms while another process is joining, and hands
//!    over to that process if it joins in time.
//! 3. Otherwise it waits until the earlier leavers are gone, stops, and completes and syncs its
//!    journal, still holding the lock.
//! 4. The next process continues from the newest journal (`startup.rs`). A process that was too
//!    slow to join starts over with it.
//!
//! If the last member cannot write its journal, `Node::unsaved` says why, and the standalone program
//! exits with code 1.
//!
//! A member writes its files again every hour, so that cleaners of temporary files leave them
//! alone, and within seconds if one was removed.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_base::ids::NodeId;
use quorate_base::time::timeouts;
use quorate_disk::locks::{LockGuard, Place, Share};
use quorate_net::transport::Secret;
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::Error;
use super::cluster_dir::ClusterDir;
use super::copies::StoredCopies;
use super::journal::Journal;
use crate::node::{LeaveHook, Node};

/// How long the last member waits for joining processes; slower ones load its journal. PM2
/// kills a process 1.6 s after its signal, and a game may need 0.5 s of that for its rooms.
const JOINERS_TIMEOUT: Duration = Duration::from_millis(300);
/// How long the last member waits for members that started leaving earlier.
const LEAVERS_TIMEOUT: Duration = Duration::from_millis(2_500);
/// How long a leaving member without a successor waits for the entry lock.
const ENTRY_LOCK_TIMEOUT: Duration = Duration::from_millis(300);

/// A node's entry in the cluster folder. Cheap to clone.
#[derive(Clone, Debug)]
pub(super) struct Registration(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: ClusterDir,
    locks: Place,
    node: NodeId,
    address: SocketAddr,
    /// The folder's generated secret, if the cluster uses it.
    secret: Option<Secret>,
    /// None if no state is kept.
    journal: Option<Arc<Journal>>,
    stage: Mutex<Stage>,
}

/// A member's progress in leaving.
#[derive(Debug)]
enum Stage {
    /// Listed and serving.
    Member,
    /// Leaving, and relying on another member to stay.
    Leaving,
    /// No longer listed.
    Gone,
    /// Leaving as the last member. No process can bootstrap or register meanwhile.
    Last {
        #[expect(dead_code, reason = "it is held, not used")]
        entry_lock: LockGuard,
        /// `None` if a joining process held the lock for too long.
        startup_lock: Option<LockGuard>,
    },
}

impl Registration {
    /// Lists `node` for later processes while it serves, and installs its leave hook.
    pub(super) fn register(
        copies: &StoredCopies,
        node: &Node,
        secret: Option<Secret>,
        journal: Option<Arc<Journal>>,
    ) -> Result<(), Error> {
        let dir = copies.dir.clone();
        let locks = copies.locks.clone();
        let id = node.id();
        let address = node.address();
        dir.write_member(id, address, secret.as_ref())?;
        let stage = Mutex::new(Stage::Member);
        let inner = Inner { dir, locks, node: id, address, secret, journal, stage };
        let registration = Self(Arc::new(inner));
        node.set_leave_hook(registration.clone());
        node.spawn("registration", registration.maintain_files(node.clone()));
        Ok(())
    }

    /// Rewrites missing or old files until the node ends.
    async fn maintain_files(self, node: Node) {
        let mut ticks = interval(timeouts::UPKEEP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut written_at = Instant::now();
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = node.ends() => break,
            }
            let stage = self.0.stage.lock().await;
            if !matches!(*stage, Stage::Member) {
                continue;
            }
            if self.needs_rewrite(written_at) {
                match self.repair(&node).await {
                    Ok(()) => written_at = Instant::now(),
                    Err(error) => tracing::warn!(%error, "others may not find this process"),
                }
            }
        }
        let mut stage = self.0.stage.lock().await;
        if matches!(*stage, Stage::Member) {
            // The node failed instead of leaving, so its state may be wrong and is not saved.
            *stage = Stage::Gone;
            self.deregister();
        }
    }

    async fn repair(&self, node: &Node) -> Result<(), Error> {
        let Inner { dir, address, secret, journal, .. } = &*self.0;
        dir.repair()?;
        dir.write_member(node.id(), *address, secret.as_ref())?;
        if is_in_fleet(node) {
            dir.write_address(node.id(), *address)?;
        }
        if let Some(journal) = journal {
            journal.refresh().await;
        }
        Ok(())
    }

    fn needs_rewrite(&self, written_at: Instant) -> bool {
        let exists = self.0.dir.has_member_files(self.0.node, self.0.secret.is_some());
        written_at.elapsed() > timeouts::TOUCH_INTERVAL || matches!(exists, Ok(false))
    }

    fn deregister(&self) {
        if let Err(error) = self.0.dir.remove_member(self.0.node) {
            tracing::warn!(%error, "this node is leaving, but other processes can still find it");
        }
    }

    /// Decides whether this member is the last, first waiting for joiners that could take over.
    async fn begin_leave(&self) -> Result<Stage, Error> {
        let Inner { dir, node, address, .. } = &*self.0;
        dir.repair()?;
        let started = Instant::now();
        loop {
            if let Some(entry_lock) = dir.entry_lock()? {
                if self.has_staying_member()? {
                    dir.mark_leaving(*node, *address)?;
                    return Ok(Stage::Leaving);
                }
                let startup_lock = dir.startup_lock(Share::Alone)?;
                if startup_lock.is_some() || started.elapsed() > JOINERS_TIMEOUT {
                    self.deregister();
                    return Ok(Stage::Last { entry_lock, startup_lock });
                }
            } else if started.elapsed() > JOINERS_TIMEOUT + LEAVERS_TIMEOUT {
                // Another member is holding the lock as the last one, and has the same state.
                dir.mark_leaving(*node, *address)?;
                return Ok(Stage::Leaving);
            }
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
    }

    /// Returns `true` if another live member is not leaving. The caller must hold the entry lock.
    fn has_staying_member(&self) -> Result<bool, Error> {
        let Inner { dir, locks, node, .. } = &*self.0;
        let members = dir.members(locks)?;
        Ok(members.iter().any(|(id, member)| id != node && !member.is_leaving))
    }

    /// Checks again after no node took over, since the members expected to stay may have died.
    async fn recheck_last(&self) -> Result<Stage, Error> {
        let started = Instant::now();
        loop {
            if let Some(entry_lock) = self.0.dir.entry_lock()? {
                if self.has_staying_member()? {
                    break;
                }
                tracing::info!(node = %self.0.node, "the processes that were expected to stay are gone; this node is the last one");
                self.deregister();
                return Ok(Stage::Last {
                    entry_lock,
                    startup_lock: self.0.dir.startup_lock(Share::Alone)?,
                });
            }
            if started.elapsed() > ENTRY_LOCK_TIMEOUT {
                // The lock's holder is either the last member or bootstrapping a cluster.
                break;
            }
            sleep(timeouts::FAST_POLL_INTERVAL).await;
        }
        self.deregister();
        Ok(Stage::Gone)
    }

    /// Completes and syncs this node's journal. A light node has none, and those of the replicas
    /// stay.
    async fn close_journal(&self, node: &Node, must_keep: bool) -> Result<(), String> {
        let Some(journal) = &self.0.journal else { return Ok(()) };
        let closed = journal.close(node, must_keep && node.has_copy()).await;
        let folder = self.0.dir.path().display();
        closed.map_err(|error| format!("the state is not saved in {folder}: {error}"))
    }
}

fn is_in_fleet(node: &Node) -> bool {
    node.fleet().machine().is_some()
}

fn has_light_nodes(node: &Node) -> bool {
    let replicas = node.consensus().replicas().borrow().len();
    node.consensus().sessions().borrow().len() > replicas
}

fn has_other_machines(node: &Node) -> bool {
    is_in_fleet(node) && node.consensus().has_other_machines()
}

impl LeaveHook for Registration {
    fn before_leave<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            let mut stage = self.0.stage.lock().await;
            if !matches!(*stage, Stage::Member) {
                return matches!(*stage, Stage::Last { startup_lock: Some(_), .. })
                    && !has_other_machines(node);
            }
            *stage = self.begin_leave().await.unwrap_or_else(|error| {
                tracing::warn!(%error, "leaving without checking which processes stay");
                Stage::Leaving
            });
            let is_last = matches!(*stage, Stage::Last { startup_lock: Some(_), .. })
                && !has_other_machines(node);
            if is_last {
                // Once this host's other nodes have left, this node has all their writes.
                node.consensus().outlast(LEAVERS_TIMEOUT).await;
            }
            is_last
        })
    }

    fn before_stop(&self, is_relieved: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut stage = self.0.stage.lock().await;
            if !matches!(*stage, Stage::Leaving) {
                return;
            }
            *stage = if is_relieved {
                self.deregister();
                Stage::Gone
            } else {
                self.recheck_last().await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "leaving without checking again which processes stay");
                    Stage::Gone
                })
            };
        })
    }

    fn after_stop<'a>(&'a self, node: &'a Node) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let mut stage = self.0.stage.lock().await;
            if node.life().has_failed() {
                // The state may be damaged. The next process begins with the journals instead.
                if matches!(*stage, Stage::Last { .. }) {
                    node.fleet()
                        .set_unsaved(Some("the node failed before it saved the state".to_owned()));
                }
                *stage = Stage::Gone;
                return;
            }
            let is_relieved = node.consensus().is_relieved();
            if !matches!(*stage, Stage::Last { .. }) {
                // The members that stay may all be light, so keep every entry if no replica took over.
                // Without a usable folder, even the only node cannot know that it is the last.
                let is_alone =
                    node.consensus().sessions().borrow().values().all(|it| it.node == node.id());
                let must_keep = !is_relieved && (is_alone || has_light_nodes(node));
                let failure = self.close_journal(node, must_keep).await.err().filter(|_| must_keep);
                failure.iter().for_each(|text| tracing::error!("{text}"));
                return node
                    .fleet()
                    .set_unsaved(failure.or(node.unsaved()).filter(|_| !is_relieved));
            }
            let failure = self.close_journal(node, true).await.err();
            failure.iter().for_each(|text| tracing::error!("{text}"));
            node.fleet()
                .set_unsaved(failure.filter(|_| !(is_relieved && has_other_machines(node))));
            *stage = Stage::Gone;
        })
    }
}
