//! Tracks which replica serves this node while it has no copy of the state, and the queries that
//! this replica has yet to answer.
//!
//! That replica is the *gateway*, and the stream to and from it is the *feed*, which
//! `light/attach.rs` runs. Invariant: a question is asked again on each new feed until it is
//! answered or cancelled.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ids::{FormationId, NodeId, Placement};
use quorate_base::ordered::OrdMap;
use quorate_net::transport::Peer;
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;

use super::feed_wire::{GatewayStatus, QUESTIONS_MAX, Question, Up, append_frames};

/// Identifies one feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub gateway: Peer,
    pub formation: FormationId,
    pub since: Instant,
}

#[derive(Debug, Default)]
struct Inner {
    attachment: Option<Attachment>,
    status: GatewayStatus,
    last_id: u64,
    questions: OrdMap<u64, (Question, oneshot::Sender<Bytes>)>,
    /// The last question that was sent on the current feed.
    last_sent: u64,
    cancelled: Vec<u64>,
    ping: Option<Up>,
    /// When the first ping since the gateway's last frame was queued.
    waiting_since: Option<Instant>,
    /// When this node last heard from a gateway that had a leader.
    last_led: Option<Instant>,
}

#[derive(Debug)]
pub struct Uplink {
    inner: Mutex<Inner>,
    /// Bounds the number of unanswered questions. Closed when the node stops.
    slots: Semaphore,
    filled: Notify,
    pub gateway: watch::Sender<Option<Peer>>,
    /// Notified when the feed or the gateway's status changes.
    pub changed: watch::Sender<()>,
    /// Replicas that a lookup has named, beside those in the roster.
    pub referrals: watch::Sender<Vec<(NodeId, Placement)>>,
    /// The feed is not read while this is held, so that a copy can catch up with it.
    pub pause: tokio::sync::Mutex<()>,
}

impl Default for Uplink {
    fn default() -> Self {
        let slots = Semaphore::new(QUESTIONS_MAX);
        Self {
            inner: Default::default(),
            slots,
            filled: Default::default(),
            gateway: Default::default(),
            changed: Default::default(),
            referrals: Default::default(),
            pause: Default::default(),
        }
    }
}

/// Cancels a question on drop, unless it was answered.
struct PendingQuestion<'a>(&'a Uplink, u64);

impl Drop for PendingQuestion<'_> {
    fn drop(&mut self) {
        let Self(uplink, id) = *self;
        let mut inner = uplink.inner.lock();
        if inner.questions.remove(&id).is_some() && id <= inner.last_sent {
            // It goes out with the next question or ping.
            inner.cancelled.push(id);
        }
    }
}

impl Uplink {
    /// Waits for the answer of the current or a later gateway. Returns `None` once stopped.
    pub(crate) async fn ask(&self, question: Question) -> Option<Bytes> {
        let _slot = self.slots.acquire().await.ok()?;
        let (done, answer) = oneshot::channel();
        let _pending = {
            let inner = &mut *self.inner.lock();
            if self.slots.is_closed() {
                return None;
            }
            inner.last_id += 1;
            inner.questions.insert(inner.last_id, (question, done));
            PendingQuestion(self, inner.last_id)
        };
        self.filled.notify_one();
        answer.await.ok()
    }

    pub(super) fn complete(&self, id: u64, body: Bytes) {
        if let Some((_, done)) = self.inner.lock().questions.remove(&id) {
            // The caller may have been cancelled.
            let _gone = done.send(body);
        }
    }

    pub fn stop(&self) {
        self.slots.close();
        self.inner.lock().questions.clear();
    }

    pub fn ping(&self, is_late: bool) {
        let mut inner = self.inner.lock();
        inner.ping = Some(Up::Ping { is_late });
        inner.waiting_since.get_or_insert_with(Instant::now);
        self.filled.notify_one();
    }

    /// Waits for frames to send on the current feed.
    pub async fn take_frames(&self) -> Vec<Bytes> {
        self.filled.notified().await;
        let inner = &mut *self.inner.lock();
        let mut frames = Vec::new();
        let ping = inner.ping.take();
        let cancels = inner.cancelled.drain(..).map(|id| Up::Cancel { id });
        let unsent = inner.questions.range(inner.last_sent + 1..);
        let asks =
            unsent.map(|(id, (question, _))| Up::Ask { id: *id, question: question.clone() });
        ping.into_iter().chain(cancels).chain(asks).for_each(|it| append_frames(&mut frames, &it));
        inner.last_sent = inner.last_id;
        frames
    }

    /// Begins or ends a feed.
    pub fn set_attachment(&self, attachment: Option<Attachment>) {
        let mut inner = self.inner.lock();
        // Resetting `last_sent` makes the next feed repeat every unanswered question.
        (inner.attachment, inner.last_sent, inner.waiting_since) = (attachment, 0, None);
        inner.status.has_route = false;
        inner.cancelled.clear();
        drop(inner);
        if let Some(Attachment { gateway, .. }) = attachment {
            self.gateway.send_if_modified(|current| current.replace(gateway) != Some(gateway));
        }
        self.filled.notify_one();
        self.changed.send_replace(());
    }

    /// Starts as a light node whose leader is known to be `leader`, before any feed.
    pub fn expect_leader(&self, leader: Option<NodeId>) {
        self.set_status(GatewayStatus { leader, ..GatewayStatus::default() });
    }

    pub(super) fn set_status(&self, status: GatewayStatus) {
        let inner = &mut *self.inner.lock();
        if status.leader.is_some() {
            inner.last_led = Some(Instant::now());
        }
        if std::mem::replace(&mut inner.status, status) != inner.status {
            self.changed.send_replace(());
        }
    }

    /// Records that a frame has arrived from the gateway.
    pub fn record_frame(&self) {
        let mut inner = self.inner.lock();
        inner.waiting_since = None;
        if inner.status.has_route {
            inner.last_led = Some(Instant::now());
        }
    }

    pub fn status(&self) -> GatewayStatus {
        self.inner.lock().status.clone()
    }

    pub fn attachment(&self) -> Option<Attachment> {
        self.inner.lock().attachment
    }

    /// Returns the current feed if its gateway can pass writes to the leader.
    pub fn route(&self) -> Option<Attachment> {
        let inner = self.inner.lock();
        inner.attachment.filter(|_| inner.status.has_route)
    }

    /// Returns for how long a ping has been unanswered.
    pub fn silence(&self) -> Duration {
        self.inner.lock().waiting_since.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Returns the time since a gateway with a leader was last heard.
    pub fn leaderless_for(&self) -> Duration {
        self.inner.lock().last_led.map_or(Duration::MAX, |at| at.elapsed())
    }
}
