//! The hello exchange that opens a connection and identifies the node, cluster and settings.
//!
//! ```text
//! hello: min version u16 | max version u16 | Hello     reply: Welcome | Capabilities | store
//! ```
//!
//! A refused hello gets no reply: the connection is closed with the reason. The dialling node
//! checks the capabilities. Only one side makes each decision, so the two cannot disagree.

use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::codec;
use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

use super::capabilities::Capabilities;
use super::{Identity, Remote};

/// Oldest and newest supported protocol version. The feature level governs log contents.
const VERSIONS: (u16, u16) = (6, 6);
/// The oldest version that a hello offers. A node that is too old then replies, and can be refused
/// with [`UPGRADE_ADVICE`]. Its own refusal would only name the two ranges.
const OFFERED_MIN: u16 = 2;
const UPGRADE_ADVICE: &str =
    "runs a release before quorate 0.8.0; upgrade all nodes to 0.8.0 first";
/// Ends the reason of a refusal because the dialled node has a successor. The close code is that of
/// any refusal, so on the wire this text is the kind, and it must not change.
const REPLACED: &str = "is here, as after a restart";
/// Maximum size of a hello or its reply, in bytes.
pub(super) const SIZE_MAX: usize = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
struct Hello {
    cluster: String,
    node: NodeId,
    name: String,
    advertise: SocketAddr,
    /// Not read, but 0.8.0 expects the field.
    settings: Vec<(String, String)>,
    /// The node that the dialler expects at this address.
    expected: Option<NodeId>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Welcome {
    version: u16,
    node: NodeId,
    name: String,
    advertise: SocketAddr,
}

pub(super) fn hello(
    local: &Identity,
    caps: &Capabilities,
    advertise: SocketAddr,
    expected: Option<NodeId>,
) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u16(OFFERED_MIN);
    bytes.put_u16(VERSIONS.1);
    let hello = Hello {
        cluster: local.cluster.to_string(),
        node: local.node,
        name: local.name.clone(),
        advertise,
        settings: caps.settings.clone(),
        expected,
    };
    codec::encode_into(&hello, &mut bytes);
    bytes.freeze()
}

fn common_version(theirs: (u16, u16), ours: (u16, u16)) -> Option<u16> {
    let newest = theirs.1.min(ours.1);
    (newest >= theirs.0.max(ours.0)).then_some(newest)
}

/// Returns `true` if a hello comes from a release that is too old for a link.
pub(super) fn is_old_hello(hello: &[u8]) -> bool {
    matches!(*hello, [_, _, high, low, ..] if u16::from_be_bytes([high, low]) < VERSIONS.0)
}

/// The same for the reply to a hello.
pub(super) fn is_old_welcome(reply: &[u8]) -> bool {
    codec::decode_prefix::<Welcome>(reply).is_ok_and(|(welcome, _)| welcome.version < VERSIONS.0)
}

/// Returns `true` if a refusal only says that another node has taken the dialled one's address.
pub(super) fn is_replaced(reason: &str) -> bool {
    reason.ends_with(REPLACED)
}

/// Validates a peer's hello and returns the peer and the negotiated version. The error is a refusal
/// reason worded to make sense on both sides.
pub(super) fn validate(local: &Identity, hello: &[u8]) -> Result<(Remote, u16), String> {
    let Some((versions, rest)) = hello.split_first_chunk::<4>() else {
        return Err("malformed hello".into());
    };
    let [a, b, c, d] = *versions;
    let theirs = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
    if is_old_hello(hello) {
        return Err(format!("the dialling node {UPGRADE_ADVICE}"));
    }
    let Some(version) = common_version(theirs, VERSIONS) else {
        return Err(format!(
            "the dialling node speaks protocol versions {} to {}, the dialled node {} ({}) versions {} to {}",
            theirs.0, theirs.1, local.name, local.node, VERSIONS.0, VERSIONS.1
        ));
    };
    let hello: Hello = codec::decode(rest).map_err(|e| format!("malformed hello: {e}"))?;
    if hello.cluster != local.cluster.as_str() {
        return Err(format!(
            "the dialling node belongs to cluster '{}', the dialled node to '{}'",
            hello.cluster, local.cluster
        ));
    }
    if let Some(expected) =
        hello.expected.filter(|id| *id != local.node && hello.node != local.node)
    {
        let node = local.node;
        return Err(format!("node {expected} was expected, node {node} {REPLACED}"));
    }
    Ok((Remote { id: hello.node, name: hello.name, address: hello.advertise }, version))
}

/// Encodes the reply to an accepted hello.
pub(super) fn welcome(
    local: &Identity,
    caps: &Capabilities,
    advertise: SocketAddr,
    version: u16,
) -> Bytes {
    let welcome = Welcome { version, node: local.node, name: local.name.clone(), advertise };
    codec::encode(&(welcome, caps, &caps.store))
}

