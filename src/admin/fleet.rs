//! Sends operator requests to a node's cluster port, using the secret but without joining.
//!
//! `node/monitoring/operator.rs` is the server side. The client opens no session and does not gossip, so it
//! never becomes a voter.

use std::io::{self, Read};
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use quorate_base::ordered::OrdSet;
use quorate_net::gossip::resolve_all;
use quorate_net::transport::{Incoming, Remote, Transport};
use quorate_net::tunnel::{ByteStream, Tunnels};
use serde_json::Value;
use tokio::io::AsyncReadExt;
use tokio::runtime::Runtime;
use tokio::time::{Instant, timeout, timeout_at};

use super::target::Target;
use super::{Failure, plain};
use crate::node::config::Url;
use crate::node::monitoring::operator::{OPERATOR_NAME, Request, SERVICE, exchange};
use crate::node::rendezvous::{self, guest_transport, lookup};

/// Timeout for each read of a response body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for fetching one node's status while choosing a node.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a read-only command waits for a ready node after an unready node has replied.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
pub(super) const STATUS_BYTES_MAX: u64 = 16 * 1024 * 1024;
const ADDRESSES_MAX: usize = 1_024;
const REPORTED_FAILURES_MAX: usize = 3;

#[derive(Clone, Copy, Debug)]
pub(super) enum NodePreference<'a> {
    /// The node with this name or id, or the one process that this text describes.
    Named(&'a str),
    /// Any node, preferably a ready one.
    Any,
    /// A ready node, or else the live node with the newest log.
    Newest,
}

impl NodePreference<'_> {
    /// Returns `true` if the node with this status is the wanted one, so that no other need be asked.
    fn accepts(self, node: &Remote, status: &Value) -> bool {
        let Self::Named(name) = self else { return status["node"]["state"] == "ready" };
        let id = node.id.to_string();
        node.name == name || id == name || described(status, name).is_some_and(|it| it["id"] == id)
    }
}

pub(super) struct StatusError {
    pub(super) reason: String,
    /// Whether a node completed the handshake at the address.
    is_alive: bool,
}

pub(super) struct FleetConnection {
    pub(super) node: Remote,
    client: Client,
    runtime: Runtime,
}

pub(super) struct Client {
    transport: Transport,
    tunnels: Tunnels,
    _incoming: Incoming,
}

impl FleetConnection {
    pub(super) fn open(target: &Target, preference: NodePreference<'_>) -> Result<Self, Failure> {
        let runtime = super::runtime()?;
        let (client, node) = runtime.block_on(Client::open(target, preference))?;
        Ok(Self { node, client, runtime })
    }

    pub(super) fn request(&self, request: Request) -> Result<impl Read + use<'_>, Failure> {
        let stream = self.runtime.block_on(self.client.request(&self.node, request));
        let stream = stream.map_err(|reason| Failure::Fatal(plain(&reason)))?;
        Ok(Body { stream, runtime: &self.runtime })
    }
}

impl Drop for FleetConnection {
    fn drop(&mut self) {
        self.runtime.block_on(self.client.close());
    }
}

/// Resolves the seeds. The processes of this machine count as seeds.
pub(super) async fn resolve_seeds(target: &Target) -> Result<Vec<SocketAddr>, Failure> {
    let names: Vec<_> = target.local_addresses.iter().chain(&target.url.seeds).cloned().collect();
    let (addresses, failures) = resolve_all(&names).await;
    if addresses.is_empty() { Err(Failure::Fatal(failures.join("; "))) } else { Ok(addresses) }
}

impl Client {
    /// Returns a client for the cluster of `target`, and the node that `preference` selects.
    pub(super) async fn open(
        target: &Target,
        preference: NodePreference<'_>,
    ) -> Result<(Self, Remote), Failure> {
        let seeds = resolve_seeds(target).await?;
        let to_failure = |error| Failure::of_meeting(&error);
        let (socket, local) = lookup::socket_for(&target.url, &seeds).map_err(to_failure)?;
        let client = Self::new(&target.url, socket).await.map_err(to_failure)?;
        let seeds = seeds.into_iter().filter(|seed| seed.is_ipv4() == local.is_ipv4());
        match client.choose(seeds.collect(), preference).await {
            Ok(node) => Ok((client, node)),
            Err(reason) => {
                client.close().await;
                let hint = match target.url.cluster {
                    Some(_) => "",
                    None => ". If the game names its cluster, give that name with --cluster",
                };
                Err(Failure::Fatal(format!("{}: {}{hint}", target.url, plain(&reason))))
            }
        }
    }

    pub(super) async fn new(url: &Url, socket: UdpSocket) -> Result<Self, rendezvous::Error> {
        let (transport, incoming) = guest_transport(url, socket, OPERATOR_NAME, None).await?;
        Ok(Self { tunnels: Tunnels::new(transport.clone()), transport, _incoming: incoming })
    }

    pub(super) async fn close(&self) {
        self.transport.close("done").await;
    }

