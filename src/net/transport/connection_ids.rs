//! Generates QUIC connection ids.
//!
//! quinn's `HashedConnectionIdGenerator` draws a random 24-bit nonce for each id. quinn checks
//! that a connection's id is unused, but does not check the id in a retry packet. If that id
//! belongs to an open connection, the dial's next packets go to that connection, and the dial times
//! out. With a thousand connections, this would hit one dial in a few thousand.
//!
//! The ids are signed, which lets a restarted process recognize one that it has issued before and
//! reset that connection, so its peers notice the restart at once.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

use quinn::{ConnectionId, ConnectionIdGenerator};
use quinn_proto::InvalidCid;

const NONCE_LEN: usize = 3;
const ID_LEN: usize = 8;

/// Generates ids in the format of quinn's generator, but uses each of the 16 million nonces once
/// before it repeats one.
///
/// Each pass through the nonces has its own unpredictable order. Only a connection from an earlier
/// pass can collide with a retry, and no more often than with random nonces.
///
/// The format must stay the same: a process sends a stateless reset only for ids that it
/// recognizes, and its predecessor at the same address may have run another release.
pub(super) struct DistinctIds {
    key: u64,
    /// The number of ids generated so far.
    count: u64,
    /// The secret order. It must differ from that of the previous process at this address.
    order: RandomState,
}

impl DistinctIds {
    pub(super) fn new(key: u64) -> Self {
        Self { key, count: 0, order: RandomState::new() }
    }

    /// Shuffles the low 24 bits of the count with a Feistel network, which is a permutation.
    fn next_nonce(&mut self) -> [u8; NONCE_LEN] {
        let pass = self.count >> 24;
        let (mut left, mut right) = ((self.count >> 12) & 0xfff, self.count & 0xfff);
        self.count = self.count.wrapping_add(1);
        for round in 0..8_u8 {
            (left, right) = (right, left ^ (self.order.hash_one((pass, round, right)) & 0xfff));
        }
        let [a, b, c, ..] = ((left << 12) | right).to_le_bytes();
        [a, b, c]
    }

    /// Appends a signature to `nonce`.
    fn sign(&self, nonce: [u8; NONCE_LEN]) -> ConnectionId {
        let mut hasher = rustc_hash::FxHasher::default();
        hasher.write_u64(self.key);
        hasher.write(&nonce);
        let [signature @ .., _, _, _] = hasher.finish().to_le_bytes();
        ConnectionId::new(&[nonce.as_slice(), signature.as_slice()].concat())
    }
}

impl ConnectionIdGenerator for DistinctIds {
    fn generate_cid(&mut self) -> ConnectionId {
        let nonce = self.next_nonce();
        self.sign(nonce)
    }

    fn validate(&self, id: &ConnectionId) -> Result<(), InvalidCid> {
        let nonce = id.first_chunk().ok_or(InvalidCid)?;
        if self.sign(*nonce) == *id { Ok(()) } else { Err(InvalidCid) }
    }

    fn cid_len(&self) -> usize {
        ID_LEN
    }

    fn cid_lifetime(&self) -> Option<Duration> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use quinn_proto::HashedConnectionIdGenerator;

    use super::*;

    #[test]
    fn ids_do_not_repeat() {
        // Random nonces would repeat about 75 times.
        let mut generator = DistinctIds::new(7);
        let ids: BTreeSet<_> = (0..50_000).map(|_| generator.generate_cid()).collect();
        assert_eq!(ids.len(), 50_000);
    }

    #[test]
    fn each_process_and_each_pass_has_its_own_order() {
        let first = |generator: &mut DistinctIds| [(); 4].map(|()| generator.generate_cid());
        let mut generator = DistinctIds::new(7);
        let ids = first(&mut generator);
        assert_ne!(ids, first(&mut DistinctIds::new(7)));
        generator.count = 1 << 24;
        assert_ne!(ids, first(&mut generator));
    }

    #[test]
    fn earlier_releases_and_this_one_recognize_each_others_ids() {
        let mut earlier = HashedConnectionIdGenerator::from_key(7);
        let mut current = DistinctIds::new(7);
        for _ in 0..100 {
            earlier.validate(&current.generate_cid()).unwrap();
            current.validate(&earlier.generate_cid()).unwrap();
        }
        assert_eq!(current.cid_len(), earlier.cid_len());
        DistinctIds::new(8).validate(&current.generate_cid()).unwrap_err();
    }
}
