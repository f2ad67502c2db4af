//! Answers the requests of the command line tool. They arrive on the port that the nodes use among
//! themselves, so a node needs neither an HTTP port nor a Redis port for them.
//!
//! ```text
//! request: one line of text          answer: 0 and the body, or 1 and the reason for a refusal; then the end of the stream
//! ```
//!
//! The caller sends what else a request needs after it has got the 0; see [`Request`].
//!
//! The caller has the cluster's secret but is not a member. Invariant: the exchange needs no leader
//! or session, so it works while the cluster is halted.
//!
//! The requests use a byte stream, because a game usually has no HTTP port of quorate, and a halted
//! cluster admits no new member. The price is that a backup is slow across regions, and that the
//! addon for Node.js contains `clap` for these commands.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, StreamExt};
use quorate_cluster::{KeptState, RecoveryMode, RecoveryReport};
use quorate_net::tunnel::{ByteStream, Listener};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;

use crate::node::Node;
use crate::node::browse;
use crate::node::browse::prefixes::ListKeys;
use crate::node::overview::process::describe_this_process;
use crate::node::overview::{Call, call_replica};
use crate::node::traffic::monitor::Monitor;

/// The byte-stream service that every node listens on.
pub(crate) const SERVICE: &[u8] = b"quorate.operator";
/// The name in an operator's hello. It is not a valid label, so no node can have it.
pub(crate) const OPERATOR_NAME: &str = "(operator)";
/// The first byte of a successful reply.
pub(crate) const REPLY_OK: u8 = 0;
const REPLY_ERROR: u8 = 1;

const REQUEST_BYTES_MAX: u64 = 64;
/// The longest reason for a refusal that a caller reads.
const REASON_BYTES_MAX: u64 = 4_096;
const RELAYED_CHUNK_BYTES: usize = 64 * 1024;
const CONCURRENT_REQUESTS_MAX: usize = 16;
/// How many monitors and Redis connections a node serves. They do not hold up other requests.
const LASTING_REQUESTS_MAX: usize = 64;
const QUERY_BYTES_MAX: u64 = 1024 * 1024;
/// How long either side may take to send or read more.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the status waits for a replica's list of rooms. It must also work without one.
const ROOMS_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a recovery may take, which may have to read a large journal.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// The status as JSON.
    Status,
    /// A recovery; the answer is JSON.
    Recover,
    /// The answer that a recovery would give, without its effect.
    RecoverDryRun,
    /// The bytes of a backup.
    Backup,
    /// The bytes of an RDB file.
    Rdb,
    /// The keys by prefix. The caller sends a [`ListKeys`] as JSON, and ends its side. The body is
    /// the JSON of a result with the listing.
    Keys,
    /// A line with the name of the process, and then the lines of `MONITOR`.
    Monitor,
    /// A connection in the Redis protocol, which `src/server/resp/operator.rs` serves.
    Redis,
}

/// Serves the stream of a [`Request::Redis`].
pub(crate) type RedisService = fn(Node, ByteStream) -> BoxFuture<'static, io::Result<()>>;

impl Node {
    pub(crate) fn set_redis_service(&self, service: RedisService) {
        self.0.redis_service.get_or_init(|| service);
    }
}

impl Request {
    /// Returns the request's wire format, which must never change.
    pub(crate) const fn line(self) -> &'static [u8] {
        match self {
            Self::Status => b"status\n",
            Self::Recover => b"recover\n",
            Self::RecoverDryRun => b"recover dry-run\n",
            Self::Backup => b"backup\n",
            Self::Rdb => b"backup rdb\n",
            Self::Keys => b"keys\n",
            Self::Monitor => b"monitor\n",
            Self::Redis => b"redis\n",
        }
    }

    fn parse(line: &[u8]) -> Option<Self> {
        let all = [
            Self::Status,
            Self::Recover,
            Self::RecoverDryRun,
            Self::Backup,
            Self::Rdb,
            Self::Keys,
            Self::Monitor,
            Self::Redis,
        ];
        all.into_iter().find(|request| request.line() == line)
    }
}

/// The bytes of a backup. An error means that it broke off.
pub(crate) type Chunks = BoxStream<'static, io::Result<Bytes>>;

enum Body {
    Text(String),
    Chunks(Chunks),
    Keys,
    Monitor(Monitor),
    Redis(RedisService),
}

/// Returns the JSON reply to a recovery, for `POST /recover` and the cluster port.
///
/// A dry run has no `epoch`.
pub(crate) fn recovery_json(recovery: &RecoveryReport) -> Value {
    let RecoveryReport { before, formation, last, voters, address, state } = recovery;
    let (keys, age, missing) = match *state {
        KeptState::Copy { keys, age, missing } => (keys, Some(age.as_secs()), Some(missing)),
        KeptState::Nothing => (0, None, None),
    };
    let is_empty = *state == KeptState::Nothing;
    json!({
        "dry_run": formation.is_none(),
        "epoch": formation.map(|it| it.epoch),
        "formation": formation.map(|it| it.to_string()),
        "before": before.to_string(),
        "last": last,
        "voters": voters,
        "address": address,
        "empty": is_empty,
        "keys": keys,
        "age_seconds": age,
        "missing_entries": missing,
        "lost": match is_empty {
            true => "every key: no copy of the state is left",
            false => "writes that the other voters had acknowledged and this node had not received",
        },
    })
}

