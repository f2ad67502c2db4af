//! Caps the number of clients to fit the open-file limit.
//!
//! Leaves some descriptors to the node, and keeps a spare so that excess clients get an error
//! instead of hanging. Never raises the limit, because the process may be the user's game server;
//! the `quorate` binary raises its own.

use std::fs::File;
use std::io;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// Descriptors left for the node's log, snapshots, sockets and HTTP connections.
const NODE_FDS: u64 = 128;
/// Timeout for retrying an `accept` that failed for lack of descriptors.
const ACCEPT_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) const fn required_fds(clients: usize) -> u64 {
    (clients as u64).saturating_add(NODE_FDS)
}

/// Caps `wanted` to the number of clients that the open-file limit allows.
pub(super) fn clients_max(wanted: usize) -> usize {
    let Some(limit) = limit() else { return wanted };
    let capacity = client_capacity(limit);
    if capacity >= wanted {
        return wanted;
    }
    tracing::warn!(
        "resp.clients_max of {wanted} does not fit the limit of {limit} open files: {capacity} clients are let in; raise the \
         limit (ulimit -n) to have more"
    );
    capacity
}

/// Returns how many clients fit an open-file limit. The node keeps at most half of the limit.
fn client_capacity(limit: u64) -> usize {
    let reserved = NODE_FDS.min(limit / 2);
    usize::try_from(limit.saturating_sub(reserved)).unwrap_or(usize::MAX).max(1)
}

/// Returns the open-file limit, or `None` if unlimited.
#[cfg(unix)]
fn limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

#[cfg(not(unix))]
const fn limit() -> Option<u64> {
    None
}

/// A spare descriptor, released to accept a client when no other is left.
#[derive(Debug)]
pub(super) struct SpareFd(Option<File>);

impl SpareFd {
    pub(super) fn new() -> Self {
        // If this fails, excess clients wait until another client disconnects.
        Self(File::open("/dev/null").ok())
    }

    /// Releases the spare and accepts a client, so that it can be refused. Returns `None` if
    /// another thread took the descriptor first.
    pub(super) async fn accept(&mut self, listener: &TcpListener) -> Option<TcpStream> {
        self.0 = None;
        timeout(ACCEPT_TIMEOUT, listener.accept()).await.ok()?.ok().map(|(stream, _)| stream)
    }

    pub(super) fn restore(&mut self) {
        if self.0.is_none() {
            *self = Self::new();
        }
    }
}

/// Returns `true` if the process or the system is out of descriptors.
#[cfg(unix)]
pub(super) fn is_none_left(error: &io::Error) -> bool {
    use rustix::io::Errno;
    [Errno::MFILE, Errno::NFILE]
        .iter()
        .any(|errno| error.raw_os_error() == Some(errno.raw_os_error()))
}

#[cfg(not(unix))]
pub(super) const fn is_none_left(_: &io::Error) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_leave_some_files_to_the_node() {
        for (limit, clients) in [(1, 1), (64, 32), (256, 128), (1_024, 896), (65_536, 65_408)] {
            assert_eq!(client_capacity(limit), clients, "{limit}");
        }
        assert_eq!(client_capacity(required_fds(10_000)), 10_000);
    }

    #[tokio::test]
    async fn spare_descriptor_is_reusable() -> io::Result<()> {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await?;
        let mut reserve = SpareFd::new();
        for _ in 0..3 {
            let client = TcpStream::connect(listener.local_addr()?).await?;
            let accepted = reserve.accept(&listener).await.unwrap();
            assert_eq!(accepted.peer_addr()?, client.local_addr()?);
            assert!(reserve.0.is_none());
            drop(accepted);
            reserve.restore();
            assert!(reserve.0.is_some());
        }
        Ok(())
    }
}
