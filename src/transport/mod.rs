//! Encrypted, mutually authenticated links between nodes on one UDP socket: framed streams, calls
//! and datagrams.
//!
//! Owns `quinn`, `rustls`, `rcgen` and `ring`, the hello, the frames, and the limits on what a peer
//! may cost. Does not know what the bytes mean, and retries nothing. Invariants: a node sends only
//! on connections that it has dialled, and reads from all; a link is up only after its hello was
//! answered.
//!
//! ```text
//!            Transport::open / call                              Incoming::accept
//!                     │                                                ▲
//!   links (dial, hello) ── frame, calls ──►  QUIC  ──► accept (admit, hello judged) ── frame, serve_calls
//!                     └─────────── endpoint: tls, verify, close, notice ───────────┘
//! ```

mod accept;
mod calls;
mod capabilities;
mod close;
mod config;
mod credentials;
mod datagrams;
mod endpoint;
mod error;
mod frame;
mod hello;
mod link_faults;
mod links;
mod liveness;
mod memory;
mod notice;
mod pace;
mod peer;
pub(crate) mod port_tls;
#[cfg(feature = "redis")]
pub(crate) mod provider;
mod renewal;
mod second_port;
mod send_queues;
mod silence;
#[cfg(target_os = "linux")]
mod socket;
mod stream;
#[cfg(test)]
mod tests;
mod tls;
pub(crate) mod tls_client;
mod verify;
mod watchdog;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::sync::{Semaphore, mpsc, watch};

pub use self::calls::serve_calls;
pub(crate) use self::capabilities::Capabilities;
pub(crate) use self::close::BUSY;
pub use self::config::{Config, FrameMax};
pub use self::credentials::{Credentials, Secret};
pub use self::datagrams::{DATAGRAM_MAX, Datagram, DatagramReport, Datagrams};
pub use self::endpoint::Socket;
pub use self::error::Error;
pub use self::frame::{FrameReceiver, FrameSender};
pub(crate) use self::hello::CAPABILITIES_SINCE;
pub use self::link_faults::Link;
pub(crate) use self::links::LinkInfo;
pub use self::memory::{MemoryNetwork, Trace};
pub use self::peer::{Class, Identity, Peer, Purpose, Remote};
pub use self::port_tls::Tls;
pub use self::send_queues::SendQueues;
/// The earlier name of [`SendQueues`].
pub use self::send_queues::SendQueues as Lanes;
use self::stream::StreamHeader;
use crate::ids::NodeId;
use crate::time::{Clock, Timestamp};

/// How many incoming streams may wait for [`Incoming::accept`]; beyond it, their peers wait.
const INCOMING_MAX: usize = 256;
/// How long [`Transport::close`] waits for the goodbyes to leave.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How often it looks whether they have.
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The impure parts that production and simulation fill differently.
#[derive(Debug)]
pub struct Parts {
    /// Where datagrams come from and go to.
    pub socket: Socket,
    /// Fresh random bytes; from the operating system in production, from the run's seed in a simulation.
    pub rng_seed: [u8; 32],
}

/// A stream that a peer has opened to this node.
#[derive(Debug)]
pub struct Inbound {
    /// Who opened it.
    pub remote: Remote,
    /// What it is for.
    pub purpose: Purpose,
    /// Whether it carries calls, to be given to [`serve_calls`], and not frames.
    pub is_calls: bool,
    /// The way back.
    pub sender: FrameSender,
    /// What comes in.
    pub receiver: FrameReceiver,
}

/// The streams that peers open to this node, in the order in which they came.
#[derive(Debug)]
pub struct Incoming(mpsc::Receiver<Inbound>);

impl Incoming {
    /// Waits for the next stream; none when the transport is closed.
    ///
    /// # Cancel safety
    /// Safe.
    pub async fn accept(&mut self) -> Option<Inbound> {
        self.0.recv().await
    }
}

