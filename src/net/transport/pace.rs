//! Keeps datagrams from starving the streams of a link.
//!
//! ```text
//! free ──buffer never empty for BUSY_MAX──► draining ──buffer empty──► resting for REST ──► free
//! ```
//!
//! quinn fills each packet with queued datagrams before stream data, so datagrams that saturate a
//! link would block votes and the log. Streams get the link whenever the datagram buffer is empty,
//! and after `BUSY_MAX` no datagram is accepted until the buffer has drained.

use std::time::Duration;

use tokio::time::Instant;

/// How long the datagram buffer may stay non-empty.
const BUSY_MAX: Duration = Duration::from_millis(50);
/// How long datagrams are still refused after the buffer has drained.
const REST: Duration = Duration::from_millis(50);

#[derive(Debug, Default)]
pub(super) enum Pacer {
    /// No datagram has been sent yet.
    #[default]
    Free,
    /// The buffer has been non-empty at every check after this instant.
    Busy(Instant),
    /// Datagrams are refused until the buffer is empty.
    Draining,
    /// Datagrams are refused until this instant.
    Resting(Instant),
}

impl Pacer {
    /// Returns `true` if a datagram may be sent now. `is_empty` describes the send buffer.
    pub(super) fn admits(&mut self, now: Instant, is_empty: bool) -> bool {
        let (next, is_admitted) = match *self {
            Self::Draining if is_empty => (Self::Resting(now + REST), false),
            Self::Draining => (Self::Draining, false),
            Self::Resting(until) if now < until => (Self::Resting(until), false),
            Self::Resting(_) | Self::Free => (Self::Busy(now), true),
            Self::Busy(_) if is_empty => (Self::Busy(now), true),
            Self::Busy(since) if now.duration_since(since) < BUSY_MAX => (Self::Busy(since), true),
            Self::Busy(_) => (Self::Draining, false),
        };
        *self = next;
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_link_that_keeps_up_is_never_held_back() {
        let mut pacer = Pacer::default();
        for round in 0..10_000 {
            assert!(pacer.admits(Instant::now(), round % 40 == 0), "{round}");
            tokio::time::advance(Duration::from_millis(1)).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn saturated_link_alternates_between_datagrams_and_streams() {
        let mut pacer = Pacer::default();
        let mut admitted = Vec::new();
        for millis in 0..400 {
            // The buffer drains 20 ms after the last accepted datagram.
            let is_empty = millis % 120 >= 70;
            admitted.push(pacer.admits(Instant::now(), is_empty));
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        assert_eq!(admitted[..50], [true; 50]);
        assert_eq!(admitted[50..120], [false; 70]);
        assert_eq!(admitted[120..170], [true; 50]);
        assert_eq!(admitted[170..240], [false; 70]);
    }
}