    /// Fetches the status of the seeds, then of the members they list, until a node matches.
    pub(super) async fn choose(
        &self,
        seeds: Vec<SocketAddr>,
        preference: NodePreference<'_>,
    ) -> Result<Remote, String> {
        let mut dialled: OrdSet<_> = seeds.into_iter().collect();
        let mut in_flight: FuturesUnordered<_> =
            dialled.iter().map(|it| self.status(*it)).collect();
        let mut answers = Vec::new();
        let mut failures = Vec::new();
        let mut deadline = None;
        let mut has_light = false;
        loop {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, in_flight.next()).await.ok().flatten(),
                None => in_flight.next().await,
            };
            let (node, status) = match next {
                Some(Ok(answer)) => answer,
                Some(Err(failure)) => {
                    failures.push(failure);
                    continue;
                }
                None => break,
            };
            if preference.accepts(&node, &status) {
                return Ok(node);
            }
            if matches!(preference, NodePreference::Any) {
                deadline.get_or_insert_with(|| Instant::now() + READY_TIMEOUT);
            }
            for address in candidates(&status, preference) {
                if dialled.len() < ADDRESSES_MAX && dialled.insert(address) {
                    in_flight.push(self.status(address));
                }
            }
            has_light |= status["counts"]["light"].as_u64() > Some(0);
            answers.push((progress(&status), node));
        }
        if let NodePreference::Named(name) = preference
            && !answers.is_empty()
        {
            let names: OrdSet<_> = answers.iter().map(|(_, node)| node.name.as_str()).collect();
            let others = if has_light {
                "; `quorate status --all` lists the light nodes"
            } else {
                "; `quorate status` shows their processes"
            };
            return Err(format!(
                "no node '{name}' answers, only {}{others}",
                Vec::from_iter(names).join(", ")
            ));
        }
        if matches!(preference, NodePreference::Newest)
            && let Some(StatusError { reason, .. }) = failures.iter().find(|it| it.is_alive)
        {
            return Err(format!(
                "a node that cannot be asked may have the newest log: {reason}; choose a node with --node or --http"
            ));
        }
        let failures: Vec<_> =
            failures.into_iter().take(REPORTED_FAILURES_MAX).map(|it| it.reason).collect();
        let newest = answers.into_iter().max_by_key(|(progress, node)| (*progress, node.id));
        newest
            .map(|(_, node)| node)
            .ok_or_else(|| format!("no node answers: {}", failures.join("; ")))
    }

    pub(super) async fn status(&self, address: SocketAddr) -> Result<(Remote, Value), StatusError> {
        let mut is_alive = false;
        let fetch = async {
            let reached = self.transport.reach(address).await.map_err(|error| error.to_string())?;
            let reached = reached.ok_or_else(|| format!("no node runs at {address}"))?;
            is_alive = true;
            let node = Remote { address, ..reached.remote };
            let stream = self.request(&node, Request::Status).await?;
            let mut bytes = Vec::new();
            let read = stream.take(STATUS_BYTES_MAX).read_to_end(&mut bytes).await;
            read.map_err(|error| error.to_string())?;
            let not_json = |error| format!("{address} did not return JSON: {error}");
            Ok((node, serde_json::from_slice(&bytes).map_err(not_json)?))
        };
        let timed_out = |_| Err(format!("{address} sent no status within {STATUS_TIMEOUT:?}"));
        let result: Result<_, String> =
            timeout(STATUS_TIMEOUT, fetch).await.unwrap_or_else(timed_out);
        result.map_err(|reason| StatusError { reason, is_alive })
    }

    /// Sends `request`. Returns the stream positioned at the response body, or an error message.
    pub(super) async fn request(
        &self,
        node: &Remote,
        request: Request,
    ) -> Result<ByteStream, String> {
        let stream = self.tunnels.connect(node.id, &node.peer(), SERVICE).await;
        exchange(stream.map_err(|error| error.to_string())?, request, &node.name).await
    }
}

/// Returns `true` for a node or member without a copy of the state. Older releases omit the field.
pub(super) fn is_light(node: &Value) -> bool {
    node["copy"] == false
}

/// Returns `true` if `text` has only the member's process, host and PID, as in `game on a (pid 7)`.
fn fits(member: &Value, text: &str) -> bool {
    let words = text.split([' ', '(', ')']).filter(|word| !["", "on", "pid"].contains(word));
    let pid = member["pid"].as_u64().map(|pid| pid.to_string());
    let is_own = |word: &str| {
        member["process"] == word || member["host"] == word || pid.as_deref() == Some(word)
    };
    words.clone().next().is_some() && words.into_iter().all(is_own)
}

/// Returns the live member that `text` describes, unless several fit.
fn described<'a>(status: &'a Value, text: &str) -> Option<&'a Value> {
    let members = status["members"].as_array().into_iter().flatten();
    let mut fitting = members.filter(|member| member["alive"] == true && fits(member, text));
    fitting.next().filter(|_| fitting.next().is_none())
}

/// Returns the members worth dialling: the replicas, and a light node only if it is the named one.
/// Every status lists all members, so asking each would cost the square of their number.
pub(super) fn candidates(status: &Value, preference: NodePreference<'_>) -> Vec<SocketAddr> {
    let is_named = |member: &Value| match preference {
        NodePreference::Named(name) => {
            member["name"] == name || member["id"] == name || fits(member, name)
        }
        NodePreference::Any | NodePreference::Newest => false,
    };
    let members = status["members"].as_array().into_iter().flatten();
    let members = members.filter(|member| !is_light(member) || is_named(member));
    members.filter_map(|member| member["address"].as_str()?.parse().ok()).collect()
}

/// Returns a sort key for how up to date a node's log is, compared as in a Raft election. A voter
/// wins a tie, because an observer may have been started with `--no-vote`. A light node knows a
/// position, but has no log.
pub(super) fn progress(status: &Value) -> ([Option<u64>; 3], bool) {
    let raft = if is_light(&status["node"]) { &Value::Null } else { &status["raft"] };
    let log = [&status["cluster"]["epoch"], &raft["last_log_term"], &raft["last_log"]];
    (log.map(Value::as_u64), raft["role"] != "observer")
}

/// A blocking reader over a response body.
struct Body<'a> {
    stream: ByteStream,
    runtime: &'a Runtime,
}

impl Read for Body<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.runtime.block_on(async { timeout(READ_TIMEOUT, self.stream.read(buffer)).await? })
    }
}
