//! The byte streams that one node has opened to another, multiplexed on one transport stream.
//!
//! Invariants: receiving a frame never waits; a stream buffers at most one window in each
//! direction; a peer that violates the protocol loses the link.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::{fmt, io};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdMap;
use tokio::io::ReadBuf;
use tokio::sync::{Notify, watch};

use super::frame::{DATA_MAX, Frame, Message, WIDE_PREFIX, WIDE_WINDOW, WINDOW};
use super::{ByteStream, Error, Refusal, SERVICE_LEN_MAX, Services};

/// How many streams one node may have open to another.
const STREAMS_MAX: usize = 16_384;
/// Approximate maximum size of one transport write, in bytes.
const BATCH_MAX: usize = 64 * 1024;
/// If either end is a light node, a link ends after this many idle checks without a stream, or
/// about 30 s. Until then, keeping its connection is cheaper than another handshake.
const IDLE_CHECKS_MAX: u32 = 8;

/// Makes a future that completes when a paused link is no longer worth waiting for.
#[derive(Clone)]
pub(super) struct GiveUp(pub(super) Arc<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>);

impl fmt::Debug for GiveUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GiveUp")
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum EndState {
    #[default]
    Open,
    /// Finished writing.
    Ended,
    /// Finished both writing and reading.
    Closed,
}

#[derive(Debug, Default)]
struct StreamState {
    /// The peer's reply to [`Message::Connect`].
    open_result: Option<Result<(), Refusal>>,
    window: usize,
    inbox: BytesMut,
    /// Bytes read but not yet credited to the peer.
    credit_owed: usize,
    outbox: BytesMut,
    /// Bytes written but not yet credited by the peer.
    window_used: usize,
    local: EndState,
    /// The value of `local` last sent to the peer.
    local_sent: EndState,
    remote: EndState,
    is_queued: bool,
    /// Whether the stream waits while its link is paused.
    is_resumable: bool,
    /// Whether the stream has failed although its link goes on.
    is_reset: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl StreamState {
    fn new(service: &[u8]) -> Self {
        let is_wide = service.starts_with(WIDE_PREFIX.as_bytes());
        Self { window: if is_wide { WIDE_WINDOW } else { WINDOW }, ..Self::default() }
    }

    fn wake(&mut self) {
        self.reader.take().into_iter().chain(self.writer.take()).for_each(Waker::wake);
    }

    fn reset(&mut self) {
        self.is_reset = true;
        self.outbox = BytesMut::new();
        self.wake();
    }

    fn next_message(&mut self) -> Option<Message> {
        // Credit is returned in batches of at least half a usual window, to save frames.
        if self.credit_owed >= WINDOW / 2 {
            return u32::try_from(std::mem::take(&mut self.credit_owed)).ok().map(Message::Credit);
        }
        if self.outbox.len() > DATA_MAX {
            return Some(Message::Data(self.outbox.split_to(DATA_MAX).freeze()));
        }
        if !self.outbox.is_empty() {
            return Some(Message::Data(std::mem::take(&mut self.outbox).freeze()));
        }
        let has_changed = std::mem::replace(&mut self.local_sent, self.local) != self.local;
        has_changed.then_some(if self.local == EndState::Closed {
            Message::Close
        } else {
            Message::End
        })
    }

    fn handle(&mut self, message: Message) -> Result<(), &'static str> {
        match message {
            Message::Open(_) | Message::Connect(_) => {
                return Err("opened a stream against the rules");
            }
            Message::Begin(_) | Message::Resume { .. } | Message::Received(_) => {
                return Err("sent a frame about the link on a stream");
            }
            _ if self.is_reset => {}
            Message::Reset => self.reset(),
            Message::Accept => self.open_result = Some(Ok(())),
            Message::Refuse(reason) => self.open_result = Some(Err(Refusal::Other(reason))),
            Message::NoListener => self.open_result = Some(Err(Refusal::NoListener)),
            Message::Data(bytes)
                if self.inbox.len() + self.credit_owed + bytes.len() > self.window =>
            {
                return Err("sent more than its credit");
            }
            Message::Data(bytes) => self.inbox.extend_from_slice(&bytes),
            Message::Credit(bytes) => {
                let sent = self.window_used - self.outbox.len();
                let bytes = usize::try_from(bytes).ok().filter(|bytes| *bytes <= sent);
                self.window_used -= bytes.ok_or("gave credit for bytes that were not sent")?;
            }
            Message::End => self.remote = self.remote.max(EndState::Ended),
            Message::Close => self.remote = EndState::Closed,
        }
        self.wake();
        Ok(())
    }
}

