//! The receiving end of a peer stream: one task that reads the peer's messages and answers its
//! queries.
//!
//! `queries/answer.rs` computes the answers. Invariant: reading never waits for answering. A peer
//! that reads no answers cannot delay its own messages, and its unread answers are bounded.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_base::ids::NodeId;
use quorate_base::task::when_woken;
use tokio::time::timeout;

use super::arrivals::{SequenceError, StreamId};
use super::wire::{self, Control, Frame, Hello, Publication, Question, Repeat};
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::interest::actions::{ProtocolError, ReturnPath};
use crate::pubsub::interest::{Event, Name};
use crate::pubsub::light::intake::Path;
use crate::pubsub::light::wire::Loss;
use crate::pubsub::{Config, Kind};
use crate::transport::{FrameReceiver, FrameSender, Inbound, Remote};

/// Capacity of a return path (the queue of frames back to the publisher) in bytes, raised if needed
/// to fit two maximum-size messages.
const RETURN_PATH_CAPACITY: u64 = 32 * 1024 * 1024;
/// Messages are confirmed once the frames add up to this many bytes. Each batch counts as at least
/// `CONFIRM_BYTES / BATCH_MAX`.
const CONFIRM_BYTES: usize = 32 * 1024;
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// Above this round-trip time, a publisher that awaits a count is told to stop sending a channel (a
/// prune) at the first message without a subscriber. That spares its later publishes the round
/// trip.
const DISTANT_RTT: Duration = Duration::from_millis(25);
/// Maximum number of buffered frames added to a batch, which is processed under one lock.
pub(crate) const BATCH_MAX: usize = 128;

