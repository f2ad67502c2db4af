//! Orders one driver's calls, for callers that do not await each call before the next.
//!
//! A write that replaces a whole listing also does the work of those that wait directly behind it,
//! so a busy room needs one write for each round trip.
//!
//! Invariants: a read waits for all writes that began before it; a write waits for earlier writes
//! to the same room.

use std::ops::ControlFlow;

use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use tokio::sync::Notify;

use super::Row;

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
    /// Those of the writes that replace a whole listing.
    replacements: OrdMap<u64, Replacement>,
}

#[derive(Debug)]
enum Replacement {
    /// The new listing, and whether its write may be deferred.
    Waiting(Row, bool),
    /// Another write has done it, with this result.
    Done(bool),
}

/// The write that stands for several replacements of one listing.
pub(super) struct Merged {
    pub(super) row: Row,
    pub(super) may_defer: bool,
    numbers: Vec<u64>,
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
    /// Waits for the turn of a write that replaces the listing by `row`. Returns what to write, or
    /// the result if an earlier write has done that.
    pub(super) async fn merge(&self, row: &Row, may_defer: bool) -> ControlFlow<bool, Merged> {
        let own = Replacement::Waiting(row.clone(), may_defer);
        self.order.state.lock().replacements.insert(self.number, own);
        self.wait_for_earlier().await;
        let state = self.order.state.lock();
        if let Some(Replacement::Done(result)) = state.replacements.get(&self.number) {
            return ControlFlow::Break(*result);
        }
        let mut merged = Merged { row: row.clone(), may_defer, numbers: Vec::new() };
        let later = state.in_flight.range(self.number + 1..);
        // A write to several rooms may concern this one too.
        for (number, _) in later.filter(|(_, id)| *id == row.room_id() || id.is_empty()) {
            match state.replacements.get(number) {
                Some(Replacement::Waiting(newer, may_defer))
                    if newer.process_id() == row.process_id() =>
                {
                    merged.row = newer.clone();
                    merged.may_defer &= may_defer;
                    merged.numbers.push(*number);
                }
                Some(_) | None => break,
            }
        }
        ControlFlow::Continue(merged)
    }

    /// Gives the result of a merged write to the others that it stands for.
    pub(super) fn share(&self, merged: &Merged, result: bool) {
        let mut state = self.order.state.lock();
        for number in &merged.numbers {
            if let Some(replacement) = state.replacements.get_mut(number) {
                *replacement = Replacement::Done(result);
            }
        }
    }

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
        let mut state = self.order.state.lock();
        state.in_flight.remove(&self.number);
        state.replacements.remove(&self.number);
        drop(state);
        self.order.ended.notify_waiters();
    }
}
