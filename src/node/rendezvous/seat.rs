//! Gives a starting process its place in a cluster's folder, and takes over from release 0.8.0,
//! whose folder is in the temporary directory.
//!
//! Processes find each other only by locks in one folder, and a held lock cannot be moved. So while
//! that earlier folder has a process or a journal, new processes meet there too. They write their
//! journals into the permanent folder, read those of both, and remove the superseded ones as usual.
//! After the next stop of all processes, the earlier folder has nothing left, and is not used again.
//!
//! Invariants: all processes that write journals into one folder meet in one folder; each of them
//! holds a lock beside its journal, so no process takes it for a dead one's.

use std::time::Duration;

use quorate_base::task;
use quorate_base::time::timeouts;
use quorate_disk::locks::{Folder, LockGuard, Place, Share};
use tokio::time::{Instant, sleep};

use super::cluster_dir::{ClusterDir, sync_folder};
use super::root::Root;
use super::{Error, JOIN_TIMEOUT};
use crate::node::{LeaveStep, Node};

/// Held by the one process that is choosing where to meet.
const CHOICE_LOCK: &str = "choice";
/// Shared by the processes that meet in this folder.
const HERE_LOCK: &str = "here";
/// Shared by the processes that meet in the earlier folder.
const EARLIER_LOCK: &str = "earlier";
/// Says that the earlier folder has held nothing of this folder's cluster since the takeover.
const TAKEN_OVER_NOTE: &str = "taken-over";

/// A process's use of a cluster's folder.
#[derive(Debug)]
pub(super) struct Seat {
    pub(super) dir: ClusterDir,
    /// Whether another process was using the folder.
    pub(super) was_in_use: bool,
    lock: LockGuard,
    /// Keeps other processes from taking a seat, until [`Seat::admit_others`].
    choice: Option<LockGuard>,
}

impl Seat {
    /// Opens the folder `name`, and decides where its processes meet.
    pub(super) async fn take(root: &Root, name: &str) -> Result<Self, Error> {
        let kept = ClusterDir::open(root.path(), name)?;
        let choice = Some(lock(kept.folder(), CHOICE_LOCK, Share::Alone).await?);
        sync_folder(root.path()).map_err(|error| kept.io_error(error))?;
        let meets_here = is_locked(&kept, HERE_LOCK)?;
        let meets_earlier = is_locked(&kept, EARLIER_LOCK)?;
        let earlier = root.earlier_dir(name, meets_earlier)?;
        let is_earlier_in_use = earlier.as_ref().is_some_and(ClusterDir::has_processes);
        let is_needed = |it: &ClusterDir| is_earlier_in_use || it.has_records(Duration::MAX);
        let earlier = earlier.filter(|it| meets_earlier || !meets_here && is_needed(it));
        if let Some(earlier) = earlier.as_ref().filter(|_| !meets_earlier) {
            refuse_two_states(&kept, earlier)?;
        }
        let lock_name = if earlier.is_some() { EARLIER_LOCK } else { HERE_LOCK };
        let lock = lock(kept.folder(), lock_name, Share::Together).await?;
        let dir = earlier.into_iter().fold(kept, ClusterDir::meeting_in);
        dir.note_takeover()?;
        let was_in_use = meets_here || meets_earlier || is_earlier_in_use;
        Ok(Self { dir, was_in_use, lock, choice })
    }

    /// Lets the next process take a seat.
    pub(super) fn admit_others(&mut self) {
        self.choice = None;
    }

    /// Keeps the seat until `node` has ended.
    pub(super) fn keep_for(self, node: &Node) {
        let life = node.life().clone();
        let mut leave = node.delay_leave(LeaveStep::Folder);
        let lock = self.lock;
        task::spawn(async move {
            tokio::select! {
                biased;
                () = life.has_ended() => {}
                () = leave.begun() => {}
            }
            drop((lock, leave));
        });
    }
}

/// Fails if release 0.8.0 has begun another cluster since the takeover, as after a rollback.
fn refuse_two_states(kept: &ClusterDir, earlier: &ClusterDir) -> Result<(), Error> {
    if kept.note(TAKEN_OVER_NOTE).is_none() || !kept.has_records(Duration::MAX) {
        return Ok(());
    }
    Err(Error::refusal(format!(
        "this machine has two states of the cluster: one in {}, and one in {}, which release 0.8.0 or a process without a home folder has written since. Stop all processes, and delete the one that you give up with `quorate reset FOLDER`",
        kept.path().display(),
        earlier.path().display()
    )))
}

impl ClusterDir {
    /// Records whether the earlier folder still has anything of this cluster.
    pub(super) fn note_takeover(&self) -> Result<(), Error> {
        let is_over = self.earlier().is_none_or(|it| !it.has_records(Duration::MAX));
        self.set_note(TAKEN_OVER_NOTE, is_over.then_some(""))
    }

    /// Returns `true` if a live process has published its address here.
    pub(super) fn has_processes(&self) -> bool {
        self.addresses().is_ok_and(|addresses| !addresses.is_empty())
    }

    /// Keeps processes from using the folder while the guard lives. Returns `None` if one does.
    pub(crate) async fn reserve(&self) -> Result<Option<LockGuard>, Error> {
        let choice = lock(self.folder(), CHOICE_LOCK, Share::Alone).await?;
        let is_in_use =
            is_locked(self, HERE_LOCK)? || is_locked(self, EARLIER_LOCK)? || self.has_processes();
        Ok((!is_in_use).then_some(choice))
    }

    /// Holds a lock for `node` beside its journal until it has ended, if its own is elsewhere.
    pub(super) fn show_alive(&self, locks: &Place, node: &Node) -> Result<(), Error> {
        if self.has_locks(locks) || matches!(locks, Place::Memory(_)) {
            return Ok(());
        }
        let host = self.folder().place().hold(node.id(), node.consensus().is_durable())?;
        let life = node.life().clone();
        task::spawn(async move {
            life.has_ended().await;
            host.release(true);
        });
        Ok(())
    }
}

fn is_locked(dir: &ClusterDir, name: &str) -> Result<bool, Error> {
    Ok(dir.folder().turn(name, Share::Alone)?.is_none())
}

/// Waits for a lock that other processes hold only for a moment.
pub(super) async fn lock(folder: &Folder, name: &str, share: Share) -> Result<LockGuard, Error> {
    let started = Instant::now();
    while started.elapsed() < JOIN_TIMEOUT {
        if let Some(guard) = folder.turn(name, share)? {
            return Ok(guard);
        }
        sleep(timeouts::FAST_POLL_INTERVAL).await;
    }
    Err(Error::Late { folder: folder.path().to_owned(), members: 1, waited: started.elapsed() })
}
