//! Asks peers to acknowledge fewer packets at once.
//!
//! By default, QUIC acknowledges every second packet immediately. With many small messages, such as
//! the inputs of forwarded players, a third of all packets are then bare acknowledgements, and each
//! wakes a thread. A later acknowledgement usually shares a packet with data. So peers are asked
//! to acknowledge only every eighth packet immediately.
//!
//! Invariant: a full congestion window holds enough packets to be acknowledged at once, so a sender
//! never waits for the peer's timer because of that window. The price is that the window never
//! shrinks below nine packets. A busy connection can thus still send about 1 Mbit/s at a round trip
//! of 100 ms, however congested the link is. On loopback, where packets are large, a `send_window`
//! below 50 KiB does wait for the peer's timer.

use std::any::Any;
use std::sync::Arc;

use quinn::congestion::{Controller, ControllerFactory, CubicConfig};
use quinn::{AckFrequencyConfig, TransportConfig, VarInt};
use quinn_proto::RttEstimator;
use quorate_base::time::StdInstant as Instant;

/// A peer acknowledges at once when it has more unacknowledged packets than this, or sees a gap.
/// Otherwise it waits up to 25 ms.
const UNACKNOWLEDGED_MAX: u32 = 7;
/// quinn sends a packet only if the window has room for more than that packet.
const WINDOW_PACKETS_MIN: u64 = UNACKNOWLEDGED_MAX as u64 + 2;

pub(super) fn configure(transport: &mut TransportConfig) {
    let mut frequency = AckFrequencyConfig::default();
    frequency
        .ack_eliciting_threshold(VarInt::from_u32(UNACKNOWLEDGED_MAX))
        .reordering_threshold(VarInt::from_u32(1));
    transport
        .ack_frequency_config(Some(frequency))
        .congestion_controller_factory(Arc::new(FlooredCubic));
}

struct FlooredCubic;

impl ControllerFactory for FlooredCubic {
    fn build(self: Arc<Self>, now: Instant, mtu: u16) -> Box<dyn Controller> {
        Box::new(Floored { inner: Arc::new(CubicConfig::default()).build(now, mtu), mtu })
    }
}

/// A congestion controller whose window never falls below [`WINDOW_PACKETS_MIN`] packets.
struct Floored {
    inner: Box<dyn Controller>,
    mtu: u16,
}

impl Controller for Floored {
    fn window(&self) -> u64 {
        self.inner.window().max(WINDOW_PACKETS_MIN * u64::from(self.mtu))
    }

    fn on_mtu_update(&mut self, mtu: u16) {
        self.mtu = mtu;
        self.inner.on_mtu_update(mtu);
    }

    fn on_sent(&mut self, now: Instant, bytes: u64, last_packet: u64) {
        self.inner.on_sent(now, bytes, last_packet);
    }

    fn on_ack(
        &mut self,
        now: Instant,
        sent: Instant,
        bytes: u64,
        is_app_limited: bool,
        round_trip: &RttEstimator,
    ) {
        self.inner.on_ack(now, sent, bytes, is_app_limited, round_trip);
    }

    fn on_end_acks(
        &mut self,
        now: Instant,
        in_flight: u64,
        is_app_limited: bool,
        largest_acked: Option<u64>,
    ) {
        self.inner.on_end_acks(now, in_flight, is_app_limited, largest_acked);
    }

    fn on_congestion_event(&mut self, now: Instant, sent: Instant, is_persistent: bool, lost: u64) {
        self.inner.on_congestion_event(now, sent, is_persistent, lost);
    }

    fn clone_box(&self) -> Box<dyn Controller> {
        Box::new(Self { inner: self.inner.clone_box(), mtu: self.mtu })
    }

    fn initial_window(&self) -> u64 {
        self.inner.initial_window()
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}
