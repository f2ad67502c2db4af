//! Request/reply calls, multiplexed over one stream per peer and purpose.
//!
//! ```text
//! request:  number u64 | bytes        reply:  number u64 | status u8 (0 ok, 1 declined) | bytes
//! ```
//!
//! A request number is used once per stream, and the table of pending calls is dropped with its
//! stream, so a reply never reaches the wrong caller.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::frame::{FrameReceiver, FrameSender};
use super::health::IdleTimer;
use super::stream::StreamHeader;
use super::{Error, Inbound, Peer, Purpose, Remote, Shared};

/// Maximum framing overhead of a call, in bytes.
pub(super) const HEADER_LEN: usize = 9;
const STATUS_OK: u8 = 0;
const STATUS_DECLINED: u8 = 1;
/// Maximum number of requests or replies per write.
const BATCH_MAX: usize = 256;

type Key = (Peer, Purpose);

#[derive(Debug, Default)]
pub(super) struct Callers(Mutex<OrdMap<Key, Arc<Caller>>>);

#[cfg(test)]
impl Callers {
    pub(super) fn pending_count(&self) -> usize {
        self.0.lock().values().map(|caller| caller.state.lock().pending.len()).sum()
    }
}

/// The client side of one call stream.
#[derive(Debug)]
struct Caller {
    outbox: mpsc::Sender<u64>,
    state: Mutex<State>,
    call_permits: Semaphore,
    byte_permits: Semaphore,
}

#[derive(Debug, Default)]
struct State {
    next_number: u64,
    pending: OrdMap<u64, PendingCall>,
    /// Set when the stream fails. From then on, `pending` stays empty.
    error: Option<Error>,
}

#[derive(Debug)]
struct PendingCall {
    /// `None` once the writer has taken the request.
    request: Option<Bytes>,
    reply_tx: oneshot::Sender<Result<Bytes, Error>>,
}

pub(super) async fn call(
    shared: &Arc<Shared>,
    peer: &Peer,
    purpose: Purpose,
    request: Bytes,
    deadline: Duration,
) -> Result<Bytes, Error> {
    let limit = shared.config.frame_max.of(purpose.class);
    if request.len() > limit {
        let size = request.len() as u64;
        let limit = limit as u64;
        return Err(Error::TooLarge { class: purpose.class, size, limit });
    }
    let caller = caller(shared, (*peer, purpose));
    let max_permits = permits(shared.config.outbox_max.as_u64());
    // Cap the size, or a request larger than the outbox would never get its permits.
    let size = permits(request.len() as u64).min(max_permits);
    let mut is_sent = false;
    let reply = async {
        let _call = caller.call_permits.acquire().await;
        let _bytes = caller.byte_permits.acquire_many(size).await;
        let (number, reply) = caller.register(request)?;
        let _slot = CallSlot { caller: &caller, number, is_sent: &mut is_sent };
        // Sending fails only if the stream has ended, and then `fail_all` delivers the error.
        let _queued = caller.outbox.send(number).await;
        reply.await.unwrap_or_else(|_| Err(Error::closed("the caller's stream ended")))
    };
    match timeout(deadline, reply).await {
        Ok(reply) => reply,
        Err(_) => Err(Error::Deadline { waited: deadline, is_sent }),
    }
}

fn permits(bytes: u64) -> u32 {
    u32::try_from(bytes.min(1 << 30)).unwrap_or(1 << 30)
}

/// A call's entry in the pending table. Removed on drop, so a late reply is discarded.
struct CallSlot<'a> {
    caller: &'a Caller,
    number: u64,
    is_sent: &'a mut bool,
}

impl Drop for CallSlot<'_> {
    fn drop(&mut self) {
        let removed = self.caller.state.lock().pending.remove(&self.number);
        *self.is_sent = removed.is_none_or(|pending| pending.request.is_none());
    }
}

