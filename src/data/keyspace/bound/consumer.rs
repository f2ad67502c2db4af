//! Binds stream consumers to the session or client that last read under their name.
//!
//! When the owner ends, the consumer's pending entries are marked as long idle, so the next
//! XAUTOCLAIM takes them. Neither the entries nor the consumer are deleted.

use bytes::Bytes;
use quorate_base::codec;

use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::streams::entries::Stream;

/// Encodes a group and consumer name as one element name, for the ownership table in `stakes.rs`.
fn element(group: &Bytes, consumer: &Bytes) -> Bytes {
    codec::encode(&(group, consumer))
}

impl Stream {
    /// Returns `true` if the consumer encoded in `element` exists.
    pub(crate) fn has_consumer(&self, element: &[u8]) -> bool {
        let names = codec::decode::<(Bytes, Bytes)>(element).ok();
        let group = names.as_ref().and_then(|(group, _)| self.groups.get(group));
        group.zip(names.as_ref()).is_some_and(|(group, (_, name))| group.consumer(name).is_some())
    }
}

impl Reader<'_> {
    pub(crate) fn is_stream(&self, key: &[u8]) -> bool {
        matches!(self.collection::<Stream>(key), Ok(Some(_)))
    }
}

impl Writer<'_> {
    /// Binds a consumer to the owner of the current read, or unbinds it if there is none.
    pub(crate) fn bind_consumer(&mut self, key: &Bytes, group: &Bytes, consumer: &Bytes) {
        if !self.can_skip_stakes() {
            self.bind_value(key, Some(&element(group, consumer)));
        }
    }

    /// Drops the ownership records of consumers that were just removed.
    pub(crate) fn unbind_consumers(&mut self, key: &Bytes, group: &Bytes, consumers: &[Bytes]) {
        consumers.iter().for_each(|consumer| self.unbind(key, &element(group, consumer)));
    }

    /// Makes a consumer's pending entries claimable immediately, because its owner has ended.
    pub(crate) fn release_consumer(&mut self, key: &Bytes, element: &[u8]) {
        if let Ok((group, consumer)) = codec::decode::<(Bytes, Bytes)>(element) {
            let released = self.with_group(key, &group, |_, group| group.release(&consumer));
            debug_assert!(matches!(released, Ok(Some(()))), "a stake names a consumer");
        }
    }
}
