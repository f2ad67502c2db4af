//! Detects which processes of this host are alive, using locks that the kernel releases on exit.
//!
//! A process reported dead has certainly exited; any doubt counts as unknown. A file is locked
//! before it gets a node's name, so a start is never mistaken for a death. A *claim* is a file that
//! lets one of two processes continue without the other. Each formation (one unbroken Raft history)
//! has at most one.

mod claims;
mod error;
mod evidence;
mod folder;
mod kernel;
mod lock_file;
mod memory;
mod origin;
mod temp_file;
#[cfg(test)]
mod tests;
mod watch;

use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_base::ids::{FormationId, NodeId};
use quorate_base::ordered::OrdMap;
use quorate_base::time::Timestamp;

pub use self::error::Error;
pub use self::evidence::{Claim, Evidence};
pub use self::folder::{Folder, LockGuard, Share};
pub use self::kernel::{KernelLocks, LockMark};
pub use self::memory::MemoryHost;
pub use self::origin::{check_replaceable, is_own_file, is_own_text};
pub use self::watch::Watch;

/// Where processes hold their locks.
#[derive(Clone, Debug)]
pub enum Place {
    /// A folder of lock files on a local disk.
    Folder(PathBuf),
    /// A host that exists in a test or simulation only.
    Memory(MemoryHost),
    /// No locks are used, so the state of every node is unknown.
    Nowhere,
}

/// A node's lock, and its access to the other locks of its host.
///
/// Cheap to clone. The lock is released when the last clone is dropped or the process exits.
#[derive(Clone, Debug)]
pub struct Host(Arc<Backend>);

#[derive(Debug)]
enum Backend {
    File(lock_file::LockFile),
    Memory(memory::MemoryLock),
    Disabled,
}

/// The lock files that were held at their last probe. To probe an open file is far cheaper.
#[derive(Debug, Default)]
pub struct OpenLocks(OrdMap<NodeId, File>);

impl OpenLocks {
    const FILES_MAX: usize = 32;

    /// Like [`Host::evidence`], for a caller that asks about the same nodes again and again.
    pub fn evidence(&mut self, host: &Host, node: NodeId) -> Evidence {
        if self.0.get(&node).is_some_and(lock_file::is_locked) {
            return Evidence::Alive;
        }
        self.0.remove(&node);
        let evidence = host.evidence(node);
        if let Backend::File(locks) = &*host.0
            && evidence == Evidence::Alive
            && self.0.len() < Self::FILES_MAX
        {
            self.0.extend(locks.open_held(node).map(|file| (node, file)));
        }
        evidence
    }

    /// Closes the files of all other nodes.
    pub fn retain(&mut self, is_watched: &dyn Fn(NodeId) -> bool) {
        self.0.retain(|node, _| is_watched(*node));
    }
}

impl Place {
    /// Returns the default lock folder: `quorate-<user id>` in the temporary directory.
    ///
    /// # Errors
    /// Fails if the probe file that reveals the user id cannot be created.
    pub fn default_folder() -> Result<PathBuf, Error> {
        lock_file::default_folder()
    }

    /// Acquires the lock of `node`. `is_durable` tells other processes that the node may restart.
    ///
    /// # Errors
    /// Fails if the folder is unusable or writable by another user, or if the lock is already held.
    pub fn hold(&self, node: NodeId, is_durable: bool) -> Result<Host, Error> {
        let backend = match self {
            Self::Folder(folder) => {
                Backend::File(lock_file::LockFile::acquire(folder, node, is_durable)?)
            }
            Self::Memory(host) => Backend::Memory(host.acquire(node, is_durable)?),
            Self::Nowhere => Backend::Disabled,
        };
        Ok(Host(Arc::new(backend)))
    }

    /// Returns `true` if a live process of this host holds the lock of `node`. Opens one file.
    ///
    /// # Errors
    /// Fails if the lock file cannot be opened or probed.
    pub fn is_held(&self, node: NodeId) -> Result<bool, Error> {
        match self {
            Self::Folder(folder) => lock_file::is_held(folder, node)
                .map_err(|source| Error::Folder { folder: folder.clone(), source }),
            Self::Memory(host) => Ok(host.is_held(node)),
            Self::Nowhere => Ok(false),
        }
    }

    /// Returns the machine's boot id, if the OS provides one.
    pub fn boot_id(&self) -> Option<String> {
        match self {
            Self::Folder(_) => lock_file::boot_id().ok().filter(|id| id != lock_file::NO_BOOT_ID),
            Self::Nowhere => None,
            Self::Memory(host) => host.boot_id(),
        }
    }

    /// Returns `true` if `node` has a lock file that may predate this boot. Opens one file.
    pub fn is_from_earlier_boot(&self, node: NodeId) -> bool {
        match self {
            Self::Folder(folder) => lock_file::is_from_earlier_boot(folder, node),
            Self::Memory(_) | Self::Nowhere => false,
        }
    }
}

impl Host {
    /// Returns a handle that holds no lock and reports every node as unknown.
    #[must_use]
    pub fn nowhere() -> Self {
        Self(Arc::new(Backend::Disabled))
    }

    /// Returns what the lock of `node` proves about its process. Opens one file.
    #[must_use]
    pub fn evidence(&self, node: NodeId) -> Evidence {
        match &*self.0 {
            Backend::File(file) => file.evidence(node),
            Backend::Memory(lock) => lock.evidence(node),
            Backend::Disabled => Evidence::Unknown,
        }
    }

