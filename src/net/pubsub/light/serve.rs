//! The gateway's end of a light node's stream.
//!
//! Invariant: calls begin in their order, and reading never waits for a peer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::MutexGuard;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::downlinks::{Stage, push};
use super::wire::{self, Attachment, Call, Decoded, Down, Outcome, StreamError, Topic, Up};
use crate::pubsub::RequestError;
use crate::pubsub::hub::{Hub, State};
use crate::pubsub::interest::actions::GraftWait;
use crate::pubsub::peers::outbox::Outbox;
use crate::pubsub::peers::peer_stream::FINISH_TIMEOUT;
use crate::pubsub::peers::wire::{Control, Frame, Question};
use crate::pubsub::subscribers::table::SubscriberId;
use crate::transport::{FrameReceiver, FrameSender, Inbound};

/// An acknowledgement waits this long for another frame with which it can share a packet.
const ACK_DELAY: Duration = Duration::from_secs(2);
/// An acknowledgement is sent at once when the unacknowledged calls reach this size.
const ACK_BYTES: u64 = 64 * 1024;
/// Maximum number of unanswered calls of one light node. Beyond it, reading pauses.
const CALLS_MAX: usize = 256 * 1024;
/// Maximum number of queued jobs. Beyond it, reading pauses.
const JOBS_MAX: usize = 4_096;
/// How long a stream stays open for unanswered requests after its light node has moved away.
const LINGER_MAX: Duration = Duration::from_secs(60);
const LINGER_INTERVAL: Duration = Duration::from_millis(20);

/// Work that waits for peers, in the order of its frames.
enum Job {
    Graft(GraftWait),
    Listed,
    Sync(u64),
    Drain(u64),
}

struct Server {
    hub: Arc<Hub>,
    id: SubscriberId,
    node: NodeId,
    attachment: Attachment,
    outbox: Arc<Outbox>,
    /// Each unanswered call holds a permit.
    calls: Arc<Semaphore>,
    /// Like `calls`, shared by all light nodes of this gateway.
    all_calls: Arc<Semaphore>,
    /// Size of the calls that are not yet acknowledged.
    unacked: AtomicU64,
    ack_due: Notify,
}

pub(crate) async fn serve(hub: Arc<Hub>, inbound: Inbound) {
    let Inbound { remote, mut sender, mut receiver, .. } = inbound;
    let hello = timeout(hub.config.attach_timeout, async {
        let frame = receiver.receive().await.ok()??;
        // Wait until this node can serve. Consensus may name it as a gateway while it is still
        // linking the other replicas.
        hub.wait_for(|state| state.downlinks.is_serving && state.intake.is_direct()).await;
        wire::decode(frame).ok()
    });
    let Ok(Some(Decoded::Light(Up::Hello { attachment, resumes }))) = hello.await else {
        return StreamError::Abandoned.log(remote.id);
    };
    let (stream, replaced) = oneshot::channel();
    let (id, outbox, welcome) = hub.state().open_downlink(&remote, (attachment, resumes), stream);
    let calls = Arc::new(Semaphore::new(CALLS_MAX));
    let unacked = AtomicU64::new(0);
    let node = remote.id;
    let ack_due = Notify::new();
    let all_calls = Arc::clone(&hub.state().downlinks.calls);
    let server = Server { hub, id, node, attachment, outbox, calls, all_calls, unacked, ack_due };
    let (jobs, job_queue) = mpsc::channel(JOBS_MAX);
    // `Drain` has its own queue, so that a light node that moves away does not wait until peers
    // have confirmed its subscriptions.
    let (drains, drain_queue) = mpsc::channel(1);
    let result = tokio::select! {
        biased;
        _ = replaced => Err(StreamError::Abandoned),
        () = server.hub.stopped() => Err(StreamError::Abandoned),
        () = server.outbox.discarded() => Err(StreamError::Abandoned),
        result = server.read(&mut receiver, &jobs, &drains) => result,
        result = server.run_jobs(drain_queue) => result,
        result = server.run_jobs(job_queue) => result,
        result = server.write(&mut sender, welcome) => result,
        () = server.send_late_acks() => Ok(()),
    };
    server.hub.state().close_downlink(id, attachment, result.is_ok());
    match result {
        Ok(()) => sender.finish(),
        Err(error) => error.log(node),
    }
}

impl Server {
    /// Locks the hub and returns the stage of this light node's stream. Fails if a newer stream has
    /// replaced it, or pub/sub has stopped.
    fn lock(&self) -> Result<(MutexGuard<'_, State>, Stage), StreamError> {
        let state = self.hub.state();
        let link = state.downlinks.links.get(&self.id);
        let link = link.filter(|link| link.attachment == self.attachment && !state.is_stopped);
        let stage = link.ok_or(StreamError::Abandoned)?.stage;
        Ok((state, stage))
    }

