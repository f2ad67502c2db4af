//! Tokio as quinn's runtime, with timers that do not wake the thread at a cancelled deadline.
//!
//! Tokio postpones a timer lazily: the thread still wakes at the old deadline, only to file the
//! timer again. QUIC postpones one with almost every acknowledgement, so each exchange on a quiet
//! connection would cost further wake-ups. The deadlines themselves are unchanged.
//!
//! quinn's timer interface uses the standard library's `Instant`, which `quorate_base::time`
//! therefore exports as `StdInstant`.

use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use quorate_base::time::StdInstant as Instant;
use tokio::time::{Sleep, sleep_until};

/// Smaller postponements stay lazy, which needs no lock. A busy connection makes one per packet.
const LAZY_MAX: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(super) struct QuicRuntime;

impl Runtime for QuicRuntime {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(deadline.into()))))
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        if deadline.saturating_duration_since(self.0.deadline().into_std()) > LAZY_MAX {
            // The new timer has no waker yet. quinn polls after each reset, which registers one.
            self.0.set(sleep_until(deadline.into()));
        } else {
            Sleep::reset(self.0.as_mut(), deadline.into());
        }
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), cx)
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use futures_util::FutureExt;

    use super::*;

    /// Postpones a timer, and returns how often the thread sleeps until it fires.
    async fn sleeps(runtime: &dyn Runtime) -> u64 {
        let parks = || tokio::runtime::Handle::current().metrics().worker_park_count(0);
        let mut timer = runtime.new_timer(runtime.now() + Duration::from_millis(5));
        assert!(poll_fn(|cx| AsyncTimer::poll(timer.as_mut(), cx)).now_or_never().is_none());
        let deadline = runtime.now() + Duration::from_millis(20);
        timer.as_mut().reset(deadline);
        let before = parks();
        poll_fn(|cx| AsyncTimer::poll(timer.as_mut(), cx)).await;
        assert!(runtime.now() >= deadline);
        parks() - before
    }

    #[tokio::test(start_paused = true)]
    async fn a_postponed_timer_causes_no_wake_up_at_its_old_deadline() {
        assert!(sleeps(&QuicRuntime).await < sleeps(&TokioRuntime).await);
    }
}
