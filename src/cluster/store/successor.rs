//! Warns a leader, through the object store, that a node which it cannot reach is waiting for the
//! lease.
//!
//! During an outage of the store, a leader normally keeps serving because its voters promise not to
//! take the lease (see `outage.rs`). A node outside its network gives no such promise, and takes
//! the lease once the renewals stop. So it announces itself in the object `head.waiting`.
//! Invariant: a leader that has read a current notice serves only for as long as its renewals
//! allow, which ends before the lease expires.
//!
//! The notice has the sequence number of the head that the node has seen, and is repeated after
//! every four renewals. The leader reads it every 10 s, and twice a second while a renewal is late.
//! A notice is current for 16 renewals. During those, the leader asks for no outage promises, cuts
//! its permit to that of its last renewal, and renews every 2 s. It ignores the notice once that
//! node has a session, and after `quorate recover`.

use quorate_base::codec;
use quorate_base::ids::{FormationId, NodeId};
use quorate_base::time::{beat, timeouts};
use quorate_disk::object_store::Error;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::head::{Head, Hold};
use super::leadership::Leadership;
use super::shared::FleetStore;

const NAME: &str = "head.waiting";
/// A waiting node repeats its notice after this many writes of the head.
const REPEAT_AFTER: u64 = 4;
/// A notice ends after this many. So it stays current for as long as the renewals fail.
const EXPIRES_AFTER: u64 = 16;

/// Says that `node` has waited beside the head with this tenure and sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Notice {
    node: NodeId,
    tenure: FormationId,
    sequence: u64,
}

impl Notice {
    fn is_within(self, writes: u64, head: &Head) -> bool {
        self.tenure == head.tenure && head.sequence < self.sequence.saturating_add(writes)
    }
}

impl FleetStore {
    /// Announces that this node waits for the head that it has last read, unless `last` still says so.
    pub(crate) async fn announce(&self, last: &mut Option<Notice>) -> Result<(), Error> {
        let head_read = self.notes.lock().head_read.clone();
        let head = head_read.as_ref().and_then(|it| it.found.head());
        let (Some(head), Some(address)) = (head, self.address()) else { return Ok(()) };
        if head.hold != Hold::Held || last.is_some_and(|it| it.is_within(REPEAT_AFTER, head)) {
            return Ok(());
        }
        let notice =
            Notice { node: self.replica.node, tenure: head.tenure, sequence: head.sequence };
        self.remote(&address)?.write_note(NAME, &codec::encode(&notice)).await?;
        *last = Some(notice);
        Ok(())
    }
}

impl Leadership {
    pub(super) fn has_successor(&self) -> bool {
        let head = self.written.borrow().clone().or_else(|| self.found.lock().clone());
        let notice = *self.successor.lock();
        notice.zip(head).is_some_and(|(notice, head)| notice.is_within(EXPIRES_AFTER, &head)) || {
            // After a hand-over, the other node waits for the lease before a notice can say so.
            let notes = self.store.notes.lock();
            notes.rival_at.is_some_and(|at| notes.sequence < at.saturating_add(EXPIRES_AFTER))
        }
    }

    /// Ignores the node that has announced itself, because it has joined or an operator says so.
    pub(super) fn dismiss_successor(&self) {
        if let Some(notice) = self.successor.lock().take() {
            *self.dismissed.lock() = Some(notice.node);
        }
    }
}

/// Reads the notice now and then, and often while a renewal is late.
pub(super) async fn watch(leadership: &Leadership) {
    let store = &leadership.store;
    let is_member = |node: NodeId| {
        node == store.replica.node
            || store.replica.state.with(|it| it.sessions().values().any(|it| it.node == node))
    };
    let mut due = Instant::now();
    loop {
        if (Instant::now() >= due || leadership.is_renewal_late())
            && let Ok(remote) = store.remote(&leadership.address)
            && let Ok(notice) = remote.read_note::<Notice>(NAME).await
        {
            due = Instant::now() + timeouts::CATCH_UP_TIMEOUT;
            let dismissed = *leadership.dismissed.lock();
            *leadership.successor.lock() = notice.filter(|it| Some(it.node) != dismissed);
        }
        let notice = *leadership.successor.lock();
        if notice.is_some_and(|it| is_member(it.node)) {
            leadership.dismiss_successor();
        }
        let has_successor = leadership.has_successor();
        store.notes.lock().has_successor = has_successor;
        if has_successor || store.locked_out_for().is_some() {
            // Earlier outage promises may have extended the permit.
            store.permit().shorten(*leadership.renewed_until.lock());
        }
        beat::next(timeouts::IDLE_INTERVAL).await;
    }
}
