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
///
/// Serve it as a script. The client reconnects when its socket closes, and resends the inputs that
/// the room has not saved.
///
/// ```js
/// import { connect } from "/quorate.js";
///
/// const room = connect("/play?token=…", {
///   onOutput: (output) => console.log(output),
///   onLeave: (error) => console.log(error ? error.message : "the match is over"),
/// });
/// room.send({ column: 3 });
/// ```
///
/// `connect` returns an object with the methods `send(input)` and `leave()`. It takes these
/// options:
///
/// | option | meaning |
/// |---|---|
/// | `onOutput(output)` | Is called for each output of the room. |
/// | `onJoin(roomId)` | Is called after the join, and again after each reconnection. |
/// | `onDrop()` | Is called when the socket has closed and the client begins to reconnect. |
/// | `onError(error)` | Is called when the room has skipped or lost inputs, or has failed. The client continues. By default, the error is logged. |
/// | `onLeave(error)` | Is the last call. After a normal end, there is no error. |
/// | `timeoutMs` | How long the client tries to connect. The default is five minutes. |
///
/// `send` throws for an input over 256 KiB, while 4 MiB of inputs are unsaved, and after the seat
/// has ended. If your WebSocket server has a lower limit on messages, a larger input ends the
/// client with `BROKEN`.
///
/// # Reconnection
///
/// When the client reconnects, it adds the parameter `room` to the URL. Your route must then join
/// that room, as the same player. Set `Room::RECONNECTION_TIMEOUT`, or each reconnection is a new
/// join, which a full or locked room refuses. To survive a reload of the page, keep the id from
/// `onJoin` in `sessionStorage`, and put it into the URL as `room`.
///
/// The client also reconnects when the server has been silent for 12 s, and after an input that the
/// room cannot read. It skips that input, and reports it to `onError`. A player who is offline
/// misses the room's last outputs, and gets `NOROOM` after the room has finished.
///
/// If the whole room fails, or a return to it fails, the client calls `onError` and tries again
/// every 5 to 20 s until `timeoutMs`, so that a fix or a rollback saves the match. When the whole
/// room has failed, the client drops its unsaved inputs, which may be the cause, and it gives up at
/// the fifth such failure. The timers of the fixed room do not wait for these tries, so pause the
/// match in `Event::Dropped`.
///
/// A store lags behind the saves, so a crash of your only container can undo inputs that were
/// saved. The client keeps the last 2,048 saved inputs, up to 1 MiB, and sends them again. If that
/// is not enough, or the room has forgotten the player (see `Seat::saved_inputs`), the player plays
/// on from the room's state, and `onError` gets the code `UNDONE`.
///
/// # Error codes
///
/// Besides the codes that `Seat` lists, the error that `onLeave` gets can have one of these as its
/// `code`:
///
/// | code | cause |
/// |---|---|
/// | `TIMEOUT` | No connection has succeeded for `timeoutMs`. |
/// | `BROKEN` | Three sockets have broken during the same join or unsaved input, which may be what ends your processes. This can also hit another player whose processes die at just those moments. |
/// | `LOST` | The room counts more inputs than this client has sent, as when the player has also used another tab. |
/// | `INVALID` | The server has refused the request or a message, such as a name that is too long. |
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
/// `socket` can be any `Stream` and `Sink` of text. In the repository,
/// `examples/four-in-a-row/src/web.rs` adapts a WebSocket of axum.
///
/// # Protocol
///
/// You need this only to write a client in another language. Each message is JSON. Ignore fields
/// that you do not know.
///
/// | from | message | meaning |
/// |---|---|---|
/// | client | `{"input": …}`, `"leave"` | An input, or the wish to leave. Send them only after `joined`. |
/// | server | `{"joined": {"roomId": "7", "saved": 3}}` | The first message after a successful join. The room has saved the player's first `saved` inputs, so send the later ones again. After a crash, the count can be lower than an earlier one. |
/// | server | `{"output": …}` | An output. |
/// | server | `{"saved": 4}` | The number of saved inputs. It also comes every 5 s as a heartbeat. |
/// | server | `{"end": {"code": …, "error": …, "retry": true}}` | The last message. `error` is `null` after a normal end, and `code` is `null` unless the error has one. If `retry` is true, connect again. With `"later": true`, another release of the game may accept the player. |
///
/// The following are optional. They keep the inputs of all players in order after a crash. Times
/// are microseconds of the room's clock. Send these messages only if `joined` came with `at`.
///
/// | from | field or message | meaning |
/// |---|---|---|
/// | server | `"at": TIME` | The present time, beside `joined`, `output` or `saved`. |
/// | server | `"arrivals": [TIME, …]` | When each `input` since the server's last message has arrived. |
/// | server | `"known": true`, in `joined` | The room remembers an earlier seat of the player. |
/// | client | `{"resent": [TIME, INPUT]}` | An input from before this socket, with the time of its arrival or an estimate. |
/// | client | `{"caughtUp": TIME}` | Follows the resent inputs after each `joined`, with the time of the last output, or 0. |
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
