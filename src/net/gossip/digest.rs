//! Works around an unchecked subtraction in the gossip engine when the list of nodes is long.
//!
//! ```text
//! message   number 2 │ version 1 │ kind 1 │ digest │ SYN: cluster's name; SYN-ACK: delta
//! digest    count 2 │ for each node: its id │ heartbeat 8 │ two versions 16        (a node: about 54 bytes)
//! id        length 2, text │ generation 8 │ 4 or 6, IP address │ port 2
//! ```
//!
//! chitchat answers a SYN with its own digest and fills the rest of 65,506 bytes with a delta.
//! Above about 1,200 nodes, mostly dead ones, no bytes are left. The subtraction then wraps, so the
//! delta is unbounded or chitchat panics.
//!
//! Such a SYN is therefore rewritten as a SYN-ACK with an empty delta. chitchat answers that with
//! only a delta, so the peer still catches up. Other messages pass unchanged. Source: chitchat
//! 0.11.2, `lib.rs`.

use std::borrow::Cow;

use parking_lot::Mutex;
use quorate_base::ordered::OrdSet;

const KIND_OFFSET: usize = 3;
const DIGEST_OFFSET: usize = 4;
const SYN: u8 = 0;
const SYN_ACK: u8 = 1;
const ACK: u8 = 2;
/// Encoding of an empty delta: just the end-of-blocks marker.
const NO_DELTA: u8 = 0;
/// chitchat's size limit for digest plus delta, in bytes.
const PAYLOAD_MAX: usize = 65_506;
const DELTA_MIN: usize = 4 * 1_024;
/// Size of a node's heartbeat and two versions in a digest.
const VERSIONS_LEN: usize = 24;

/// Tracks this node's digest in order to rewrite SYNs whose reply would overflow.
#[derive(Debug)]
pub(super) struct DigestGuard {
    /// The encoded cluster name that ends every SYN.
    syn_suffix: Vec<u8>,
    /// The digest of the last SYN sent.
    local: Mutex<Vec<u8>>,
}

impl DigestGuard {
    pub(super) fn new(cluster: &str) -> Self {
        let length = u16::try_from(cluster.len()).unwrap_or(u16::MAX);
        Self {
            syn_suffix: [&length.to_le_bytes()[..], cluster.as_bytes()].concat(),
            local: Mutex::default(),
        }
    }

    /// Returns the digest of `message` if it is a SYN of this cluster.
    fn syn_digest<'a>(&self, message: &'a [u8]) -> Option<&'a [u8]> {
        let body = message.strip_suffix(&self.syn_suffix[..])?;
        body.get(DIGEST_OFFSET..).filter(|_| body.get(KIND_OFFSET) == Some(&SYN))
    }

    pub(super) fn on_send(&self, message: &[u8]) {
        if let Some(digest) = self.syn_digest(message) {
            let mut local = self.local.lock();
            local.clear();
            local.extend_from_slice(digest);
        }
    }

    /// Returns an incoming message, rewritten as a SYN-ACK if its reply would overflow.
    pub(super) fn on_receive<'a>(&self, message: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(digest) = self.syn_digest(message) else { return message.into() };
        let local = self.local.lock();
        let has_space = |length: usize| length.saturating_add(DELTA_MIN) <= PAYLOAD_MAX;
        if has_space(local.len().saturating_add(digest.len()))
            || union_len(&local, digest).is_some_and(has_space)
        {
            return message.into();
        }
        let mut rewritten = message.get(..KIND_OFFSET).unwrap_or_default().to_vec();
        rewritten.push(SYN_ACK);
        rewritten.extend_from_slice(digest);
        rewritten.push(NO_DELTA);
        rewritten.into()
    }
}

pub(super) fn is_syn(message: &[u8]) -> bool {
    message.get(KIND_OFFSET) == Some(&SYN)
}

pub(super) fn is_empty_ack(message: &[u8]) -> bool {
    message.get(KIND_OFFSET..) == Some(&[ACK, NO_DELTA])
}

/// Returns the encoded size of the union of two digests, or `None` if either is malformed.
fn union_len(local: &[u8], other: &[u8]) -> Option<usize> {
    let known: OrdSet<&[u8]> = ids(local)?.into_iter().collect();
    let new = ids(other)?.into_iter().filter(|id| !known.contains(id));
    Some(new.fold(local.len(), |length, id| {
        length.saturating_add(id.len()).saturating_add(VERSIONS_LEN)
    }))
}

/// Returns the encoded node ids of a digest, or `None` if it is malformed.
fn ids(digest: &[u8]) -> Option<Vec<&[u8]>> {
    let Some((_count, mut rest)) = digest.split_first_chunk::<2>() else { return Some(Vec::new()) };
    let mut ids = Vec::new();
    while let Some((length, _)) = rest.split_first_chunk::<2>() {
        let address_at = usize::from(u16::from_le_bytes(*length)).checked_add(10)?;
        let port_at = address_at + if *rest.get(address_at)? == 4 { 5 } else { 17 };
        let (id, tail) = rest.split_at_checked(port_at + 2)?;
        ids.push(id);
        rest = tail.get(VERSIONS_LEN..)?;
    }
    Some(ids)
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Builds a SYN that lists `count` nodes, numbered from `first`.
    pub(in super::super) fn syn(cluster: &str, first: u32, count: u16) -> Vec<u8> {
        let mut message = vec![0x53, 0xb0, 0, SYN];
        message.extend(count.to_le_bytes());
        for node in (first..).take(count.into()) {
            message.extend(13_u16.to_le_bytes());
            message.extend(format!("{node:013x}").bytes());
            message.extend(1_u64.to_le_bytes());
            message.extend([4, 10, 1, 0, 1]);
            message.extend(7_400_u16.to_le_bytes());
            message.extend([5_u64, 0, 0].iter().flat_map(|number| number.to_le_bytes()));
        }
        message.extend(DigestGuard::new(cluster).syn_suffix);
        message
    }

    #[test]
    fn only_an_ack_without_news_is_empty() {
        use chitchat::{ChitchatMessage, Deserializable as _};
        let ack = [0x53, 0xb0, 0, ACK, NO_DELTA];
        let decoded = ChitchatMessage::deserialize(&mut &ack[..]);
        assert!(matches!(decoded, Ok(ChitchatMessage::Ack { .. })) && is_empty_ack(&ack));
        assert!(!is_empty_ack(&[0x53, 0xb0, 0, ACK, 2, 1, 0, 7, NO_DELTA]));
        assert!(!is_empty_ack(&syn("game", 0, 0)));
    }

    #[test]
    fn a_syn_is_changed_only_when_its_answer_would_have_no_space() {
        let digests = DigestGuard::new("game");
        let is_same = |message: &[u8]| *digests.on_receive(message) == *message;
        assert!(is_same(&syn("game", 0, 1_100)));
        assert!(!is_same(&syn("game", 0, 1_200)));
        assert!(is_same(&syn("chess", 0, 1_200)), "it is refused anyway");
        digests.on_send(&syn("game", 0, 1_000));
        assert!(is_same(&syn("game", 50, 1_000)), "most of them are the same");
        assert!(!is_same(&syn("game", 500, 1_000)));
        assert!(is_same(b"") && is_same(&[0; 70_000]));
    }
}
