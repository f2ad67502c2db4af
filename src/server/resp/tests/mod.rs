//! Tests of the Redis port over real sockets. The mock node is one keyspace and one pub/sub in
//! memory.
//!
//! Every wait has a deadline.

mod access;
mod admin;
mod binding;
mod blocking;
mod closing;
mod commands;
mod discovery;
mod fairness;
mod handshakes;
mod limits;
mod order;
mod publishing;
mod saving;
mod scripts;
mod slow_subscribers;
mod subscriptions;
mod transactions;
mod users;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_base::ids::{SessionId, WaitId};
use quorate_base::time::{Clock, Timestamp};
use quorate_cluster::{
    Client as NodeClient, Clients, KnownUsers, Receipt, Receipts, Tracker, Trackers,
};
use quorate_data::command::entry::Binding;
use quorate_data::command::users::{Caller, UsersFile};
use quorate_data::command::{Error as CommandError, Operation, Reply, Request};
use quorate_data::keyspace::{Flags, Keyspace, Limits, Size, Usage};
use quorate_data::resp::{Value, decode_value};
use quorate_net::pubsub::{
    self, Draft, Kind, PubSub, QueueLimits, RequestError, Subscriber, SubscribersReport,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::accounts::Accounts;
use super::backend::{Backend, NodeInfo};
use super::{Config, Server};
use crate::node::calls::bind::{Bind, BindTo, Patterns};
use crate::node::{self, Interrupt};

/// Generous, to allow for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// An in-memory node without peers.
struct FakeNode {
    keyspace: Mutex<Keyspace>,
    changed: Notify,
    pubsub: PubSub,
    /// How many requests each call of `execute` had.
    batches: Mutex<Vec<usize>>,
    waits: AtomicUsize,
    /// Locked to keep requests from finishing.
    brake: tokio::sync::RwLock<()>,
    refusal: Mutex<Option<node::Error>>,
    clients: Clients,
    receipts: Receipts,
    trackers: Arc<Trackers>,
    patterns: Patterns,
    flags: Mutex<Flags>,
    /// The binding of each executed operation, in order.
    bindings: Mutex<Vec<Binding>>,
    discovery: discovery::FakeFleet,
    dumps: Mutex<Arc<node::redis_clients::dumps::Dumps>>,
}

impl FakeNode {
    fn new(patterns: Patterns) -> Arc<Self> {
        Self::with_pubsub(patterns, PubSub::local(pubsub::Config::default()))
    }

    fn with_pubsub(patterns: Patterns, pubsub: PubSub) -> Arc<Self> {
        Arc::new(Self {
            patterns,
            clients: Clients::default(),
            receipts: Receipts::default(),
            trackers: Arc::default(),
            flags: Mutex::default(),
            bindings: Mutex::default(),
            discovery: discovery::FakeFleet::default(),
            dumps: Mutex::new(node::redis_clients::dumps::Dumps::new(None, Clock::system())),
            keyspace: Mutex::new(Keyspace::new(Limits::default())),
            changed: Notify::new(),
            pubsub,
            batches: Mutex::default(),
            waits: AtomicUsize::new(0),
            brake: tokio::sync::RwLock::default(),
            refusal: Mutex::new(None),
        })
    }

    fn apply(&self, request: &Request) -> Reply {
        self.keyspace.lock().apply_request(Timestamp::from_millis(1), request)
    }
}

impl Backend for FakeNode {
    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }

    fn key_max(&self) -> usize {
        64 * 1024
    }

    fn patterns(&self) -> Patterns {
        self.patterns.clone()
    }

    fn client(&self) -> NodeClient {
        self.clients.enter()
    }

    fn notify_flags(&self) -> Flags {
        *self.flags.lock()
    }

    fn set_notify_flags(&self, flags: Flags) {
        *self.flags.lock() = flags;
    }

    fn execute(&self, requests: Vec<Request>) -> BoxFuture<'_, Vec<Result<Reply, node::Error>>> {
        Box::pin(async move {
            let bindings = requests.iter().flat_map(|request| match request {
                Request::One(operation) => vec![operation.binding],
                Request::Transaction { operations, .. } => {
                    operations.iter().map(|operation| operation.binding).collect()
                }
            });
            self.bindings.lock().extend(bindings);
            self.batches.lock().push(requests.len());
            drop(self.brake.read().await);
            if let Some(error) = self.refusal.lock().clone() {
                return vec![Err(error); requests.len()];
            }
            let replies = requests.iter().map(|request| Ok(self.apply(request))).collect();
            self.changed.notify_waiters();
            replies
        })
    }

    fn watch<'a>(
        &'a self,
        _database: u8,
        _keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<u64, node::Error>> {
        Box::pin(async move { Ok(self.keyspace.lock().revision()) })
    }

    fn track(&self) -> Tracker {
        self.trackers.open().0
    }

    fn trackers(&self) -> &Trackers {
        &self.trackers
    }

    fn usage(&self) -> Usage {
        self.keyspace.lock().usage()
    }

    fn unix_time(&self) -> BoxFuture<'_, Timestamp> {
        Box::pin(async move { Clock::system().now() })
    }

    fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: Bytes,
    ) -> Result<BoxFuture<'static, u64>, pubsub::Error> {
        Ok(Box::pin(self.pubsub.publish(kind, channel, payload, true)?))
    }

    fn publish_all(&self, drafts: &[Draft]) -> Vec<Result<pubsub::Counts, pubsub::Error>> {
        self.pubsub.publish_runs(drafts)
    }

    fn request(
        &self,
        channel: Bytes,
        payload: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, RequestError>> {
        Box::pin(async move { self.pubsub.request(&channel, payload, timeout).await })
    }

    fn subscriber(&self, limits: QueueLimits) -> Subscriber {
        self.pubsub.subscriber_with(limits)
    }

    fn subscribers(&self) -> SubscribersReport {
        self.pubsub.subscribers_report()
    }

    fn channels(&self, kind: Kind, pattern: Option<Bytes>) -> BoxFuture<'_, Vec<Bytes>> {
        Box::pin(self.pubsub.channels(kind, pattern))
    }

    fn subscriber_counts(&self, kind: Kind, channels: Vec<Bytes>) -> BoxFuture<'_, Vec<u64>> {
        Box::pin(self.pubsub.subscriber_counts(kind, channels))
    }

    fn pattern_count(&self) -> BoxFuture<'_, u64> {
        Box::pin(self.pubsub.pattern_count())
    }

    fn sizes(&self) -> Vec<Size> {
        self.keyspace.lock().sizes()
    }

    fn snapshot(&self) -> quorate_data::keyspace::Snapshot {
        self.keyspace.lock().snapshot()
    }

    fn revision(&self) -> u64 {
        self.keyspace.lock().revision()
    }

    fn dumps(&self) -> Arc<node::redis_clients::dumps::Dumps> {
        Arc::clone(&self.dumps.lock())
    }

    fn rdb_file(
        &self,
        _: bool,
    ) -> BoxFuture<'_, Result<tokio::sync::mpsc::Receiver<Bytes>, node::Error>> {
        Box::pin(async move {
            let (snapshot, (outbox, chunks)) = (self.snapshot(), tokio::sync::mpsc::channel(1));
            tokio::task::spawn_blocking(move || {
                snapshot.redis_file().all(|it| outbox.blocking_send(it).is_ok())
            });
            Ok(chunks)
        })
    }

    fn node_info(&self) -> NodeInfo {
        NodeInfo {
            node_id: "00000000000a1".to_owned(),
            voters: 1,
            applied: 5,
            ..NodeInfo::default()
        }
    }
}

