//! The listeners through which other programs use a node.
//!
//! `http` and `resp` each implement one protocol and are independent. [`Ports`] opens both for an
//! embedded node. Invariant: all client input is bounded before it reaches the node.

pub mod http;
#[cfg_attr(not(clippy), doc(hidden))]
pub mod migration;
mod ports;
pub mod resp;
#[cfg(test)]
mod tests;

pub use self::ports::{PortError, Ports, PrivateRedis};
#[doc(inline)]
pub use crate::net::transport::Tls;
