//! Tells which processes of this host are alive. Each holds a lock that the kernel releases when
//! the process dies.
//!
//! Owns the lock files, the evidence that they give, the claims of processes that continue alone,
//! and their folders. Does not know Raft. Invariants: a process reported dead has certainly ended;
//! a file is locked before it gets a node's name, so a start is never mistaken for a death; any
//! doubt counts as unknown; each incarnation has at most one claim.

mod claims;
mod error;
mod evidence;
mod folder;
mod lock_file;
mod memory;
mod temp_file;
#[cfg(test)]
mod tests;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;

pub use self::error::Error;
pub use self::evidence::{Claim, Evidence};
pub use self::folder::{Folder, Share, Turn};
pub use self::memory::MemoryHost;
pub use self::watch::Watch;
use crate::ids::{FormationId, NodeId};

/// Where processes hold their locks.
#[derive(Clone, Debug)]
pub enum Place {
    /// A folder of lock files on a local disk.
    Folder(PathBuf),
    /// A host that exists in a test or simulation only.
    Memory(MemoryHost),
    /// Nowhere: of no node anything is known.
    Nowhere,
}

/// One node's hold, and its look at the others. Cheap to clone; the lock goes with the last clone, or with the process.
#[derive(Clone, Debug)]
pub struct Host(Arc<Backend>);

#[derive(Debug)]
enum Backend {
    File(lock_file::LockFile),
    Memory(memory::MemoryLock),
    Disabled,
}

impl Place {
    /// The folder that the processes of one user share unless another is configured: `quorate-<user id>` in the folder for
    /// temporary files.
    ///
    /// # Errors
    /// When no file can be made there, by which the user's id is learnt.
    pub fn default_folder() -> Result<PathBuf, Error> {
        lock_file::default_folder()
    }

    /// Takes the lock of `node` for this process. `is_durable` tells others whether it may come back after its death.
    ///
    /// # Errors
    /// When the folder cannot be used or may be changed by another user, or when a living process holds the node.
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

    /// Tells whether a living process of this host holds the lock of `node`. Cost: opens one file.
    ///
    /// # Errors
    /// When it cannot be told.
    pub fn is_held(&self, node: NodeId) -> Result<bool, Error> {
        match self {
            Self::Folder(folder) => lock_file::is_held(folder, node)
                .map_err(|source| Error::Folder { folder: folder.clone(), source }),
            Self::Memory(host) => Ok(host.is_held(node)),
            Self::Nowhere => Ok(false),
        }
    }

    /// Names this boot of the machine, where the system tells it.
    pub(crate) fn boot_id(&self) -> Option<String> {
        match self {
            Self::Folder(_) => lock_file::boot_id().ok().filter(|id| id != lock_file::NO_BOOT_ID),
            Self::Nowhere => None,
            Self::Memory(host) => host.boot_id(),
        }
    }

    /// Returns whether `node` may have left a lock file before the machine was last started. Cost: opens one file.
    pub(crate) fn is_from_earlier_boot(&self, node: NodeId) -> bool {
        match self {
            Self::Folder(folder) => lock_file::is_from_earlier_boot(folder, node),
            Self::Memory(_) | Self::Nowhere => false,
        }
    }
}

impl Host {
    /// A hold on nothing, which knows nothing.
    #[must_use]
    pub fn nowhere() -> Self {
        Self(Arc::new(Backend::Disabled))
    }

    /// Tells what is known of the process of `node`. Cost: opens one file.
    #[must_use]
    pub fn evidence(&self, node: NodeId) -> Evidence {
        match &*self.0 {
            Backend::File(file) => file.evidence(node),
            Backend::Memory(lock) => lock.evidence(node),
            Backend::Disabled => Evidence::Unknown,
        }
    }

    /// Tells whether `node` kept its data in memory and has left a lock file of another boot. That proves its end only if it ran on this
    /// machine: the folder may be a copy, or be shared.
    pub(crate) fn is_from_other_boot(&self, node: NodeId) -> bool {
        matches!(&*self.0, Backend::File(file) if file.is_from_other_boot(node))
    }

    /// Makes the lock of a dead process of `node` prove nothing from now on, for all processes of this host: the node runs
    /// elsewhere. A lock that is held stays as it is.
    pub(crate) fn invalidate(&self, node: NodeId) -> Result<(), Error> {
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

    /// Tells whether `node` is a living process of this host that keeps its data in memory alone.
    #[must_use]
    pub fn is_in_memory(&self, node: NodeId) -> bool {
        match &*self.0 {
            Backend::File(file) => file.is_in_memory(node),
            Backend::Memory(lock) => lock.is_in_memory(node),
            Backend::Disabled => false,
        }
    }

    /// Claims to go on alone from the incarnation `over` as `next`; tells whether no process had
    /// claimed that before. To be done once this process does nothing more in `over`. Cost: makes
    /// two names for one file.
    ///
    /// # Errors
    /// When the claim cannot be made; there is none then.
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

    /// Gives the claim over an incarnation. Cost: opens one file.
    ///
    /// # Errors
    /// When it cannot be told whether there is one.
    pub fn claim_over(&self, over: FormationId) -> Result<Option<Claim>, Error> {
        match &*self.0 {
            Backend::File(file) => file.claim_over(over),
            Backend::Memory(lock) => Ok(lock.claim_over(over)),
            Backend::Disabled => Ok(None),
        }
    }

    /// Notes, where this process goes on by a claim, that others may have its state from now on. Cost: a comparison, once it is
    /// noted.
    ///
    /// # Errors
    /// When it cannot be noted; no other node may get the state then.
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

    /// Removes the claim over an incarnation if it was made against this process, which has
    /// followed it.
    pub fn settle(&self, over: FormationId) {
        match &*self.0 {
            Backend::File(file) => file.settle(over),
            Backend::Memory(lock) => lock.settle(over),
            Backend::Disabled => {}
        }
    }

    /// Makes the lock file young, and the claims that are still needed, which sweepers of temporary files then leave alone; to be
    /// done every few hours.
    pub fn renew(&self) {
        if let Backend::File(file) = &*self.0
            && let Err(error) = file.renew()
        {
            tracing::warn!(%error, "the lock file of this process could not be renewed");
        }
    }

    /// Creates the lock file and its folder again, if they were removed.
    pub(crate) fn repair(&self, is_durable: bool) -> Result<(), Error> {
        if let Backend::File(file) = &*self.0 { file.repair(is_durable) } else { Ok(()) }
    }

    /// Lets the lock go, once the node has stopped for good. One that the others have let go leaves
    /// no trace; one that may still be counted on, or went on alone and shared its state with no
    /// other node, is from now on known to be dead.
    pub fn release(&self, is_leave_confirmed: bool) {
        match &*self.0 {
            Backend::File(file) => file.release(is_leave_confirmed),
            Backend::Memory(lock) => lock.release(is_leave_confirmed),
            Backend::Disabled => {}
        }
    }
}