    async fn write(&self, sender: &mut FrameSender, welcome: Down) -> Result<(), StreamError> {
        sender.send(wire::encode(&welcome)).await?;
        let mut acked = 0;
        while let Some(mut frames) = self.outbox.take().await {
            self.unacked.store(0, Ordering::Relaxed);
            let last = self.hub.state().downlinks.links.get(&self.id).map_or(0, |it| it.last_call);
            if std::mem::replace(&mut acked, last) != last {
                frames.insert(0, wire::encode(&Down::Ack(last)));
            }
            sender.send_all(&mut frames).await?;
        }
        if self.outbox.is_discarded() {
            return Err(StreamError::Abandoned);
        }
        sender.finish();
        let _timed_out = timeout(FINISH_TIMEOUT, sender.stopped()).await;
        Ok(())
    }

    /// Wakes the writer, which adds the current acknowledgement to whatever it sends.
    fn request_ack(&self) {
        // If the outbox is full, the writer has work anyway.
        let _full = self.outbox.push_frame(wire::encode(&Down::Ack(0)));
    }

    async fn send_late_acks(&self) {
        loop {
            self.ack_due.notified().await;
            sleep(ACK_DELAY).await;
            if self.unacked.load(Ordering::Relaxed) > 0 {
                self.request_ack();
            }
        }
    }

