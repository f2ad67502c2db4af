//! One send queue per peer, for messages that may be lost. They are written when there is a link.
//!
//! ```text
//! push ──► queue of the peer (bounded, drops when full) ──task: dial, write──► stream of frames
//!                └── the peer cannot be reached: drops for a while, then ends and may begin anew
//! ```
//!
//! Nothing is sent again. Invariant: a push neither waits nor fails, whatever the peer does.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::frame::FrameSender;
use super::stream::StreamHeader;
use super::{Error, Peer, Purpose, Shared};

/// How many messages wait for one peer.
const QUEUE_MAX: usize = 64;
/// How many peers have a queue at once.
const QUEUES_MAX: usize = 4_096;
/// For how long messages to a peer that could not be reached are dropped.
const UNREACHABLE_BACKOFF: Duration = Duration::from_millis(500);
/// For how long messages to a peer that refused are dropped; only an operator can change its mind.
const REFUSED_BACKOFF: Duration = Duration::from_secs(5);

/// Send queues for one purpose, one to each peer that something was pushed to. They end with the transport.
pub struct SendQueues {
    shared: Arc<Shared>,
    purpose: Purpose,
    queues: Mutex<BTreeMap<SocketAddr, mpsc::Sender<Bytes>>>,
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

    /// Sends a message to whichever node is at `to`, if that can be done; tells whether it was
    /// taken or dropped at once.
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
        tokio::spawn(run(Arc::clone(&self.shared), self.purpose, to, queue_rx));
        is_queued
    }
}

/// Keeps one queue until its peer is gone; if it never was there, leaves it alone for a while.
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
        // The way back stays open: it tells when the peer is gone.
        Ok((sender, _receiver, _)) => return write(sender, &mut queue_rx).await,
        Err(Error::Refused { .. }) => REFUSED_BACKOFF,
        Err(error) => {
            tracing::debug!(%to, class = %purpose.class, "no stream to this peer: {error}");
            UNREACHABLE_BACKOFF
        }
    };
    tokio::time::sleep(backoff).await;
}

async fn write(mut sender: FrameSender, queue_rx: &mut mpsc::Receiver<Bytes>) {
    let mut messages = Vec::new();
    loop {
        tokio::select! {
            biased;
            count = queue_rx.recv_many(&mut messages, QUEUE_MAX) => {
                if count == 0 || sender.send_all(&mut messages).await.is_err() {
                    return;
                }
            }
            () = sender.stopped() => return,
        }
    }
}