#[derive(Debug, Default)]
struct StreamTable {
    streams: OrdMap<u64, StreamState>,
    last_id: u64,
    /// The frames that open, accept, refuse or reset a stream, sent ahead of all others.
    handshakes: Vec<Frame>,
    /// Round-robin queue of the streams that may have something to send.
    send_queue: VecDeque<u64>,
    /// The idle checks since the last use.
    idle_checks: u32,
    /// Comes from the stream that was last made resumable.
    give_up: Option<GiveUp>,
}

/// One end of a link.
#[derive(Debug)]
pub(super) struct Link {
    /// The node at the other end.
    pub(super) node: NodeId,
    /// Whether the link can continue on a new transport stream. One within a node has none.
    can_resume: bool,
    /// The address at which the dialling end resumes the link.
    pub(super) dialled: OnceLock<SocketAddr>,
    table: Mutex<StreamTable>,
    pub(super) send_ready: Notify,
    failure: watch::Sender<Option<String>>,
    /// Why the link is paused, if it is.
    pause: watch::Sender<Option<String>>,
}

impl Link {
    pub(super) fn new(node: NodeId, can_resume: bool) -> Self {
        let table = Mutex::default();
        let failure = watch::Sender::new(None);
        let pause = watch::Sender::new(None);
        let dialled = OnceLock::new();
        Self { node, can_resume, dialled, table, send_ready: Notify::new(), failure, pause }
    }

    pub(super) fn is_up(&self) -> bool {
        self.failure.borrow().is_none()
    }

    /// Restarts the idle count, so that the link stays open for a new stream. Returns `false` if
    /// the link has already failed or timed out.
    pub(super) fn reserve(&self) -> bool {
        let mut table = self.table.lock();
        let is_usable = table.idle_checks < IDLE_CHECKS_MAX && self.is_up();
        if is_usable {
            table.idle_checks = 0;
        }
        is_usable
    }

    /// Counts an idle check. Returns `true` if the link is to end.
    pub(super) fn check_idle(&self) -> bool {
        let mut table = self.table.lock();
        table.idle_checks = if table.streams.is_empty() { table.idle_checks + 1 } else { 0 };
        table.idle_checks >= IDLE_CHECKS_MAX
    }

    /// Fails all streams of this link. Data already received can still be read.
    pub(super) fn fail(&self, reason: &str) {
        if self.is_up() {
            let text = format!("the stream to node {} broke: {reason}", self.node);
            self.failure.send_replace(Some(text));
        }
        self.table.lock().streams.values_mut().for_each(StreamState::wake);
    }

    /// Pauses the link, and fails the streams that are not resumable. If none is, the link fails.
    pub(super) fn interrupt(&self, reason: &str) {
        let mut table = self.table.lock();
        if !table.streams.values().any(|state| state.is_resumable && !state.is_reset) {
            drop(table);
            return self.fail(reason);
        }
        let StreamTable { streams, handshakes, .. } = &mut *table;
        for (id, state) in streams.iter_mut().filter(|(_, it)| !it.is_resumable && !it.is_reset) {
            state.reset();
            handshakes.push((*id, Message::Reset));
        }
        self.pause.send_replace(Some(reason.to_owned()));
    }

    pub(super) fn set_resumable(&self, id: u64, give_up: GiveUp) {
        if self.can_resume {
            self.table.lock().give_up = Some(give_up);
            self.with_stream(id, |state| state.is_resumable = true);
        }
    }

    pub(super) fn is_paused(&self) -> bool {
        self.pause.borrow().is_some() && self.is_up()
    }