/// What is known about one link that this node has dialled and that is up.
#[derive(Clone, Debug)]
pub struct LinkReport {
    /// The node at its other end.
    pub remote: Remote,
    /// The smoothed round-trip time.
    pub round_trip: Duration,
    /// Bytes of datagrams sent since it is up.
    pub sent_bytes: u64,
    /// Bytes of datagrams received since it is up.
    pub received_bytes: u64,
    /// Packets found lost since it is up.
    pub lost_packets: u64,
}

/// One node's end of the network. Cheap to clone; when the last clone is dropped, all links end.
#[derive(Clone, Debug)]
pub struct Transport(Arc<Handle>);

/// Ends the endpoint with the last [`Transport`]; the tasks hold only what is inside.
#[derive(Debug)]
struct Handle(Arc<Shared>);

impl Drop for Handle {
    fn drop(&mut self) {
        self.0.second_port.close("stopped");
        self.0.endpoint.close(close::GOODBYE, b"stopped");
    }
}

/// What the tasks of one transport share.
#[derive(Debug)]
struct Shared {
    config: Config,
    identity: Identity,
    capabilities: watch::Sender<Capabilities>,
    endpoint: quinn::Endpoint,
    advertised: SocketAddr,
    local: SocketAddr,
    /// The name that certificates of this cluster are valid for.
    name: String,
    links: links::Links,
    inbound: Arc<accept::InboundConnections>,
    liveness: liveness::Liveness,
    /// Limits the dials to new peers that are under way.
    dials: Semaphore,
    /// Held by the dial that is next to take its share of them.
    next_dial: tokio::sync::Mutex<()>,
    /// Whether a timer has been late within the last second or so.
    is_starved: AtomicBool,
    callers: calls::Callers,
    datagrams: datagrams::DatagramState,
    warnings: notice::WarningLimiter,
    certificates: renewal::Certificates,
    second_port: second_port::SecondPort,
}

impl Transport {
    /// Starts to serve on the socket in `parts`.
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
        let (name, expiry) = (tls.name.clone(), tls.expiry);
        let (endpoint, advertised, configs) =
            endpoint::build(&config, tls, parts, identity.advertise)?;
        let local = endpoint
            .local_addr()
            .map_err(|e| Error::fatal_io("the cluster socket has no address", e))?;
        let (inbox_tx, inbox) = mpsc::channel(INCOMING_MAX);
        let shared = Arc::new(Shared {
            second_port: second_port::SecondPort::new(&inbox_tx),
            liveness: liveness::Liveness::new(identity.node, config.clone()),
            dials: Semaphore::new(links::dials_max(&config)),
            next_dial: tokio::sync::Mutex::default(),
            is_starved: AtomicBool::new(false),
            config,
            capabilities: watch::Sender::new(Capabilities::fixed(identity.settings.clone())),
            identity,
            endpoint,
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
        tokio::spawn(accept::run(Arc::clone(&shared), shared.endpoint.clone(), inbox_tx));
        let interval = liveness::check_interval(&shared.config);
        tokio::spawn(watchdog::watch(Arc::downgrade(&shared), interval));
        if shared.certificates.is_reloadable() {
            tokio::spawn(renewal::watch(Arc::downgrade(&shared), Clock::system()));
        }
        Ok((Self(Arc::new(Handle(shared))), Incoming(inbox)))
    }

    /// Gives the address of the socket.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.0.0.local
    }

    /// Gives the address at which others reach this node.
    #[must_use]
    pub fn advertised(&self) -> SocketAddr {
        self.0.0.advertised
    }

