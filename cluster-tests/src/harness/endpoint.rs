//! The endpoints of nodes that come and go, and what is known of a write that was sent through one.
//!
//! Owns: where a node is reached, and the effect of one write. Does not own: what is
//! written. Invariant: a write counts as done only if its reply arrived, and as refused only if the reply promises that it
//! had no effect; everything else is unknown.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::time::timeout;

use crate::harness::client::{Arrival, Client, encode};
use crate::harness::errors;
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;
use crate::harness::rng::Rng;

/// How long a client waits for one reply: longer than a node waits for an outcome, so that the node tells it first.
pub const WRITE_DEADLINE: Duration = Duration::from_secs(15);
/// How long a node may take to accept a connection; one that is paused takes for ever.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);

/// Where one start of a node is reached.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// Its place, which a later start of it shares.
    pub slot: usize,
    /// The node's id.
    pub id: String,
    /// Its RESP address.
    pub resp: SocketAddr,
    /// Its HTTP address.
    pub http: SocketAddr,
    /// What a client must say first.
    pub password: Option<String>,
}

impl Endpoint {
    /// Connects a client.
    ///
    /// # Errors
    /// When the node does not let it in within two seconds.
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

/// Draws one of `endpoints`, not that of `slot` if there is another.
pub fn pick_other(endpoints: &[Endpoint], slot: Option<usize>, rng: &mut Rng) -> Option<Endpoint> {
    let others: Vec<&Endpoint> =
        endpoints.iter().filter(|endpoint| Some(endpoint.slot) != slot).collect();
    rng.pick(&others).or_else(|| endpoints.first()).cloned()
}

/// What is known of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Effect {
    /// It happened, with this reply.
    Done(Reply),
    /// The node says that it surely did not.
    Refused(String),
    /// The node says that it may have, or says nothing in time.
    Unknown(String),
    /// The connection ended without a reply.
    Closed,
}

impl Effect {
    /// Judges a reply.
    #[must_use]
    pub fn from_reply(reply: Reply) -> Self {
        match reply.error_text() {
            None => Self::Done(reply),
            Some(text) if errors::effect(&text) == errors::Effect::None => Self::Refused(text),
            Some(text) => Self::Unknown(text),
        }
    }
}

/// Sends one command and waits for what becomes of it.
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

/// Reads a number; a key that is not there counts as 0.
///
/// # Errors
/// When it is no number, or the node refuses.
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