    /// Returns `true` if this is a real machine, whose kernel has [`KernelLocks`].
    pub fn is_real(&self) -> bool {
        matches!(&*self.0, Backend::File(_))
    }

    /// Stands for [`KernelLocks::hold`] on a host in memory.
    pub fn simulated_mark(&self, node: NodeId, now: Timestamp) -> Option<LockMark> {
        let Backend::Memory(lock) = &*self.0 else { return None };
        let uptime = now.since(Timestamp::ZERO);
        Some(LockMark { node, kernel: lock.boot_id()?, namespace: None, file: None, uptime })
    }

    /// Stands for [`KernelLocks::age_at_end`] on a host in memory.
    pub fn simulated_age_at_end(&self, mark: &LockMark, now: Timestamp) -> Option<Duration> {
        let own = self.simulated_mark(mark.node, now).filter(|it| it.kernel == mark.kernel)?;
        let has_ended = matches!(self.evidence(mark.node), Evidence::Dead { .. });
        own.uptime.checked_sub(mark.uptime).filter(|_| has_ended)
    }

    /// Returns `true` if an in-memory `node` left a lock file with a different boot id. This proves
    /// its exit only if it ran on this machine, since the folder may be copied or shared.
    pub fn is_from_other_boot(&self, node: NodeId) -> bool {
        matches!(&*self.0, Backend::File(file) if file.is_from_other_boot(node))
    }

    /// Invalidates the stale lock file of a node that now runs elsewhere. A held lock is untouched.
    pub fn invalidate(&self, node: NodeId) -> Result<(), Error> {
        match &*self.0 {
            Backend::File(file) => file.invalidate(node),
            Backend::Memory(lock) => {
                lock.invalidate(node);
                Ok(())
            }
            Backend::Disabled => Ok(()),
        }
    }

    /// Watches the processes of this host, so that the caller need not poll.
    #[must_use]
    pub fn watch(&self) -> Watch {
        match &*self.0 {
            Backend::File(file) => file.watch(),
            Backend::Memory(_) | Backend::Disabled => Watch::polling(),
        }
    }

    /// Returns `true` if `node` is a live process of this host that keeps its data only in memory.
    #[must_use]
    pub fn is_in_memory(&self, node: NodeId) -> bool {
        match &*self.0 {
            Backend::File(file) => file.is_in_memory(node),
            Backend::Memory(lock) => lock.is_in_memory(node),
            Backend::Disabled => false,
        }
    }

    /// Claims the right to replace formation `over` with `next`, which excludes node `other`.
    /// Returns `true` if this is the first claim.
    ///
    /// Call this only after the process has stopped acting in `over`. Creates and links one file.
    ///
    /// # Errors
    /// Fails if the claim file cannot be created. No claim is made in that case.
    pub fn claim(
        &self,
        over: FormationId,
        next: FormationId,
        other: NodeId,
    ) -> Result<bool, Error> {
        match &*self.0 {
            Backend::File(file) => file.claim(over, next, other),
            Backend::Memory(lock) => Ok(lock.claim(over, next, other)),
            Backend::Disabled => Ok(false),
        }
    }

    /// Returns the claim on formation `over`, if any. Opens one file.
    ///
    /// # Errors
    /// Fails if the claim file cannot be read or parsed.
    pub fn claim_over(&self, over: FormationId) -> Result<Option<Claim>, Error> {
        match &*self.0 {
            Backend::File(file) => file.claim_over(over),
            Backend::Memory(lock) => Ok(lock.claim_over(over)),
            Backend::Disabled => Ok(None),
        }
    }

    /// Records in this process's claim, if any, that other nodes may now hold its state. Repeated
    /// calls do no I/O.
    ///
    /// # Errors
    /// Fails if the claim file cannot be updated. The state must then not be sent to another node.
    pub fn share(&self) -> Result<(), Error> {
        match &*self.0 {
            Backend::File(file) => file.share(),
            Backend::Memory(lock) => {
                lock.share();
                Ok(())
            }
            Backend::Disabled => Ok(()),
        }
    }

    /// Removes a claim on `over` made against this process. Call this after following the claimant.
    pub fn settle(&self, over: FormationId) {
        match &*self.0 {
            Backend::File(file) => file.settle(over),
            Backend::Memory(lock) => lock.settle(over),
            Backend::Disabled => {}
        }
    }

    /// Touches the lock file and the claims still in use, so that cleaners of temporary files keep
    /// them. Call this every few hours.
    pub fn renew(&self) {
        if let Backend::File(file) = &*self.0
            && let Err(error) = file.renew()
        {
            tracing::warn!(%error, "the lock file of this process could not be renewed");
        }
    }

    /// Recreates the lock file and its folder if they were removed.
    pub fn repair(&self, is_durable: bool) -> Result<(), Error> {
        if let Backend::File(file) = &*self.0 { file.repair(is_durable) } else { Ok(()) }
    }

    /// Releases the lock after the node has stopped.
    ///
    /// The lock file is removed if the cluster has confirmed the leave and this process has no
    /// unshared claim. Otherwise the file stays as proof that the node is dead.
    pub fn release(&self, is_leave_confirmed: bool) {
        match &*self.0 {
            Backend::File(file) => file.release(is_leave_confirmed),
            Backend::Memory(lock) => lock.release(is_leave_confirmed),
            Backend::Disabled => {}
        }
    }
}
