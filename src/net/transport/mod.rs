//! Encrypted, mutually authenticated links between nodes on one UDP socket: framed streams, calls
//! and datagrams.
//!
//! Wraps `quinn`, `rustls`, `rcgen` and `ring`, and bounds the resources a peer can use. Payloads
//! are opaque, and nothing is retried. A node opens streams only on connections it has dialled, but
//! reads from all. A link is up only once its hello has been answered.
//!
//! ```text
//!            Transport::open / call                              Incoming::accept
//!                     │                                                ▲
//!   links (dial, hello) ── frame, calls ──►  QUIC  ──► accept (admit, hello) ── frame, serve_calls
//!                     └─────────── endpoint: tls, verify, close, notice ───────────┘
//! ```
//!
//! A *link* is an authenticated QUIC connection to a peer. `liveness.rs` explains how a dead link
//! is noticed, `mesh.rs` how the links of light nodes differ, and `load.rs` what changes while this
//! process lacks CPU time.
//!
//! # Design
//!
//! QUIC carries all traffic between nodes, so there is one port, one certificate and one notion of
//! whether a peer is reachable. Its streams keep large messages from delaying votes. The price is
//! that the network must pass UDP, and that throughput on loopback is 1.5 to 2.4 times lower than
//! with TCP.
//!
//! A node sends only on the connection that it has dialled, because choosing between two
//! simultaneous dials is a known source of faults. The price is two connections for each pair of
//! nodes. The exception is the datagrams that a gateway sends to a light node, since only one of
//! the two may have dialled.

mod accept;
mod acks;
mod calls;
mod capabilities;
mod closable;
mod close;
mod config;
mod connection_ids;
mod credentials;
mod datagrams;
mod dial;
mod endpoint;
mod error;
#[cfg(any(test, feature = "testing"))]
pub mod fixtures;
mod frame;
mod health;
mod hello;
pub mod http_client;
mod link_faults;
mod links;
mod liveness;
mod load;
mod memory;
mod mesh;
mod monitor;
mod notice;
mod pace;
mod peer;
pub mod port_tls;
pub mod provider;
pub mod relay;
mod renewal;
mod runtime;
mod second_port;
mod send_queues;
mod silence;
#[cfg(target_os = "linux")]
mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
pub mod tls_client;
mod tls_pins;
mod verify;
mod watchdog;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use quorate_base::ids::NodeId;
use quorate_base::ordered::OrdSet;
use quorate_base::task;
use quorate_base::time::{Clock, Timestamp};
use tokio::sync::{mpsc, watch};

pub use self::calls::serve_calls;
pub use self::capabilities::Capabilities;
pub use self::config::{Config, FrameMax};
pub use self::credentials::{Credentials, Secret};
pub use self::datagrams::{DATAGRAM_MAX, Datagram, DatagramReport, Datagrams};
pub use self::endpoint::Socket;
pub use self::error::Error;
pub use self::error::{DialError, DialErrorKind};
pub use self::frame::{FrameReceiver, FrameSender};
pub use self::link_faults::Link;
pub use self::links::{LinkInfo, RoundTrips};
use self::load::Load;
pub use self::memory::{MemoryNetwork, Trace};
pub use self::peer::{Class, Identity, Peer, Purpose, Remote};
pub use self::port_tls::Tls;
pub use self::send_queues::SendQueues;
use self::stream::StreamHeader;

/// Maximum number of streams queued for [`Incoming::accept`] before backpressure applies.
const INCOMING_MAX: usize = 256;
/// How long [`Transport::close`] waits for connections to finish closing.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The I/O and randomness of a transport, which a simulation replaces.
#[derive(Debug)]
pub struct Parts {
    /// The socket used for all traffic.
    pub socket: Socket,
    /// Random bytes, from the operating system in production or from a simulation's seed.
    pub rng_seed: [u8; 32],
}

