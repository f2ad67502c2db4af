//! Builds one QUIC endpoint, for both directions, from the socket, the keys and the configuration.
//!
//! Disables 0-RTT, migration and unidirectional streams, and bounds every table that an
//! unauthenticated peer can fill.

use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::udp::{Transmit, UdpSocketState};
use quinn::{
    AsyncUdpSocket, ClientConfig, Endpoint, EndpointConfig, IdleTimeout, ServerConfig, TimeSource,
    TransportConfig, VarInt,
};
use quorate_base::time::{Moment, monotonic_moment};
use ring::{hkdf, hmac};
use tokio::time::Instant;

use super::closable::ClosableSocket;
use super::connection_ids::DistinctIds;
use super::monitor::Dialler;
use super::runtime::QuicRuntime;
use super::tls::{Tls, derive};
use super::{Config, Error, Parts, acks, liveness};

/// Maximum loopback packet size. quinn sends ten packets per system call, limited to 64 KiB.
const LOOPBACK_PACKET_MAX: u16 = 6_400;

/// Makes a dial resend its first packet after 0.3, 0.9 and 2.1 s, so that a newly started node
/// notices the peers dialling it before it bootstraps a cluster.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// The UDP socket of a transport, real or simulated.
pub enum Socket {
    /// A bound socket of this machine.
    Real(UdpSocket),
    /// A simulated socket, e.g. from [`MemoryNetwork::socket`](super::MemoryNetwork::socket).
    Simulated(Arc<dyn AsyncUdpSocket>),
}

impl Socket {
    /// Binds a real socket.
    ///
    /// # Errors
    /// [`Error::Fatal`] if the address is in use or not local.
    pub fn bind(address: SocketAddr) -> Result<Self, Error> {
        UdpSocket::bind(address)
            .map(Self::Real)
            .map_err(|e| Error::fatal_io(format!("cannot listen on udp {address}"), e))
    }
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Real(socket) => f.debug_tuple("Real").field(socket).finish(),
            Self::Simulated(socket) => f.debug_tuple("Simulated").field(socket).finish(),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct QuicConfigs {
    pub(super) server: ServerConfig,
    pub(super) client: ClientConfig,
}

impl QuicConfigs {
    pub(super) fn with_tls(
        &self,
        server: rustls::ServerConfig,
        client: rustls::ClientConfig,
    ) -> Result<Self, Error> {
        let mut renewed = self.server.clone();
        renewed.crypto = server_crypto(server)?;
        let client = client_config(client, Arc::clone(&renewed.transport))?;
        Ok(Self { server: renewed, client })
    }
}

/// An endpoint, and the means to free its port.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) endpoint: Endpoint,
    /// `None` in a simulation.
    socket: Option<Arc<ClosableSocket>>,
}

impl Port {
    /// Closes the socket. Peers hear nothing of it, so close the endpoint first.
    pub(super) fn free(&self) {
        self.socket.iter().for_each(|socket| socket.close());
    }
}

