//! The facts that a node gossips about itself: their names and text forms.
//!
//! Unknown or unparsable facts, e.g. from a newer version, never cause an error.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use quorate_base::ids::{FormationId, NodeId};

/// The small, rarely changing metadata that a node gossips about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The node's human-readable name.
    pub name: String,
    /// The node's advertised address.
    pub address: SocketAddr,
    /// The node's quorate version.
    pub version: String,
    /// An optional application-defined label. For the Raft role, see `Node::status`.
    pub role: String,
    /// The node's lifecycle state.
    pub state: State,
    /// The formation (one unbroken Raft history of a cluster) that the node belongs to, if any.
    pub formation: Option<FormationId>,
    /// The node's host. Nodes on one host are assumed to fail together.
    pub host: String,
    /// The node's zone, or an empty string.
    pub zone: String,
    /// The address of the node's Redis port, if any.
    pub resp: Option<SocketAddr>,
    /// The address of the node's HTTP port, if any.
    pub http: Option<SocketAddr>,
    /// Facts without a field of their own, by name.
    pub others: BTreeMap<String, String>,
}

/// The lifecycle state of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// Waiting for other nodes in order to bootstrap a cluster.
    Forming {
        /// The number of nodes required, including this one.
        expect: u32,
    },
    /// Joining an existing cluster.
    Joining,
    /// Serving requests.
    Ready,
    /// About to leave the cluster.
    Leaving,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Forming { expect } => write!(f, "forming {expect}"),
            Self::Joining => f.write_str("joining"),
            Self::Ready => f.write_str("ready"),
            Self::Leaving => f.write_str("leaving"),
        }
    }
}

/// The error for parsing a string that is not a known [`State`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownState;

impl FromStr for State {
    type Err = UnknownState;

    fn from_str(text: &str) -> Result<Self, UnknownState> {
        match text {
            "joining" => Ok(Self::Joining),
            "ready" => Ok(Self::Ready),
            "leaving" => Ok(Self::Leaving),
            other => {
                let expect = other.strip_prefix("forming ").and_then(|n| n.parse().ok());
                expect.map(|expect| Self::Forming { expect }).ok_or(UnknownState)
            }
        }
    }
}

/// A node in this node's view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's id.
    pub id: NodeId,
    /// The member's most recently received facts.
    pub facts: Facts,
    /// Whether the member appears to be alive. This is an estimate and can be wrong either way.
    pub alive: bool,
}

/// The nodes that were ever seen alive and are not yet forgotten, this one included.
pub type View = BTreeMap<NodeId, Member>;

/// A starting node sets this fact last, and peers list the node only once they have received it.
pub(super) const STATE: &str = "state";
pub(super) const FORMATION: &str = "formation";
pub(super) const ROLE: &str = "role";
/// Marks a node without seeds, which bootstraps anew after a restart unless a member dials it.
pub const SEEDLESS: &str = "seedless";

impl Facts {
    /// Creates facts with the given name, address and state, and this crate's version.
    #[must_use]
    pub fn new(name: &str, address: SocketAddr, state: State) -> Self {
        Self {
            name: name.to_owned(),
            address,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: String::new(),
            state,
            formation: None,
            host: String::new(),
            zone: String::new(),
            resp: None,
            http: None,
            others: BTreeMap::new(),
        }
    }

    /// Returns the facts as key-value pairs, with the state last.
    pub(super) fn pairs(&self) -> Vec<(String, String)> {
        let text = |key: &str, value: String| (key.to_owned(), value);
        let mut pairs = vec![
            text("name", self.name.clone()),
            text("address", self.address.to_string()),
            text("version", self.version.clone()),
            text("host", self.host.clone()),
            text("zone", self.zone.clone()),
        ];
        if !self.role.is_empty() {
            pairs.push(text(ROLE, self.role.clone()));
        }
        pairs.extend(self.formation.map(|id| text(FORMATION, id.to_string())));
        pairs.extend(self.resp.map(|address| text("resp", address.to_string())));
        pairs.extend(self.http.map(|address| text("http", address.to_string())));
        pairs.extend(self.others.iter().map(|(key, value)| (key.clone(), value.clone())));
        pairs.push(text(STATE, self.state.to_string()));
        pairs
    }

    /// Parses facts, or returns `None` if they are incomplete. `address` is the fallback address.
    pub(super) fn read<'a>(
        pairs: impl Iterator<Item = (&'a str, &'a str)>,
        address: SocketAddr,
    ) -> Option<Self> {
        let mut facts = Self::new("", address, State::Joining);
        facts.version.clear();
        let mut is_complete = false;
        for (key, value) in pairs {
            match key {
                "name" => value.clone_into(&mut facts.name),
                "address" => facts.address = value.parse().unwrap_or(address),
                "version" => value.clone_into(&mut facts.version),
                ROLE => value.clone_into(&mut facts.role),
                "host" => value.clone_into(&mut facts.host),
                "zone" => value.clone_into(&mut facts.zone),
                FORMATION => facts.formation = value.parse().ok(),
                "resp" => facts.resp = value.parse().ok(),
                "http" => facts.http = value.parse().ok(),
                STATE => {
                    facts.state = value.parse().unwrap_or(State::Joining);
                    is_complete = true;
                }
                other => {
                    facts.others.insert(other.to_owned(), value.to_owned());
                }
            }
        }
        is_complete.then_some(facts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_survive_their_text_form() {
        let address = "10.0.0.1:7400".parse().unwrap();
        for state in [State::Forming { expect: 3 }, State::Joining, State::Ready, State::Leaving] {
            let mut facts = Facts::new("a", address, state);
            facts.formation = Some(FormationId::first(u64::MAX));
            facts.resp = Some("127.0.0.1:6379".parse().unwrap());
            facts.others.insert("load".into(), "7".into());
            let pairs = facts.pairs();
            assert_eq!(pairs.last().unwrap().0, STATE);
            let read = Facts::read(pairs.iter().map(|(k, v)| (&**k, &**v)), address);
            assert_eq!(read, Some(facts));
        }
    }

    #[test]
    fn unknown_facts_are_tolerated() {
        let address = "10.0.0.1:7400".parse().unwrap();
        let pairs = [("state", "dreaming"), ("formation", "x"), ("resp", ""), ("new", "fact")];
        let facts = Facts::read(pairs.into_iter(), address).unwrap();
        assert_eq!((facts.state, facts.formation, facts.resp), (State::Joining, None, None));
        assert_eq!(facts.others["new"], "fact");
        assert_eq!(Facts::read([("name", "a")].into_iter(), address), None);
    }
}
