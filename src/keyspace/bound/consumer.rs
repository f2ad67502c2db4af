//! Stream consumers that are bound to the session or client that reads as them.
//!
//! When the owner ends, the consumer's pending entries count as delivered long ago, so the next
//! XAUTOCLAIM takes them. Invariant: the entries and the consumer are kept.

use bytes::Bytes;

use crate::codec;
use crate::keyspace::records::access::{Reader, Writer};
use crate::keyspace::streams::entries::Stream;

/// The names of a group and of one of its consumers, as they stand among the stakes in a stream.
fn element(group: &Bytes, consumer: &Bytes) -> Bytes {
    codec::encode(&(group, consumer))
}

impl Stream {
    /// Tells whether it has the consumer of a stake.
    pub(crate) fn has_consumer(&self, element: &[u8]) -> bool {
        let names = codec::decode::<(Bytes, Bytes)>(element).ok();
        let group = names.as_ref().and_then(|(group, _)| self.groups.get(group));
        group.zip(names.as_ref()).is_some_and(|(group, (_, name))| group.consumer(name).is_some())
    }
}

impl Reader<'_> {
    /// Tells whether a key holds a stream.
    pub(crate) fn is_stream(&self, key: &[u8]) -> bool {
        matches!(self.collection::<Stream>(key), Ok(Some(_)))
    }
}

impl Writer<'_> {
    /// A client has just read as this consumer. The consumer is now bound to that read's owner, if
    /// it has one.
    pub(crate) fn bind_consumer(&mut self, key: &Bytes, group: &Bytes, consumer: &Bytes) {
        if !self.can_skip_stakes() {
            self.bind_value(key, Some(&element(group, consumer)));
        }
    }

    /// Some consumers have just been removed.
    pub(crate) fn unbind_consumers(&mut self, key: &Bytes, group: &Bytes, consumers: &[Bytes]) {
        consumers.iter().for_each(|consumer| self.unbind(key, &element(group, consumer)));
    }

    /// Lets others have at once what is pending for a consumer whose owner has ended.
    pub(crate) fn release_consumer(&mut self, key: &Bytes, element: &[u8]) {
        if let Ok((group, consumer)) = codec::decode::<(Bytes, Bytes)>(element) {
            let released = self.with_group(key, &group, |_, group| group.release(&consumer));
            debug_assert!(matches!(released, Ok(Some(()))), "a stake names a consumer");
        }
    }
}
