//! The stream header: a first frame that declares a stream's purpose, and thus its limits.
//!
//! Every stream except the hello stream begins with a header.

use bytes::Bytes;
use quorate_base::codec;
use serde::{Deserialize, Serialize};

use super::calls::HEADER_LEN;
use super::frame::{FrameReceiver, FrameSender};
use super::health::Breaker;
use super::{Config, Error, Purpose};

pub(super) const HEADER_BYTES_MAX: usize = 64;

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

    /// Returns the stream's maximum frame size.
    pub(super) fn limit(self, config: &Config) -> usize {
        let limit = config.frame_max.of(self.purpose.class);
        if self.is_calls { limit.saturating_add(HEADER_LEN) } else { limit }
    }

    pub(super) fn into_halves(
        self,
        config: &Config,
        stream: quinn::SendStream,
        mut receiver: FrameReceiver,
        breaker: Breaker,
    ) -> (FrameSender, FrameReceiver) {
        let class = self.purpose.class;
        let limit = self.limit(config);
        prioritize(&stream, self);
        receiver.set_class(class, limit);
        (FrameSender::new(stream, breaker, class, limit), receiver)
    }
}

pub(super) fn prioritize(stream: &quinn::SendStream, header: StreamHeader) {
    // Fails only if the stream is already closed.
    let _closed = stream.set_priority(header.purpose.class.priority());
}