    /// Gives who this node is.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.0.0.identity
    }

    /// Changes the terms on which this node takes links, and ends the links that break them.
    pub(crate) fn set_capabilities(&self, caps: Capabilities) {
        let shared = &self.0.0;
        if shared.capabilities.send_replace(caps.clone()) != caps {
            shared.links.close_conflicting(&shared.identity.name, &caps);
        }
    }

    /// Tells why a node that this one has dialled lately does not work with it.
    pub(crate) fn refusal(&self) -> Option<String> {
        self.0.0.warnings.refusal()
    }

    /// Reads the certificate files again, if the credentials are such, for every link that is made from now on. Links that are up
    /// stay. Changed files are read without being asked, too, within some 10 s.
    ///
    /// # Errors
    /// [`Error::Fatal`] when the files cannot be used: the certificate before them stays.
    pub fn reload_certificates(&self) -> Result<(), Error> {
        self.0.0.renew(Clock::system().now())
    }

    /// Gives when the certificate of this node expires; none when it is derived from a secret.
    #[must_use]
    pub fn certificate_expires(&self) -> Option<Timestamp> {
        self.0.0.certificates.expiry()
    }

    /// Opens a stream of frames to `peer`, dialling it if there is no link. The peer sees the stream with the first
    /// bytes, which this sends.
    ///
    /// # Errors
    /// [`Error::Unreachable`] or [`Error::Refused`] when there is no link to be had; [`Error::Closed`] when it went away.
    ///
    /// # Cancel safety
    /// Safe: a dial goes on for those who come next.
    pub async fn open(
        &self,
        peer: &Peer,
        purpose: Purpose,
    ) -> Result<(FrameSender, FrameReceiver, Remote), Error> {
        self.0.0.open(peer, StreamHeader { purpose, is_calls: false }).await
    }

    /// Dials whichever node is at `address`, unless there is a link. Gives none if that is this node itself.
    pub(crate) async fn reach(&self, address: SocketAddr) -> Result<Option<LinkInfo>, Error> {
        if address == self.advertised() || self.0.0.second_port.address() == Some(address) {
            return Ok(None);
        }
        match links::link(&self.0.0, &Peer { id: None, address }).await {
            Ok(link) => Ok(Some(link.info())),
            Err(Error::Refused { reason, .. }) if reason == hello::SELF_DIAL => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The nodes that have a connection to this one, each with the address that its packets come from.
    pub(crate) fn callers(&self) -> Vec<(Remote, SocketAddr)> {
        self.0.0.inbound.callers()
    }

    /// The nodes to which a link is up, each with its shortest round trip ever and its smoothed one.
    pub(crate) fn round_trips(&self) -> Vec<(NodeId, Duration, Duration)> {
        let rtts = |link: &Arc<links::Link>| {
            (link.remote.id, link.connection.min_rtt(), link.connection.rtt())
        };
        self.0.0.links.open_links().iter().map(rtts).collect()
    }

    /// The shortest round trip of the link to `peer`, if one is up.
    pub(crate) fn min_rtt(&self, peer: &Peer) -> Option<Duration> {
        self.0.0.links.get(peer).map(|link| link.connection.min_rtt())
    }

    /// The nodes with a connection in each direction, and each change of them. Nodes of release 0.2.0 are never among them.
    pub(crate) fn linked(&self) -> watch::Receiver<BTreeSet<NodeId>> {
        self.0.0.liveness.linked()
    }

    /// Gives the version of the node-to-node protocol that is spoken with `peer`, if there is a link to it.
    pub(crate) fn version(&self, peer: &Peer) -> Option<u16> {
        self.0.0.links.get(peer).map(|link| link.version)
    }

    /// Sends `request` to `peer` and waits for its answer. All calls to one peer for one purpose share a stream; their
    /// answers may come in any order.
    ///
    /// # Errors
    /// [`Error::effect_is_none`] tells whether the peer surely has not seen the request. [`Error::Deadline`] comes
    /// after `deadline`, dialling included; [`Error::NoAnswer`] when the peer declined.
    ///
    /// # Cancel safety
    /// Safe: a cancelled call gives its place up, and its answer reaches no caller. The peer may have seen the request.
    pub async fn call(
        &self,
        peer: &Peer,
        purpose: Purpose,
        request: Bytes,
        deadline: Duration,
    ) -> Result<Bytes, Error> {
        calls::call(&self.0.0, peer, purpose, request, deadline).await
    }

    /// Sends a datagram to `peer`, if there is a link to it: it dials none. It may be lost, come late or not be sent at all, and
    /// the caller is not told; it never waits. What is to be sent faster than the network takes it makes older ones give way,
    /// and is refused by turns, so that streams go on.
    ///
    /// # Errors
    /// [`Error::TooLarge`] above [`DATAGRAM_MAX`]; [`Error::NotSent`] when no link is up, or it is the turn of streams.
    pub fn datagram(&self, peer: &Peer, class: Class, body: BytesMut) -> Result<(), Error> {
        datagrams::send(&self.0.0, peer, class, body)
    }

    /// Where the datagrams of peers come out; taken a second time, none do.
    #[must_use]
    pub fn datagrams(&self) -> Datagrams {
        self.0.0.datagrams.take_inbox()
    }

    /// Tells how datagrams have fared.
    #[must_use]
    pub fn datagram_report(&self) -> DatagramReport {
        self.0.0.datagrams.report()
    }

    /// Gives send queues for messages that may be lost: pushed without waiting, dropped when a peer is slow or not there.
    #[must_use]
    pub fn send_queues(&self, purpose: Purpose) -> SendQueues {
        SendQueues::new(Arc::clone(&self.0.0), purpose)
    }

    /// The earlier name of [`Transport::send_queues`].
    #[must_use]
    pub fn lanes(&self, purpose: Purpose) -> SendQueues {
        self.send_queues(purpose)
    }

    /// Tells about the links that this node has dialled and that are up, by address.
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
        self.0.0.links.open_links().iter().map(report).collect()
    }

    /// Says goodbye to all peers, so that they see it at once and not by a timeout, and ends all links.
    pub async fn close(&self, reason: &str) {
        let Shared { endpoint, links, inbound, second_port, .. } = &*self.0.0;
        second_port.close(reason);
        // Unanswered dials and the remains of earlier links would be waited for, too: for three
        // probe timeouts of a second.
        let lingering =
            endpoint.open_connections().saturating_sub(links.open_links().len() + inbound.count());
        endpoint.close(close::GOODBYE, close::truncate(reason));
        let closed = async {
            while endpoint.open_connections() > lingering {
                tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
            }
        };
        // Peers that do not answer are not waited for.
        let _timed_out = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }
}