/// Has only the `default` user; `users.rs` tests ACLs with real nodes.
impl Accounts for FakeNode {
    fn users(&self) -> watch::Receiver<KnownUsers> {
        watch::channel(KnownUsers { is_current: true, ..KnownUsers::default() }).1
    }

    fn await_users(&self) -> BoxFuture<'_, Result<(), node::Error>> {
        Box::pin(async move { Ok(()) })
    }

    fn confirm_users(&self) -> BoxFuture<'_, Result<(), node::Error>> {
        Box::pin(async move { Ok(()) })
    }

    fn spread_users(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {})
    }

    fn reread_users(&self) -> BoxFuture<'_, Result<Option<UsersFile>, String>> {
        Box::pin(async move { Ok(None) })
    }

    fn execute_for(
        &self,
        _caller: Option<Caller>,
        requests: Vec<Request>,
    ) -> BoxFuture<'_, Vec<Result<Reply, node::Error>>> {
        Box::pin(self.execute(requests))
    }

    fn wait_for(
        &self,
        _caller: Option<Caller>,
        operation: Operation,
        mut interrupt: BoxFuture<'static, Interrupt>,
    ) -> BoxFuture<'_, Result<(Reply, Option<Receipt>), node::Error>> {
        Box::pin(async move {
            struct WaitGuard<'a>(&'a AtomicUsize);
            impl Drop for WaitGuard<'_> {
                fn drop(&mut self) {
                    self.0.fetch_sub(1, Ordering::SeqCst);
                }
            }
            self.waits.fetch_add(1, Ordering::SeqCst);
            let _guard = WaitGuard(&self.waits);
            drop(self.brake.read().await);
            let request = Request::One(operation);
            loop {
                let changed = self.changed.notified();
                let reply = self.apply(&request);
                if !matches!(reply, Reply::Nil | Reply::NilArray) {
                    self.changed.notify_waiters();
                    let wait = WaitId { session: SessionId(1), number: 1 };
                    let receipt = self.receipts.receipt(wait).for_reply(&reply);
                    return Ok((reply, receipt));
                }
                tokio::select! {
                    () = changed => {}
                    how = &mut interrupt => {
                        let unblocked = "UNBLOCKED client unblocked via CLIENT UNBLOCK";
                        let reply = match how {
                            Interrupt::Timeout => Reply::NilArray,
                            Interrupt::Error => CommandError::text(unblocked).into(),
                        };
                        return Ok((reply, None));
                    }
                }
            }
        })
    }
}

