//! Finds out for the status page which process owns a key or its fields, for data that is deleted
//! when its writer ends. It reads the local copy of the state, so a node without one finds no
//! owners.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_cluster::Consensus;
use quorate_data::keyspace::Owner;

use super::process::processes;
use crate::node::peers::members::Members;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ElementOwner {
    pub(crate) node: NodeId,
    /// Whether the owner is a Redis client of the node rather than its process.
    pub(crate) is_client: bool,
}

/// Counts the bound parts of a key (itself, fields or members) by owner name.
pub(in crate::node) fn of_key(
    consensus: &Consensus,
    members: &Members,
    database: u8,
    key: &[u8],
) -> BTreeMap<String, usize> {
    let sessions = consensus.sessions().borrow().clone();
    let processes = processes(members);
    let name_of = |Owner { session, client }: Owner| {
        let process = sessions.get(&session).and_then(|peer| processes.get(&peer.node));
        let name = process.map_or_else(|| session.to_string(), |it| it.name.clone());
        if client == 0 { name } else { format!("a client of {name}") }
    };
    let mut counts = BTreeMap::new();
    for (_, owners) in consensus.owners(database, key) {
        for owner in owners {
            let count: &mut usize = counts.entry(name_of(owner)).or_default();
            *count = count.saturating_add(1);
        }
    }
    counts
}

/// Returns the owner of each bound field or member of a key.
pub(super) fn of_elements(
    consensus: &Consensus,
    database: u8,
    key: &[u8],
) -> OrdMap<Bytes, ElementOwner> {
    let sessions = consensus.sessions().borrow().clone();
    let resolve = |(element, owners): (Option<Bytes>, Vec<Owner>)| {
        let owner = owners.first()?;
        let node = sessions.get(&owner.session)?.node;
        Some((element?, ElementOwner { node, is_client: owner.client != 0 }))
    };
    consensus.owners(database, key).into_iter().filter_map(resolve).collect()
}
