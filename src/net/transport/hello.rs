//! The hello exchange that opens a connection and identifies the node, cluster and settings.
//!
//! ```text
//! hello: min version u16 | max version u16 | Hello     reply: Welcome | Capabilities (since v4) | store (since v6)
//! ```
//!
//! A refused hello gets no reply: the connection is closed with the reason. The dialling node
//! checks the capabilities, because the hello must stay readable for release 0.2.0. Only one side
//! makes each decision, so the two cannot disagree.

use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};
use quorate_base::codec;
use quorate_base::ids::NodeId;
use serde::{Deserialize, Serialize};

use super::capabilities::{Capabilities, difference};
use super::{Identity, Remote};

/// Oldest and newest supported protocol version. The feature level governs log contents.
const VERSIONS: (u16, u16) = (2, 6);
/// The first protocol version that exchanges [`Capabilities`].
pub const CAPABILITIES_SINCE: u16 = 4;
/// The first protocol version in which messages and byte streams resume after a broken stream.
pub(crate) const RESUMPTION_SINCE: u16 = 5;
/// The first protocol version in which a node names its store, and a refused byte stream its cause.
pub(crate) const STORE_SINCE: u16 = 6;
/// Maximum size of a hello or its reply, in bytes.
pub(super) const SIZE_MAX: usize = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
struct Hello {
    cluster: String,
    node: NodeId,
    name: String,
    advertise: SocketAddr,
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
    bytes.put_u16(VERSIONS.0);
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

/// Validates a peer's hello and returns the peer and the negotiated version. The error is a refusal
/// reason worded to make sense on both sides.
pub(super) fn validate(
    local: &Identity,
    caps: &Capabilities,
    hello: &[u8],
) -> Result<(Remote, u16), String> {
    let Some((versions, rest)) = hello.split_first_chunk::<4>() else {
        return Err("malformed hello".into());
    };
    let [a, b, c, d] = *versions;
    let theirs = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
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
    if version < CAPABILITIES_SINCE
        && let Some(reason) =
            outdated(&hello.name, caps).or_else(|| difference(&hello.settings, &caps.settings))
    {
        return Err(reason);
    }
    if let Some(expected) =
        hello.expected.filter(|id| *id != local.node && hello.node != local.node)
    {
        let node = local.node;
        return Err(format!(
            "node {expected} was expected, node {node} is here, as after a restart"
        ));
    }
    Ok((Remote { id: hello.node, name: hello.name, address: hello.advertise }, version))
}

/// Returns a refusal reason if a peer that predates capabilities is too old for this cluster.
pub(super) fn outdated(name: &str, local: &Capabilities) -> Option<String> {
    Capabilities::fixed(Vec::new()).too_old(name, local)
}

/// Encodes the reply to an accepted hello.
pub(super) fn welcome(
    local: &Identity,
    caps: &Capabilities,
    advertise: SocketAddr,
    version: u16,
) -> Bytes {
    let welcome = Welcome { version, node: local.node, name: local.name.clone(), advertise };
    if version < CAPABILITIES_SINCE {
        codec::encode(&welcome)
    } else if version < STORE_SINCE {
        codec::encode(&(welcome, caps))
    } else {
        codec::encode(&(welcome, caps, &caps.store))
    }
}

/// Parses the reply to a hello that carried the settings of `sent`. Returns the peer, the
/// negotiated version and the peer's capabilities, or a reason to refuse the peer.
pub(super) fn parse_welcome(
    reply: &[u8],
    sent: &Capabilities,
    expected: Option<NodeId>,
) -> Result<(Remote, u16, Capabilities), String> {
    let malformed = |error| format!("malformed answer to the hello: {error}");
    let (welcome, _) = codec::decode_prefix::<Welcome>(reply).map_err(malformed)?;
    if !(VERSIONS.0..=VERSIONS.1).contains(&welcome.version) {
        return Err(format!("the dialled node chose protocol version {}", welcome.version));
    }
    if let Some(expected) = expected.filter(|id| *id != welcome.node) {
        return Err(format!("node {expected} was expected, node {} is here", welcome.node));
    }
    let caps = if welcome.version < CAPABILITIES_SINCE {
        // An old peer accepts a hello only if the settings equal its own.
        Capabilities::fixed(sent.settings.clone())
    } else if welcome.version < STORE_SINCE {
        codec::decode::<(Welcome, Capabilities)>(reply).map_err(malformed)?.1
    } else {
        let (_, caps, store) =
            codec::decode::<(Welcome, Capabilities, _)>(reply).map_err(malformed)?;
        Capabilities { store, ..caps }
    };
    let remote = Remote { id: welcome.node, name: welcome.name, address: welcome.advertise };
    Ok((remote, welcome.version, caps))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster: &str, node: u64, settings: &[(&str, &str)]) -> Identity {
        Identity {
            cluster: cluster.parse().unwrap(),
            node: NodeId::from_random(node),
            name: format!("n{node}"),
            advertise: None,
            settings: settings.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect(),
        }
    }

