//! What the nodes of a cluster say of it, put together.
//!
//! Owns: asking all endpoints for `/status` at once, and who leads by the highest term. Does not own: what follows from it.
//! Invariant: a node that does not answer within a second counts as silent, and delays the caller no longer than that.

use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::quorate::status;
use crate::harness::endpoint::Endpoint;

/// How long a node may take to tell its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What one node says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// Its place.
    pub slot: usize,
    /// `leader`, `follower` or `observer`.
    pub role: String,
    /// Its state: `ready` if it serves.
    pub state: String,
    /// Its term.
    pub term: u64,
    /// The ids of the voters, as it knows them.
    pub voters: Vec<String>,
}

/// What all nodes that answer say.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct View {
    /// One for each node that answered, in the order of the endpoints.
    pub statuses: Vec<NodeStatus>,
}

impl View {
    /// Returns the one that leads: of several that think so, the one of the latest term.
    #[must_use]
    pub fn leader(&self) -> Option<&NodeStatus> {
        let leaders = self.statuses.iter().filter(|node| node.role == "leader");
        leaders.max_by_key(|node| node.term)
    }

    /// Returns how many vote, and how many of them are behind `endpoints`, by the word of the leader.
    #[must_use]
    pub fn voters(&self, endpoints: &[Endpoint]) -> Option<(usize, usize)> {
        let voters = &self.leader()?.voters;
        let live =
            voters.iter().filter(|id| endpoints.iter().any(|endpoint| endpoint.id == **id)).count();
        Some((voters.len(), live))
    }

    /// Returns how many nodes serve.
    #[must_use]
    pub fn ready(&self) -> usize {
        self.statuses.iter().filter(|node| node.state == "ready").count()
    }
}

/// Asks all `endpoints` at once.
pub async fn fetch_view(endpoints: &[Endpoint]) -> View {
    let mut requests = JoinSet::new();
    for endpoint in endpoints {
        requests.spawn(fetch_status(endpoint.slot, endpoint.http));
    }
    let mut statuses: Vec<NodeStatus> = requests.join_all().await.into_iter().flatten().collect();
    statuses.sort_by_key(|node| endpoints.iter().position(|endpoint| endpoint.slot == node.slot));
    View { statuses }
}

async fn fetch_status(slot: usize, http: SocketAddr) -> Option<NodeStatus> {
    let json = timeout(STATUS_TIMEOUT, status(http)).await.ok()?.ok()?;
    let text = |path: &str| json.pointer(path).and_then(Value::as_str).map(str::to_owned);
    let voters = json.pointer("/voters")?.as_array()?;
    Some(NodeStatus {
        slot,
        role: text("/raft/role")?,
        state: text("/node/state")?,
        term: json.pointer("/raft/term")?.as_u64()?,
        voters: voters.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_with_the_higher_term_wins() {
        let node = |slot, role: &str, term, voters: &[&str]| NodeStatus {
            slot,
            role: role.into(),
            state: "ready".into(),
            term,
            voters: voters.iter().map(|id| (*id).to_owned()).collect(),
        };
        let view = View {
            statuses: vec![
                node(1, "leader", 3, &["a", "b"]),
                node(2, "leader", 4, &["a", "b", "c"]),
                node(3, "follower", 9, &[]),
            ],
        };
        assert_eq!(view.leader().map(|leader| leader.slot), Some(2));
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let endpoint = |slot, id: &str| Endpoint {
            slot,
            id: id.into(),
            resp: address,
            http: address,
            password: None,
        };
        assert_eq!(
            view.voters(&[endpoint(1, "a"), endpoint(2, "b"), endpoint(4, "d")]),
            Some((3, 2))
        );
        assert_eq!(View::default().voters(&[]), None);
        assert_eq!(view.ready(), 3);
    }
}
