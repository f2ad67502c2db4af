//! Encodes a large request with entries once for all the followers that get the same one.
//!
//! The frame is remembered only while a stream holds it, so it takes no memory afterwards.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use openraft::entry::RaftEntry;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quorate_base::codec;
use quorate_base::ids::FormationId;

use super::raft::{LogId, Types, Vote};

/// A smaller frame is quicker to encode again.
const SHARED_BYTES_MIN: usize = 4 * 1024;

/// Identifies a request. Within a formation, the ids at both ends determine the entries.
#[derive(Debug, PartialEq)]
struct RequestId {
    formation: FormationId,
    vote: Vote,
    previous: Option<LogId>,
    last: Option<LogId>,
    committed: Option<LogId>,
}

struct SharedFrame(Arc<Bytes>);

impl AsRef<[u8]> for SharedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

#[derive(Debug, Default)]
pub(super) struct LargeFrame(Mutex<Option<(RequestId, Weak<Bytes>)>>);

impl LargeFrame {
    pub(super) fn encode(
        &self,
        formation: FormationId,
        request: &AppendEntriesRequest<Types>,
    ) -> Bytes {
        let id = RequestId {
            formation,
            vote: request.vote,
            previous: request.prev_log_id,
            last: request.entries.last().map(RaftEntry::log_id),
            committed: request.leader_commit,
        };
        let known =
            self.0.lock().as_ref().filter(|(it, _)| *it == id).and_then(|(_, it)| it.upgrade());
        if let Some(frame) = known {
            return Bytes::from_owner(SharedFrame(frame));
        }
        let frame = codec::encode(request);
        if frame.len() < SHARED_BYTES_MIN {
            return frame;
        }
        let frame = Arc::new(frame);
        *self.0.lock() = Some((id, Arc::downgrade(&frame)));
        Bytes::from_owner(SharedFrame(frame))
    }
}
