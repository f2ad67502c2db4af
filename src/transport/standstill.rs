//! Closes all connections after this process was stopped or starved for longer than its peers' idle
//! timeout.
//!
//! The peers have dropped these connections, but here each would look alive for as long as the
//! standstill lasted. QUIC takes the delay of the first late acknowledgement as the round trip (RFC
//! 9002, section 5), and sends and resends at that pace. No connection counts as idle before three
//! probe timeouts (RFC 9000, section 10.1). Invariant: no connection survives a standstill longer
//! than `idle_timeout`.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::Instant;

use super::Shared;
use crate::time::beat;

/// How many times it looks within the idle timeout.
const LOOKS: u32 = 6;

/// Runs until the transport is dropped.
pub(super) async fn watch(shared: Weak<Shared>, idle_timeout: Duration) {
    let mut ticks = beat::every(idle_timeout / LOOKS);
    let mut looked = Instant::now();
    loop {
        ticks.tick().await;
        let Some(shared) = shared.upgrade() else {
            return;
        };
        let stood = looked.elapsed();
        looked = Instant::now();
        if stood > idle_timeout {
            let ended = shared.links.end_all() + shared.guests.end_all();
            tracing::warn!(
                ?stood,
                ended,
                "this process was stalled; closing the links that its peers have given up"
            );
        }
    }
}