    async fn read(
        &self,
        receiver: &mut FrameReceiver,
        jobs: &mpsc::Sender<Job>,
        drains: &mpsc::Sender<Job>,
    ) -> Result<(), StreamError> {
        // After a reconnect, keep only the subscriptions that the light node lists again.
        let mut unlisted: OrdSet<Topic> = self.hub.state().downlink_topics(self.id).collect();
        while let Some(frame) = receiver.receive().await? {
            match wire::decode(frame)? {
                Decoded::Light(frame) => {
                    if let Some(job) = self.handle(frame, &mut unlisted).await? {
                        let queue = if matches!(job, Job::Drain(_)) { drains } else { jobs };
                        queue.send(job).await.map_err(|_| StreamError::Abandoned)?;
                    }
                }
                Decoded::Peer(Frame::Reply(reply)) => {
                    self.hub.state().end_relayed(self.id, reply.id, Ok(reply.payload));
                }
                Decoded::Peer(Frame::Control(Control::Refused { id, refusal })) => {
                    self.hub.state().end_relayed(self.id, id, Err(refusal));
                }
                Decoded::Peer(_) => return Err(StreamError::UnexpectedFrame),
            }
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    async fn handle(
        &self,
        frame: Up,
        unlisted: &mut OrdSet<Topic>,
    ) -> Result<Option<Job>, StreamError> {
        match frame {
            Up::Listen { topic, count } => {
                unlisted.remove(&topic);
                return Ok(self.listen(topic, count)?.map(Job::Graft));
            }
            Up::Listed => {
                while let Some(topic) = unlisted.pop_first() {
                    self.listen(topic, 0)?;
                }
                return Ok(Some(Job::Listed));
            }
            Up::Sync(number) => return Ok(Some(Job::Sync(number))),
            Up::Drain { position } => return Ok(Some(Job::Drain(position))),
            Up::Activate => {
                if let (mut state, Stage::Opening | Stage::Active) = self.lock()? {
                    state.downlinks.links.entry(self.id).and_modify(|it| it.stage = Stage::Active);
                    state.announce_served(self.node, self.attachment);
                }
            }
            Up::Behind(position) => {
                let announced = self.hub.positions.announced(position);
                let _timed_out = timeout(self.hub.config.causal_wait_max, announced).await;
                // Make the peers deliver that entry's messages before any that this gateway sends
                // next. The newest delivered entry also covers those of other light nodes.
                let mut state = self.hub.state();
                state.logged_position = state.downlinks.message_index;
            }
            Up::Call { id, call } => self.call(id, call).await?,
            Up::Hello { .. } => return Err(StreamError::UnexpectedFrame),
        }
        Ok(None)
    }

    fn listen(&self, topic: Topic, count: u64) -> Result<Option<GraftWait>, StreamError> {
        let (mut state, Stage::Opening | Stage::Active) = self.lock()? else { return Ok(None) };
        match topic {
            Topic::Requests(channel) => state.requests.relay.set(self.id, channel, count > 0)?,
            Topic::Messages(kind, name) if count == 0 => {
                state.downlinks.table.unsubscribe(self.id, kind, &name);
            }
            Topic::Messages(kind, name) => {
                state.downlinks.table.subscribe(
                    self.id,
                    kind,
                    &name,
                    count.min(u32::MAX.into()),
                )?;
                let wait = state.on_subscribed(self.id, kind, &name);
                return Ok(wait.map(|wait| GraftWait::new(&self.hub, wait)));
            }
        }
        Ok(None)
    }

    async fn call(&self, id: u64, call: Call) -> Result<(), StreamError> {
        let permit = Arc::clone(&self.calls).acquire_owned().await;
        let shared_permit = Arc::clone(&self.all_calls).acquire_owned().await;
        let size = call.cost();
        let outcome = self.begin(id, call)?;
        match self.unacked.fetch_add(size, Ordering::Relaxed) {
            before if before + size >= ACK_BYTES.min(self.outbox.limit() / 4) => {
                self.unacked.store(0, Ordering::Relaxed);
                self.request_ack();
            }
            0 => self.ack_due.notify_one(),
            _ => {}
        }
        let Some(mut outcome) = outcome else { return Ok(()) };
        // Poll once before spawning. That sends a request now, so later calls cannot overtake it.
        if let Some(outcome) = (&mut outcome).now_or_never() {
            finish(&self.outbox, id, outcome);
            return Ok(());
        }
        let outbox = Arc::clone(&self.outbox);
        self.hub.task("light node call").spawn(async move {
            tokio::select! {
                biased;
                outcome = outcome => finish(&outbox, id, outcome),
                () = outbox.ended() => {}
            }
            drop((permit, shared_permit));
        });
        Ok(())
    }

    fn begin(
        &self,
        id: u64,
        call: Call,
    ) -> Result<Option<BoxFuture<'static, Outcome>>, StreamError> {
        let hub = Arc::clone(&self.hub);
        let (mut state, _) = self.lock()?;
        state.downlinks.links.entry(self.id).and_modify(|link| link.last_call = id);
        Ok(match call {
            Call::Publish(run) => {
                let counts = hub.relay_run(&mut state, self.node, self.attachment.generation, &run);
                counts.map(|counts| counts.outcome().boxed())
            }
            Call::Lost(count) => {
                state.broadcast_loss(self.node, count);
                None
            }
            Call::Query { question, only } => {
                Some(answer(hub, Arc::clone(&self.outbox), id, question, only).boxed())
            }
            Call::Request { channel, payload, timeout } => Some(Box::pin(async move {
                Outcome::Replied(hub.request(&channel, payload, timeout).await)
            })),
        })
    }

    async fn run_jobs(&self, mut jobs: mpsc::Receiver<Job>) -> Result<(), StreamError> {
        while let Some(job) = jobs.recv().await {
            match job {
                Job::Graft(mut wait) => wait.wait().await,
                Job::Listed => {
                    push(&self.outbox, &Down::Listed { position: self.hub.log_position() })
                }
                Job::Sync(number) => push(&self.outbox, &Down::Synced(number)),
                Job::Drain(position) => self.drain(position).await?,
            }
        }
        Ok(())
    }

    async fn drain(&self, position: u64) -> Result<(), StreamError> {
        let is_complete = self.hub.drain(position).await;
        {
            let (mut state, stage) = self.lock()?;
            state.mute_downlink(self.id, Stage::Drained);
            // This frame is numbered like a message, so that the light node first learns of any
            // dropped messages.
            let drained = Down::Drained { is_complete: is_complete && stage != Stage::Gone };
            if !self.outbox.push_last(wire::encode(&drained)) {
                return Err(StreamError::Abandoned);
            }
        }
        let deadline = Instant::now() + LINGER_MAX;
        let is_busy = || {
            self.calls.available_permits() < CALLS_MAX
                || self.hub.state().requests.relay.is_waiting_for(self.id)
        };
        while is_busy() && Instant::now() < deadline {
            sleep(LINGER_INTERVAL).await;
        }
        self.outbox.finish();
        Ok(())
    }
}

async fn answer(
    hub: Arc<Hub>,
    outbox: Arc<Outbox>,
    id: u64,
    question: Question,
    only: Option<NodeId>,
) -> Outcome {
    let answers = hub.query(question, only).await;
    let send = |answer| outbox.push_frame(wire::encode(&Down::Answer { id, answer }));
    Outcome::Answered { is_complete: answers.sum.into_iter().all(send) && answers.is_complete }
}

/// Sends the outcome of a call. A reply that does not fit becomes an error.
fn finish(outbox: &Outbox, id: u64, mut outcome: Outcome) {
    if let Outcome::Replied(Ok(reply)) = &outcome {
        let size = reply.len() as u64;
        let limit = outbox.limit().saturating_sub(outbox.stats().bytes);
        if size > limit {
            outcome = Outcome::Replied(Err(RequestError::ReplyTooLarge { size, limit }));
        }
    }
    push(outbox, &Down::Done { id, outcome });
}
