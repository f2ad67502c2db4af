//! Bridges a browser's WebSocket to a player's connection to a game room (a *seat*). `client.js` is
//! the other end.
//!
//! Invariant: the client learns how many of its inputs the room has saved, at the start and as that
//! grows. It sends the rest again through its next socket, so each takes effect once.

use std::future::poll_fn;
use std::mem::take;
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Sink, SinkExt, Stream, StreamExt};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tokio::time::{Instant, sleep, timeout};

use super::queues::RawSeat;
use super::rules::from_json;
use super::save::is_default;
use super::seat::Seat;
use super::wire::check_message;
use crate::api::error::Blame;
use crate::api::{Error, ErrorKind, Result};

/// The source of a JavaScript module for browsers and Node.js, which talks to [`serve`].
pub const CLIENT_JS: &str = include_str!("client.js");

/// A socket that takes no message for this long is given up.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
/// The client hears something at least this often, so that it notices a frozen process.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
enum FromClient {
    Input(Box<RawValue>),
    Leave,
    /// An input, and when it was first sent. Times are microseconds of the room's clock.
    Resent(u64, Box<RawValue>),
    /// Follows the inputs that are sent again, with the time of the last output before this socket.
    CaughtUp(u64),
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
enum ToClient<'a> {
    Joined {
        room_id: &'a str,
        saved: u64,
        #[serde(skip_serializing_if = "is_default")]
        known: bool,
    },
    Output(Box<RawValue>),
    Saved(u64),
    End {
        code: Option<&'a str>,
        error: Option<String>,
        retry: bool,
        /// Whether another release of the game may accept this player.
        #[serde(skip_serializing_if = "is_default")]
        later: bool,
    },
}

/// A message with the times that a client needs to send its inputs again in their place.
#[derive(Serialize)]
struct Timed<'a> {
    #[serde(flatten)]
    message: ToClient<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<u64>,
    /// When each input since the last message has arrived.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    arrivals: Vec<u64>,
}

type Incoming<'a> = Pin<&'a mut (dyn Stream<Item = Option<String>> + Send)>;
type Outgoing<'a> = Pin<&'a mut (dyn Sink<String, Error = ()> + Send)>;

enum Next {
    Saved(u64),
    Output(Option<Result<Bytes>>),
    /// Is `None` if the socket has closed or broken.
    Message(Option<String>),
}

/// Passes messages between a seat and a socket of text messages, until one of them ends. If the join
/// has failed, the client is told why.
///
/// The other end is [`CLIENT_JS`], which reconnects when this process ends, and loses no input. A
/// socket that closes drops the seat.
///
/// # Errors
/// Returns the error of the join or of the seat, or fails if the client breaks the protocol or reads
/// nothing for 30 s.
pub async fn serve<R, E>(
    joined: Result<Seat<R>>,
    socket: impl Stream<Item = Result<String, E>> + Sink<String> + Send,
) -> Result<()> {
    let (outgoing, incoming) = socket.split();
    let incoming = pin!(incoming.map(Result::ok));
    let outgoing = pin!(outgoing.sink_map_err(drop));
    run(joined.map(|seat| seat.raw_seat), incoming, outgoing).await
}

fn run<'a>(
    joined: Result<RawSeat>,
    incoming: Incoming<'a>,
    mut outgoing: Outgoing<'a>,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let is_failed_join = joined.as_ref().is_err_and(awaits_release);
        let outcome = match joined {
            Ok(raw_seat) => match pass(&raw_seat, incoming, &mut outgoing).await {
                Some(outcome) => outcome,
                None => return Ok(()),
            },
            Err(error) => Err(error),
        };
        let error = outcome.as_ref().err();
        let retry = error.is_some_and(|error| {
            use ErrorKind::{MessagesLost, Stopped, Unavailable};
            // An unreadable input counts as handled, so the client goes on with the next.
            matches!(error.kind(), MessagesLost | Stopped | Unavailable)
                || error.code() == Some("UNREADABLE")
        });
        let code = error.and_then(Error::code);
        let later = is_failed_join || error.is_some_and(|it| it.blame == Some(Blame::Room));
        let end = ToClient::End { code, error: error.map(Error::to_string), retry, later };
        if send(&mut outgoing, &end).await.is_some() {
            let _is_closed = timeout(SEND_TIMEOUT, outgoing.close()).await.is_ok();
        }
        outcome
    })
}

