//! Chooses the address that a process uses when it is started with only the cluster's URL: the
//! local IP that routes to the hosts in that URL (the *seeds*), and the first free port.
//!
//! Sends no packet, and uses no service except DNS. Invariant: every machine that can reach a seed
//! by IPv4 uses IPv4, so that all choose the same family.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use quorate_base::time::timeouts;
use quorate_disk::object_store::Location;
use quorate_net::gossip::{LookupError, resolve, resolve_all};
use tokio::time::{Instant, sleep};

use super::Error;
use crate::node::config::Url;

const PORT_ATTEMPTS: u16 = 256;
const FIRST_WARNING_DELAY: Duration = timeouts::SILENCE_TIMEOUT;
/// Addresses that are reserved for documentation, so that only a default route leads to them.
const UNUSED_ADDRESSES: [IpAddr; 2] = [
    IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)),
    IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)),
];

/// Returns the source address that the OS would use to reach `to`.
fn source_ip(to: SocketAddr) -> io::Result<IpAddr> {
    if to.ip().is_loopback() {
        return Ok(to.ip());
    }
    let any: IpAddr =
        if to.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    // Connecting a UDP socket only selects a route; it sends nothing.
    socket.connect(to)?;
    Ok(socket.local_addr()?.ip())
}

/// Returns this machine's IP with a seed's port, preferring a seed that is this machine.
pub(super) fn choose(seeds: &[SocketAddr]) -> Result<SocketAddr, String> {
    let mut failure = "no seed has an address".to_owned();
    let mut route = |seed: &SocketAddr| {
        let local =
            source_ip(*seed).map_err(|error| failure = format!("no route to seed {seed}: {error}"));
        Some((local.ok()?, *seed))
    };
    let routes: Vec<_> = seeds.iter().filter_map(&mut route).collect();
    // Some systems give a loopback address for their own host name.
    let best = routes
        .into_iter()
        .min_by_key(|(local, seed)| (local.is_loopback(), local.is_ipv6(), *local != seed.ip()));
    best.map(|(local, seed)| SocketAddr::new(local, seed.port())).ok_or(failure)
}

/// Returns this machine's address in its private network, without the help of a seed.
///
/// On a hosting platform, the name server is in that network. Elsewhere it is often on loopback, and
/// the default route decides.
pub(crate) fn own_ip() -> IpAddr {
    let settings = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
    let servers = settings.lines().filter_map(|line| line.strip_prefix("nameserver"));
    let servers = servers.filter_map(|it| it.trim().parse::<IpAddr>().ok());
    let mut routes =
        servers.chain(UNUSED_ADDRESSES).filter_map(|it| source_ip((it, 53).into()).ok());
    routes.find(|it| !it.is_loopback()).unwrap_or(Ipv4Addr::LOCALHOST.into())
}

/// Returns `url` with its hosts, and this machine's address. Waits for the network and for DNS.
///
/// Some platforms list a container only once it is healthy. So a node with a store, which needs no
/// seed in order to start, does not wait long for a name that does not exist.
pub(super) async fn find(url: &Url, store: Option<&Location>) -> (Url, SocketAddr) {
    let started = Instant::now();
    let mut next_warning = started + FIRST_WARNING_DELAY;
    loop {
        let has_waited = started.elapsed() >= FIRST_WARNING_DELAY;
        let found = if url.finds_hosts {
            // A machine with a folder as its store may have no network at all.
            let is_local = store.is_some_and(|it| it.to_string().starts_with("file:"));
            let own = Some(own_ip()).filter(|it| !it.is_loopback() || is_local && has_waited);
            let own = own.map(|ip| SocketAddr::new(ip, Url::PORT));
            own.ok_or_else(|| "the machine has no route to a network".to_owned())
        } else {
            from_seeds(&url.seeds, store.is_some() && has_waited).await
        };
        match found {
            Ok(local) => return (url.clone().at(|| local.ip()), local),
            Err(why) if Instant::now() >= next_warning => {
                next_warning = Instant::now() + timeouts::WARNING_INTERVAL;
                tracing::warn!("this node cannot find its own address, and waits: {why}");
            }
            Err(_) => {}
        }
        sleep(timeouts::IDLE_INTERVAL).await;
    }
}

/// Resolves the seeds for [`choose`]. If `may_be_absent`, a single name need not exist.
async fn from_seeds(seeds: &[String], may_be_absent: bool) -> Result<SocketAddr, String> {
    if let [seed] = seeds
        && may_be_absent
        && matches!(resolve(seed, None).await, Err(LookupError::Absent(_)))
        && let Some(own) = Some(own_ip()).filter(|it| !it.is_loopback())
    {
        let port = seed.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        return Ok(SocketAddr::new(own, port.unwrap_or(Url::PORT)));
    }
    let (addresses, mut failures) = resolve_all(seeds).await;
    choose(&addresses).map_err(|why| {
        failures.extend((!addresses.is_empty()).then_some(why));
        failures.join("; ")
    })
}

/// Binds the first free port, counting up from `first`.
pub(super) fn bind(first: SocketAddr) -> Result<(UdpSocket, SocketAddr), Error> {
    let last = first.port().saturating_add(PORT_ATTEMPTS - 1);
    for port in first.port()..=last {
        let address = SocketAddr::new(first.ip(), port);
        match UdpSocket::bind(address).and_then(|socket| Ok((socket.local_addr()?, socket))) {
            Ok((address, socket)) => return Ok((socket, address)),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            // Windows denies access to a port that Hyper-V has reserved.
            Err(error) if cfg!(windows) && error.kind() == io::ErrorKind::PermissionDenied => {}
            Err(error) => {
                return Err(Error::Address(format!("cannot listen on udp {address}: {error}")));
            }
        }
    }
    Err(Error::Address(format!("all {PORT_ATTEMPTS} UDP ports from {first} to {last} are taken")))
}

/// Binds one of the relay's ports if `url` is that of `chaos --check`. Returns the socket, its
/// address, and the address to advertise.
pub(super) fn bind_for_check(url: &Url) -> Result<Option<(UdpSocket, [SocketAddr; 2])>, Error> {
    let pairs = url.check_addresses();
    let bound = pairs.iter().find_map(|pair| Some((UdpSocket::bind(pair[0]).ok()?, *pair)));
    if bound.is_none() && !pairs.is_empty() {
        let count = pairs.len();
        return Err(Error::Address(format!("a check can run at most {count} nodes at a time")));
    }
    Ok(bound)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_process_takes_the_next_free_port() {
        let (_first, first) = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        assert_eq!(choose(&["[::1]:9".parse().unwrap(), first]), Ok(first));
        let (_second, second) = bind(first).unwrap();
        assert!(second.port() > first.port() && second.ip() == first.ip());
        assert!(choose(&[]).is_err());
    }
}
