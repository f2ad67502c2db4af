//! Orders one driver's calls, for callers that do not await each call before the next.
//!
//! Invariants: a read waits for all writes that began before it; a write waits for earlier writes
//! to the same room.

use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use tokio::sync::Notify;

/// Tracks one driver's writes in flight.
#[derive(Debug, Default)]
pub(super) struct WriteOrder {
    state: Mutex<State>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    /// Room ids by write number. The id is empty for a write to several rooms.
    in_flight: OrdMap<u64, String>,
}

/// Marks a write as in flight until dropped.
#[derive(Debug)]
pub(super) struct WriteGuard<'a> {
    order: &'a WriteOrder,
    number: u64,
}

impl WriteOrder {
    pub(super) fn begin(&self, room_id: &str) -> WriteGuard<'_> {
        let mut state = self.state.lock();
        state.last = state.last.saturating_add(1);
        let number = state.last;
        state.in_flight.insert(number, room_id.to_owned());
        WriteGuard { order: self, number }
    }

    /// Waits for all writes that are currently in flight.
    pub(super) async fn settled(&self) {
        let before = self.state.lock().last;
        self.wait_until(|| self.state.lock().in_flight.range(..=before).next().is_none()).await;
    }

    async fn wait_until(&self, is_done: impl Fn() -> bool) {
        loop {
            let ended = self.ended.notified();
            let mut ended = std::pin::pin!(ended);
            // Register before checking, so that no wakeup is missed.
            ended.as_mut().enable();
            if is_done() {
                return;
            }
            ended.await;
        }
    }
}

impl WriteGuard<'_> {
    /// Waits until no earlier write to this room is in flight.
    pub(super) async fn wait_for_earlier(&self) {
        self.order.wait_until(|| !self.has_earlier()).await;
    }

    fn has_earlier(&self) -> bool {
        let state = self.order.state.lock();
        let Some(room_id) = state.in_flight.get(&self.number) else {
            return false;
        };
        state.in_flight.range(..self.number).any(|(_, other)| other == room_id)
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.order.state.lock().in_flight.remove(&self.number);
        self.order.ended.notify_waiters();
    }
}
