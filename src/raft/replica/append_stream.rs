//! The stream by which a leader sends entries to one follower.
//!
//! At most `appends_in_flight_max` requests are in flight, because unbounded pipelining starves
//! batching. A request that `outbox.rs` delays is sent after that delay, once the stream has
//! capacity. A slow follower does not keep the log from being purged.

use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{Stream, StreamExt};
use openraft::base::BoxStream;
use openraft::errors::{RPCError, Unreachable};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use quorate_base::codec;
use quorate_net::transport::{FrameReceiver, FrameSender};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::links::Links;
use super::log::LogStore;
use super::outbox::Outbox;
use super::raft::Types;
use super::wire::MAY_LAG;

/// How long a stream waits for a reply while it reads nothing from the engine. A follower whose
/// disk hangs would otherwise keep the task of a replaced engine alive.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(60);

type RpcError = RPCError<Types>;
pub(super) type AppendResult = Result<openraft::raft::AppendResult<Types>, RpcError>;

pub(super) struct AppendStream<S> {
    outbox: Outbox,
    log: LogStore,
    /// The request that was taken from `input` before the stream was opened.
    first: Option<AppendEntriesRequest<Types>>,
    /// Requests from the engine. `None` once exhausted.
    input: Option<S>,
    sender: FrameSender,
    receiver: FrameReceiver,
    in_flight: usize,
    in_flight_max: usize,
    /// Fires when the outbox's delayed request must be sent.
    flush_timer: Pin<Box<Sleep>>,
    /// The last acknowledged index, initially the one before the first request.
    acked: u64,
    /// Whether [`MAY_LAG`] has come before the next reply.
    is_marked: bool,
}

enum NextStep {
    Send(Option<AppendEntriesRequest<Types>>),
    Flush,
    Answer(Result<Option<Bytes>, quorate_net::transport::Error>),
}

pub(super) fn unreachable(error: &(impl std::error::Error + 'static)) -> RpcError {
    RPCError::Unreachable(Unreachable::new(error))
}

/// Returns an error once compaction wants to purge entries after `acked`.
async fn purged_beyond(purges: &mut watch::Receiver<u64>, acked: u64) -> RpcError {
    while purges.changed().await.is_ok() {
        if *purges.borrow_and_update() > acked {
            let text = "the follower lags by more than the log may hold";
            return RPCError::Unreachable(Unreachable::from_string(text));
        }
    }
    std::future::pending().await
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin + Send + 'static> AppendStream<S> {
    pub(super) fn new(
        links: &Links,
        outbox: Outbox,
        (first, input): (AppendEntriesRequest<Types>, S),
        (sender, receiver): (FrameSender, FrameReceiver),
    ) -> Self {
        let acked = first.prev_log_id.map_or(0, |id| id.index());
        let first = Some(first);
        let input = Some(input);
        let in_flight_max = links.config.appends_in_flight_max.max(1);
        let flush_timer = Box::pin(sleep(Duration::ZERO));
        Self {
            outbox,
            log: links.log().clone(),
            first,
            input,
            sender,
            receiver,
            in_flight: 0,
            in_flight_max,
            flush_timer,
            acked,
            is_marked: false,
        }
    }

    /// Yields the follower's replies until all requests are answered or one fails.
    pub(super) fn results<'s>(self, purges: watch::Receiver<u64>) -> BoxStream<'s, AppendResult> {
        let results = futures_util::stream::unfold(Some((Box::new(self), purges)), |state| async {
            let (mut stream, mut purges) = state?;
            let acked = stream.acked;
            let next = tokio::select! {
                biased;
                error = purged_beyond(&mut purges, acked) => Err(error),
                next = stream.next() => next,
            };
            match next {
                Ok(None) => None,
                Ok(Some(result)) => {
                    let is_ok = result.is_ok();
                    Some((Ok(result.map_err(Into::into)), is_ok.then_some((stream, purges))))
                }
                Err(error) => Some((Err(error), None)),
            }
        });
        results.boxed()
    }

    async fn next(&mut self) -> Result<Option<StreamAppendResult<Types>>, RpcError> {
        loop {
            let step = if self.input.is_some() && self.in_flight < self.in_flight_max {
                self.next_step().await
            } else {
                timeout(DRAIN_TIMEOUT, self.next_step())
                    .await
                    .map_err(|error| unreachable(&error))?
            };
            match step {
                None => return Ok(None),
                Some(NextStep::Send(None)) => self.input = None,
                Some(NextStep::Send(Some(request))) => {
                    let was_holding = self.outbox.is_holding();
                    if let Some(request) = self.outbox.put(request) {
                        self.send(&request).await?;
                    } else if !was_holding && self.outbox.is_holding() {
                        // Only the first delayed request starts the timer, which bounds the delay.
                        self.flush_timer.as_mut().reset(Instant::now() + self.outbox.delay());
                    }
                }
                Some(NextStep::Flush) => {
                    if let Some(request) = self.outbox.take_delayed() {
                        self.send(&request).await?;
                    }
                }
                Some(NextStep::Answer(Ok(Some(frame)))) if frame == MAY_LAG => {
                    self.is_marked = true
                }
                Some(NextStep::Answer(answer)) => {
                    self.outbox.may_lag = std::mem::take(&mut self.is_marked);
                    self.in_flight = self.in_flight.saturating_sub(1);
                    let answer = answer.map_err(|error| unreachable(&error))?;
                    let failure =
                        |text: &str| RPCError::Unreachable(Unreachable::from_string(text));
                    let answer = answer.ok_or_else(|| failure("the follower ended the stream"))?;
                    let decoded = codec::decode::<StreamAppendResult<Types>>(&answer);
                    let result = decoded.map_err(|error| unreachable(&error))?;
                    if let Ok(Some(id)) = result {
                        self.acked = self.acked.max(id.index());
                        self.outbox.record_ack(id);
                    }
                    return Ok(Some(result));
                }
            }
        }
    }

    async fn send(&mut self, request: &AppendEntriesRequest<Types>) -> Result<(), RpcError> {
        // The engine reads the replies to the end, even after it has stopped or lost its leadership.
        // A delayed request must not record its commit index in a later formation.
        if self.log.vote().is_none_or(|vote| vote.leader_id != request.vote.leader_id) {
            return Err(RPCError::Unreachable(Unreachable::from_string("no longer the leader")));
        }
        let sent = self.sender.send_all(&mut self.outbox.frames(request)).await;
        sent.map_err(|error| unreachable(&error))?;
        self.in_flight = self.in_flight.saturating_add(1);
        Ok(())
    }

    async fn next_step(&mut self) -> Option<NextStep> {
        if let Some(first) = self.first.take() {
            return Some(NextStep::Send(Some(first)));
        }
        let is_holding = self.outbox.is_holding();
        let may_send = self.in_flight < self.in_flight_max;
        if self.outbox.is_due() && may_send || self.input.is_none() && self.in_flight == 0 {
            return is_holding.then_some(NextStep::Flush);
        }
        let request = async {
            match &mut self.input {
                Some(input) => input.next().await,
                None => std::future::pending().await,
            }
        };
        Some(tokio::select! {
            biased;
            answer = self.receiver.receive(), if self.in_flight > 0 => NextStep::Answer(answer),
            () = &mut self.flush_timer, if is_holding && may_send => NextStep::Flush,
            request = request, if may_send => NextStep::Send(request),
            () = self.outbox.flush_requested(), if is_holding && may_send => NextStep::Flush,
        })
    }
}
