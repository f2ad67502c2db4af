//! Finds the clusters that run on this machine, for a command that is not one of their members.
//!
//! Invariant: no file is created, changed or removed.

use std::net::{SocketAddr, UdpSocket};

use quorate_base::ids::Label;
use quorate_net::transport::Secret;

use super::cluster_dir::{ClusterDir, Scope};
use super::{Error, Root, address};
use crate::node::config::Url;

/// A cluster with live processes of this user on this machine.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    pub(crate) name: Label,
    pub(crate) secret: SecretInfo,
    /// The cluster ports of the live processes. Never empty.
    pub(crate) addresses: Vec<SocketAddr>,
}

#[derive(Debug)]
pub(crate) enum SecretInfo {
    /// The generated secret itself.
    Secret(Secret),
    /// The tags of the secrets used in the fleet's URLs.
    Tags(Vec<String>),
    /// The processes use a configured secret or certificates.
    Unknown,
}

/// Lists the clusters that have live processes, sorted by name, with those of tests last. Skips
/// unreadable ones.
pub(crate) fn running_clusters(root: &Root) -> Vec<LocalCluster> {
    [root.cluster_dirs(), root.of_tests().cluster_dirs()]
        .iter()
        .flatten()
        .filter_map(read_cluster)
        .collect()
}

fn read_cluster(dir: &ClusterDir) -> Option<LocalCluster> {
    let secret = match dir.scope() {
        Scope::Fleet => SecretInfo::Tags(dir.tags()),
        Scope::Machine => dir.secret().ok()?.map_or(SecretInfo::Unknown, SecretInfo::Secret),
        // Only its HTTP port reaches it.
        Scope::Server => return None,
    };
    let addresses = dir.addresses().ok()?;
    (!addresses.is_empty()).then_some(LocalCluster { name: dir.cluster()?, secret, addresses })
}

/// Binds any free UDP port, on the address by which this machine reaches `seeds`.
pub(crate) fn socket_for(
    url: &Url,
    seeds: &[SocketAddr],
) -> Result<(UdpSocket, SocketAddr), Error> {
    if let Some((socket, [listen, _])) = address::bind_for_check(url)? {
        return Ok((socket, listen));
    }
    let local = address::choose(seeds).map_err(Error::Address)?;
    address::bind(SocketAddr::new(local.ip(), 0))
}
