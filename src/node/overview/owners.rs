//! Finds out for the status page which process owns a key or its fields, for data that is deleted
//! when its writer ends. It reads the local copy of the state, so a node without one finds no
//! owners.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use quorate_cluster::{Consensus, SessionPeers};
use quorate_data::keyspace::Owner;

use super::process::processes;
use crate::node::peers::members::Members;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ElementOwner {
    pub(crate) node: NodeId,
    /// Whether the owner is a Redis client of the node rather than its process.
    pub(crate) is_client: bool,
}

/// Names an owner by what `name_of` says about its node.
fn owner_name(
    sessions: &SessionPeers,
    Owner { session, client }: Owner,
    name_of: &dyn Fn(NodeId) -> Option<String>,
) -> String {
    let peer = sessions.get(&session);
    let name = peer.map(|it| name_of(it.node).unwrap_or_else(|| it.placement.name.clone()));
    let name = name.unwrap_or_else(|| session.to_string());
    if client == 0 { name } else { format!("a client of {name}") }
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
    let name_of = |node| processes.get(&node).map(|it| it.name.clone());
    let mut counts = BTreeMap::new();
    for (_, owners) in consensus.owners(database, key) {
        for owner in owners {
            let count: &mut usize =
                counts.entry(owner_name(&sessions, owner, &name_of)).or_default();
            *count = count.saturating_add(1);
        }
    }
    counts
}

/// Returns the owner of each bound field or member of a key, by the name of its node.
pub(in crate::node) fn names_of_elements(
    consensus: &Consensus,
    database: u8,
    key: &[u8],
) -> BTreeMap<Bytes, String> {
    let sessions = consensus.sessions().borrow().clone();
    let owners = consensus.owners(database, key).into_iter();
    let name = |owner: &Owner| owner_name(&sessions, *owner, &|_| None);
    owners.filter_map(|(element, owners)| Some((element?, name(owners.first()?)))).collect()
}

/// Like [`names_of_elements`], but with node ids, since names need not be unique.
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
