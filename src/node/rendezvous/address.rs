//! Chooses a fleet process's address: the local IP that routes to the seeds, and the first free
//! port.
//!
//! Sends no packet, and uses no service except DNS. Invariant: every machine that can reach a seed
//! by IPv4 uses IPv4, so that all choose the same family.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Error;
use crate::base::time::timeouts;
use crate::net::gossip::resolve_all;
use crate::node::config::Url;

const PORT_ATTEMPTS: u16 = 256;
const FIRST_WARNING_DELAY: Duration = timeouts::SILENCE_TIMEOUT;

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

/// Retries [`choose`] until a seed resolves and has a route. A new DNS name may take a while.
pub(super) async fn find(seeds: &[String]) -> SocketAddr {
    let mut next_warning = Instant::now() + FIRST_WARNING_DELAY;
    loop {
        let (addresses, mut failures) = resolve_all(seeds).await;
        match choose(&addresses) {
            Ok(local) => return local,
            Err(why) if !addresses.is_empty() => failures.push(why),
            Err(_) => {}
        }
        if Instant::now() >= next_warning {
            next_warning = Instant::now() + timeouts::WARNING_INTERVAL;
            tracing::warn!(
                "this node cannot find its own address, and waits: {}",
                failures.join("; ")
            );
        }
        sleep(timeouts::IDLE_INTERVAL).await;
    }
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
