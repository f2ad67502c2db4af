//! The clients of one workload, and the keys that they share.
//!
//! At most ten clients use a key. After an operation with an unknown outcome, a client takes a new
//! number and a new connection.
#![expect(clippy::wildcard_enum_match_arm, reason = "few of many kinds are meant, here and later")]

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{RwLock, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use super::calls;
use super::connection::{NodeConn, Response, words};
use super::journal::{Journal, operation};
use super::load::Style;
use super::workload::Workload;
use crate::check::history::{Answer, Call, Outcome as Known};
use crate::harness::endpoint::{Endpoint, WRITE_DEADLINE, pick_other};
use crate::harness::reply::Reply;
use crate::harness::rng::Rng;

/// Number of keys that a workload uses at a time.
const ACTIVE_KEYS: usize = 4;
/// Range of a restless client's reply timeouts, so that some clients give up during a fault and others outlast it.
const REPLY_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(1000), Duration::from_millis(4000));
/// How long a client stays at another node before it tries its home node again.
const AWAY_TIME: (Duration, Duration) = (Duration::from_millis(500), Duration::from_millis(3000));
/// How far a client may fall behind its schedule and still catch up.
const LAG_MAX: Duration = Duration::from_secs(3);

/// A key that has reached its limit of operations or of unknown outcomes.
#[derive(Debug)]
pub(super) struct RetiredKey {
    pub(super) workload: Workload,
    /// A client holds a clone for as long as its operation on the key is in flight.
    pub(super) key: Arc<str>,
    pub(super) pool: Arc<ClientPool>,
}

#[derive(Debug)]
struct ActiveKey {
    key: Arc<str>,
    operations: usize,
    unknown: usize,
    last_value: Option<u64>,
}

/// What all clients of a run have in common.
#[derive(Debug)]
pub(super) struct Clients {
    pub(super) style: Style,
    pub(super) endpoints: watch::Receiver<Vec<Endpoint>>,
    /// The time between two operations of one client.
    pub(super) interval: Duration,
    pub(super) stop: Arc<AtomicBool>,
    /// Each operation holds a read lock, so the write lock pauses all clients.
    pub(super) gate: Arc<RwLock<()>>,
}

/// State shared by the clients of one workload.
#[derive(Debug)]
pub(super) struct ClientPool {
    workload: Workload,
    book: Arc<Journal>,
    key_set: Mutex<KeySet>,
    retired: mpsc::Sender<RetiredKey>,
    /// The active and recently retired keys, published for subscribers.
    published: watch::Sender<Vec<String>>,
}

#[derive(Debug, Default)]
struct KeySet {
    active: Vec<ActiveKey>,
    /// Retired keys that subscribers still listen to.
    draining: Vec<String>,
}

impl ClientPool {
    pub(super) fn new(
        workload: Workload,
        book: &Arc<Journal>,
        retired: mpsc::Sender<RetiredKey>,
    ) -> Arc<Self> {
        let key_set: Vec<ActiveKey> =
            (0..ACTIVE_KEYS).map(|_| ActiveKey::new(workload, book)).collect();
        let published =
            watch::Sender::new(key_set.iter().map(|entry| entry.key.to_string()).collect());
        let key_set = Mutex::new(KeySet { active: key_set, draining: Vec::new() });
        let book = Arc::clone(book);
        Arc::new(Self { workload, book, key_set, retired, published })
    }

    /// Returns a receiver for the list of keys in use.
    pub(super) fn keys(&self) -> watch::Receiver<Vec<String>> {
        self.published.subscribe()
    }

    fn publish_keys(&self, key_set: &KeySet) {
        let active = key_set.active.iter().map(|entry| entry.key.to_string());
        self.published.send_replace(active.chain(key_set.draining.iter().cloned()).collect());
    }

    /// Removes a retired key from the published list.
    pub(super) fn unpublish(&self, key: &str) {
        let mut key_set = self.key_set.lock().unwrap_or_else(PoisonError::into_inner);
        key_set.draining.retain(|other| other != key);
        self.publish_keys(&key_set);
    }

    /// Clears the published list of keys.
    pub(super) fn close(&self) {
        self.published.send_replace(Vec::new());
    }

    /// Spawns a client that prefers the node in slot `home`.
    pub(super) fn spawn_client(
        self: &Arc<Self>,
        home: usize,
        clients: &Arc<Clients>,
        mut rng: Rng,
    ) -> JoinHandle<()> {
        let timeout = match clients.style {
            Style::Restless => rng.between(REPLY_TIMEOUT.0, REPLY_TIMEOUT.1),
            Style::Patient | Style::Strict => WRITE_DEADLINE,
        };
        let client = PoolClient {
            pool: Arc::clone(self),
            clients: Arc::clone(clients),
            number: self.book.next_client(),
            timeout,
            home,
            away_until: Instant::now(),
            avoid: None,
            rng,
            conn: None,
        };
        tokio::spawn(client.run())
    }