    fn capabilities(identity: &Identity) -> Capabilities {
        Capabilities::fixed(identity.settings.clone())
    }

    fn hello(local: &Identity, advertise: SocketAddr, expected: Option<NodeId>) -> Bytes {
        super::hello(local, &capabilities(local), advertise, expected)
    }

    /// The hello of release 0.2.0.
    fn old_hello(local: &Identity, expected: Option<NodeId>) -> Vec<u8> {
        [&[0, 2, 0, 3], &hello(local, address(), expected)[4..]].concat()
    }

    fn validate(local: &Identity, hello: &[u8]) -> Result<(Remote, u16), String> {
        super::validate(local, &capabilities(local), hello)
    }

    fn welcome_round_trip(
        local: &Identity,
        version: u16,
    ) -> Result<(Remote, u16, Capabilities), String> {
        parse_welcome(
            &welcome(local, &capabilities(local), address(), version),
            &capabilities(local),
            Some(local.node),
        )
    }

    #[test]
    fn old_release_is_refused_with_both_versions_after_level_rises() {
        let local = identity("game", 1, &[]);
        let theirs = old_hello(&identity("game", 2, &[]), None);
        let mut caps =
            Capabilities { release: "0.3.0".into(), supported: 3, ..capabilities(&local) };
        assert_eq!(super::validate(&local, &caps, &theirs).unwrap().1, 3);
        caps.level = 3;
        let reason = super::validate(&local, &caps, &theirs).unwrap_err();
        assert!(["n2", "0.2.0", "0.3.0"].iter().all(|word| reason.contains(word)), "{reason}");
    }

    fn address() -> SocketAddr {
        "10.0.0.1:7400".parse().unwrap()
    }

    #[track_caller]
    fn check_refused(theirs: &Identity, expected: Option<NodeId>, words: &[&str]) {
        let local = identity("game", 1, &[("session_timeout", "2s")]);
        let reason = validate(&local, &old_hello(theirs, expected)).unwrap_err();
        assert!(words.iter().all(|word| reason.contains(word)), "{reason}");
    }

    #[test]
    fn matching_peers_are_accepted() {
        let local = identity("game", 1, &[("session_timeout", "2s")]);
        let theirs = identity("game", 2, &[("session_timeout", "2s")]);
        let (remote, version) =
            validate(&local, &hello(&theirs, address(), Some(local.node))).unwrap();
        assert_eq!(remote, Remote { id: theirs.node, name: "n2".into(), address: address() });
        let (remote, negotiated, _) = welcome_round_trip(&local, version).unwrap();
        assert_eq!((remote.id, negotiated), (local.node, VERSIONS.1));
    }

    #[test]
    fn only_a_peer_that_reads_the_store_is_told_it() {
        let local = identity("game", 1, &[]);
        let caps = Capabilities { store: Some("s3://game/".to_owned()), ..capabilities(&local) };
        let told = |version| {
            parse_welcome(&welcome(&local, &caps, address(), version), &caps, None).unwrap().2.store
        };
        assert_eq!([told(STORE_SINCE - 1), told(STORE_SINCE)], [None, caps.store.clone()]);
    }

    #[test]
    fn refusals_name_what_differs() {
        let setting = [("session_timeout", "2s")];
        let other = NodeId::from_random(9);
        check_refused(&identity("chess", 2, &setting), None, &["'chess'", "'game'"]);
        check_refused(&identity("game", 2, &setting), Some(other), &["0000000000009"]);
        let setting = [("session_timeout", "3s")];
        check_refused(&identity("game", 2, &setting), None, &["session_timeout", "'3s'", "'2s'"]);
        check_refused(&identity("game", 2, &[]), None, &["session_timeout", "nothing", "'2s'"]);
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
        let local = identity("game", 1, &[]);
        let mut theirs = hello(&identity("game", 2, &[]), address(), None).to_vec();
        theirs[2..4].copy_from_slice(&(VERSIONS.1 + 4).to_be_bytes());
        let (_, version) = validate(&local, &theirs).unwrap();
        assert_eq!(version, VERSIONS.1);
        assert!(welcome_round_trip(&local, VERSIONS.1 + 1).is_err());
    }

    #[test]
    fn another_version_range_is_refused_before_the_rest_is_read() {
        let local = identity("game", 1, &[]);
        let reason = validate(&local, &[0, 7, 0, 9, 0xff, 0xff]).unwrap_err();
        assert!(reason.contains("versions 7 to 9") && reason.contains("2 to 6"), "{reason}");
        assert!(validate(&local, &[0, 1]).is_err());
        assert!(validate(&local, &[0, 2, 0, 2, 9, 9]).is_err());
    }
}
