//! What outlives a process: its log, its lock file, and objects in a store.

#[doc(hidden)]
pub mod locks;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod object_store;
