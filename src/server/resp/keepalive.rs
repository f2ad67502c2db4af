//! TCP keep-alive, which detects a client whose machine has vanished.
//!
//! The kernel ends the connection, and the connection's task reads the error. Invariant: it covers
//! every client, including subscribed and blocked ones that send nothing.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

use super::Config;

/// Unanswered probes after which the kernel drops the connection, as in Redis.
const RETRIES: u32 = 3;
/// The largest keep-alive time that Linux accepts.
const SECONDS_MAX: u64 = 32_767;

impl Config {
    /// Returns the idle time before the first probe, rounded up to seconds. 0 disables probes.
    pub(super) fn keepalive_seconds(&self) -> u64 {
        let has_fraction = self.tcp_keepalive.subsec_nanos() > 0;
        let seconds = self.tcp_keepalive.as_secs().saturating_add(u64::from(has_fraction));
        seconds.min(SECONDS_MAX)
    }
}

/// Starts probing after `seconds` of silence, at intervals of a third of that, as Redis does.
pub(super) fn enable(stream: &TcpStream, seconds: u64) -> io::Result<()> {
    if seconds == 0 {
        return Ok(());
    }
    let keepalive = TcpKeepalive::new()
        .with_time(Duration::from_secs(seconds))
        .with_interval(Duration::from_secs((seconds / u64::from(RETRIES)).max(1)))
        .with_retries(RETRIES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn socket_options_match_redis() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let socket = SockRef::from(&client);
        enable(&client, 0).unwrap();
        assert!(!socket.keepalive().unwrap());
        for times in [[300, 100], [1, 1]] {
            enable(&client, times[0]).unwrap();
            assert!(socket.keepalive().unwrap());
            // Windows cannot read these back.
            #[cfg(unix)]
            assert_eq!(
                [socket.tcp_keepalive_time().unwrap(), socket.tcp_keepalive_interval().unwrap()],
                times.map(Duration::from_secs)
            );
            assert_eq!(socket.tcp_keepalive_retries().unwrap(), 3);
        }
    }

    #[test]
    fn time_is_rounded_up_and_capped() {
        let seconds =
            |tcp_keepalive| Config { tcp_keepalive, ..Config::default() }.keepalive_seconds();
        assert_eq!(Config::default().keepalive_seconds(), 300);
        assert_eq!(seconds(Duration::ZERO), 0);
        assert_eq!(seconds(Duration::from_millis(200)), 1);
        assert_eq!(seconds(Duration::MAX), 32_767);
    }
}