/// Returns the caller for `key`, spawning its stream task if there is none.
fn caller(shared: &Arc<Shared>, key: Key) -> Arc<Caller> {
    let mut callers = shared.callers.0.lock();
    if let Some(caller) = callers.get(&key) {
        return Arc::clone(caller);
    }
    let config = &shared.config;
    let calls_max = config.calls_max.max(1);
    let (outbox, inbox) = mpsc::channel(calls_max);
    let caller = Arc::new(Caller {
        outbox,
        state: Mutex::new(State::default()),
        call_permits: Semaphore::new(calls_max),
        byte_permits: Semaphore::new(permits(config.outbox_max.as_u64()) as usize),
    });
    callers.insert(key, Arc::clone(&caller));
    drop(callers);
    shared.owner.task("outgoing calls").spawn(run(
        Arc::clone(shared),
        key,
        Arc::clone(&caller),
        inbox,
    ));
    caller
}

/// Drives a call stream until it ends, then fails all pending calls.
async fn run(shared: Arc<Shared>, key: Key, caller: Arc<Caller>, inbox: mpsc::Receiver<u64>) {
    let header = StreamHeader { purpose: key.1, is_calls: true };
    let error = match shared.open(&key.0, header).await {
        Ok((mut sender, receiver, _)) => {
            let timer = sender.idle_timer();
            tokio::select! {
                biased;
                error = write(&caller, inbox, &mut sender) => error,
                error = read(&caller, receiver) => error,
                () = unregister_when_unused(&shared, key, &caller, timer) => return sender.finish(),
            }
        }
        Err(error) => error,
    };
    // Unregister first, so that new calls and retries start a fresh stream.
    shared.callers.0.lock().remove(&key);
    caller.fail_all(error);
}

async fn unregister_when_unused(shared: &Shared, key: Key, caller: &Arc<Caller>, timer: IdleTimer) {
    let mut last_count = None;
    loop {
        timer.tick().await;
        // Each call holds a reference, and takes it under this lock. The table and the task hold
        // the other two.
        let mut callers = shared.callers.0.lock();
        let count = caller.state.lock().next_number;
        if last_count.replace(count) == Some(count) && Arc::strong_count(caller) == 2 {
            callers.remove(&key);
            return;
        }
    }
}

impl Caller {
    fn register(
        &self,
        request: Bytes,
    ) -> Result<(u64, oneshot::Receiver<Result<Bytes, Error>>), Error> {
        let (reply_tx, reply) = oneshot::channel();
        let mut state = self.state.lock();
        if let Some(error) = &state.error {
            return Err(unsent(error));
        }
        let number = state.next_number;
        state.next_number += 1;
        state.pending.insert(number, PendingCall { request: Some(request), reply_tx });
        Ok((number, reply))
    }

    /// Takes a request and frames it. Returns `None` if the call was cancelled.
    fn take_request(&self, number: u64) -> Option<Bytes> {
        let mut state = self.state.lock();
        let request = state.pending.get_mut(&number)?.request.take()?;
        drop(state);
        let mut frame = BytesMut::with_capacity(HEADER_LEN + request.len());
        frame.put_u64(number);
        frame.put_slice(&request);
        Some(frame.freeze())
    }

    fn answer(&self, number: u64, reply: Result<Bytes, Error>) {
        if let Some(pending) = self.state.lock().pending.remove(&number) {
            // The call may have just been cancelled.
            let _cancelled = pending.reply_tx.send(reply);
        }
    }

    fn fail_all(&self, error: Error) {
        let mut state = self.state.lock();
        let pending = std::mem::take(&mut state.pending);
        state.error = Some(error.clone());
        drop(state);
        for pending in pending.into_values() {
            let error = if pending.request.is_some() { unsent(&error) } else { sent(&error) };
            // The call may have just been cancelled.
            let _cancelled = pending.reply_tx.send(Err(error));
        }
    }
}

/// Converts a stream error into the error for a request that the peer may have seen.
fn sent(error: &Error) -> Error {
    if error.effect_is_none() { Error::closed(error.to_string()) } else { error.clone() }
}

/// Converts a stream error into the error for a request that was never written.
fn unsent(error: &Error) -> Error {
    match error {
        Error::Closed { .. } | Error::NoAnswer | Error::Malformed { .. } => {
            Error::NotSent { reason: error.to_string() }
        }
        Error::Unreachable { .. }
        | Error::Refused { .. }
        | Error::NotSent { .. }
        | Error::TooLarge { .. }
        | Error::Deadline { .. }
        | Error::Fatal { .. } => error.clone(),
    }
}

