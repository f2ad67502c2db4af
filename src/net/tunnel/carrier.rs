//! Carries the frames of a link on a transport stream, and on a new one after a pause.
//!
//! ```text
//! up ──the transport stream breaks, or a session ends──► paused ──its users give up──► failed
//!  ▲──────────── the dialling end opens a new one ─────────┘
//! ```
//!
//! Only a link with a resumable stream pauses; any other fails at once. Invariant: each end keeps
//! its frames until the other has confirmed them, and resumes with the first that the other has not
//! received. So no frame is lost or handled twice.
//!
//! A stream is *resumable* if both its ends have asked for that. When a link pauses, its other
//! streams fail as usual. Streams resume here and not in QUIC, because a connection often does not
//! outlast a stopped process (`transport/monitor.rs`). The price is a confirmation for every
//! 32 KiB, and the memory for the unconfirmed frames.
//!
//! The user of a stream decides how long a pause may last. The npm package makes the connections of
//! forwarded players resumable. It waits while the peer's life sign, a TCP port, shows that the
//! peer is stopped or waking, or while its own process is waking
//! (`bindings/node/src/life_sign.rs`). A dead process refuses the connection to that port at once,
//! and an unreachable machine costs 250 ms. The seats of Rust rooms do not need resumable streams,
//! because they keep each input until it is in a save (`api/room/relay.rs`).

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_base::codec;
use tokio::sync::mpsc;

use super::frame::{Frame, Message};
use super::link::Link;
use super::{PURPOSE, Services};
use crate::transport::{FrameReceiver, FrameSender, Peer, Transport};

/// The receiver confirms frames once they add up to this many bytes.
const CONFIRM_BYTES: usize = 32 * 1024;
/// The sender waits while it keeps this many bytes of unconfirmed frames.
const UNCONFIRMED_MAX: usize = 8 * 1024 * 1024;
/// Approximate memory overhead of a kept frame.
const OVERHEAD: usize = 64;
const REDIAL_DELAY: Duration = Duration::from_millis(50);

/// One transport stream of a link.
#[derive(Debug)]
pub(super) struct Carrier {
    pub(super) sender: FrameSender,
    pub(super) receiver: FrameReceiver,
}

/// A new transport stream, and how many frames the other end has received.
pub(super) type Resumption = (Carrier, u64);

/// Which end of a link this is, and how it gets a new transport stream.
pub(super) enum End {
    /// The transport is weak, because a task must not keep it open.
    Dialling {
        transport: Weak<Transport>,
        peer: Peer,
        number: u64,
    },
    Accepting {
        services: Arc<Services>,
        resumptions: mpsc::Receiver<Resumption>,
    },
}

/// Counts the frames about streams, and keeps those that are not confirmed.
#[derive(Default)]
struct Journal {
    unconfirmed: VecDeque<Bytes>,
    unconfirmed_bytes: usize,
    confirmed: u64,
    received: u64,
    /// The size of the frames received since the last [`Message::Received`].
    unreported_bytes: usize,
}

impl Journal {
    /// Appends the frames that are to be sent now.
    fn take(&mut self, link: &Link, frames: &mut Vec<Bytes>) {
        if self.unreported_bytes >= CONFIRM_BYTES {
            self.unreported_bytes = 0;
            frames.push(about_link(Message::Received(self.received)));
        }
        if self.unconfirmed_bytes >= UNCONFIRMED_MAX {
            return;
        }
        for frame in link.next_batch().iter().map(codec::encode) {
            self.unconfirmed_bytes += frame.len() + OVERHEAD;
            self.unconfirmed.push_back(frame.clone());
            frames.push(frame);
        }
    }

    /// Counts a received frame. Returns `true` if a confirmation is due.
    const fn count(&mut self, size: usize) -> bool {
        self.received += 1;
        self.unreported_bytes = self.unreported_bytes.saturating_add(size + OVERHEAD);
        self.unreported_bytes >= CONFIRM_BYTES
    }

    fn confirm(&mut self, received: u64) -> Result<(), &'static str> {
        let count = received.checked_sub(self.confirmed).and_then(|it| usize::try_from(it).ok());
        let count = count.filter(|count| *count <= self.unconfirmed.len());
        for frame in self.unconfirmed.drain(..count.ok_or("confirmed the wrong frames")?) {
            self.unconfirmed_bytes -= frame.len() + OVERHEAD;
        }
        self.confirmed = received;
        Ok(())
    }
}

fn about_link(message: Message) -> Bytes {
    codec::encode(&(0_u64, message))
}

