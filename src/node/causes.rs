//! Re-exports the error types of the lower layers, so that a program can name and match what
//! [`StartError`](super::StartError) and other errors contain.

#[doc(inline)]
pub use crate::base::codec::Error as DecodeError;
#[doc(inline)]
pub use crate::cluster::{BackupError, Error as ConsensusError};
#[doc(inline)]
pub use crate::data::command::{Error as CommandError, Level};
#[doc(inline)]
pub use crate::data::keyspace::Error as SnapshotError;
#[doc(inline)]
pub use crate::data::rdb::Error as RdbError;
#[doc(inline)]
pub use crate::disk::locks::Error as HostError;
#[doc(inline)]
pub use crate::disk::log::Error as StorageError;
#[doc(inline)]
pub use crate::net::gossip::Error as MembershipError;
#[doc(inline)]
pub use crate::net::transport::Error as TransportError;
