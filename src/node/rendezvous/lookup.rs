//! Finds the clusters that run on this machine, for a command that is not one of their members.
//!
//! Invariant: no file is created, changed or removed.

use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use quorate_base::ids::Label;
use quorate_base::ordered::ColdSort;
use quorate_net::transport::Secret;

use super::cluster_dir::ClusterDir;
use super::{Error, address};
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

/// Lists the clusters in `folder` that have live processes, sorted by name. Skips unreadable ones.
pub(crate) fn running_clusters(folder: &Path) -> Vec<LocalCluster> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.cold_sort();
    let folders = paths.iter().filter(|path| path.is_dir());
    folders.filter_map(|path| read_cluster(folder, path.file_name()?.to_str()?)).collect()
}

fn read_cluster(root: &Path, folder: &str) -> Option<LocalCluster> {
    let (name, tag) =
        folder.split_once('.').map_or((folder, None), |(name, tag)| (name, Some(tag)));
    let name = name.parse().ok()?;
    let dir = ClusterDir::open(root, folder).ok()?;
    let secret = match tag {
        Some(_) => SecretInfo::Tags(dir.tags()),
        None => dir.secret().ok()?.map_or(SecretInfo::Unknown, SecretInfo::Secret),
    };
    let addresses = dir.addresses().ok()?;
    (!addresses.is_empty()).then_some(LocalCluster { name, secret, addresses })
}

pub(crate) fn has_state(folder: &Path) -> bool {
    let open = || ClusterDir::open(folder.parent()?, folder.file_name()?.to_str()?).ok();
    folder.is_dir() && open().is_some_and(|dir| dir.has_recent_state(super::DEFAULT_KEEP_STATE))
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