/// A stream that a peer has opened to this node.
#[derive(Debug)]
pub struct Inbound {
    /// The peer that opened the stream.
    pub remote: Remote,
    /// The purpose declared in the stream's first frame.
    pub purpose: Purpose,
    /// Whether the stream carries calls, for [`serve_calls`], rather than plain frames.
    pub is_calls: bool,
    /// The sending half of the stream.
    pub sender: FrameSender,
    /// The receiving half of the stream.
    pub receiver: FrameReceiver,
}

/// The streams that peers open to this node, in order of arrival.
#[derive(Debug)]
pub struct Incoming(mpsc::Receiver<Inbound>);

impl Incoming {
    /// Waits for the next stream. Returns `None` once the transport is closed.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn accept(&mut self) -> Option<Inbound> {
        self.0.recv().await
    }
}

/// Statistics of an established outgoing link.
#[derive(Clone, Debug)]
pub struct LinkReport {
    /// The node at the other end of the link.
    pub remote: Remote,
    /// The smoothed round-trip time.
    pub round_trip: Duration,
    /// Total UDP bytes sent on the link.
    pub sent_bytes: u64,
    /// Total UDP bytes received on the link.
    pub received_bytes: u64,
    /// Total packets lost on the link.
    pub lost_packets: u64,
}

/// A node's network endpoint. Cheap to clone; dropping the last clone closes all links.
#[derive(Clone, Debug)]
pub struct Transport(Arc<Handle>);

/// Closes the endpoint when the last [`Transport`] is dropped. Tasks hold only [`Shared`].
#[derive(Debug)]
struct Handle(Arc<Shared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.second_port.close("stopped");
        self.0.port.endpoint.close(close::GOODBYE, b"stopped");
    }
}

/// State shared by the tasks of a transport.
#[derive(Debug)]
struct Shared {
    config: Config,
    identity: Identity,
    capabilities: watch::Sender<Capabilities>,
    in_mesh: watch::Sender<bool>,
    port: endpoint::Port,
    advertised: SocketAddr,
    local: SocketAddr,
    /// The name that certificates of this cluster are valid for.
    name: String,
    links: links::Links,
    inbound: Arc<accept::InboundConnections>,
    liveness: liveness::Liveness,
    dial_slots: dial::DialSlots,
    callers: calls::Callers,
    datagrams: datagrams::DatagramState,
    warnings: notice::WarningLimiter,
    certificates: renewal::Certificates,
    second_port: second_port::SecondPort,
    owner: task::Owner,
}

impl Transport {
    /// Starts accepting connections on the socket in `parts`.
    ///
    /// # Errors
    /// [`Error::Fatal`] when the credentials, the configuration or the socket cannot be used.
    #[expect(clippy::unused_async, reason = "callers are ready for a start that waits")]
    pub async fn start(
        config: Config,
        credentials: Credentials,
        identity: Identity,
        parts: Parts,
    ) -> Result<(Self, Incoming), Error> {
        config.check()?;
        let fingerprint = renewal::hash_files(&credentials);
        let tls = tls::configure(&credentials, &identity, &parts.rng_seed)?;
        let name = tls.name.clone();
        let expiry = tls.expiry;
        let (port, advertised, configs) = endpoint::build(&config, tls, parts, identity.advertise)?;
        let local = port
            .endpoint
            .local_addr()
            .map_err(|e| Error::fatal_io("the cluster socket has no address", e))?;
        let (inbox_tx, inbox) = mpsc::channel(INCOMING_MAX);
        let shared = Arc::new(Shared {
            second_port: second_port::SecondPort::new(&inbox_tx),
            owner: task::Owner::of_node(),
            liveness: liveness::Liveness::new(identity.node, config.clone()),
            dial_slots: dial::DialSlots::new(&config),
            config,
            capabilities: watch::Sender::new(Capabilities::initial(identity.settings.clone())),
            in_mesh: watch::Sender::new(true),
            identity,
            port,
            advertised,
            local,
            name,
            links: links::Links::default(),
            inbound: Arc::default(),
            callers: calls::Callers::default(),
            datagrams: datagrams::DatagramState::default(),
            warnings: notice::WarningLimiter::default(),
            certificates: renewal::Certificates::new(credentials, configs, expiry, fingerprint),
        });
        shared.owner.task("cluster port").spawn(accept::run(
            Arc::clone(&shared),
            shared.port.endpoint.clone(),
            inbox_tx,
        ));
        let interval = liveness::check_interval(&shared.config);
        shared.owner.task("watchdog").spawn(watchdog::watch(
            Arc::downgrade(&shared),
            interval,
            shared.in_mesh.subscribe(),
        ));
        if shared.certificates.is_reloadable() {
            shared
                .owner
                .task("certificates")
                .spawn(renewal::watch(Arc::downgrade(&shared), Clock::system()));
        }
        Ok((Self(Arc::new(Handle(shared))), Incoming(inbox)))
    }

