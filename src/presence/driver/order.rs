//! Orders one driver's calls, for callers that do not await each call before the next.
//!
//! Tracks the pending writes without delaying them. Invariants: a read waits for the writes that
//! began before it; a retried write knows about a newer write of the same room.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use tokio::sync::Notify;

/// The writes of one driver.
#[derive(Debug, Default)]
pub(super) struct WriteOrder {
    state: Mutex<State>,
    ended: Notify,
}

#[derive(Debug, Default)]
struct State {
    last: u64,
    /// Writes under way, with their rooms; an empty name for those of many rooms.
    in_flight: BTreeMap<u64, String>,
}

/// A write under way; dropped, it is over.
#[derive(Debug)]
pub(super) struct WriteGuard<'a> {
    order: &'a WriteOrder,
    number: u64,
}

impl WriteOrder {
    /// Begins a write of a module.
    pub(super) fn begin(&self, room_id: &str) -> WriteGuard<'_> {
        let mut state = self.state.lock();
        state.last = state.last.saturating_add(1);
        let number = state.last;
        state.in_flight.insert(number, room_id.to_owned());
        WriteGuard { order: self, number }
    }

    /// Waits until every write is over that began before this was called.
    pub(super) async fn settled(&self) {
        let before = self.state.lock().last;
        loop {
            let ended = self.ended.notified();
            let mut ended = std::pin::pin!(ended);
            // From here on no end is missed.
            ended.as_mut().enable();
            let first = self.state.lock().in_flight.keys().next().copied();
            if first.is_none_or(|first| first > before) {
                return;
            }
            ended.await;
        }
    }
}

impl WriteGuard<'_> {
    /// Waits until no earlier write of this room is under way.
    pub(super) async fn wait_for_earlier(&self) {
        loop {
            let ended = self.order.ended.notified();
            let mut ended = std::pin::pin!(ended);
            ended.as_mut().enable();
            if !self.has_earlier() {
                return;
            }
            ended.await;
        }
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