impl Shared {
    /// Opens one stream and says on it what it is for.
    async fn open(
        self: &Arc<Self>,
        peer: &Peer,
        header: StreamHeader,
    ) -> Result<(FrameSender, FrameReceiver, Remote), Error> {
        let address = peer.address;
        // A node that joins opens a stream of messages to every other. Votes and the log do not wait.
        let link = if header.purpose.class == Class::Publish {
            links::link_throttled(self, peer).await?
        } else {
            links::link(self, peer).await?
        };
        // Such a node would take the stream for malformed, and close the whole link.
        if header.purpose.class == Class::Tunnel && link.version < CAPABILITIES_SINCE {
            let name = &link.remote.name;
            let reason = format!("{name} runs release 0.2.0, and byte streams need 0.3.0");
            return Err(Error::Refused { address, reason });
        }
        let open_timeout = self.config.handshake_timeout;
        let opened = tokio::time::timeout(open_timeout, link.connection.open_bi()).await;
        let Ok(opened) = opened else {
            let reason = format!("{} streams are open already", self.config.streams_max);
            return Err(Error::Unreachable { address, reason });
        };
        let (stream, recv) = opened.map_err(|e| close::connection_error(&e, address))?;
        stream::prioritize(&stream, header);
        let (class, limit) = (header.purpose.class, header.limit(&self.config));
        let mut sender = FrameSender::new(stream, address, class, limit);
        let receiver = FrameReceiver::new(recv, address, class, limit);
        sender.send(header.encode()).await?;
        Ok((sender, receiver, link.remote.clone()))
    }
}
