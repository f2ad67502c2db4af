//! The plain values that identify the ends of a link and the purpose of a stream.
//!
//! Invariant: a [`Class`] never changes its number on the wire.

use std::fmt;
use std::net::SocketAddr;

use quorate_base::ids::{FormationId, GroupId, Label, NodeId};
use serde::{Deserialize, Serialize};

/// This node's identity, as sent in its hello.
#[derive(Clone, Debug)]
pub struct Identity {
    /// The cluster's name. Nodes with a different cluster name are refused.
    pub cluster: Label,
    /// The id of this node.
    pub node: NodeId,
    /// The node's human-readable name.
    pub name: String,
    /// The address that peers should dial, if it differs from the socket's address.
    pub advertise: Option<SocketAddr>,
    /// Key-value settings that must be equal on all nodes. A peer with a different value is
    /// refused, and both sides report the key and the two values.
    pub settings: Vec<(String, String)>,
}

/// A node to connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer {
    /// The expected node id, or `None` to accept any node, such as a seed whose id is unknown.
    pub id: Option<NodeId>,
    /// The node's advertised address.
    pub address: SocketAddr,
}

/// The node at the other end of a link, as identified in the hello exchange.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remote {
    /// The node's id.
    pub id: NodeId,
    /// The node's human-readable name.
    pub name: String,
    /// The node's advertised address.
    pub address: SocketAddr,
}

impl Remote {
    /// Returns the [`Peer`] for opening a stream to this node.
    #[must_use]
    pub const fn peer(&self) -> Peer {
        Peer { id: Some(self.id), address: self.address }
    }
}

/// The traffic class of a stream, which determines its frame size limit and priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Class {
    /// Membership gossip.
    Gossip,
    /// Votes, read indices, bootstrap, renewals: small and urgent.
    Control,
    /// Log entries.
    Append,
    /// Snapshots: large and of low priority.
    Snapshot,
    /// Commands for the leader.
    Forward,
    /// Published messages.
    Publish,
    /// Committed entries and snapshots for nodes outside the Raft group.
    Follow,
    /// Application byte streams.
    Tunnel,
}

impl Class {
    /// All classes, ordered by their number on the wire.
    pub const ALL: [Self; 8] = [
        Self::Gossip,
        Self::Control,
        Self::Append,
        Self::Snapshot,
        Self::Forward,
        Self::Publish,
        Self::Follow,
        Self::Tunnel,
    ];

    /// Returns the QUIC stream priority. Higher priorities are sent first.
    pub(super) const fn priority(self) -> i32 {
        match self {
            Self::Control | Self::Append => 10,
            Self::Gossip => 8,
            Self::Forward => 5,
            Self::Follow => 3,
            Self::Publish | Self::Tunnel => 0,
            Self::Snapshot => -5,
        }
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gossip => "gossip",
            Self::Control => "control",
            Self::Append => "append",
            Self::Snapshot => "snapshot",
            Self::Forward => "forward",
            Self::Publish => "publish",
            Self::Follow => "follow",
            Self::Tunnel => "tunnel",
        })
    }
}

/// The purpose of a stream, declared in its first frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Purpose {
    /// The stream's traffic class.
    pub class: Class,
    /// The Raft group that the stream belongs to.
    pub group: GroupId,
    /// The cluster formation that the stream belongs to, or zero if irrelevant.
    pub formation: FormationId,
}
