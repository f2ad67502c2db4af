//! Node endpoints, and the outcome of a write sent to one.
//!
//! A write is done only if its reply arrived, and refused only if the reply guarantees that it had
//! no effect. Every other outcome is unknown.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use crate::harness::client::{Arrival, Client, encode};
use crate::harness::errors;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;
use crate::harness::rng::Rng;

/// Reply timeout. Longer than the node's own timeout, so that the node reports first.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(15);
/// Timeout for connecting and authenticating, since a paused node never answers.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);

/// The addresses of one node process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The node's number, which stays the same across restarts.
    pub slot: usize,
    /// The node's id.
    pub id: String,
    /// The address of the Redis port.
    pub resp: SocketAddr,
    /// The address of the HTTP port.
    pub http: SocketAddr,
    /// The password for `AUTH`, if required.
    pub password: Option<String>,
}

impl Endpoint {
    /// Connects a client.
    ///
    /// # Errors
    /// When connecting and authenticating fails or takes more than two seconds.
    pub async fn open(&self) -> Outcome<Client> {
        let opening = async {
            let mut client = Client::connect(self.resp).await?;
            if let Some(password) = &self.password {
                let reply = client.call(&[b"AUTH", password.as_bytes()]).await?;
                if let Some(text) = reply.error_text() {
                    return Err(Failure::new(text));
                }
            }
            Ok(client)
        };
        let timed_out = |_| Failure::new(format!("n{} lets nobody in", self.slot));
        timeout(CONNECT_DEADLINE, opening).await.map_err(timed_out)?
    }
}

/// Picks a random endpoint, avoiding `slot` if possible.
pub fn pick_other(endpoints: &[Endpoint], slot: Option<usize>, rng: &mut Rng) -> Option<Endpoint> {
    let others: Vec<&Endpoint> =
        endpoints.iter().filter(|endpoint| Some(endpoint.slot) != slot).collect();
    rng.pick(&others).or_else(|| endpoints.first()).cloned()
}

/// The outcome of a write, as its client sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// The write succeeded with this reply.
    Done(Reply),
    /// The node guarantees that the write had no effect.
    Refused(String),
    /// The node reported an unknown outcome, or did not reply in time.
    Unknown(String),
    /// The connection ended without a reply.
    Closed,
}

impl Effect {
    /// Classifies a reply.
    #[must_use]
    pub fn from_reply(reply: Reply) -> Self {
        match reply.error_text() {
            None => Self::Done(reply),
            Some(text) if errors::effect(&text) == errors::Effect::None => Self::Refused(text),
            Some(text) => Self::Unknown(text),
        }
    }
}

/// Sends one command and returns its outcome.
pub async fn attempt(client: &mut Client, arguments: &[&[u8]]) -> Effect {
    if let Err(failure) = client.send(&encode(arguments)).await {
        return Effect::Unknown(failure.to_string());
    }
    match client.next(WRITE_DEADLINE).await {
        Ok(Arrival::Reply(reply)) => Effect::from_reply(reply),
        Ok(Arrival::Closed) => Effect::Closed,
        Ok(Arrival::Nothing) => Effect::Unknown(format!("no reply within {WRITE_DEADLINE:?}")),
        Err(failure) => Effect::Unknown(failure.to_string()),
    }
}

/// Reads a number. A missing key counts as 0.
///
/// # Errors
/// When the reply is an error or not a number.
pub async fn read_number(client: &mut Client, arguments: &[&[u8]]) -> Outcome<u64> {
    let reply = client.call(arguments).await?;
    if matches!(reply, Reply::NilBulk | Reply::Null) {
        return Ok(0);
    }
    let text = reply.bytes().map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    text.and_then(|text| text.parse().ok()).ok_or_else(|| Failure::new(format!("read {reply}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_classified_by_their_guarantee() {
        let error = |text: &str| Effect::from_reply(Reply::Error(text.as_bytes().to_vec()));
        assert_eq!(Effect::from_reply(Reply::Integer(1)), Effect::Done(Reply::Integer(1)));
        assert!(matches!(error("TRYAGAIN later"), Effect::Refused(_)));
        assert!(matches!(error("CLUSTERDOWN this node has stopped"), Effect::Refused(_)));
        assert!(matches!(error("UNKNOWN"), Effect::Unknown(_)));
        assert!(matches!(error("ERR what"), Effect::Unknown(_)));
    }

    #[test]
    fn another_endpoint_is_preferred() {
        let endpoint = |slot| {
            let address = SocketAddr::from(([127, 0, 0, 1], 1));
            Endpoint { slot, id: String::new(), resp: address, http: address, password: None }
        };
        let mut rng = Rng::new(Some(1));
        let endpoints = [endpoint(1), endpoint(2)];
        assert_eq!(
            pick_other(&endpoints, Some(1), &mut rng).map(|endpoint| endpoint.slot),
            Some(2)
        );
        assert_eq!(
            pick_other(&endpoints[..1], Some(1), &mut rng).map(|endpoint| endpoint.slot),
            Some(1)
        );
        assert_eq!(pick_other(&[], None, &mut rng), None);
    }
}
