//! The first frame of a stream, which gives its purpose and thus its limits.
//!
//! Invariant: every stream except the hello's begins with one.

use std::net::SocketAddr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::calls::HEADER_LEN;
use super::frame::{FrameReceiver, FrameSender};
use super::{Config, Error, Purpose};
use crate::codec;

/// The most bytes of a first frame.
pub(super) const HEADER_BYTES_MAX: usize = 64;

/// What a stream's first frame says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StreamHeader {
    pub(super) purpose: Purpose,
    pub(super) is_calls: bool,
}

impl StreamHeader {
    pub(super) fn encode(self) -> Bytes {
        codec::encode(&self)
    }

    pub(super) fn decode(frame: &[u8]) -> Result<Self, Error> {
        codec::decode(frame).map_err(|_| Error::Malformed { what: "purpose of a stream" })
    }

    /// Gives the largest frame of the stream.
    pub(super) fn limit(self, config: &Config) -> usize {
        let limit = config.frame_max.of(self.purpose.class);
        if self.is_calls { limit.saturating_add(HEADER_LEN) } else { limit }
    }

    /// Makes the accepting side's ends of the stream.
    pub(super) fn into_halves(
        self,
        config: &Config,
        stream: quinn::SendStream,
        mut receiver: FrameReceiver,
        address: SocketAddr,
    ) -> (FrameSender, FrameReceiver) {
        let class = self.purpose.class;
        let limit = self.limit(config);
        prioritize(&stream, self);
        receiver.set_class(class, limit);
        (FrameSender::new(stream, address, class, limit), receiver)
    }
}

/// Gives the stream its class's place among those that wait.
pub(super) fn prioritize(stream: &quinn::SendStream, header: StreamHeader) {
    // A stream that is closed already needs no place.
    let _closed = stream.set_priority(header.purpose.class.priority());
}