async fn write(caller: &Caller, mut inbox: mpsc::Receiver<u64>, sender: &mut FrameSender) -> Error {
    let mut numbers = Vec::new();
    let mut frames = Vec::new();
    loop {
        if inbox.recv_many(&mut numbers, BATCH_MAX).await == 0 {
            return Error::closed("this node is stopping");
        }
        frames.extend(numbers.drain(..).filter_map(|number| caller.take_request(number)));
        if let Err(error) = sender.send_all(&mut frames).await {
            return error;
        }
    }
}

async fn read(caller: &Caller, mut receiver: FrameReceiver) -> Error {
    loop {
        let mut frame = match receiver.receive().await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Error::closed("the peer ended the stream of answers"),
            Err(error) => return error,
        };
        if frame.len() < HEADER_LEN {
            return Error::Malformed { what: "answer" };
        }
        let number = frame.get_u64();
        let reply = if frame.get_u8() == STATUS_OK { Ok(frame) } else { Err(Error::NoAnswer) };
        caller.answer(number, reply);
    }
}

/// Serves the calls on a stream, at most `concurrency_max` at a time, until the stream ends.
///
/// If a handler returns `None`, exceeds the frame limit or panics, its caller gets
/// [`Error::NoAnswer`]. Running handlers are cancelled if the stream fails. At `concurrency_max`
/// the stream is no longer read, which applies backpressure to the callers.
///
/// # Errors
/// Returns the stream's error, unless the peer finished the stream cleanly.
pub async fn serve_calls<H, F>(
    inbound: Inbound,
    concurrency_max: usize,
    handler: H,
) -> Result<(), Error>
where
    H: Fn(Remote, Bytes) -> F,
    F: Future<Output = Option<Bytes>> + Send + 'static,
{
    let Inbound { remote, mut sender, mut receiver, .. } = inbound;
    let limit = sender.limit().saturating_sub(HEADER_LEN);
    let mut running = JoinSet::new();
    let mut replies = Vec::new();
    loop {
        tokio::select! {
            biased;
            Some(done) = running.join_next() => {
                replies.extend(done);
                while replies.len() < BATCH_MAX && let Some(done) = running.try_join_next() {
                    replies.extend(done);
                }
            }
            frame = receiver.receive(), if running.len() < concurrency_max.max(1) => {
                let Some(frame) = frame? else { break };
                let free_slots = concurrency_max.saturating_sub(running.len() + 1);
                let more = receiver.receive_ready(free_slots)?;
                for mut frame in std::iter::once(frame).chain(more) {
                    if frame.len() < size_of::<u64>() {
                        return Err(Error::Malformed { what: "call" });
                    }
                    let number = frame.get_u64();
                    let mut call = run_handler(number, limit, handler(remote.clone(), frame)).boxed();
                    // A call that need not wait costs no task.
                    match (&mut call).now_or_never() {
                        Some(reply) => replies.push(reply),
                        None => _ = running.spawn(call),
                    }
                }
            }
        }
        if !replies.is_empty() {
            sender.send_all(&mut replies).await?;
        }
    }
    while let Some(done) = running.join_next().await {
        if let Ok(reply) = done {
            sender.send(reply).await?;
        }
    }
    sender.finish();
    Ok(())
}

async fn run_handler(
    number: u64,
    limit: usize,
    handler: impl Future<Output = Option<Bytes>>,
) -> Bytes {
    // A panic counts as declining. The panic hook has already reported it.
    let reply = AssertUnwindSafe(handler).catch_unwind().await.unwrap_or(None);
    let reply = reply.filter(|bytes| bytes.len() <= limit);
    let status = reply.as_ref().map_or(STATUS_DECLINED, |_| STATUS_OK);
    let bytes = reply.unwrap_or_default();
    let mut frame = BytesMut::with_capacity(HEADER_LEN + bytes.len());
    frame.put_u64(number);
    frame.put_u8(status);
    frame.put_slice(&bytes);
    frame.freeze()
}
