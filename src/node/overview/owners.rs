//! With whom keys go, by the names of nodes.
//!
//! Owns the step from sessions to names. What is bound is decided in `keyspace`. Invariant: it reads this node's state alone.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::consensus::SessionPeers;
use crate::keyspace::Owner;
use crate::node::Node;

fn name(sessions: &SessionPeers, owner: Owner) -> String {
    let session = owner.session;
    let peer = sessions.get(&session);
    let name = peer.map_or_else(|| session.to_string(), |peer| peer.placement.name.clone());
    if owner.client == 0 { name } else { format!("a client of {name}") }
}

impl Node {
    /// Tells how many parts of a key (itself, its fields or its members) go with which process, by the names of the nodes. Empty when
    /// the key stays whoever ends.
    #[must_use]
    #[doc(hidden)]
    pub fn owners_of_key(&self, database: u8, key: &[u8]) -> BTreeMap<String, usize> {
        let sessions = self.0.consensus.sessions().borrow().clone();
        let mut counts = BTreeMap::new();
        for (_, owners) in self.0.consensus.owners(database, key) {
            for owner in owners {
                let count: &mut usize = counts.entry(name(&sessions, owner)).or_default();
                *count = count.saturating_add(1);
            }
        }
        counts
    }

    /// Tells with which process each field or member of a key goes; those that stay are left out.
    #[must_use]
    #[doc(hidden)]
    pub fn owners_of_elements(&self, database: u8, key: &[u8]) -> BTreeMap<Bytes, String> {
        let sessions = self.0.consensus.sessions().borrow().clone();
        let owners = self.0.consensus.owners(database, key).into_iter();
        let named = owners
            .filter_map(|(element, owners)| Some((element?, name(&sessions, *owners.first()?))));
        named.collect()
    }
}
