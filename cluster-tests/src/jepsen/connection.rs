//! A client connection to a node's Redis port or to the program that embeds a node.
//!
//! A connection is never reused after a request on it went unanswered.

use std::time::Duration;

use tokio::time::timeout;

use crate::embedded;
use crate::harness::client::{Arrival, Client, encode};
use crate::harness::endpoint::Endpoint;
use crate::harness::errors::{self, Effect};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;

/// Timeout for connecting and for the handshake, which a paused node never completes.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// A command name and its arguments.
pub(crate) type Words = Vec<Vec<u8>>;

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Response {
    /// A successful reply.
    Reply(Reply),
    /// The request definitely had no effect.
    Refused(String),
    /// The outcome is unknown. The connection stays usable only if an error reply arrived.
    Unknown { text: String, is_usable: bool },
    /// The connection ended without a reply.
    Closed { may_have_effect: bool },
    /// An error that no workload should provoke.
    Unexpected(String),
}

#[derive(Debug)]
pub(crate) struct NodeConn {
    client: Client,
    pub(crate) slot: usize,
    /// Whether the peer is the program that embeds a node.
    pub(crate) is_embedded: bool,
}

impl NodeConn {
    /// Connects and performs the RESP3 handshake.
    ///
    /// # Errors
    /// Fails if the node refuses the client or the handshake times out.
    pub(crate) async fn open(endpoint: &Endpoint) -> Outcome<Self> {
        let timed_out = |_| Failure::new(format!("n{} lets nobody in", endpoint.slot));
        let client =
            timeout(CONNECT_TIMEOUT, Client::connect(endpoint.resp)).await.map_err(timed_out)??;
        let mut conn = Self { client, slot: endpoint.slot, is_embedded: false };
        let mut hello: Vec<&[u8]> = vec![b"HELLO", b"3"];
        if let Some(password) = &endpoint.password {
            hello.extend([&b"AUTH"[..], b"default", password.as_bytes()]);
        }
        conn.send(&hello).await?;
        match conn.next(CONNECT_TIMEOUT).await? {
            Arrival::Reply(Reply::Bulk(word)) if word == embedded::GREETING.as_bytes() => {
                conn.is_embedded = true;
                Ok(conn)
            }
            Arrival::Reply(Reply::Map(_)) => Ok(conn),
            other @ (Arrival::Reply(_) | Arrival::Closed | Arrival::Nothing) => {
                Err(Failure::new(format!("n{} greets with {other:?}", endpoint.slot)))
            }
        }
    }

    /// Sends a request without waiting.
    ///
    /// # Errors
    /// Fails if the write fails.
    pub(crate) async fn send(&mut self, words: &[&[u8]]) -> Outcome {
        self.client.send(&encode(words)).await
    }

    /// Waits for the next reply or push message.
    ///
    /// # Errors
    /// Fails if the data is not valid RESP.
    pub(crate) async fn next(&mut self, max_wait: Duration) -> Outcome<Arrival> {
        self.client.next(max_wait).await
    }

    /// Pipelines `requests` and returns the outcome of the last. Earlier replies are discarded.
    pub(crate) async fn pipeline(&mut self, requests: &[Words], max_wait: Duration) -> Response {
        let mut bytes = Vec::new();
        for words in requests {
            let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
            bytes.extend(encode(&words));
        }
        let lost = |text: String| Response::Unknown { text, is_usable: false };
        let closed = Response::Closed { may_have_effect: true };
        if self.client.send(&bytes).await.is_err() {
            return closed;
        }
        let mut last = lost("nothing was asked".to_owned());
        for _ in requests {
            last = match self.client.next(max_wait).await {
                Ok(Arrival::Reply(reply)) => classify_reply(reply),
                Ok(Arrival::Closed) => return closed,
                Ok(Arrival::Nothing) => return lost(format!("no reply within {max_wait:?}")),
                Err(failure) => return lost(failure.to_string()),
            };
        }
        last
    }

    /// Sends one request and waits for its outcome.
    pub(crate) async fn call(&mut self, words: Words, max_wait: Duration) -> Response {
        self.pipeline(&[words], max_wait).await
    }
}

fn classify_reply(reply: Reply) -> Response {
    let Some(text) = reply.error_text() else { return Response::Reply(reply) };
    match errors::effect(&text) {
        Effect::None => Response::Refused(text),
        Effect::Unknown => Response::Unknown { text, is_usable: true },
        Effect::Unexpected => Response::Unexpected(text),
    }
}

pub(crate) fn words(texts: &[&str]) -> Words {
    texts.iter().map(|text| text.as_bytes().to_vec()).collect()
}
