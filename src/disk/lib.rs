//! What outlives a process: its log, its lock file, and objects in a store.
//!
//! | folder | owns |
//! |---|---|
//! | `log` | the log in memory and on disk, snapshot files, a real and a simulated disk |
//! | `locks` | lock files that show which processes of this host are alive, and which of two may continue alone |
//! | `object_store` | objects with conditional writes in S3, a folder or simulated memory, and their encryption |

#[doc(hidden)]
pub mod locks;
#[doc(hidden)]
pub mod log;
#[doc(hidden)]
pub mod object_store;
