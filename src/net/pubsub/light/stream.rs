//! The light node's end of one stream to a gateway. `switch.rs` decides when one is opened.

use std::sync::Arc;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::intake::Path;
use super::uplink::{Link, Stage, Told};
use super::wire::{self, Attachment, Decoded, Down, Loss, Outcome, StreamError, Up};
use crate::pubsub::RequestError;
use crate::pubsub::datagram::SequenceTracker;
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::peers::outbox::Outbox;
use crate::pubsub::peers::peer_stream::FINISH_TIMEOUT;
use crate::pubsub::peers::server::{BATCH_MAX, return_path_capacity};
use crate::pubsub::peers::wire::{Control, Frame};
use crate::transport::{FrameReceiver, FrameSender, Peer};

struct Stream {
    hub: Arc<Hub>,
    number: u64,
    outbox: Arc<Outbox>,
    wake: Arc<Notify>,
}

impl Hub {
    /// Begins to open a stream to `gateway`, and returns its number.
    pub(super) fn dial_gateway(self: &Arc<Self>, gateway: Peer) -> u64 {
        let mut state = self.state();
        let number = state.next_number();
        let attachment = Attachment { generation: state.generation, number };
        let resumes = state.uplink.broken.as_ref().map(|link| link.attachment);
        let outbox = Arc::new(Outbox::new(return_path_capacity(&self.config)));
        let stream = Stream { hub: Arc::clone(self), number, outbox, wake: Arc::default() };
        let link = Link {
            gateway,
            attachment,
            outbox: Arc::clone(&stream.outbox),
            wake: Arc::clone(&stream.wake),
            stage: Stage::Dialling,
            is_resumed: false,
            expected: 0,
            told: Told::default(),
        };
        state.uplink.links.insert(number, link);
        drop(state);
        self.task("gateway messages").spawn(async move {
            let result = tokio::select! {
                biased;
                () = stream.outbox.discarded() => Err(StreamError::Abandoned),
                result = stream.run(gateway, Up::Hello { attachment, resumes }) => result,
            };
            result.unwrap_or_else(|error| error.log(gateway.id.unwrap_or_default()));
            stream.hub.state().close_link(number);
        });
        number
    }
}

impl Stream {
    async fn run(&self, gateway: Peer, hello: Up) -> Result<(), StreamError> {
        let Some(links) = &self.hub.links else { return Ok(()) };
        let (mut sender, mut receiver, _) = links.transport.open(&gateway, wire::PURPOSE).await?;
        sender.send(wire::encode(&hello)).await?;
        let mut read = std::pin::pin!(self.read(&mut receiver));
        let written = tokio::select! {
            biased;
            result = &mut read => return result,
            result = self.write(&mut sender) => result,
        };
        // The gateway ends its side once it has passed on everything.
        written.and(timeout(FINISH_TIMEOUT, read).await.unwrap_or(Ok(())))
    }

    async fn write(&self, sender: &mut FrameSender) -> Result<(), StreamError> {
        loop {
            let (mut frames, is_last) = {
                let mut state = self.hub.state();
                let is_current = state.intake.current == Path::Gateway(self.number);
                let is_last = state.is_stopped && is_current && state.intake.next.is_none();
                (state.next_frames(self.number), is_last)
            };
            frames.extend(self.outbox.try_take());
            if frames.is_empty() && is_last {
                sender.finish();
                return Ok(());
            }
            if frames.is_empty() {
                tokio::select! {
                    biased;
                    () = self.wake.notified() => continue,
                    taken = self.outbox.take() => frames = taken.ok_or(StreamError::Abandoned)?,
                }
            }
            sender.send_all(&mut frames).await?;
        }
    }

    async fn read(&self, receiver: &mut FrameReceiver) -> Result<(), StreamError> {
        while let Some(first) = receiver.receive().await? {
            let mut frames = std::iter::once(first).chain(receiver.receive_ready(BATCH_MAX)?);
            let mut state = self.hub.state();
            state.uplink.is_silent = false;
            frames.try_for_each(|frame| self.handle(&mut state, frame))?;
        }
        Ok(())
    }