/// A server on a free port.
struct Fixture {
    server: Server,
    node: Arc<FakeNode>,
}

impl Fixture {
    async fn open() -> Self {
        Self::open_with(|_| {}).await
    }

    async fn open_with(change: impl FnOnce(&mut Config)) -> Self {
        Self::open_with_patterns(&[], change).await
    }

    async fn open_with_patterns(rules: &[Bind], change: impl FnOnce(&mut Config)) -> Self {
        Self::serve(FakeNode::new(Patterns::new(rules)), change).await
    }

    async fn serve(node: Arc<FakeNode>, change: impl FnOnce(&mut Config)) -> Self {
        let mut config =
            Config { listen: SocketAddr::from(([127, 0, 0, 1], 0)), ..Config::default() };
        change(&mut config);
        let backend: Arc<dyn Backend> = Arc::clone(&node) as _;
        let server = Server::bind_backend(backend, None, config).await.unwrap();
        Self { server, node }
    }

    async fn connect(&self) -> Client {
        let stream = TcpStream::connect(self.server.address()).await.unwrap();
        Client { stream, input: BytesMut::new() }
    }
}

/// A test client that renders replies as text.
struct Client {
    stream: TcpStream,
    input: BytesMut,
}

impl Client {
    async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        timeout(TIMEOUT, self.stream.write_all(bytes.as_ref())).await.unwrap().unwrap();
    }

    /// Sends each line as a request, its words split at spaces; all in one write.
    async fn request(&mut self, lines: &str) {
        let mut bytes = Vec::new();
        for line in lines.split('\n') {
            let words: Vec<&str> = line.split(' ').collect();
            bytes.extend(format!("*{}\r\n", words.len()).bytes());
            for word in words {
                bytes.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
            }
        }
        self.send(bytes).await;
    }

    /// Returns the next reply or push, or `None` once the connection is closed.
    async fn next(&mut self) -> Option<Value> {
        loop {
            if let Some(value) = decode_value(&mut self.input).unwrap() {
                return Some(value);
            }
            let read = timeout(TIMEOUT, self.stream.read_buf(&mut self.input)).await;
            match read.expect("a reply in time") {
                Ok(1..) => {}
                Ok(0) | Err(_) => return None,
            }
        }
    }

    /// The next reply or push as text; `closed` at the end.
    async fn next_text(&mut self) -> String {
        self.next().await.map_or_else(|| "closed".to_owned(), |value| text(&value))
    }

    #[track_caller]
    fn check<'a>(
        &'a mut self,
        request: &'a str,
        replies: &'a [&'a str],
    ) -> impl Future<Output = ()> + 'a {
        let location = std::panic::Location::caller();
        async move {
            self.request(request).await;
            for expected in replies {
                let actual = self.next_text().await;
                assert_eq!(actual, *expected, "{request}, at {location}");
            }
        }
    }

    /// Asserts that no reply or push is pending, by checking that a PING is answered next.
    #[track_caller]
    fn check_quiet(&mut self) -> impl Future<Output = ()> + '_ {
        let location = std::panic::Location::caller();
        async move {
            self.request("PING quiet").await;
            let actual = self.next_text().await;
            assert!(actual == "'quiet'" || actual == "['pong' 'quiet']", "{actual}, at {location}");
        }
    }
}

/// A value as text: `'bulk'`, `+status`, `-error`, `:1`, `nil`, `[array]`, `{map}`, `~[set]`,
/// `>[push]`.
fn text(value: &Value) -> String {
    let shown = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    let all = |items: &[Value]| items.iter().map(text).collect::<Vec<_>>().join(" ");
    match value {
        Value::Status(line) => format!("+{}", shown(line)),
        Value::Error(line) => format!("-{}", shown(line)),
        Value::Integer(number) => format!(":{number}"),
        Value::Bulk(bytes) => format!("'{}'", shown(bytes)),
        Value::Nil => "nil".to_owned(),
        Value::Array(items) => format!("[{}]", all(items)),
        Value::Set(items) => format!("~[{}]", all(items)),
        Value::Push(items) => format!(">[{}]", all(items)),
        Value::Map(pairs) => {
            let pairs = pairs.iter().map(|(key, value)| format!("{}={}", text(key), text(value)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(" "))
        }
        Value::Verbatim { text, .. } => format!("txt:{}", shown(text)),
        Value::Double(number) => format!(",{number}"),
        Value::Boolean(flag) => format!("#{flag}"),
        Value::BigNumber(digits) => format!("({}", shown(digits)),
    }
}

async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::task::yield_now().await;
        }
    };
    timeout(TIMEOUT, waiting).await.unwrap_or_else(|_| panic!("timed out waiting for {what}"));
}
