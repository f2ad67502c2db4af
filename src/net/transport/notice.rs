//! Rate-limited warnings about peers that do not belong to the cluster.
//!
//! Stores at most [`ENTRIES_MAX`] entries and logs at most that many lines per [`WARN_INTERVAL`].

use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use tokio::time::Instant;

use super::hello;

/// Minimum interval between warnings of one kind about one address.
const WARN_INTERVAL: Duration = Duration::from_secs(10);
/// How long a node of an old release counts as running. Either side dials again within 5 s.
const OLD_PEER_TIME: Duration = Duration::from_secs(15);
/// Maximum number of tracked pairs of address and kind.
const ENTRIES_MAX: usize = 1_024;

/// The kind of a warning. Each kind is rate-limited separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// An outgoing dial was refused by either side.
    Dial,
    /// A peer dialled and failed the TLS handshake.
    Handshake,
    /// A peer dialled and its hello was refused.
    Hello,
    /// An authenticated peer violated the protocol.
    Malformed,
}

#[derive(Debug, Default)]
pub(super) struct WarningLimiter {
    last_logged: Mutex<OrdMap<(SocketAddr, Kind), Instant>>,
    refusal: Mutex<Option<(Instant, String)>>,
    old_peer: Mutex<Option<(Instant, SocketAddr)>>,
}

/// Returns the rate-limit key. Source ports are ignored, because a dialler can vary them freely.
fn limit_key(address: SocketAddr, kind: Kind) -> SocketAddr {
    match kind {
        Kind::Dial => address,
        Kind::Handshake | Kind::Hello | Kind::Malformed => SocketAddr::new(address.ip(), 0),
    }
}

impl WarningLimiter {
    pub(super) fn warn(&self, address: SocketAddr, kind: Kind, reason: &str) {
        if kind == Kind::Dial {
            *self.refusal.lock() =
                Some((Instant::now(), format!("no link to {address}: {reason}")));
        }
        if hello::is_replaced(reason) {
            // Each restart causes this. If a live member stays out of reach, the node reports that.
            tracing::debug!(%address, "{reason}");
        } else if self.is_due(limit_key(address, kind), kind) {
            match kind {
                Kind::Dial => tracing::warn!(%address, "no link to this peer: {reason}"),
                Kind::Handshake => tracing::warn!(%address, "refused a handshake: {reason}"),
                Kind::Hello => tracing::warn!(%address, "refused a peer: {reason}"),
                Kind::Malformed => tracing::warn!(%address, "dropped a link: {reason}"),
            }
        }
    }

    pub(super) fn note_old_peer(&self, address: SocketAddr) {
        *self.old_peer.lock() = Some((Instant::now(), address));
    }

    pub(super) fn old_peer(&self) -> Option<SocketAddr> {
        self.old_peer.lock().filter(|(at, _)| at.elapsed() < OLD_PEER_TIME).map(|(_, it)| it)
    }

    pub(super) fn refusal(&self) -> Option<String> {
        self.refusal
            .lock()
            .clone()
            .filter(|(at, _)| at.elapsed() < WARN_INTERVAL)
            .map(|(_, text)| text)
    }

    #[cfg(test)]
    pub(super) fn has_warned(&self, address: SocketAddr, kind: Kind) -> bool {
        self.last_logged.lock().contains_key(&(limit_key(address, kind), kind))
    }

    fn is_due(&self, key: SocketAddr, kind: Kind) -> bool {
        let now = Instant::now();
        let mut logged = self.last_logged.lock();
        if logged.len() >= ENTRIES_MAX {
            logged.retain(|_, at| now.duration_since(*at) < WARN_INTERVAL);
        }
        let is_due = match logged.get(&(key, kind)) {
            Some(at) => now.duration_since(*at) >= WARN_INTERVAL,
            None => logged.len() < ENTRIES_MAX,
        };
        if is_due {
            logged.insert((key, kind), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn warnings_are_held_back_and_their_memory_is_bounded() {
        let limiter = WarningLimiter::default();
        let ip = |n: u32| SocketAddr::from((Ipv4Addr::from_bits(n), 0));
        assert!(limiter.is_due(ip(1), Kind::Hello));
        assert!(!limiter.is_due(ip(1), Kind::Hello));
        assert!(limiter.is_due(ip(1), Kind::Handshake));
        tokio::time::advance(WARN_INTERVAL).await;
        assert!(limiter.is_due(ip(1), Kind::Hello));
        let logged = (0..10_000).filter(|n| limiter.is_due(ip(*n), Kind::Dial)).count();
        assert!(logged <= ENTRIES_MAX, "{logged}");
        assert!(limiter.last_logged.lock().len() <= ENTRIES_MAX);
        tokio::time::advance(WARN_INTERVAL).await;
        assert!(limiter.is_due(ip(20_000), Kind::Dial));
    }
}