    fn handle(&self, state: &mut State, frame: Bytes) -> Result<(), StreamError> {
        let link = state.uplink.links.get_mut(&self.number).ok_or(StreamError::Abandoned)?;
        match wire::decode(frame)? {
            Decoded::Light(frame) => return self.handle_down(state, frame),
            Decoded::Peer(Frame::Message(message)) => {
                link.expected = link.expected.saturating_add(1);
                state.uplink.stats.received += 1;
                state.accept_run(Path::Gateway(self.number), &[message], &mut [0]);
            }
            Decoded::Peer(Frame::Control(Control::Run { first })) => self.skip_to(state, first),
            Decoded::Peer(Frame::Request(request)) if request.attempt == self.number => {
                state.accept_request(request, &self.outbox);
            }
            // The gateway has already failed a request that it queued for an earlier stream.
            Decoded::Peer(Frame::Request(_)) => {}
            Decoded::Peer(_) => return Err(StreamError::UnexpectedFrame),
        }
        Ok(())
    }

    /// Advances to message `next`, and reports the skipped ones as lost.
    fn skip_to(&self, state: &mut State, next: u64) {
        let Some(link) = state.uplink.links.get_mut(&self.number) else { return };
        let missed = next.saturating_sub(std::mem::replace(&mut link.expected, next));
        state.uplink.stats.missed = state.uplink.stats.missed.saturating_add(missed);
        state.report_loss(Path::Gateway(self.number), &Loss::Links, Some(missed));
    }

    fn handle_down(&self, state: &mut State, frame: Down) -> Result<(), StreamError> {
        let uplink = &mut state.uplink;
        let path = Path::Gateway(self.number);
        let link = uplink.links.get_mut(&self.number).ok_or(StreamError::Abandoned)?;
        match frame {
            Down::Welcome { is_resumed, next } if link.stage == Stage::Dialling => {
                let before = uplink.broken.as_ref().filter(|_| is_resumed);
                link.expected = before.map_or(next, |before| before.expected);
                (link.stage, link.is_resumed) = (Stage::Listing, before.is_some());
                state.intake.next = Some(path);
                self.skip_to(state, next);
                state.list_topics();
                self.wake.notify_one();
            }
            Down::Listed { position } if link.stage == Stage::AwaitingListed => {
                link.stage = Stage::Listed(position);
                state.notify_change();
            }
            Down::Drained { is_complete } => {
                link.stage = Stage::Drained { is_complete };
                state.notify_change();
            }
            Down::Synced(number) => state.on_synced(number),
            Down::Ack(last) => uplink.acknowledge(last),
            Down::Answer { id, answer } => {
                uplink.callers.entry(id).and_modify(|caller| caller.answers.push(answer));
            }
            // It is the gateway that has stopped, not this node.
            Down::Done { id, outcome: Outcome::Replied(Err(RequestError::Closed { .. })) } => {
                let error = RequestError::Gone { node: link.node() };
                uplink.finish(id, Outcome::Replied(Err(error)));
            }
            Down::Done { id, outcome } => uplink.finish(id, outcome),
            Down::Lost { loss, count } => {
                link.expected = link.expected.saturating_add(1);
                state.report_loss(path, &loss, count);
            }
            Down::Welcome { .. } | Down::Listed { .. } => return Err(StreamError::UnexpectedFrame),
        }
        Ok(())
    }
}

impl State {
    /// Ends a stream to a gateway, and fails the calls that waited on it.
    pub(super) fn close_link(&mut self, number: u64) {
        let Some(link) = self.uplink.links.remove(&number) else { return };
        link.outbox.discard();
        self.uplink.fail_lost_calls(link.node());
        if self.intake.current == Path::Gateway(number) {
            self.uplink.broken = Some(link);
        }
        self.notify_change();
    }

    /// Prepares for the datagram numbers of another gateway.
    pub(super) fn reset_tracker(&mut self) {
        let counts = self.uplink.tracker.counts;
        self.uplink.tracker = SequenceTracker::default();
        self.uplink.tracker.counts = counts;
    }
}