/// Builds the endpoint. The advertised address defaults to the socket's address.
pub(super) fn build(
    config: &Config,
    tls: Tls,
    parts: Parts,
    advertise: Option<SocketAddr>,
) -> Result<(Port, SocketAddr, QuicConfigs), Error> {
    let local = match &parts.socket {
        Socket::Real(socket) => socket.local_addr(),
        Socket::Simulated(socket) => socket.local_addr(),
    };
    let local = local.map_err(|e| Error::fatal_io("the cluster socket has no address", e))?;
    let advertised = advertise.unwrap_or(local);
    if advertised.ip().is_unspecified() || advertised.port() == 0 {
        return Err(Error::fatal(format!(
            "others cannot reach {advertised}: set the address to advertise"
        )));
    }
    let keys = Keys::derive(&tls.material, advertised, &parts.rng_seed);
    let mut endpoint_config = EndpointConfig::new(Arc::new(keys.reset));
    let ids = keys.connection_ids;
    endpoint_config.cid_generator(move || Box::new(DistinctIds::new(ids)));
    endpoint_config.rng_seed(Some(keys.rng_seed));
    let is_on_loopback = advertised.ip().is_loopback() && matches!(parts.socket, Socket::Real(_));
    let has_large_packets =
        is_on_loopback && send_to_self(advertised.ip(), LOOPBACK_PACKET_MAX).is_ok();
    if has_large_packets {
        let result = endpoint_config.max_udp_payload_size(LOOPBACK_PACKET_MAX);
        result.map_err(|e| Error::fatal(format!("unusable size of packets: {e}")))?;
    }
    let transport = |dialler| transport_config(config, dialler, has_large_packets).map(Arc::new);
    let client = client_config(tls.client, transport(Dialler::Local)?)?;
    let server = server_config(config, tls.server, keys.tokens, transport(Dialler::Peer)?)?;
    let configs = QuicConfigs { server: server.clone(), client };
    let unusable = |error| Error::fatal_io(format!("cannot use the socket {local}"), error);
    let (socket, closable): (Arc<dyn AsyncUdpSocket>, _) = match parts.socket {
        Socket::Real(socket) => {
            size_buffers(&socket, config.socket_buffer);
            let socket = ClosableSocket::new(register_socket(socket).map_err(unusable)?);
            (Arc::<ClosableSocket>::clone(&socket), Some(socket))
        }
        Socket::Simulated(socket) => (socket, None),
    };
    let runtime = Arc::new(QuicRuntime);
    let endpoint =
        Endpoint::new_with_abstract_socket(endpoint_config, Some(server), socket, runtime);
    Ok((Port { endpoint: endpoint.map_err(unusable)?, socket: closable }, advertised, configs))
}

pub(super) fn register_socket(socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    #[cfg(target_os = "linux")]
    return Ok(Arc::new(super::socket::ReadPolledSocket::new(socket)?));
    #[cfg(not(target_os = "linux"))]
    quinn::Runtime::wrap_udp_socket(&QuicRuntime, socket)
}

/// The endpoint's keys outside of TLS.
struct Keys {
    /// Signs stateless resets. Stable across restarts at one address, so that the peers of the
    /// previous process learn immediately that it is gone.
    reset: hmac::Key,
    /// Marks connection ids as ours, so that junk is dropped unanswered.
    connection_ids: u64,
    tokens: hkdf::Prk,
    rng_seed: [u8; 32],
}

impl Keys {
    fn derive(material: &[u8], advertised: SocketAddr, rng_seed: &[u8; 32]) -> Self {
        let address = advertised.to_string();
        let reset = derive(material, "quorate reset v1", address.as_bytes());
        let ids = derive(material, "quorate connection ids v1", address.as_bytes());
        let [a, b, c, d, e, f, g, h, ..] = ids;
        let tokens = derive(rng_seed, "quorate tokens v1", material);
        Self {
            reset: hmac::Key::new(hmac::HMAC_SHA256, &reset),
            connection_ids: u64::from_be_bytes([a, b, c, d, e, f, g, h]),
            tokens: hkdf::Salt::new(hkdf::HKDF_SHA256, &[]).extract(&tokens),
            rng_seed: derive(rng_seed, "quorate endpoint v1", b""),
        }
    }
}

fn window(key: &str, size: ByteSize) -> Result<VarInt, Error> {
    let max = VarInt::MAX.into_inner();
    VarInt::from_u64(size.as_u64())
        .map_err(|_| Error::fatal(format!("{key} of {} bytes exceeds {max}", size.as_u64())))
}

/// Fails if a packet of `size` bytes exceeds the MTU of the loopback interface, which some systems
/// lower. QUIC may never notice that: the small packets of the same system call are lost too.
fn send_to_self(ip: IpAddr, size: u16) -> io::Result<()> {
    let socket = UdpSocket::bind((ip, 0))?;
    let packet = Transmit {
        destination: socket.local_addr()?,
        ecn: None,
        contents: &vec![0; size.into()],
        segment_size: None,
        src_ip: None,
    };
    UdpSocketState::new((&socket).into())?.try_send((&socket).into(), &packet)
}

