//! Per-peer send queues for messages that may be lost.
//!
//! ```text
//! push ──► queue of the peer (bounded, drops when full) ──task: dial, write──► stream of frames
//!                └── peer unreachable: drops messages during a backoff; the next push redials
//! ```
//!
//! Nothing is resent, and a push never waits, whatever the peer does.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use tokio::sync::mpsc;

use super::frame::FrameSender;
use super::stream::StreamHeader;
use super::{Error, Peer, Purpose, Shared};

const QUEUE_MAX: usize = 64;
const QUEUES_MAX: usize = 4_096;
/// How long messages to an unreachable peer are dropped before redialling.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(500);
/// Backoff after a refusal. Longer, because only an operator can fix the cause.
const REFUSED_BACKOFF: Duration = Duration::from_secs(5);

/// Lossy per-peer send queues for one purpose, created on demand and closed with the transport.
pub struct SendQueues {
    shared: Arc<Shared>,
    purpose: Purpose,
    queues: Mutex<OrdMap<SocketAddr, mpsc::Sender<Bytes>>>,
}

impl fmt::Debug for SendQueues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SendQueues").field("purpose", &self.purpose).finish_non_exhaustive()
    }
}

impl SendQueues {
    pub(super) fn new(shared: Arc<Shared>, purpose: Purpose) -> Self {
        Self { shared, purpose, queues: Mutex::default() }
    }

    /// Queues a message for the node at `to`. Returns `false` if it was dropped immediately.
    pub fn push(&self, to: SocketAddr, message: Bytes) -> bool {
        let mut queues = self.queues.lock();
        if let Some(queue) = queues.get(&to)
            && !queue.is_closed()
        {
            return queue.try_send(message).is_ok();
        }
        if queues.len() >= QUEUES_MAX {
            queues.retain(|_, queue| !queue.is_closed());
        }
        if queues.len() >= QUEUES_MAX {
            return false;
        }
        let (queue, queue_rx) = mpsc::channel(QUEUE_MAX);
        let is_queued = queue.try_send(message).is_ok();
        queues.insert(to, queue);
        self.shared.owner.task("send queue").spawn(run(
            Arc::clone(&self.shared),
            self.purpose,
            to,
            queue_rx,
        ));
        is_queued
    }
}

/// Drains a queue until its peer disconnects, or backs off if the peer cannot be reached.
async fn run(
    shared: Arc<Shared>,
    purpose: Purpose,
    to: SocketAddr,
    mut queue_rx: mpsc::Receiver<Bytes>,
) {
    let peer = Peer { id: None, address: to };
    let opened = shared.open(&peer, StreamHeader { purpose, is_calls: false }).await;
    drop(shared);
    let backoff = match opened {
        // Keep the receiving half open for as long as the stream is in use.
        Ok((sender, _receiver, _)) => return write(sender, &mut queue_rx).await,
        Err(Error::Refused { .. }) => REFUSED_BACKOFF,
        Err(error) => {
            tracing::debug!(%to, class = %purpose.class, "no stream to this peer: {error}");
            UNREACHABLE_BACKOFF
        }
    };
    // Keeping the queue open during the backoff prevents `push` from redialling.
    tokio::time::sleep(backoff).await;
}

async fn write(mut sender: FrameSender, queue_rx: &mut mpsc::Receiver<Bytes>) {
    let mut messages = Vec::new();
    let timer = sender.idle_timer();
    let mut is_unused = false;
    loop {
        tokio::select! {
            biased;
            count = queue_rx.recv_many(&mut messages, QUEUE_MAX) => {
                if count == 0 || sender.send_all(&mut messages).await.is_err() {
                    return;
                }
                is_unused = false;
            }
            () = sender.stopped() => return,
            () = timer.tick() => if std::mem::replace(&mut is_unused, true) {
                return sender.finish();
            },
        }
    }
}