/// Returns `true` if a join has failed for a bug of the game, and trying again harms no process.
fn awaits_release(error: &Error) -> bool {
    error.code() == Some("FAILED") && error.blame != Some(Blame::Seat)
}

/// Returns how the seat has ended, or `None` if the socket has.
async fn pass(
    raw_seat: &RawSeat,
    mut incoming: Incoming<'_>,
    outgoing: &mut Outgoing<'_>,
) -> Option<Result<()>> {
    let queues = &raw_seat.queues;
    let mut told = queues.saved_inputs();
    let known = queues.state.lock().is_known;
    let timed = |message, arrivals| Timed { message, at: queues.room_time(), arrivals };
    let joined = ToClient::Joined { room_id: &raw_seat.room, saved: told, known };
    send(outgoing, &timed(joined, Vec::new())).await?;
    // This is bounded like the unsaved inputs, because each save causes a message.
    let mut arrivals = Vec::new();
    let mut reads_first = false;
    let mut heartbeat = pin!(sleep(HEARTBEAT_INTERVAL));
    loop {
        // The directions take turns, so that neither starves the other.
        reads_first = !reads_first;
        let next = poll_fn(|context| {
            let has_space = queues.poll_space(context).is_ready();
            let saved = queues.saved_inputs();
            if saved > told || heartbeat.as_mut().poll(context).is_ready() {
                return Poll::Ready(Next::Saved(saved));
            }
            for reads in [reads_first, !reads_first] {
                let next = match reads {
                    true if has_space => {
                        incoming.poll_next_unpin(context).map(|it| Next::Message(it.flatten()))
                    }
                    true => Poll::Pending,
                    false => queues.poll_output(context).map(Next::Output),
                };
                if next.is_ready() {
                    return next;
                }
            }
            Poll::Pending
        });
        match next.await {
            Next::Saved(saved) => {
                told = saved;
                heartbeat.as_mut().reset(Instant::now() + HEARTBEAT_INTERVAL);
                send(outgoing, &timed(ToClient::Saved(saved), take(&mut arrivals))).await?;
            }
            Next::Output(None) => return Some(Ok(())),
            Next::Output(Some(output)) => match output.and_then(|json| from_json(&json)) {
                Ok(json) => {
                    send(outgoing, &timed(ToClient::Output(json), take(&mut arrivals))).await?
                }
                Err(error) => return Some(Err(error)),
            },
            Next::Message(text) => {
                if let Err(error) = receive(raw_seat, &text?, &mut arrivals) {
                    return Some(Err(error));
                }
            }
        }
    }
}

fn receive(raw_seat: &RawSeat, text: &str, arrivals: &mut Vec<u64>) -> Result<()> {
    let queues = &raw_seat.queues;
    // A seat that is ending refuses an input. The client then sends it again to the next one.
    let push = |json: &RawValue| {
        let input = check_message(Bytes::copy_from_slice(json.get().as_bytes()));
        input.map(|input| queues.push_input(input).is_ok())
    };
    match from_json(text.as_bytes())? {
        FromClient::Leave => queues.leave(),
        FromClient::Input(json) => {
            let time = queues.room_time();
            if push(&json)? {
                arrivals.extend(time);
            }
        }
        FromClient::Resent(time, json) => {
            if push(&json)? {
                queues.backdate_input(Duration::from_micros(time));
            }
        }
        FromClient::CaughtUp(time) => queues.note_client_caught_up(Duration::from_micros(time)),
    }
    Ok(())
}

/// Returns `None` if the socket is broken or stuck.
async fn send(outgoing: &mut Outgoing<'_>, message: &(impl Serialize + Sync)) -> Option<()> {
    let text = serde_json::to_string(message).ok()?;
    timeout(SEND_TIMEOUT, outgoing.send(text)).await.ok()?.ok()
}