#[derive(Debug, thiserror::Error)]
enum ServeError {
    #[error(transparent)]
    Transport(#[from] crate::transport::Error),
    #[error(transparent)]
    Wire(#[from] wire::Error),
    #[error(transparent)]
    Stream(#[from] SequenceError),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error("a frame that a publisher does not send here")]
    UnexpectedFrame,
    #[error("a graft was not acknowledged within {} ms", .0.as_millis())]
    GraftTimeout(Duration),
    #[error("too many answers wait for it")]
    NoSpace,
    #[error("no hello within {} ms", HELLO_TIMEOUT.as_millis())]
    NoHello,
}

impl ServeError {
    /// Returns `true` if the peer is at fault rather than the network.
    const fn is_fault(&self) -> bool {
        match self {
            Self::Wire(_)
            | Self::Protocol(_)
            | Self::UnexpectedFrame
            | Self::GraftTimeout(_)
            | Self::NoSpace
            | Self::Stream(SequenceError::Backwards { .. }) => true,
            Self::Transport(_) | Self::NoHello | Self::Stream(SequenceError::Superseded) => false,
        }
    }
}

pub(crate) fn return_path_capacity(config: &Config) -> u64 {
    RETURN_PATH_CAPACITY.max(config.message_max.as_u64().saturating_mul(2))
}

pub(crate) async fn serve(hub: Arc<Hub>, inbound: Inbound) {
    let Inbound { remote, mut sender, mut receiver, .. } = inbound;
    let return_path = Arc::new(ReturnPath::new(return_path_capacity(&hub.config)));
    let result = tokio::select! {
        biased;
        result = when_woken(serve_stream(&hub, &remote, &mut receiver, &return_path)) => result,
        error = write(&mut sender, &return_path) => Err(error),
        error = when_woken(watch_grafts(&hub, remote.id, &return_path)) => Err(error),
        () = when_woken(hub.stopped()) => return,
    };
    // Replies that come later are dropped.
    return_path.outbox.discard();
    match result {
        Ok(()) => sender.finish(),
        Err(error) if error.is_fault() => {
            tracing::warn!(peer = %remote.id, name = %remote.name, "dropped its peer stream: {error}");
        }
        Err(error) => tracing::debug!(peer = %remote.id, "its peer stream ended: {error}"),
    }
}

async fn write(sender: &mut FrameSender, return_path: &ReturnPath) -> ServeError {
    while let Some(mut frames) = return_path.outbox.take().await {
        if let Err(error) = sender.send_all(&mut frames).await {
            return error.into();
        }
    }
    ServeError::NoSpace
}

/// Waits until the publisher has left a request to resume a channel (a graft) unacknowledged for
/// too long.
async fn watch_grafts(hub: &Hub, publisher: NodeId, return_path: &ReturnPath) -> ServeError {
    let limit = hub.config.graft_timeout;
    loop {
        let oldest = hub.state().interest.oldest_graft(publisher);
        if oldest.is_none() {
            return_path.graft_queued.notified().await;
            continue;
        }
        tokio::time::sleep(limit).await;
        if hub.state().interest.oldest_graft(publisher) == oldest {
            return ServeError::GraftTimeout(limit);
        }
    }
}

async fn serve_stream(
    hub: &Arc<Hub>,
    remote: &Remote,
    receiver: &mut FrameReceiver,
    return_path: &Arc<ReturnPath>,
) -> Result<(), ServeError> {
    let hello = timeout(HELLO_TIMEOUT, receive_hello(receiver))
        .await
        .map_err(|_| ServeError::NoHello)??;
    let Some((mut hello, repeat)) = hello else { return Ok(()) };
    let stream = {
        let mut state = hub.state();
        hello.next = state.arrivals.resumption(remote.id, hello, repeat);
        let stream = state.open(remote.id, hello, return_path)?;
        state.arrivals.set_origin(remote.id, repeat.origin);
        stream
    };
    tracing::debug!(peer = %remote.id, ?hello, "accepted its peer stream");
    let mut reader = Reader {
        hub,
        remote,
        stream,
        is_clean: false,
        return_path,
        stuck_at: None,
        start: hello.next,
        repeats: 0,
        unconfirmed_bytes: 0,
    };
    if repeat.first < hello.next {
        reader.confirm();
    }
    reader.run(receiver).await
}

/// Returns the hello, and which messages the publisher repeats.
async fn receive_hello(
    receiver: &mut FrameReceiver,
) -> Result<Option<(Hello, Repeat)>, ServeError> {
    let Some(frame) = receiver.receive().await? else { return Ok(None) };
    match wire::decode(frame)? {
        Frame::Control(Control::Resume { hello, repeat }) => Ok(Some((hello, repeat))),
        Frame::Control(_) | Frame::Message(_) | Frame::Request(_) | Frame::Reply(_) => {
            Err(ServeError::UnexpectedFrame)
        }
    }
}

/// Work accumulated while processing a batch of frames.
#[derive(Default)]
struct FrameBatch {
    /// Consecutive messages to one channel that are not yet delivered.
    run: Vec<Publication>,
    /// Reusable buffer for the number of subscriptions that each message of the run reached.
    reached: Vec<u64>,
    counts: Vec<(u64, u64)>,
    prunes: Vec<Name>,
    questions: Vec<(u64, Question)>,
    /// The log position to wait for before processing further frames.
    fence: Option<u64>,
}

impl FrameBatch {
    fn continues_run(&self, publication: &Publication) -> bool {
        self.run.first().is_none_or(|first| {
            (first.kind, &first.channel) == (publication.kind, &publication.channel)
                && first.publisher() == publication.publisher()
        })
    }
}

/// Processes the frames of one stream, and unregisters the stream on drop.
struct Reader<'a> {
    hub: &'a Arc<Hub>,
    remote: &'a Remote,
    stream: StreamId,
    /// Whether the publisher finished the stream cleanly.
    is_clean: bool,
    return_path: &'a ReturnPath,
    /// The applied position at which the last wait for the log timed out.
    stuck_at: Option<u64>,
    /// The number of the first message to deliver. The publisher may repeat earlier ones.
    start: u64,
    /// How many messages of the current run come before `start`.
    repeats: u64,
    unconfirmed_bytes: usize,
}

impl Reader<'_> {
    async fn run(&mut self, receiver: &mut FrameReceiver) -> Result<(), ServeError> {
        while let Some(first) = receiver.receive().await? {
            let more = receiver.receive_ready(BATCH_MAX)?;
            let size = first.len() + more.iter().map(Bytes::len).sum::<usize>();
            let mut frames = std::iter::once(first).chain(more);
            loop {
                let FrameBatch { questions, fence, .. } = self.process_batch(&mut frames)?;
                for (id, question) in questions {
                    self.answer(id, &question).await;
                }
                let Some(position) = fence else { break };
                self.await_log(position).await;
            }
            self.unconfirmed_bytes += size.max(CONFIRM_BYTES / BATCH_MAX);
            if self.unconfirmed_bytes >= CONFIRM_BYTES {
                self.confirm();
            }
        }
        self.is_clean = true;
        Ok(())
    }

    /// Lets the publisher drop the messages that have arrived.
    fn confirm(&mut self) {
        self.unconfirmed_bytes = 0;
        if let Some(next) = self.hub.state().arrivals.get(self.remote.id).map(|it| it.expected) {
            // If it is dropped, the next one makes up for it.
            let _full = self.return_path.outbox.push_control(&Control::Received { next });
        }
    }

    /// Follows the numbers of repeated messages. Returns `true` if `frame` is to be skipped.
    fn is_repeat(&mut self, frame: &Frame) -> bool {
        if let Frame::Control(Control::Run { first }) = frame {
            self.repeats = self.start.saturating_sub(*first);
            return self.repeats > 0;
        }
        let is_repeat = self.repeats > 0
            && matches!(frame, Frame::Message(_) | Frame::Control(Control::Lost { .. }));
        self.repeats -= u64::from(is_repeat);
        is_repeat
    }

    /// Waits up to `causal_wait_max` for the log's messages up to `position` to be delivered. Skips
    /// the wait if the log has not advanced since the last timeout.
    async fn await_log(&mut self, position: u64) {
        let positions = &self.hub.positions;
        if self.stuck_at != Some(positions.applied()) {
            let waited = timeout(self.hub.config.causal_wait_max, positions.announced(position));
            self.stuck_at = waited.await.is_err().then(|| positions.applied());
        }
    }

    /// Processes frames under one lock, up to the next one that must wait for the log, and replies
    /// with their counts. Returns the work that must happen outside the lock.
    fn process_batch(
        &mut self,
        frames: impl Iterator<Item = Bytes>,
    ) -> Result<FrameBatch, ServeError> {
        let run = Vec::with_capacity(frames.size_hint().0);
        let mut batch = FrameBatch { run, ..FrameBatch::default() };
        let mut state = self.hub.state();
        state.arrivals.check(self.remote.id, self.stream)?;
        let result = self.process_frames(&mut state, frames, &mut batch);
        // Deliver the messages already counted as received, even if a later frame was invalid.
        self.deliver(&mut state, &mut batch);
        let prunes = std::mem::take(&mut batch.prunes);
        let counts = std::mem::take(&mut batch.counts);
        state.prune(self.remote.id, prunes);
        drop(state);
        if !counts.is_empty() {
            // Dropped if the peer does not drain its return path.
            let _full = self.return_path.outbox.push_control(&Control::Counts(counts));
        }
        result.map(|()| batch)
    }

    fn process_frames(
        &mut self,
        state: &mut State,
        frames: impl Iterator<Item = Bytes>,
        batch: &mut FrameBatch,
    ) -> Result<(), ServeError> {
        for frame in frames {
            let frame = wire::decode(frame)?;
            if self.is_repeat(&frame) {
                continue;
            }
            if let Frame::Message(publication) = frame {
                if !batch.continues_run(&publication) {
                    self.deliver(state, batch);
                }
                state.arrivals.count_message(self.remote.id, self.stream)?;
                batch.run.push(publication);
                continue;
            }
            self.deliver(state, batch);
            match frame {
                Frame::Control(Control::Query { id, question }) => {
                    batch.questions.push((id, question));
                }
                Frame::Control(Control::Behind { position }) => {
                    batch.fence = Some(position);
                    break;
                }
                Frame::Control(control) => self.handle_control(state, control)?,
                // The sender has already failed any request that it queued for an earlier stream.
                Frame::Request(request) if request.attempt == self.stream.attempt() => {
                    state.on_request(request, &self.return_path.outbox);
                }
                Frame::Request(_) => {}
                Frame::Message(_) | Frame::Reply(_) => return Err(ServeError::UnexpectedFrame),
            }
        }
        Ok(())
    }

    /// Delivers the batch's current run and collects the resulting counts and prunes.
    fn deliver(&self, state: &mut State, batch: &mut FrameBatch) {
        let FrameBatch { run, reached, counts, prunes, .. } = batch;
        let Some(&Publication { kind, .. }) = run.first() else { return };
        reached.clear();
        reached.resize(run.len(), 0);
        state.receive_run(run, reached);
        counts.reserve(run.len());
        for (publication, reached) in run.drain(..).zip(reached) {
            let Publication { channel, count_id, .. } = publication;
            if count_id != 0 {
                counts.push((count_id, *reached));
            }
            if *reached == 0 {
                let is_awaited = count_id != 0 && self.is_distant();
                state.on_unwanted(self.remote.id, (kind, &channel), is_awaited, prunes);
            }
        }
    }

    fn is_distant(&self) -> bool {
        let links = self.hub.links.as_ref();
        links.and_then(|links| links.transport.min_rtt(&self.remote.peer())) > Some(DISTANT_RTT)
    }

    fn handle_control(&self, state: &mut State, control: Control) -> Result<(), ServeError> {
        match control {
            Control::Run { first } => {
                let gap = state.arrivals.start_run(self.remote.id, self.stream, first)?;
                state.report_gap(self.remote.id, gap);
            }
            Control::Attach { id } => {
                // `Attach` is also sent when a light node changes its gateway (`light/barrier.rs`).
                // Forget the reply routes, which may lead to the old one.
                state.replies.clear();
                let Remote { id: peer, address, .. } = *self.remote;
                if let Some(outbox) = self.hub.link_locked(state, peer, address, false) {
                    // If the outbox is full, the peer will retry.
                    let _full = outbox.push_control(&Control::Attached { id });
                }
            }
            Control::Attached { id } => state.complete_attach(id, self.remote.id),
            Control::Seek { id, channel } => {
                let has_responder = state.can_respond(&channel);
                // Dropped if the peer does not drain its return path.
                let _full =
                    self.return_path.outbox.push_control(&Control::SeekReply { id, has_responder });
            }
            Control::ReplyTo { channel, reply } => {
                if state.listeners(Kind::Channel, &channel) > 0 {
                    state.replies.expect(&reply, self.remote.id);
                }
            }
            Control::Serves { node, attachment } => {
                state.on_served(self.remote.id, node, attachment)
            }
            Control::Detached { node, attachment } => state.on_detached(node, attachment),
            Control::Lost { publisher, count } => {
                state.arrivals.count_message(self.remote.id, self.stream)?;
                state.report_loss(Path::Mesh, &Loss::Link(publisher), count);
            }
            // Stale acknowledgement: opening this stream already completed the earlier grafts.
            Control::Grafted { attempt, .. } if attempt != self.stream.attempt() => {}
            Control::Grafted { id, .. } => {
                let publisher = self.remote.id;
                let actions = state.interest.handle(Event::Acknowledged { publisher, id });
                state.execute(actions)?;
            }
            Control::Retired
            | Control::Resume { .. }
            | Control::Received { .. }
            | Control::Query { .. }
            | Control::Behind { .. }
            | Control::Counts(_)
            | Control::Answer { .. }
            | Control::SeekReply { .. }
            | Control::Refused { .. }
            | Control::Prune { .. }
            | Control::Graft { .. } => return Err(ServeError::UnexpectedFrame),
        }
        Ok(())
    }

    async fn answer(&self, id: u64, question: &Question) {
        let emit = |answer, is_last| {
            // Dropped if the peer does not drain its return path.
            self.return_path.outbox.push_control(&Control::Answer { id, answer, is_last })
        };
        let with_own = self.hub.state().answers_for_itself();
        self.hub.answer_for(question, with_own, emit).await;
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        self.hub.state().close(self.remote.id, self.stream, self.is_clean);
    }
}

impl State {
    fn complete_attach(&mut self, id: u64, peer: NodeId) {
        if self.pending_attaches.get(&id).is_some_and(|(target, _)| *target == peer)
            && let Some((_, done)) = self.pending_attaches.remove(&id)
        {
            // The caller may have been cancelled.
            let _cancelled = done.send(());
        }
    }
}