    /// Returns the owner of the node's tasks. It is kept here because the transport starts first.
    pub fn task_owner(&self) -> &task::Owner {
        &self.0.0.owner
    }

    /// Prepares a task whose panic fails the node.
    pub fn task(&self, name: &'static str) -> task::Task {
        self.task_owner().task(name)
    }

    /// Returns the address of the socket.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.0.0.local
    }

    /// Returns the address at which other nodes reach this node.
    #[must_use]
    pub fn advertised(&self) -> SocketAddr {
        self.0.0.advertised
    }

    /// Returns this node's identity.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.0.0.identity
    }

    /// Updates this node's capabilities, except for its store.
    pub fn set_capabilities(&self, caps: Capabilities) {
        self.edit_capabilities(&|own| {
            *own = Capabilities { store: own.store.take(), ..caps.clone() }
        });
    }

    /// Sets the address of this node's store. It has no links with nodes that name another.
    pub fn set_store(&self, store: Option<String>) {
        if self.0.0.capabilities.borrow().store != store {
            self.edit_capabilities(&|own| own.store.clone_from(&store));
        }
    }

    /// Changes the capabilities, and closes the links that conflict with the result.
    fn edit_capabilities(&self, edit: &dyn Fn(&mut Capabilities)) {
        let shared = &self.0.0;
        let has_changed = shared.capabilities.send_if_modified(|own| {
            let before = own.clone();
            edit(own);
            *own != before
        });
        if has_changed {
            let caps = shared.capabilities.borrow().clone();
            shared.links.close_conflicting(&shared.identity.name, &caps);
        }
    }

    /// Enters or leaves the mesh, the lasting links between replicas. The links of a node outside
    /// it are not probed while idle, and close when unused. A transport starts in the mesh.
    pub fn set_in_mesh(&self, value: bool) {
        self.0.0.in_mesh.send_if_modified(|it| std::mem::replace(it, value) != value);
    }

    /// Returns `true` if a connection with `node` is up, but outside the mesh.
    pub fn is_outside_mesh(&self, node: NodeId) -> bool {
        self.0.0.liveness.is_on_demand(node)
    }

    /// Returns the reason why a recent dial was refused, if any.
    pub fn refusal(&self) -> Option<String> {
        self.0.0.warnings.refusal()
    }

    /// Returns the address of a node that has this cluster's credentials, and was lately refused
    /// because its release is too old.
    #[must_use]
    pub fn old_peer(&self) -> Option<SocketAddr> {
        self.0.0.warnings.old_peer()
    }

    /// Reloads the certificate files, if the credentials use any. Only new links are affected.
    /// Changed files are also reloaded automatically within about 10 s.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the files are unusable. The previous certificate stays in use.
    pub fn reload_certificates(&self) -> Result<(), Error> {
        self.0.0.renew(Clock::system().now())
    }

    /// Returns when this node's certificate expires, or `None` if it is derived from a secret.
    #[must_use]
    pub fn certificate_expires(&self) -> Option<Timestamp> {
        self.0.0.certificates.expiry()
    }

    /// Opens a framed stream to `peer`, dialling if there is no link. The stream header is sent
    /// immediately, so the peer can accept the stream before the first frame.
    ///
    /// # Errors
    /// [`Error::Unreachable`] or [`Error::Refused`] if no link can be established, and
    /// [`Error::Closed`] if the link was lost.
    ///
    /// # Cancel safety
    /// This method is cancel safe. A dial in progress continues for later callers.
    pub async fn open(
        &self,
        peer: &Peer,
        purpose: Purpose,
    ) -> Result<(FrameSender, FrameReceiver, Remote), Error> {
        self.0.0.open(peer, StreamHeader { purpose, is_calls: false }).boxed().await
    }

    /// Dials whichever node is at `address`, or reuses its link. Returns `None` if it is this node.
    pub async fn reach(&self, address: SocketAddr) -> Result<Option<LinkInfo>, DialError> {
        if address == self.advertised() || self.0.0.second_port.address() == Some(address) {
            return Ok(None);
        }
        match dial::link(&self.0.0, &Peer { id: None, address }, Class::Gossip).await {
            Ok(link) => Ok(Some(link.info())),
            Err(DialError { kind: DialErrorKind::ThisNode, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the nodes that have dialled this node, each with its observed source address.
    pub fn callers(&self) -> Vec<(Remote, SocketAddr)> {
        self.0.0.inbound.callers(|_| true)
    }

    /// Returns the callers that advertise one of `addresses`, each with its source address.
    pub fn callers_among(&self, addresses: &OrdSet<SocketAddr>) -> Vec<(Remote, SocketAddr)> {
        self.0.0.inbound.callers(|remote| addresses.contains(&remote.address))
    }

    /// Returns the minimum and the smoothed round-trip time to each linked node. A node in the
    /// mesh omits the nodes outside it.
    pub fn round_trips(&self) -> Vec<(NodeId, RoundTrips)> {
        let rtts = |link: &Arc<links::Link>| {
            let shortest = link.connection.min_rtt();
            let smoothed = link.connection.rtt();
            let is_loaded = link.health.is_loaded.load(Ordering::Relaxed);
            (link.remote.id, RoundTrips { shortest, smoothed, is_loaded })
        };
        let links = self.0.0.links.up_links();
        let is_outside = !self.0.0.is_in_mesh();
        links.iter().filter(|link| is_outside || !link.health.is_on_demand()).map(rtts).collect()
    }

    /// Returns how overloaded this process is.
    pub fn load(&self) -> Load {
        self.0.0.load()
    }

    /// Returns the minimum round-trip time to `peer`, if a link is up.
    pub fn min_rtt(&self, peer: &Peer) -> Option<Duration> {
        self.0.0.links.get(peer).map(|link| link.connection.min_rtt())
    }

    /// Watches the mesh nodes connected in both directions.
    pub fn linked(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.0.0.liveness.linked()
    }

    /// Sends `request` to `peer` and waits for the reply. Calls with the same peer and purpose
    /// share a stream, and their replies may arrive in any order.
    ///
    /// # Errors
    /// [`Error::Deadline`] after `deadline`, which includes dialling, or [`Error::NoAnswer`] if the
    /// peer declined. [`Error::effect_is_none`] reports whether the request was certainly not seen.
    ///
    /// # Cancel safety
    /// Cancelling frees the call's slot and discards its reply. The peer may have seen the request.
    pub async fn call(
        &self,
        peer: &Peer,
        purpose: Purpose,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, Error> {
        calls::call(&self.0.0, peer, purpose, request, deadline).boxed().await
    }

    /// Sends an unreliable datagram to `peer` over an existing link. Never dials or waits.
    ///
    /// The datagram may be silently lost or delayed. On a saturated link, new datagrams displace
    /// older ones and are periodically refused so that streams make progress.
    ///
    /// # Errors
    /// [`Error::TooLarge`] above [`DATAGRAM_MAX`]. [`Error::NotSent`] if no link is up or datagrams
    /// are paused in favour of streams.
    pub fn datagram(&self, peer: &Peer, class: Class, body: BytesMut) -> Result<(), Error> {
        datagrams::send(&self.0.0, peer, class, body)
    }

    /// Returns the receiver of incoming datagrams. Later calls return a closed receiver.
    #[must_use]
    pub fn datagrams(&self) -> Datagrams {
        self.0.0.datagrams.take_inbox()
    }

    /// Returns the datagram counters.
    #[must_use]
    pub fn datagram_report(&self) -> DatagramReport {
        self.0.0.datagrams.report()
    }

    /// Creates non-blocking send queues that drop messages when a peer is slow or unreachable.
    #[must_use]
    pub fn send_queues(&self, purpose: Purpose) -> SendQueues {
        SendQueues::new(Arc::clone(&self.0.0), purpose)
    }

    /// Returns statistics of the established outgoing links, ordered by address.
    #[must_use]
    pub fn links(&self) -> Vec<LinkReport> {
        let report = |link: &Arc<links::Link>| {
            let stats = link.connection.stats();
            LinkReport {
                remote: link.remote.clone(),
                round_trip: link.connection.rtt(),
                sent_bytes: stats.udp_tx.bytes,
                received_bytes: stats.udp_rx.bytes,
                lost_packets: stats.path.lost_packets,
            }
        };
        self.0.0.links.up_links().iter().map(report).collect()
    }

    /// Closes all links and notifies the peers, so that they need not wait for a timeout. Then
    /// frees the ports.
    pub async fn close(&self, reason: &str) {
        let Shared { port, links, inbound, second_port, .. } = &*self.0.0;
        let second_port = second_port.close(reason);
        let ports = || second_port.iter().chain([port]);
        let open_connections = || ports().map(|it| it.endpoint.open_connections()).sum::<usize>();
        // Do not wait for unanswered dials or for old connections that are still draining: they
        // take three probe timeouts of a second each.
        let lingering = open_connections().saturating_sub(links.up_links().len() + inbound.count());
        port.endpoint.close(close::GOODBYE, close::truncate(reason));
        let closed = async {
            while open_connections() > lingering {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        // Give up on peers that do not respond.
        let _timed_out = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
        ports().for_each(endpoint::Port::free);
    }
}

impl Shared {
    fn is_in_mesh(&self) -> bool {
        *self.in_mesh.borrow()
    }

    fn load(&self) -> Load {
        *self.liveness.load.lock()
    }

    /// Scales `timeout` up while this node is overloaded.
    fn stretched(&self, timeout: Duration) -> Duration {
        timeout.saturating_mul(self.load().slowdown())
    }

    async fn open(
        self: &Arc<Self>,
        peer: &Peer,
        header: StreamHeader,
    ) -> Result<(FrameSender, FrameReceiver, Remote), Error> {
        let address = peer.address;
        let link = dial::link(self, peer, header.purpose.class).await?;
        let breaker = link.health.breaker(address);
        // A `Breaker` fails its stream only if the link is suspended later, so check whether it is
        // suspended already.
        if link.health.is_suspended() {
            return Err(Error::Unreachable { address, reason: "it does not answer".to_owned() });
        }
        let open_timeout = self.config.handshake_timeout;
        let opened =
            breaker.guard(tokio::time::timeout(open_timeout, link.connection.open_bi())).await?;
        let Ok(opened) = opened else {
            let reason = format!("{} streams are open already", self.config.streams_max);
            return Err(Error::Unreachable { address, reason });
        };
        let (stream, recv) = opened.map_err(|e| close::connection_error(&e, address))?;
        stream::prioritize(&stream, header);
        let class = header.purpose.class;
        let limit = header.limit(&self.config);
        let mut sender = FrameSender::new(stream, breaker.clone(), class, limit);
        let receiver = FrameReceiver::new(recv, breaker, class, limit);
        sender.send(header.encode()).await?;
        Ok((sender, receiver, link.remote.clone()))
    }
}
