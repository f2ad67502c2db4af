//! Parses a subscriber's RESP3 pushes: messages, confirmations and loss notices.
//!
//! Anything else is returned as a plain reply, never dropped.

use std::fmt;
use std::time::Duration;

use crate::harness::client::{Arrival, Client, REPLY_DEADLINE, encode};
use crate::harness::endpoint::Endpoint;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;

/// An event on a subscriber's connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PubSubEvent {
    /// A message on a channel.
    Message {
        /// The channel.
        channel: Vec<u8>,
        /// The message body.
        payload: Vec<u8>,
    },
    /// The confirmation of a subscription change.
    Confirmed {
        /// `subscribe` or `unsubscribe`.
        kind: String,
        /// The channel.
        channel: Vec<u8>,
    },
    /// Messages are missing.
    Lost(Loss),
    /// The reply to a command.
    Reply(Reply),
    /// The server closed the connection.
    Closed,
    /// The timeout expired.
    Nothing,
}

/// The push `["quorate.lost", cause, count or nil, publisher or nil]`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loss {
    /// Where messages were lost: `slow` or `link`.
    pub cause: String,
    /// The number of lost messages, if known.
    pub count: Option<u64>,
    /// The id of the node that published them.
    pub publisher: Option<String>,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cause, count, publisher } = self;
        let count = count.map_or_else(|| "unknown".into(), |count| count.to_string());
        let publisher = publisher.as_deref().unwrap_or("nobody");
        write!(f, "quorate.lost {cause}, count {count}, publisher {publisher}")
    }
}

impl PubSubEvent {
    /// Classifies a reply.
    #[must_use]
    pub fn from_reply(reply: Reply) -> Self {
        let Reply::Push(items) = &reply else { return Self::Reply(reply) };
        let text = |at: usize| Some(String::from_utf8_lossy(items.get(at)?.bytes()?).into_owned());
        let bytes = |at: usize| items.get(at).and_then(Reply::bytes).map(<[u8]>::to_vec);
        match (text(0).as_deref(), bytes(1), bytes(2)) {
            (Some("message"), Some(channel), Some(payload)) => Self::Message { channel, payload },
            (Some(kind @ ("subscribe" | "unsubscribe")), Some(channel), _) => {
                Self::Confirmed { kind: kind.to_owned(), channel }
            }
            (Some("quorate.lost"), Some(_), _) => Self::Lost(Loss {
                cause: text(1).unwrap_or_default(),
                count: items.get(2).and_then(Reply::integer).and_then(|n| u64::try_from(n).ok()),
                publisher: text(3),
            }),
            _ => Self::Reply(reply),
        }
    }
}

/// Waits up to `timeout` for the next event on `client`.
///
/// # Errors
/// When the received bytes are not RESP.
///
/// # Cancel safety
/// Cancel safe: received bytes stay buffered in the client.
pub async fn next_event(client: &mut Client, timeout: Duration) -> Outcome<PubSubEvent> {
    Ok(match client.next(timeout).await? {
        Arrival::Reply(reply) => PubSubEvent::from_reply(reply),
        Arrival::Closed => PubSubEvent::Closed,
        Arrival::Nothing => PubSubEvent::Nothing,
    })
}

/// Connects to `endpoint` and selects RESP3, which carries loss notices.
///
/// # Errors
/// When the node refuses the connection or RESP3.
pub async fn open(endpoint: &Endpoint) -> Outcome<Client> {
    let mut client = endpoint.open().await?;
    let reply = client.ask("HELLO 3").await?;
    if let Some(text) = reply.error_text() {
        return Err(Failure::new(text));
    }
    Ok(client)
}

/// Subscribes to `channel` and awaits the confirmation. Earlier events go to `on_event`.
///
/// # Errors
/// When the connection ends or the confirmation does not come in time.
pub async fn subscribe(
    client: &mut Client,
    channel: &[u8],
    mut on_event: impl FnMut(PubSubEvent),
) -> Outcome {
    client.send(&encode(&[b"SUBSCRIBE", channel])).await?;
    loop {
        match next_event(client, REPLY_DEADLINE).await? {
            PubSubEvent::Confirmed { kind, channel: confirmed }
                if kind == "subscribe" && confirmed == channel =>
            {
                return Ok(());
            }
            PubSubEvent::Closed => return Err(Failure::new("closed instead of a confirmation")),
            PubSubEvent::Nothing => {
                let text = format!("no confirmation of SUBSCRIBE within {REPLY_DEADLINE:?}");
                return Err(Failure::new(text));
            }
            event @ (PubSubEvent::Message { .. }
            | PubSubEvent::Confirmed { .. }
            | PubSubEvent::Lost(_)
            | PubSubEvent::Reply(_)) => on_event(event),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::harness::reply::decode;

    fn parse(bytes: &str) -> PubSubEvent {
        PubSubEvent::from_reply(decode(bytes.as_bytes()).unwrap().unwrap().0)
    }

    #[test]
    fn pushes_are_classified() {
        let message = parse(">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\np\r\n");
        assert_eq!(message, PubSubEvent::Message { channel: b"c".into(), payload: b"p".into() });
        let confirmed = parse(">3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n");
        let expected = PubSubEvent::Confirmed { kind: "subscribe".into(), channel: b"c".into() };
        assert_eq!(confirmed, expected);
        let link = parse(">4\r\n$12\r\nquorate.lost\r\n$4\r\nlink\r\n_\r\n$2\r\nab\r\n");
        let loss = Loss { cause: "link".into(), count: None, publisher: Some("ab".into()) };
        assert_eq!(link, PubSubEvent::Lost(loss));
        let slow = parse(">4\r\n$12\r\nquorate.lost\r\n$4\r\nslow\r\n:7\r\n_\r\n");
        let loss = Loss { cause: "slow".into(), count: Some(7), publisher: None };
        assert_eq!(slow, PubSubEvent::Lost(loss));
        assert_eq!(parse(":1\r\n"), PubSubEvent::Reply(Reply::Integer(1)));
        assert!(matches!(parse(">1\r\n$3\r\nodd\r\n"), PubSubEvent::Reply(Reply::Push(_))));
    }
}