    /// Returns a random call with its key and the key's index. Retires the key first if it is used
    /// up.
    fn next_call(self: &Arc<Self>, rng: &mut Rng) -> (usize, Arc<str>, Call) {
        let mut key_set = self.key_set.lock().unwrap_or_else(PoisonError::into_inner);
        let index = rng.below(key_set.active.len());
        let mut old = None;
        let next = key_set.active.get_mut(index).map(|entry| {
            if entry.operations >= self.workload.operations_max()
                || entry.unknown >= self.workload.unknown_max()
            {
                old = Some(std::mem::replace(entry, ActiveKey::new(self.workload, &self.book)).key);
            }
            entry.operations += 1;
            let call = self.workload.random_call(rng, &self.book.values, entry.last_value);
            (Arc::clone(&entry.key), call)
        });
        if let Some(key) = old {
            key_set.draining.push(key.to_string());
            self.publish_keys(&key_set);
            // The receiver is gone once the run ends; the key then counts as live.
            let (workload, pool) = (self.workload, Arc::clone(self));
            drop(self.retired.try_send(RetiredKey { workload, key, pool }));
        }
        drop(key_set);
        let (key, call) = next.unwrap_or_else(|| (Arc::default(), Call::Read));
        (index, key, call)
    }

    /// Updates the key's last seen value and its count of unknown outcomes.
    fn record_outcome(&self, index: usize, key: &str, call: &Call, outcome: &Known) {
        let mut key_set = self.key_set.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(entry) = key_set.active.get_mut(index).filter(|entry| *entry.key == *key) else {
            return;
        };
        match (call, outcome) {
            (_, Known::Unknown(_)) => entry.unknown += 1,
            (
                Call::Write(value) | Call::WriteFor { value, .. } | Call::Add(value),
                Known::Ok(_),
            ) => {
                entry.last_value = Some(*value);
            }
            (Call::Cas { to, .. }, Known::Ok(Answer::Yes(true))) => entry.last_value = Some(*to),
            (Call::Delete, Known::Ok(_)) => entry.last_value = None,
            (Call::Read, Known::Ok(Answer::Value(value))) => entry.last_value = *value,
            (Call::Members, Known::Ok(Answer::Values(values))) => {
                let at = entry.operations.checked_rem(values.len()).unwrap_or(0);
                entry.last_value = values.get(at).copied().or(entry.last_value);
            }
            _ => {}
        }
    }
}

impl ActiveKey {
    fn new(workload: Workload, book: &Journal) -> Self {
        Self { key: book.next_key(workload).into(), operations: 0, unknown: 0, last_value: None }
    }
}

struct PoolClient {
    pool: Arc<ClientPool>,
    clients: Arc<Clients>,
    number: u32,
    timeout: Duration,
    home: usize,
    /// The client avoids its home node until this time.
    away_until: Instant,
    /// Slot of the node on which the last error occurred.
    avoid: Option<usize>,
    rng: Rng,
    conn: Option<NodeConn>,
}

impl PoolClient {
    async fn run(mut self) {
        let clients = Arc::clone(&self.clients);
        let interval = clients.interval;
        let first_delay = self.rng.between(Duration::ZERO, interval);
        let mut due = Instant::now() + first_delay;
        while !clients.stop.load(Ordering::Relaxed) {
            sleep_until(due).await;
            let _unpaused = clients.gate.read().await;
            let now = Instant::now();
            due = (due + interval).max(now.checked_sub(LAG_MAX).unwrap_or(now));
            self.return_home_if_due();
            match self.conn.take() {
                Some(conn) => self.step(conn).await,
                None => self.connect().await,
            }
        }
    }

    fn return_home_if_due(&mut self) {
        let is_away = self.conn.as_ref().is_some_and(|conn| conn.slot != self.home);
        if is_away && Instant::now() > self.away_until {
            self.conn = None;
            self.avoid = None;
        }
    }

    async fn connect(&mut self) {
        let endpoints = self.clients.endpoints.borrow().clone();
        let is_away = Instant::now() < self.away_until;
        let home =
            endpoints.iter().find(|endpoint| endpoint.slot == self.home && !is_away).cloned();
        let endpoint = home.or_else(|| pick_other(&endpoints, self.avoid, &mut self.rng));
        let opened = match &endpoint {
            Some(endpoint) => NodeConn::open(endpoint).await,
            None => Err(crate::harness::failure::Failure::new("no node")),
        };
        match opened {
            Ok(mut conn) => {
                // Publish order is only guaranteed per connection, so each counts as a new client.
                self.number = self.pool.book.next_client();
                if self.pool.workload == Workload::Bound {
                    let bind = words(&["QUORATE.BIND", "ON", "NODE"]);
                    if !matches!(conn.call(bind, self.timeout).await, Response::Reply(_)) {
                        return self.avoid_node(endpoint.map(|endpoint| endpoint.slot));
                    }
                }
                if conn.slot != self.home && !is_away {
                    self.stay_away();
                }
                self.conn = Some(conn);
            }
            Err(_) => {
                self.avoid_node(endpoint.map(|endpoint| endpoint.slot));
                sleep(Duration::from_millis(20)).await;
            }
        }
    }