/// Drives one end of a link until it fails.
pub(super) async fn run(link: Arc<Link>, mut carrier: Carrier, mut end: End) {
    let journal = Mutex::new(Journal::default());
    let (mut frames, services) = match &end {
        End::Dialling { number, .. } => (vec![about_link(Message::Begin(*number))], None),
        End::Accepting { services, .. } => (Vec::new(), Some(Arc::clone(services))),
    };
    loop {
        carry(&link, carrier, frames, &journal, services.as_deref()).await;
        if !link.is_up() {
            return;
        }
        let reason = link.paused().await;
        tracing::debug!(peer = %link.node, "byte streams are paused: {reason}");
        let received = journal.lock().received;
        let resumption = tokio::select! {
            biased;
            () = link.failed() => None,
            resumption = end.reconnect(received).boxed() => resumption,
            () = link.given_up() => None,
        };
        let mut journal = journal.lock();
        let Some((next, _)) = resumption.filter(|(_, count)| journal.confirm(*count).is_ok())
        else {
            return link.fail(&reason);
        };
        tracing::debug!(peer = %link.node, "byte streams resume");
        link.end_pause();
        carrier = next;
        frames = Vec::from_iter(services.as_ref().map(|_| about_link(Message::Received(received))));
        frames.extend(journal.unconfirmed.iter().cloned());
    }
}

impl End {
    /// Waits for a new transport stream. Returns `None` if there will be none.
    async fn reconnect(&mut self, received: u64) -> Option<Resumption> {
        let (transport, peer, link) = match self {
            Self::Dialling { transport, peer, number } => (transport, peer, *number),
            Self::Accepting { resumptions, .. } => return resumptions.recv().await,
        };
        loop {
            let opened = transport.upgrade()?.open(peer, PURPOSE).await;
            if let Ok((mut sender, mut receiver, _)) = opened
                && sender.send(about_link(Message::Resume { link, received })).await.is_ok()
                && let Ok(reply) = receiver.receive().await
            {
                // The other end finishes the stream if it no longer has the link.
                let (_, Message::Received(count)) = codec::decode::<Frame>(&reply?).ok()? else {
                    return None;
                };
                return Some((Carrier { sender, receiver }, count));
            }
            tokio::time::sleep(REDIAL_DELAY).await;
        }
    }
}

/// Sends `frames`, and then exchanges frames until the link has failed or is paused.
async fn carry(
    link: &Arc<Link>,
    Carrier { mut sender, mut receiver }: Carrier,
    mut frames: Vec<Bytes>,
    journal: &Mutex<Journal>,
    services: Option<&Services>,
) {
    let timer = sender.idle_timer();
    let unused = async {
        while !link.check_idle() {
            timer.tick().await;
        }
    };
    let sending = async {
        loop {
            journal.lock().take(link, &mut frames);
            if frames.is_empty() {
                link.send_ready.notified().await;
                // Tokio runs this task right after the first writer. The others that are ready must
                // go first, or each message becomes a write of its own, which QUIC sends slowly.
                tokio::task::yield_now().await;
            } else if let Err(error) = sender.send_all(&mut frames).await {
                return link.interrupt(&error.to_string());
            }
        }
    };
    let receiving = async {
        loop {
            let handled = match receiver.receive().await {
                Ok(Some(frame)) => handle(link, &frame, journal, services),
                Ok(None) => Err("ended the link"),
                Err(error) => return link.interrupt(&error.to_string()),
            };
            if let Err(violation) = handled {
                return link.fail(&format!("the other node {violation}"));
            }
        }
    };
    tokio::select! {
        biased;
        () = link.failed() => {}
        _ = link.paused() => {}
        () = receiving => {}
        () = sending => {}
        // Only the dialling end may close an idle link. It alone opens streams, so the other end
        // cannot know whether a new one is on its way.
        () = unused, if services.is_none() => {
            link.fail("it was not used");
            sender.finish();
        }
    }
}

fn handle(
    link: &Arc<Link>,
    bytes: &[u8],
    journal: &Mutex<Journal>,
    services: Option<&Services>,
) -> Result<(), &'static str> {
    let frame: Frame = codec::decode(bytes).map_err(|_| "sent a malformed frame")?;
    if let (_, Message::Received(count)) = frame {
        link.send_ready.notify_one();
        return journal.lock().confirm(count);
    }
    if journal.lock().count(bytes.len()) {
        link.send_ready.notify_one();
    }
    link.handle_frame(frame, services)
}