pub(in crate::node) fn start(node: &Node) {
    let listener = node.listen(SERVICE).expect("a new node has no services");
    node.spawn("operator", accept(node.clone(), listener));
}

async fn accept(node: Node, mut listener: Listener) {
    let permits = Arc::new(Semaphore::new(CONCURRENT_REQUESTS_MAX));
    let lasting = Arc::new(Semaphore::new(LASTING_REQUESTS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await
        && let Some(stream) = listener.accept().await
    {
        let node = node.clone();
        let lasting = Arc::clone(&lasting);
        node.task("operator request").spawn(async move {
            if let Err(error) = Box::pin(serve(&node, stream, permit, lasting)).await {
                tracing::debug!(%error, "an operator's command did not get its whole answer");
            }
        });
    }
}

/// A request that lasts exchanges its `permit` for one of `lasting`.
async fn serve(
    node: &Node,
    mut stream: ByteStream,
    permit: OwnedSemaphorePermit,
    lasting: Arc<Semaphore>,
) -> io::Result<()> {
    let mut line = Vec::new();
    let mut reader = BufReader::new((&mut stream).take(REQUEST_BYTES_MAX));
    timeout(IDLE_TIMEOUT, reader.read_until(b'\n', &mut line)).await??;
    let request = Request::parse(&line);
    let mut permit = Some(permit);
    if matches!(request, Some(Request::Monitor | Request::Redis)) {
        permit = lasting.try_acquire_owned().ok();
    }
    let outcome = match permit {
        Some(_) => execute(node, request).await,
        None => Err(format!(
            "this node has reached its limit of {LASTING_REQUESTS_MAX} monitors and Redis connections of operators"
        )),
    };
    let (status, body) = match outcome {
        Ok(body) => (REPLY_OK, body),
        Err(reason) => (REPLY_ERROR, Body::Text(reason)),
    };
    send(&mut stream, &[status]).await?;
    match body {
        Body::Text(text) => send(&mut stream, text.as_bytes()).await,
        Body::Chunks(mut chunks) => {
            while let Some(chunk) = chunks.next().await {
                send(&mut stream, &chunk?).await?;
            }
            Ok(())
        }
        Body::Keys => list_keys(node, stream).await,
        Body::Monitor(monitor) => send_commands(node, &monitor, stream).await,
        Body::Redis(service) => service(node.clone(), stream).await,
    }
}

async fn list_keys(node: &Node, mut stream: ByteStream) -> io::Result<()> {
    let mut query = Vec::new();
    timeout(IDLE_TIMEOUT, (&mut stream).take(QUERY_BYTES_MAX).read_to_end(&mut query)).await??;
    let listing = browse::ask(node, serde_json::from_slice::<ListKeys>(&query)?).await;
    send(&mut stream, &serde_json::to_vec(&listing)?).await
}

/// Sends the lines of `monitor` until the operator goes away. One that does not read loses lines.
async fn send_commands(node: &Node, monitor: &Monitor, mut stream: ByteStream) -> io::Result<()> {
    let mut lines = describe_this_process(node.config()) + "\n";
    loop {
        while lines.len() < RELAYED_CHUNK_BYTES
            && let Some(line) = monitor.try_next()
        {
            lines.extend([&line, "\n"]);
        }
        stream.write_all(std::mem::take(&mut lines).as_bytes()).await?;
        tokio::task::coop::consume_budget().await;
        tokio::select! {
            biased;
            // The operator sends nothing, so this is the end of the stream.
            _ = stream.read_u8() => return Ok(()),
            line = monitor.next() => lines.extend([&line, "\n"]),
        }
    }
}

async fn execute(node: &Node, request: Option<Request>) -> Result<Body, String> {
    match request {
        Some(Request::Status) => Ok(Body::Text(status(node).await)),
        Some(Request::Recover) => recover(node, RecoveryMode::Execute).await,
        Some(Request::RecoverDryRun) => recover(node, RecoveryMode::DryRun).await,
        Some(format @ (Request::Backup | Request::Rdb)) => {
            backup(node, format).await.map(Body::Chunks)
        }
        Some(Request::Keys) => Ok(Body::Keys),
        Some(Request::Monitor) => Ok(Body::Monitor(node.traffic().monitors.register())),
        Some(Request::Redis) => {
            let service = node.0.redis_service.get().copied();
            service.map(Body::Redis).ok_or_else(|| "this node is still starting".to_owned())
        }
        None => {
            let release = env!("CARGO_PKG_VERSION");
            Err(format!("this node runs quorate {release}, which does not have that command"))
        }
    }
}

/// Returns the status, with the field `set_aside` if any room is set aside. If those rooms cannot
/// be read, `set_aside_unknown` has the reason.
async fn status(node: &Node) -> String {
    let rooms = timeout(ROOMS_TIMEOUT, call_replica(node, &Call::SetAside)).await;
    let rooms =
        rooms.unwrap_or_else(|_| Err(format!("no replica answered within {ROOMS_TIMEOUT:?}")));
    let status = node.status_json(true);
    let Some(fields) = status.strip_suffix('}') else { return status };
    match rooms {
        Ok(rooms) if rooms == "[]" => status,
        Ok(rooms) => format!("{fields},\"set_aside\":{rooms}}}"),
        Err(reason) => format!("{fields},\"set_aside_unknown\":{}}}", Value::from(reason)),
    }
}

async fn recover(node: &Node, mode: RecoveryMode) -> Result<Body, String> {
    let recovery = node.consensus().recover_with(mode).await.map_err(|it| it.to_string())?;
    Ok(Body::Text(recovery_json(&recovery).to_string()))
}

/// Starts a backup, or an RDB file for [`Request::Rdb`]. A light node relays its gateway's, so that
/// it needs no copy.
pub(crate) async fn backup(node: &Node, format: Request) -> Result<Chunks, String> {
    if !node.has_copy() {
        // Wait for a gateway, to relay its backup directly. The channel that `Node::backup` returns
        // could not report a broken stream.
        node.quorum()
            .confirm(node.consensus().deadline())
            .await
            .map_err(|error| error.to_string())?;
    }
    if node.consensus().gateway().borrow().is_none() {
        let chunks = if format == Request::Rdb {
            node.backup_for_redis().await
        } else {
            node.backup().await
        };
        let mut chunks = chunks.map_err(|error| error.to_string())?;
        return Ok(stream::poll_fn(move |cx| chunks.poll_recv(cx)).map(Ok).boxed());
    }
    backup_at_gateway(node, format).await
}

/// Like [`backup`] on a light node, but returns a channel, which closes early if the stream breaks.
pub(in crate::node) async fn relay_backup(
    node: &Node,
    format: Request,
) -> Result<mpsc::Receiver<Bytes>, String> {
    let mut chunks = backup_at_gateway(node, format).await?;
    let (sender, receiver) = mpsc::channel(1);
    node.task("relayed backup").spawn(async move {
        while let Ok(permit) = sender.reserve().await
            && let Some(chunk) = chunks.next().await
        {
            match chunk {
                Ok(chunk) => permit.send(chunk),
                Err(error) => {
                    tracing::error!(%error, "the backup from the gateway is incomplete");
                    break;
                }
            }
        }
    });
    Ok(receiver)
}

async fn backup_at_gateway(node: &Node, format: Request) -> Result<Chunks, String> {
    let gateway = node.consensus().gateway().borrow().as_ref().and_then(|peer| peer.id);
    let gateway = gateway.ok_or("this node has no gateway")?;
    let source = node.connect(gateway, SERVICE).await.map_err(|error| error.to_string())?;
    let source = exchange(source, format, &gateway.to_string()).await?;
    Ok(stream::try_unfold(source, read_chunk).boxed())
}

async fn read_chunk(mut source: ByteStream) -> io::Result<Option<(Bytes, ByteStream)>> {
    let mut chunk = BytesMut::with_capacity(RELAYED_CHUNK_BYTES);
    let size = timeout(IDLE_TIMEOUT, source.read_buf(&mut chunk)).await??;
    Ok((size > 0).then(|| (chunk.freeze(), source)))
}

/// Sends `request` to the node `name`. Returns the stream at the start of the answer's body.
pub(crate) async fn exchange(
    mut stream: ByteStream,
    request: Request,
    name: &str,
) -> Result<ByteStream, String> {
    let refusal = async {
        stream.write_all(request.line()).await?;
        if stream.read_u8().await? == REPLY_OK {
            return Ok(None);
        }
        let mut reason = Vec::new();
        (&mut stream).take(REASON_BYTES_MAX).read_to_end(&mut reason).await?;
        io::Result::Ok(Some(reason))
    };
    let is_recovery = matches!(request, Request::Recover | Request::RecoverDryRun);
    let limit = if is_recovery { RECOVERY_TIMEOUT } else { IDLE_TIMEOUT };
    match timeout(limit, refusal).await {
        Ok(Ok(None)) => Ok(stream),
        Ok(Ok(Some(reason))) => Err(String::from_utf8_lossy(&reason).into_owned()),
        Ok(Err(error)) => Err(format!("node {name} did not answer: {error}")),
        Err(_) => Err(format!("node {name} did not answer within {limit:?}")),
    }
}

async fn send(stream: &mut ByteStream, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        timeout(IDLE_TIMEOUT, stream.write_buf(&mut bytes)).await??;
    }
    Ok(())
}