    fn avoid_node(&mut self, from: Option<usize>) {
        self.avoid = from;
        if self.clients.style == Style::Restless {
            self.stay_away();
        }
    }

    fn stay_away(&mut self) {
        self.away_until = Instant::now() + self.rng.between(AWAY_TIME.0, AWAY_TIME.1);
    }

    async fn step(&mut self, mut conn: NodeConn) {
        let (index, key, call) = self.pool.next_call(&mut self.rng);
        let book = Arc::clone(&self.pool.book);
        let slot = conn.slot;
        let invoked = book.now();
        let response = perform(&mut conn, self.number, &key, &call, self.timeout).await;
        let times = (invoked, book.now());
        let response = match (self.clients.style, response) {
            (Style::Strict, Response::Closed { .. }) => Response::Closed { may_have_effect: false },
            (Style::Strict, Response::Refused(text) | Response::Unknown { text, .. }) => {
                Response::Unexpected(format!("{text}, at n{slot}"))
            }
            (_, response) => response,
        };
        let (outcome, is_usable) = classify_response(&book, &key, &call, response);
        let (is_unknown, is_ok) =
            (matches!(outcome, Known::Unknown(_)), matches!(outcome, Known::Ok(_)));
        self.pool.record_outcome(index, &key, &call, &outcome);
        book.record_op(
            self.pool.workload,
            operation(self.number, slot, &key, call, times, outcome),
        );
        if is_unknown || !is_usable {
            self.number = book.next_client();
        }
        if is_ok && is_usable {
            self.conn = Some(conn);
        } else {
            self.avoid_node(Some(slot));
        }
    }
}

/// Returns the outcome of an operation, and whether its connection is still usable.
pub(crate) fn classify_response(
    book: &Journal,
    key: &str,
    call: &Call,
    response: Response,
) -> (Known, bool) {
    // A read has no effect, so an unknown outcome can count as failed.
    let unknown = |text| if call.is_read() { Known::Failed(text) } else { Known::Unknown(text) };
    match response {
        Response::Reply(reply) => match calls::answer(call, &reply) {
            Some(answer) => (Known::Ok(answer), true),
            None => {
                let text = format!("{key} {call:?} is answered by {reply}");
                book.record_error(text.clone());
                (unknown(text), false)
            }
        },
        Response::Refused(text) => (Known::Failed(text), true),
        Response::Unknown { text, is_usable } => (unknown(text), is_usable),
        Response::Closed { may_have_effect } => {
            let text = "the connection ended".to_owned();
            (if may_have_effect { unknown(text) } else { Known::Failed(text) }, false)
        }
        Response::Unexpected(text) => {
            book.record_error(format!("{key} {call:?} is answered by {text}"));
            (unknown(text), false)
        }
    }
}

pub(super) async fn perform(
    conn: &mut NodeConn,
    client: u32,
    key: &str,
    call: &Call,
    timeout: Duration,
) -> Response {
    match call {
        Call::Publish { number } => {
            let payload = format!("{client}:{number}");
            conn.call(words(&["PUBLISH", key, &payload]), timeout).await
        }
        Call::Cas { from, to } => {
            let from = from.map(|from| from.to_string()).unwrap_or_default();
            compare_and_set(conn, key, &from, &to.to_string(), timeout).await
        }
        _ => match calls::request(key, call) {
            Some(request) => conn.call(request, timeout).await,
            None => Response::Unexpected("no request for this call".to_owned()),
        },
    }
}

/// Sets `key` to `to` if it holds `from`: WATCH, GET, then pipelined MULTI, SET and EXEC.
async fn compare_and_set(
    conn: &mut NodeConn,
    key: &str,
    from: &str,
    to: &str,
    timeout: Duration,
) -> Response {
    if conn.is_embedded {
        return conn.call(words(&["CAS", key, from, to]), timeout).await;
    }
    // A failure before EXEC is sent cannot have any effect.
    let before_exec = |response: Response| match response {
        Response::Unknown { text, .. } => Response::Refused(format!("before EXEC: {text}")),
        Response::Closed { .. } => Response::Closed { may_have_effect: false },
        other => other,
    };
    match conn.pipeline(&[words(&["WATCH", key])], timeout).await {
        Response::Reply(_) => {}
        other => return before_exec(other),
    }
    let current = match conn.call(words(&["GET", key]), timeout).await {
        Response::Reply(reply) => reply,
        other => return before_exec(other),
    };
    let is_match = match &current {
        Reply::Null => from.is_empty(),
        other => other.bytes() == Some(from.as_bytes()),
    };
    if !is_match {
        return match conn.call(words(&["UNWATCH"]), timeout).await {
            Response::Reply(_) => Response::Reply(Reply::Integer(0)),
            other => before_exec(other),
        };
    }
    let transaction = [words(&["MULTI"]), words(&["SET", key, to]), words(&["EXEC"])];
    match conn.pipeline(&transaction, timeout).await {
        Response::Reply(Reply::Null) => Response::Reply(Reply::Integer(0)),
        Response::Reply(Reply::Array(items)) if items.len() == 1 => {
            Response::Reply(Reply::Integer(1))
        }
        other => other,
    }
}