fn transport_config(
    config: &Config,
    dialler: Dialler,
    has_large_packets: bool,
) -> Result<TransportConfig, Error> {
    let (keep_alive, idle) = liveness::quic_timeouts(config, dialler);
    let idle = IdleTimeout::try_from(idle)
        .map_err(|e| Error::fatal(format!("idle_timeout of {:?}: {e}", config.idle_timeout)))?;
    let buffer = usize::try_from(config.datagram_buffer.as_u64()).unwrap_or(usize::MAX);
    let mut transport = TransportConfig::default();
    transport
        .initial_rtt(INITIAL_RTT)
        .max_idle_timeout(Some(idle))
        .keep_alive_interval(Some(keep_alive))
        // The hello stream stays open.
        .max_concurrent_bidi_streams(VarInt::from_u32(config.streams_max.saturating_add(1)))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(window("stream_window", config.stream_window)?)
        .receive_window(window("connection_window", config.connection_window)?)
        .send_window(config.send_window.as_u64())
        .datagram_receive_buffer_size(Some(buffer))
        .datagram_send_buffer_size(buffer);
    acks::configure(&mut transport);
    if has_large_packets {
        let mut discovery = quinn::MtuDiscoveryConfig::default();
        discovery.upper_bound(LOOPBACK_PACKET_MAX);
        // Start at the maximum: MTU discovery would be a large part of a connection's cost.
        transport.initial_mtu(LOOPBACK_PACKET_MAX).mtu_discovery_config(Some(discovery));
    }
    Ok(transport)
}

/// Clock for address validation tokens (RFC 9000, section 8.1). Tokens do not outlive the process,
/// so monotonic time since startup suffices and is immune to clock changes.
struct UptimeClock(Instant);

impl TimeSource for UptimeClock {
    fn now(&self) -> Moment {
        monotonic_moment(self.0.elapsed())
    }
}

fn server_crypto(tls: rustls::ServerConfig) -> Result<Arc<QuicServerConfig>, Error> {
    let crypto = QuicServerConfig::try_from(tls);
    crypto.map(Arc::new).map_err(|e| Error::fatal(format!("unusable cipher suites: {e}")))
}

fn server_config(
    config: &Config,
    tls: rustls::ServerConfig,
    tokens: hkdf::Prk,
    transport: Arc<TransportConfig>,
) -> Result<ServerConfig, Error> {
    let mut server = ServerConfig::new(server_crypto(tls)?, Arc::new(tokens));
    let mut validation = quinn::ValidationTokenConfig::default();
    validation.sent(0);
    server
        .transport_config(transport)
        .validation_token_config(validation)
        .time_source(Arc::new(UptimeClock(Instant::now())))
        .migration(false)
        .max_incoming(config.handshakes_max.saturating_mul(4).max(16))
        .incoming_buffer_size(64 * 1024)
        .incoming_buffer_size_total(16 * 1024 * 1024);
    Ok(server)
}

fn client_config(
    tls: rustls::ClientConfig,
    transport: Arc<TransportConfig>,
) -> Result<ClientConfig, Error> {
    let crypto = QuicClientConfig::try_from(tls)
        .map_err(|e| Error::fatal(format!("unusable cipher suites: {e}")))?;
    let mut client = ClientConfig::new(Arc::new(crypto));
    client.transport_config(transport);
    client.token_store(Arc::new(quinn::NoneTokenStore));
    Ok(client)
}

fn size_buffers(socket: &UdpSocket, wanted: ByteSize) {
    let size = usize::try_from(wanted.as_u64()).unwrap_or(usize::MAX);
    let reference = socket2::SockRef::from(socket);
    let result =
        reference.set_recv_buffer_size(size).and_then(|()| reference.set_send_buffer_size(size));
    let given = buffer_size(&reference);
    if result.is_err() || given < size {
        tracing::warn!(
            wanted = size,
            given,
            "the kernel limits the socket buffers of the cluster port; bursts may lose packets"
        );
    }
}

/// Returns the smaller of a socket's buffer sizes. Linux reports them doubled (socket(7)).
fn buffer_size(socket: &socket2::SockRef<'_>) -> usize {
    let reported =
        socket.recv_buffer_size().unwrap_or(0).min(socket.send_buffer_size().unwrap_or(0));
    if cfg!(any(target_os = "linux", target_os = "android")) { reported / 2 } else { reported }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_has_the_size_that_was_asked_for() {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        // Small enough for any system to grant.
        size_buffers(&socket, ByteSize::kib(64));
        assert_eq!(buffer_size(&socket2::SockRef::from(&socket)), 64 * 1024);
    }
}
