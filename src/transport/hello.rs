//! The hello, a connection's first message, and its answer. It names the node, its cluster and its
//! settings.
//!
//! ```text
//! hello:   oldest version u16 | newest version u16 | Hello, encoded          answer: Welcome, encoded; from version 4 on Terms
//! ```
//!
//! Encodes and checks them. A refused hello has no answer: the connection is closed with the
//! reason. The dialling node checks the terms, because the hello must stay readable for release
//! 0.2.0. Invariant: both sides agree on the verdict, because only one side gives it.

use std::net::SocketAddr;

use bytes::{BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use super::terms::{Terms, difference};
use super::{Identity, Remote};
use crate::codec;
use crate::ids::NodeId;

/// The oldest and the newest version of the node-to-node protocol that this node speaks. What the log may hold is up to the feature level.
const VERSIONS: (u16, u16) = (2, 4);
/// The first version that has [`Terms`].
pub(crate) const TERMS_SINCE: u16 = 4;
/// Why a node refuses itself, which is not a mistake: its own name may be among its seeds.
pub(super) const ITSELF: &str = "both ends are the same node";
/// The most bytes a hello or its answer may have.
pub(super) const SIZE_MAX: usize = 64 * 1024;

#[derive(Debug, Serialize, Deserialize)]
struct Hello {
    cluster: String,
    node: NodeId,
    name: String,
    advertise: SocketAddr,
    settings: Vec<(String, String)>,
    /// Whom the dialler expects to meet.
    expected: Option<NodeId>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Welcome {
    version: u16,
    node: NodeId,
    name: String,
    advertise: SocketAddr,
}

/// Makes the hello of this node.
pub(super) fn hello(
    own: &Identity,
    terms: &Terms,
    advertise: SocketAddr,
    expected: Option<NodeId>,
) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_u16(VERSIONS.0);
    bytes.put_u16(VERSIONS.1);
    let hello = Hello {
        cluster: own.cluster.to_string(),
        node: own.node,
        name: own.name.clone(),
        advertise,
        settings: terms.settings.clone(),
        expected,
    };
    codec::encode_into(&hello, &mut bytes);
    bytes.freeze()
}

/// Gives the version that both sides speak, the newest if there are several.
fn common(theirs: (u16, u16), ours: (u16, u16)) -> Option<u16> {
    let newest = theirs.1.min(ours.1);
    (newest >= theirs.0.max(ours.0)).then_some(newest)
}

/// Judges the hello of a peer; gives it, and the version to speak. The error is the reason, in words that hold on both sides.
pub(super) fn judge(own: &Identity, terms: &Terms, hello: &[u8]) -> Result<(Remote, u16), String> {
    let Some((versions, rest)) = hello.split_first_chunk::<4>() else {
        return Err("malformed hello".into());
    };
    let [a, b, c, d] = *versions;
    let theirs = (u16::from_be_bytes([a, b]), u16::from_be_bytes([c, d]));
    let Some(version) = common(theirs, VERSIONS) else {
        return Err(format!(
            "the dialling node speaks protocol versions {} to {}, the dialled node {} ({}) versions {} to {}",
            theirs.0, theirs.1, own.name, own.node, VERSIONS.0, VERSIONS.1
        ));
    };
    let hello: Hello = codec::decode(rest).map_err(|e| format!("malformed hello: {e}"))?;
    if hello.cluster != own.cluster.as_str() {
        return Err(format!(
            "the dialling node belongs to cluster '{}', the dialled node to '{}'",
            hello.cluster, own.cluster
        ));
    }
    if version < TERMS_SINCE
        && let Some(reason) =
            outdated(&hello.name, terms).or_else(|| difference(&hello.settings, &terms.settings))
    {
        return Err(reason);
    }
    if hello.node == own.node {
        return Err(ITSELF.into());
    }
    if let Some(expected) = hello.expected.filter(|id| *id != own.node) {
        return Err(format!("node {expected} was expected, node {} is here", own.node));
    }
    Ok((Remote { id: hello.node, name: hello.name, address: hello.advertise }, version))
}

/// Says why a node that speaks a version without terms is too old, if it is.
pub(super) fn outdated(name: &str, own: &Terms) -> Option<String> {
    Terms::fixed(Vec::new()).too_old(name, own)
}

/// Makes the answer to a hello that was not refused.
pub(super) fn welcome(own: &Identity, terms: &Terms, advertise: SocketAddr, version: u16) -> Bytes {
    let welcome = Welcome { version, node: own.node, name: own.name.clone(), advertise };
    if version < TERMS_SINCE { codec::encode(&welcome) } else { codec::encode(&(welcome, terms)) }
}

/// Reads the answer to a hello with the terms `told`; gives the peer, the version to speak, and the peer's terms. The error is the
/// reason to refuse the peer in turn.
pub(super) fn welcomed(
    answer: &[u8],
    told: &Terms,
    expected: Option<NodeId>,
) -> Result<(Remote, u16, Terms), String> {
    let malformed = |error| format!("malformed answer to the hello: {error}");
    let (welcome, _) = codec::decode_start::<Welcome>(answer).map_err(malformed)?;
    if !(VERSIONS.0..=VERSIONS.1).contains(&welcome.version) {
        return Err(format!("the dialled node chose protocol version {}", welcome.version));
    }
    if let Some(expected) = expected.filter(|id| *id != welcome.node) {
        return Err(format!("node {expected} was expected, node {} is here", welcome.node));
    }
    let terms = if welcome.version < TERMS_SINCE {
        // It has found its settings equal to those of the hello.
        Terms::fixed(told.settings.clone())
    } else {
        codec::decode::<(Welcome, Terms)>(answer).map_err(malformed)?.1
    };
    let remote = Remote { id: welcome.node, name: welcome.name, address: welcome.advertise };
    Ok((remote, welcome.version, terms))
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

    fn terms(of: &Identity) -> Terms {
        Terms::fixed(of.settings.clone())
    }

    fn hello(own: &Identity, advertise: SocketAddr, expected: Option<NodeId>) -> Bytes {
        super::hello(own, &terms(own), advertise, expected)
    }

    /// The hello of release 0.2.0.
    fn old_hello(own: &Identity, expected: Option<NodeId>) -> Vec<u8> {
        [&[0, 2, 0, 3], &hello(own, address(), expected)[4..]].concat()
    }

    fn judge(own: &Identity, hello: &[u8]) -> Result<(Remote, u16), String> {
        super::judge(own, &terms(own), hello)
    }

    fn answered(own: &Identity, version: u16) -> Result<(Remote, u16, Terms), String> {
        welcomed(&welcome(own, &terms(own), address(), version), &terms(own), Some(own.node))
    }

    #[test]
    fn a_node_of_the_release_before_is_told_both_versions_once_the_level_has_risen() {
        let (own, theirs) = (identity("game", 1, &[]), old_hello(&identity("game", 2, &[]), None));
        let mut terms = Terms { release: "0.3.0".into(), supported: 3, ..terms(&own) };
        assert_eq!(super::judge(&own, &terms, &theirs).unwrap().1, 3);
        terms.level = 3;
        let reason = super::judge(&own, &terms, &theirs).unwrap_err();
        assert!(["n2", "0.2.0", "0.3.0"].iter().all(|word| reason.contains(word)), "{reason}");
    }

    fn address() -> SocketAddr {
        "10.0.0.1:7400".parse().unwrap()
    }

    #[track_caller]
    fn check_refused(theirs: &Identity, expected: Option<NodeId>, words: &[&str]) {
        let own = identity("game", 1, &[("session_timeout", "2s")]);
        let reason = judge(&own, &old_hello(theirs, expected)).unwrap_err();
        assert!(words.iter().all(|word| reason.contains(word)), "{reason}");
    }

    #[test]
    fn equal_peers_meet() {
        let own = identity("game", 1, &[("session_timeout", "2s")]);
        let theirs = identity("game", 2, &[("session_timeout", "2s")]);
        let (remote, version) = judge(&own, &hello(&theirs, address(), Some(own.node))).unwrap();
        assert_eq!(remote, Remote { id: theirs.node, name: "n2".into(), address: address() });
        let (remote, spoken, _) = answered(&own, version).unwrap();
        assert_eq!((remote.id, spoken), (own.node, VERSIONS.1));
    }

    #[test]
    fn refusals_name_what_differs() {
        let setting = [("session_timeout", "2s")];
        let other = NodeId::from_random(9);
        check_refused(&identity("chess", 2, &setting), None, &["'chess'", "'game'"]);
        check_refused(&identity("game", 1, &setting), None, &["both ends"]);
        check_refused(&identity("game", 2, &setting), Some(other), &["0000000000009"]);
        let setting = [("session_timeout", "3s")];
        check_refused(&identity("game", 2, &setting), None, &["session_timeout", "'3s'", "'2s'"]);
        check_refused(&identity("game", 2, &[]), None, &["session_timeout", "nothing", "'2s'"]);
    }

    #[test]
    fn a_rolling_upgrade_speaks_the_newest_version_of_both() {
        assert_eq!(common((1, 1), (1, 3)), Some(1));
        assert_eq!(common((1, 3), (1, 1)), Some(1));
        assert_eq!(common((2, 5), (1, 3)), Some(3));
        assert_eq!(common((4, 5), (1, 3)), None);
        assert_eq!(common((1, 3), (4, 5)), None);
        // A nonsensical range overlaps no other range.
        assert_eq!(common((3, 1), (1, 3)), None);
        // A newer node that still speaks the version of this one is let in with it.
        let own = identity("game", 1, &[]);
        let mut theirs = hello(&identity("game", 2, &[]), address(), None).to_vec();
        theirs[2..4].copy_from_slice(&(VERSIONS.1 + 4).to_be_bytes());
        let (_, version) = judge(&own, &theirs).unwrap();
        assert_eq!(version, VERSIONS.1);
        assert!(answered(&own, VERSIONS.1 + 1).is_err());
    }

    #[test]
    fn another_version_range_is_refused_before_the_rest_is_read() {
        let own = identity("game", 1, &[]);
        let reason = judge(&own, &[0, 7, 0, 9, 0xff, 0xff]).unwrap_err();
        assert!(reason.contains("versions 7 to 9") && reason.contains("2 to 4"), "{reason}");
        assert!(judge(&own, &[0, 1]).is_err());
        assert!(judge(&own, &[0, 2, 0, 2, 9, 9]).is_err());
    }
}
