//! Limits the clients to the available file descriptors, and refuses the next client with an error.
//!
//! Leaves a share to the node, and keeps one descriptor in reserve. Does not change the process's
//! limit, because the process may be a game server; the `quorate` program raises its own.
//! Invariant: a client that cannot be served is told so.

use std::fs::File;
use std::io;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

/// How many descriptors clients leave to the node: for its log and snapshots, its sockets, and the connections of the HTTP port.
const NODE_FDS: u64 = 128;
/// How long to wait for a client that was there a moment ago.
const ACCEPT_TIMEOUT: Duration = Duration::from_millis(100);

/// How many files a process may open that lets in `clients` clients.
pub(super) const fn required_fds(clients: usize) -> u64 {
    (clients as u64).saturating_add(NODE_FDS)
}

/// Gives how many clients are let in when `wanted` are asked for.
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

/// How many clients fit a limit of open files. Where it is very low, the node gets half of it.
fn client_capacity(limit: u64) -> usize {
    let reserved = NODE_FDS.min(limit / 2);
    usize::try_from(limit.saturating_sub(reserved)).unwrap_or(usize::MAX).max(1)
}

/// How many files this process may open; nothing when there is no limit.
#[cfg(unix)]
fn limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

#[cfg(not(unix))]
const fn limit() -> Option<u64> {
    None
}

/// A descriptor that is given up to accept a client for which there is no other.
#[derive(Debug)]
pub(super) struct SpareFd(Option<File>);

impl SpareFd {
    pub(super) fn new() -> Self {
        // Without it the next client waits until another one ends.
        Self(File::open("/dev/null").ok())
    }

    /// Accepts the client for which there was no descriptor, so that it can be turned away. Gives nothing when another part of
    /// the process was faster.
    pub(super) async fn accept(&mut self, listener: &TcpListener) -> Option<TcpStream> {
        self.0 = None;
        timeout(ACCEPT_TIMEOUT, listener.accept()).await.ok()?.ok().map(|(stream, _)| stream)
    }

    /// Takes the descriptor back.
    pub(super) fn restore(&mut self) {
        if self.0.is_none() {
            *self = Self::new();
        }
    }
}

/// Tells whether the process, or the system, has no descriptor left.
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
