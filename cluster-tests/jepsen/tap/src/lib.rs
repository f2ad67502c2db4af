//! Sockets and TUN devices in other network namespaces. Each call fails on a system other than
//! Linux.

#[cfg_attr(target_os = "linux", path = "linux.rs")]
#[cfg_attr(not(target_os = "linux"), path = "unsupported.rs")]
mod system;

pub use self::system::{Device, tun, within};
