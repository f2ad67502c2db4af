//! The trait through which a node writes its applied entries to a file that survives a crash of the
//! process (its *journal*), and reads the copies that other processes have left on its machine.
//!
//! `rendezvous` implements it. Invariant: an entry is recorded before a caller hears of its effect.

use std::fmt;

use futures_util::future::BoxFuture;
use quorate_data::command::Entry;
use quorate_data::keyspace::{Keyspace, Limits};

use super::record::{Position, Record};

/// Persists the state. The apply task calls the first three methods, so they must be fast.
pub trait Recorder: fmt::Debug + Send + Sync {
    /// Records an applied entry. Called with the state locked.
    fn record_entry(&self, index: u64, entry: &Entry);

    /// Records that a snapshot has replaced the state. Called with the state locked.
    fn record_snapshot(&self, index: u64);

    /// Records the position after a possible change of leader, membership or formation.
    fn record_position(&self, position: Position);

    /// Records which nodes this one has allowed to start a formation.
    fn record_promises(&self, promises: &[Record]);

    /// Waits until all that was recorded would survive a power cut, or the disk has refused it.
    fn sync(&self) -> BoxFuture<'_, ()>;

    /// Closes the open files, and leaves them as they are. Nothing is recorded afterwards.
    fn close_files(&self);

    /// Returns `true` if an applied entry is neither in a journal nor in a data folder.
    fn is_behind(&self) -> bool;

    /// Returns the records of the machine's other processes, and of the copy that this node gave
    /// up when it became light. Their indexes are lower bounds.
    fn records(&self) -> Vec<Record>;

    /// Like [`Self::records`], but reads each stored copy to its end.
    fn scan(&self) -> BoxFuture<'_, Vec<Record>>;

    /// Reads a stored copy, with its sessions. An error names the file and the remedy.
    fn load<'a>(
        &'a self,
        copy: &'a Record,
        limits: Limits,
    ) -> BoxFuture<'a, Result<Keyspace, String>>;

    /// Writes the journal of a copy that is about to be installed.
    fn adopt<'a>(&'a self, copy: &'a Record, keyspace: Keyspace) -> BoxFuture<'a, ()>;
}