/// Parses the reply to a hello. Returns the peer and its capabilities, or a reason to refuse it.
pub(super) fn parse_welcome(
    reply: &[u8],
    expected: Option<NodeId>,
) -> Result<(Remote, Capabilities), String> {
    let malformed = |error| format!("malformed answer to the hello: {error}");
    let (welcome, _) = codec::decode_prefix::<Welcome>(reply).map_err(malformed)?;
    if welcome.version < VERSIONS.0 {
        return Err(format!("node {} {UPGRADE_ADVICE}", welcome.name));
    }
    if welcome.version > VERSIONS.1 {
        return Err(format!("the dialled node chose protocol version {}", welcome.version));
    }
    if let Some(expected) = expected.filter(|id| *id != welcome.node) {
        return Err(format!("node {expected} was expected, node {} is here", welcome.node));
    }
    let (_, caps, store) = codec::decode::<(Welcome, Capabilities, _)>(reply).map_err(malformed)?;
    let remote = Remote { id: welcome.node, name: welcome.name, address: welcome.advertise };
    Ok((remote, Capabilities { store, ..caps }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster: &str, node: u64) -> Identity {
        Identity {
            cluster: cluster.parse().unwrap(),
            node: NodeId::from_random(node),
            name: format!("n{node}"),
            advertise: None,
            settings: Vec::new(),
        }
    }

    fn capabilities() -> Capabilities {
        Capabilities { store: Some("s3://game/".to_owned()), ..Capabilities::initial(Vec::new()) }
    }

    fn address() -> SocketAddr {
        "10.0.0.1:7400".parse().unwrap()
    }

    fn hello(local: &Identity, expected: Option<NodeId>) -> Bytes {
        super::hello(local, &capabilities(), address(), expected)
    }

    fn hello_with_versions(local: &Identity, (min, max): (u16, u16)) -> Vec<u8> {
        [&min.to_be_bytes()[..], &max.to_be_bytes(), &hello(local, None)[4..]].concat()
    }

    fn welcome_round_trip(
        local: &Identity,
        version: u16,
    ) -> Result<(Remote, Capabilities), String> {
        parse_welcome(&welcome(local, &capabilities(), address(), version), Some(local.node))
    }

    #[test]
    fn matching_peers_are_accepted() {
        let local = identity("game", 1);
        let theirs = identity("game", 2);
        let (remote, version) = validate(&local, &hello(&theirs, Some(local.node))).unwrap();
        assert_eq!(remote, Remote { id: theirs.node, name: "n2".into(), address: address() });
        assert_eq!(version, VERSIONS.1);
        let (remote, caps) = welcome_round_trip(&local, version).unwrap();
        assert_eq!((remote.id, caps), (local.node, capabilities()));
    }

    #[test]
    fn a_node_older_than_0_8_is_told_the_way_whichever_side_dials() {
        let local = identity("game", 1);
        let old = identity("game", 2);
        let offer = hello(&local, None);
        let offered = (u16::from_be_bytes([offer[0], offer[1]]), VERSIONS.1);
        for newest in 2..=5 {
            let reason = validate(&local, &hello_with_versions(&old, (2, newest))).unwrap_err();
            assert!(reason.contains("upgrade all nodes to 0.8.0 first"), "{reason}");

            let version = common_version(offered, (2, newest)).expect("the old node replies");
            let name = old.name.clone();
            let reply = Welcome { version, node: old.node, name, advertise: address() };
            assert!(is_old_welcome(&codec::encode(&reply)));
            let reason = parse_welcome(&codec::encode(&reply), None).unwrap_err();
            assert!(reason.starts_with("node n2 "), "{reason}");
            assert!(reason.contains("upgrade all nodes to 0.8.0 first"), "{reason}");
        }
        assert_eq!(validate(&local, &hello_with_versions(&old, (2, 6))).unwrap().1, 6);
    }

    #[test]
    fn refusals_name_what_differs() {
        let local = identity("game", 1);
        let reason = validate(&local, &hello(&identity("chess", 2), None)).unwrap_err();
        assert!(reason.contains("'chess'") && reason.contains("'game'"), "{reason}");
        let other = Some(NodeId::from_random(9));
        let reason = validate(&local, &hello(&identity("game", 2), other)).unwrap_err();
        assert!(reason.contains("0000000000009"), "{reason}");
    }

    #[test]
    fn a_rolling_upgrade_speaks_the_newest_version_of_both() {
        assert_eq!(common_version((1, 1), (1, 3)), Some(1));
        assert_eq!(common_version((1, 3), (1, 1)), Some(1));
        assert_eq!(common_version((2, 5), (1, 3)), Some(3));
        assert_eq!(common_version((4, 5), (1, 3)), None);
        assert_eq!(common_version((1, 3), (4, 5)), None);
        // A nonsensical range overlaps no other range.
        assert_eq!(common_version((3, 1), (1, 3)), None);
        // A newer node is accepted if it still supports this node's version.
        let local = identity("game", 1);
        let theirs = hello_with_versions(&identity("game", 2), (VERSIONS.1, VERSIONS.1 + 4));
        let (_, version) = validate(&local, &theirs).unwrap();
        assert_eq!(version, VERSIONS.1);
        assert!(welcome_round_trip(&local, VERSIONS.1 + 1).is_err());
    }

    #[test]
    fn another_version_range_is_refused_before_the_rest_is_read() {
        let local = identity("game", 1);
        let reason = validate(&local, &[0, 7, 0, 9, 0xff, 0xff]).unwrap_err();
        assert!(reason.contains("versions 7 to 9") && reason.contains("6 to 6"), "{reason}");
        assert!(validate(&local, &[0, 1]).is_err());
        assert!(validate(&local, &[0, 6, 0, 6, 9, 9]).is_err());
    }
}
