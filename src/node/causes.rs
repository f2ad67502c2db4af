//! Re-exports the error types of the lower layers, so that a program can name and match what
//! [`StartError`](super::StartError) and other errors contain.

#[doc(inline)]
pub use quorate_base::codec::Error as DecodeError;
#[doc(inline)]
pub use quorate_cluster::{BackupError, Error as ConsensusError};
#[doc(inline)]
pub use quorate_data::command::{Error as CommandError, Level};
#[doc(inline)]
pub use quorate_data::keyspace::Error as SnapshotError;
#[doc(inline)]
pub use quorate_data::rdb::Error as RdbError;
#[doc(inline)]
pub use quorate_disk::locks::Error as HostError;
#[doc(inline)]
pub use quorate_disk::log::Error as StorageError;
#[doc(inline)]
pub use quorate_net::gossip::Error as MembershipError;
#[doc(inline)]
pub use quorate_net::transport::Error as TransportError;