    /// Waits until the link is paused, and returns the reason.
    pub(super) async fn paused(&self) -> String {
        let mut pause = self.pause.subscribe();
        let reason = pause.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    pub(super) fn end_pause(&self) {
        self.pause.send_replace(None);
    }

    /// Waits until the users of the resumable streams give up on this pause.
    pub(super) async fn given_up(&self) {
        let give_up = self.table.lock().give_up.clone();
        if let Some(GiveUp(give_up)) = give_up {
            give_up().await;
        }
    }

    fn check_up(&self, state: &StreamState) -> io::Result<()> {
        let reset = || format!("the stream to node {} broke: its link was interrupted", self.node);
        let reason = self.failure.borrow().clone().or_else(|| state.is_reset.then(reset));
        reason.map_or(Ok(()), |reason| Err(io::Error::new(io::ErrorKind::ConnectionReset, reason)))
    }

    /// Runs `f` on a stream, then queues the stream if it has something to send.
    fn with_stream<R>(&self, id: u64, f: impl FnOnce(&mut StreamState) -> R) -> R {
        let table = &mut *self.table.lock();
        let state = table.streams.get_mut(&id).expect("a channel outlives its stream");
        let result = f(state);
        let has_output = state.credit_owed >= WINDOW / 2
            || !state.outbox.is_empty()
            || state.local != state.local_sent;
        if has_output && !std::mem::replace(&mut state.is_queued, true) {
            table.send_queue.push_back(id);
            self.send_ready.notify_one();
        }
        result
    }

    pub(super) async fn open(self: Arc<Self>, service: Bytes) -> Result<ByteStream, Error> {
        let id = {
            let mut table = self.table.lock();
            if table.streams.len() >= STREAMS_MAX {
                let text = format!("{STREAMS_MAX} streams to node {} are open already", self.node);
                return Err(Error::Refused(text));
            }
            table.last_id += 1;
            let id = table.last_id;
            table.streams.insert(id, StreamState::new(&service));
            table.handshakes.push((id, Message::Connect(service.clone())));
            id
        };
        self.send_ready.notify_one();
        // Created before the wait, so that a refusal or cancellation closes the stream on drop.
        let stream = ByteStream::new(Arc::clone(&self), id);
        let refused = |refusal: Refusal| {
            let text = |reason: &str| format!("node {} refuses the stream: {reason}", self.node);
            match refusal {
                Refusal::NoListener => {
                    let name = String::from_utf8_lossy(&service);
                    Error::NoListener(text(&format!("nobody listens to '{name}'")))
                }
                Refusal::Other(reason) => Error::Refused(text(&reason)),
            }
        };
        let reply = poll_fn(|context| {
            self.with_stream(id, |state| {
                if let Some(answer) = state.open_result.take() {
                    return Poll::Ready(answer.map_err(refused));
                }
                self.check_up(state).map_err(|error| Error::Unreachable(error.to_string()))?;
                state.reader = Some(context.waker().clone());
                Poll::Pending
            })
        });
        reply.await.map(|()| stream)
    }

    pub(super) fn read(
        &self,
        id: u64,
        context: &Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.with_stream(id, |state| {
            if state.inbox.is_empty() && state.remote == EndState::Open {
                self.check_up(state)?;
                state.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            let count = state.inbox.len().min(buf.remaining());
            buf.put_slice(&state.inbox[..count]);
            state.inbox.advance(count);
            state.credit_owed += count;
            if state.inbox.is_empty() {
                // An idle stream holds no buffer.
                state.inbox = BytesMut::new();
            }
            Poll::Ready(Ok(()))
        })
    }

    pub(super) fn write(
        &self,
        id: u64,
        context: &Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.with_stream(id, |state| {
            self.check_up(state)?;
            if state.local != EndState::Open || state.remote == EndState::Closed {
                let text = format!("the stream to node {} is closed", self.node);
                return Poll::Ready(Err(io::Error::new(io::ErrorKind::BrokenPipe, text)));
            }
            let count = bytes.len().min(state.window - state.window_used);
            if count == 0 && !bytes.is_empty() {
                state.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            state.outbox.extend_from_slice(&bytes[..count]);
            state.window_used += count;
            Poll::Ready(Ok(count))
        })
    }

    /// Ends a stream after its buffered data. A closed stream is removed once `Close` is sent.
    pub(super) fn end(&self, id: u64, is_closed: bool) {
        self.with_stream(id, |state| {
            state.local = if is_closed { EndState::Closed } else { EndState::Ended }
        });
    }

    /// Returns the next frames to send, serving the streams round-robin.
    pub(super) fn next_batch(&self) -> Vec<Frame> {
        let table = &mut *self.table.lock();
        let mut frames = std::mem::take(&mut table.handshakes);
        let mut size = 0;
        while size < BATCH_MAX
            && let Some(id) = table.send_queue.pop_front()
        {
            let Some(state) = table.streams.get_mut(&id) else { continue };
            let Some(message) = state.next_message() else {
                state.is_queued = false;
                continue;
            };
            size += if let Message::Data(bytes) = &message { bytes.len() } else { 1 };
            if message == Message::Close {
                table.streams.remove(&id);
            } else {
                table.send_queue.push_back(id);
            }
            frames.push((id, message));
        }
        frames
    }

    /// Handles a received frame. Only the accepting end has `services`.
    pub(super) fn handle_frame(
        self: &Arc<Self>,
        (id, message): Frame,
        services: Option<&Services>,
    ) -> Result<(), &'static str> {
        let mut table = self.table.lock();
        if let Some(state) = table.streams.get_mut(&id) {
            return state.handle(message);
        }
        // Ignore frames that were in flight when the stream was closed locally.
        let (Message::Open(service) | Message::Connect(service)) = message else { return Ok(()) };
        let is_valid = service.len() <= SERVICE_LEN_MAX && table.handshakes.len() < 2 * STREAMS_MAX;
        let services = services.filter(|_| is_valid).ok_or("opened a stream against the rules")?;
        let permit = match table.streams.len() < STREAMS_MAX {
            true => services.reserve(&service),
            false => Err(Refusal::Other(format!("{STREAMS_MAX} streams are open already"))),
        };
        self.send_ready.notify_one();
        match permit {
            Ok(permit) => {
                table.streams.insert(id, StreamState::new(&service));
                table.handshakes.push((id, Message::Accept));
                // Unlock first: if the listener is gone, dropping the stream locks the table.
                drop(table);
                permit.send(ByteStream::new(Arc::clone(self), id));
            }
            Err(Refusal::NoListener) => table.handshakes.push((id, Message::NoListener)),
            Err(Refusal::Other(reason)) => table.handshakes.push((id, Message::Refuse(reason))),
        }
        Ok(())
    }

    pub(super) async fn failed(&self) {
        // Cannot fail, because `self` owns the sender.
        let _failed = self.failure.subscribe().wait_for(Option::is_some).await.map(drop);
    }
}

/// Forwards frames between two ends in this process until the link fails.
pub(super) async fn run_loopback(near: Arc<Link>, far: Arc<Link>, services: Arc<Services>) {
    let forward = |from: &Link, to: &Arc<Link>| {
        from.next_batch()
            .into_iter()
            .try_fold(false, |_, frame| to.handle_frame(frame, Some(&services)).map(|()| true))
    };
    let reason = loop {
        if !near.is_up() {
            break "this node has ended it";
        }
        // Each turn serves both directions, or a busy one would starve the other.
        match (forward(&near, &far), forward(&far, &near)) {
            (Err(violation), _) | (_, Err(violation)) => break violation,
            (Ok(false), Ok(false)) => tokio::select! {
                biased;
                () = near.failed() => {}
                () = near.send_ready.notified() => {}
                () = far.send_ready.notified() => {}
            },
            _ => tokio::task::yield_now().await,
        }
    };
    near.fail(reason);
    far.fail(reason);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn protocol_violations_are_detected() {
        let link = Arc::new(Link::new(NodeId::from_random(1), false));
        let services = Services::default();
        let (listener, _inbox) = tokio::sync::mpsc::channel(1);
        services.0.lock().insert("s".into(), listener);
        let handle = |id, message| link.handle_frame((id, message), Some(&services));
        let data = |size| Message::Data(vec![0; size].into());
        assert!(
            link.handle_frame((1, Message::Connect("s".into())), None).is_err(),
            "only the dialler opens"
        );
        assert_eq!(handle(1, Message::Connect("s".into())), Ok(()));
        assert!(handle(1, Message::Connect("s".into())).is_err(), "twice");
        assert_eq!(handle(1, data(WINDOW)), Ok(()));
        assert!(handle(1, data(1)).is_err(), "beyond the window");
        assert!(handle(1, Message::Credit(1)).is_err(), "credit for nothing");
        assert_eq!(handle(2, data(WINDOW)), Ok(()), "for a stream that is gone");
        assert_eq!(handle(3, Message::Open("none".into())), Ok(()));
        assert_eq!(link.next_batch().last(), Some(&(3, Message::NoListener)));
        let mut flood =
            (2..).take(3 * STREAMS_MAX).map(|id| handle(id, Message::Connect("s".into())));
        assert!(flood.any(|result| result.is_err()), "refusals that nobody reads");
    }
}
