//! Readers that continuously poll the bound state.
//!
//! A reader fails on the first reply that shows partial state. Errors and disconnects are retried.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::state::{BoundData, Visibility};
use crate::harness::client::{Arrival, Client};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::reply::Reply;

/// Keeps the readers from starving the nodes of CPU time.
const POLL_INTERVAL: Duration = Duration::from_millis(1);
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy)]
struct Observation {
    state: Visibility,
    /// When the reader first saw the current `state`.
    since: Instant,
    /// When the latest query was sent.
    sent_at: Instant,
}

type LastObservation = Option<Observation>;

#[derive(Debug)]
pub(super) struct Watchers(Vec<Watcher>);

#[derive(Debug)]
struct Watcher {
    label: String,
    latest: watch::Receiver<LastObservation>,
    task: JoinHandle<Outcome>,
}

impl Drop for Watchers {
    fn drop(&mut self) {
        self.0.iter().for_each(|watcher| watcher.task.abort());
    }
}

impl Watchers {
    /// Starts two readers per address: one runs the full transaction, the other only HLEN.
    #[must_use]
    pub(super) fn start(addresses: &[SocketAddr], data: BoundData) -> Self {
        let mut watchers = Vec::new();
        for address in addresses {
            for full_query in [true, false] {
                let (latest_tx, latest) = watch::channel(None);
                let task = tokio::spawn(poll_state(*address, data, full_query, latest_tx));
                let label =
                    format!("{} at {address}", if full_query { "transaction" } else { "HLEN" });
                watchers.push(Watcher { label, latest, task });
            }
        }
        Self(watchers)
    }

    /// Waits until every reader sees `state`, and returns when the last one first saw it.
    ///
    /// # Errors
    /// Fails on timeout, or if a reader sees partial state.
    pub(super) async fn await_state(
        &mut self,
        state: Visibility,
        max_wait: Duration,
    ) -> Outcome<Instant> {
        let mut last = None;
        let deadline = Instant::now() + max_wait;
        for watcher in &mut self.0 {
            match watcher.wait(deadline, |seen| seen.state == state).await? {
                Some(seen) => last = last.max(Some(seen.since)),
                None => {
                    let latest = *watcher.latest.borrow();
                    let latest = latest.map(|seen| (seen.state, seen.sent_at.elapsed()));
                    let text =
                        format!("{state:?} not seen within {max_wait:?}, last {latest:?} ago");
                    return Err(Failure::new(text).during(&watcher.label));
                }
            }
        }
        last.ok_or_else(|| Failure::new("no readers"))
    }

    /// Checks that every reader sees `state` in the reply to a query sent from now on.
    ///
    /// # Errors
    /// Fails if a reader sees another state or gets no reply within ten seconds.
    pub(super) async fn confirm_state(&mut self, state: Visibility) -> Outcome {
        let begin = Instant::now();
        for watcher in &mut self.0 {
            let deadline = begin + Duration::from_secs(10);
            let seen = watcher.wait(deadline, |seen| seen.sent_at > begin).await?;
            let seen = seen.map(|seen| seen.state);
            if seen != Some(state) {
                let text = format!("saw {seen:?} instead of {state:?}");
                return Err(Failure::new(text).during(&watcher.label));
            }
        }
        Ok(())
    }
}

impl Watcher {
    /// Waits for an observation that satisfies `predicate`. Returns `None` at the deadline.
    async fn wait(
        &mut self,
        deadline: Instant,
        predicate: impl Fn(&Observation) -> bool,
    ) -> Outcome<Option<Observation>> {
        let predicate = |seen: &LastObservation| seen.as_ref().is_some_and(&predicate);
        let seen = tokio::time::timeout_at(deadline, self.latest.wait_for(predicate)).await;
        match seen.map(|seen| seen.map(|seen| *seen)) {
            Ok(Ok(seen)) => Ok(seen),
            Ok(Err(_)) => Err(self.failure().await),
            Err(_) => Ok(None),
        }
    }

    async fn failure(&mut self) -> Failure {
        let failure = match (&mut self.task).await {
            Ok(Err(failure)) => failure,
            Ok(Ok(())) => Failure::new("the reader ended"),
            Err(error) => Failure::new(error.to_string()),
        };
        failure.during(&self.label)
    }
}

async fn poll_state(
    address: SocketAddr,
    data: BoundData,
    full_query: bool,
    latest_tx: watch::Sender<LastObservation>,
) -> Outcome {
    let query = data.query();
    let mut client = None;
    let mut last: LastObservation = None;
    loop {
        sleep(POLL_INTERVAL).await;
        let Some(conn) = &mut client else {
            client = Client::connect(address).await.ok();
            continue;
        };
        let sent_at = Instant::now();
        let reply = if full_query { query_all(conn, &query).await } else { query_hlen(conn).await };
        let state = match reply {
            None => {
                client = None;
                continue;
            }
            Some(Reply::Error(_)) => continue,
            Some(Reply::Integer(count)) => data.classify_hlen(count)?,
            Some(reply) => data.classify(&reply)?,
        };
        let since = last.filter(|last| last.state == state).map(|last| last.since);
        last = Some(Observation { state, since: since.unwrap_or_else(Instant::now), sent_at });
        latest_tx.send_replace(last);
    }
}

/// Returns the reply to EXEC, or `None` if the connection is unusable.
async fn query_all(client: &mut Client, query: &[u8]) -> Option<Reply> {
    client.send(query).await.ok()?;
    let mut last = None;
    for _ in 0..BoundData::QUERY_REPLIES {
        let Ok(Arrival::Reply(reply)) = client.next(REPLY_TIMEOUT).await else { return None };
        last = Some(reply);
    }
    last
}

async fn query_hlen(client: &mut Client) -> Option<Reply> {
    client.send(b"HLEN fields\r\n").await.ok()?;
    match client.next(REPLY_TIMEOUT).await {
        Ok(Arrival::Reply(reply)) => Some(reply),
        Ok(Arrival::Closed | Arrival::Nothing) | Err(_) => None,
    }
}
