//! Records that this node received log data that it cannot decode.
//!
//! The status shows the reason while the node is stuck. Invariant: the reason is logged once, and
//! cleared when the node makes progress.

use std::fmt::Display;

use openraft::EntryPayload;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use quorate_data::command::Level;
use quorate_net::transport;

use super::raft::Types;
use super::shared::Replica;

/// The last decoding error, and the applied index at which it occurred.
#[derive(Debug, Default)]
pub struct DecodeFailure(Mutex<Option<(u64, String)>>);

impl Replica {
    /// Records that `what` cannot be decoded, and returns the error message.
    pub fn cannot_read(&self, what: &str, cause: &dyn Display) -> String {
        let reason = format!(
            "this node (quorate {}) cannot read {what} from its cluster: {cause}",
            env!("CARGO_PKG_VERSION")
        );
        let applied = self.state.applied_index();
        let before = self.decode_failure.0.lock().replace((applied, reason.clone()));
        if before.is_none_or(|(at, _)| at != applied) {
            tracing::error!(applied, "{reason}");
        }
        reason
    }

    /// Records an oversized frame. Other stream errors are transient and ignored.
    pub fn record_error(&self, error: &transport::Error) {
        if matches!(error, transport::Error::TooLarge { .. }) {
            self.cannot_read("a frame", &format_args!("{error}; raise transport.frame_max"));
        }
    }

    /// Returns the last decoding error, unless an entry has been applied since.
    pub fn stuck_reason(&self) -> Option<String> {
        let failure = self.decode_failure.0.lock().clone();
        failure.filter(|(at, _)| *at == self.state.applied_index()).map(|(_, reason)| reason)
    }

    pub(crate) fn check_level(&self, what: &str, level: Level) -> Result<(), String> {
        let supported = self.local.supported;
        if level <= supported {
            return Ok(());
        }
        let cause = format!("feature level {level} is above its level {supported}; upgrade it");
        Err(self.cannot_read(what, &cause))
    }

    /// Rejects entries that raise the feature level beyond what this node supports, because its
    /// state would diverge after them.
    pub fn check_entries(&self, request: &AppendEntriesRequest<Types>) -> Result<(), String> {
        let levels = request.entries.iter().filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(proposal) => proposal.0.raises_to(),
            EntryPayload::Blank | EntryPayload::Membership(_) => None,
        });
        levels.max().map_or(Ok(()), |level| self.check_level("log entries", level))
    }
}
