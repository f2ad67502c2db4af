//! Describes one kind of game room, such as `match`, on this node: its rules, its known hosts, and
//! the names of its keys and services in the cluster.

use std::sync::Arc;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_net::tunnel;
use tokio::sync::Mutex;

use super::placement::Hosts;
use super::rules::Rules;
use super::wire::Wire;
use crate::api::{Error, ErrorKind, Result};
use crate::node::Node;
use crate::node::overview::ROOM_PREFIX;

const KIND_LEN_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Kind {
    pub(super) node: Node,
    pub(super) name: String,
    pub(super) rules: Rules,
    /// The name of the hash with each host's number of rooms.
    pub(super) hosts: String,
    /// The name of the hash with each host's release, and of the service that takes offers.
    pub(super) releases: String,
    pub(super) known_hosts: Mutex<Hosts>,
}

impl Kind {
    pub(super) fn new(node: &Node, name: &str, rules: Rules) -> Result<Arc<Self>> {
        if !(1..=KIND_LEN_MAX).contains(&name.len()) || name.contains('/') {
            let text = format!("the kind '{name}' must have 1 to {KIND_LEN_MAX} bytes and no '/'");
            return Err(Error::new(ErrorKind::Invalid, text));
        }
        node.game_server().note_rooms();
        Ok(Arc::new(Self {
            node: node.clone(),
            name: name.to_owned(),
            rules,
            hosts: format!("quorate:hosts:{name}"),
            releases: format!("quorate:releases:{name}"),
            known_hosts: Mutex::default(),
        }))
    }

    pub(super) fn path(&self, id: &str) -> String {
        format!("{}/{id}", self.name)
    }

    pub(super) fn claim_name(&self, id: &str) -> Bytes {
        format!("{ROOM_PREFIX}{}", self.path(id)).into()
    }

    /// Returns `true` if the room has a save, without fetching it.
    pub(super) async fn exists(&self, id: &str) -> Result<bool> {
        let found = self.node.survey_claims(vec![self.claim_name(id)], 0).await?;
        Ok(matches!(found[..], [(_, Some(_))]))
    }

    pub(super) async fn connect(&self, host: NodeId) -> Result<Wire, tunnel::Error> {
        self.node.connect_with_cause(host, self.releases.as_bytes()).await.map(Wire::new)
    }
}
