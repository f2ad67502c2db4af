//! Holds the player counts of rooms that this node has not yet written to the log, and keeps them
//! in order with its other writes to the same rooms' listings.
//!
//! A count is written as a compare-and-swap, so it never replaces another process's write or brings
//! a removed room back. Invariants: a count stays here until its write is confirmed; it goes ahead
//! of this node's next write to the room; none is deferred while such a write is in flight.

use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;
use quorate_data::command::bound::Exchange;
use quorate_data::command::entry::Binding;
use quorate_data::command::{BoundCommand, Operation, Request};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::node::listings::ROOMS_KEY;

/// The total size of deferred listings, so that one log entry holds them all. Beyond it, counts are
/// written at once.
const BYTES_MAX: usize = 512 * 1024;

/// How far this node is with its marker. In all modes but `Off`, the task of `owner.rs` runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Mode {
    #[default]
    Off,
    Starting,
    On,
    Stopping,
}

#[derive(Debug, Default)]
pub(super) struct Table {
    pub(super) state: Mutex<State>,
    /// Wakes the task of `owner.rs`.
    pub(super) changed: Notify,
    write_ended: Notify,
}

#[derive(Debug, Default)]
pub(super) struct State {
    pub(super) mode: Mode,
    /// When a count was last written that could have been deferred.
    pub(super) missed_at: Option<Instant>,
    pub(super) stopped_at: Option<Instant>,
    /// The change of each room, and since when it waits.
    rows: OrdMap<Bytes, (Exchange, Instant)>,
    bytes: usize,
    /// The number of writes in flight for each room.
    writing: OrdMap<Bytes, usize>,
    pub(super) is_hidden: bool,
    /// How often the listings have been hidden or shown.
    hidings: u64,
}

fn size(change: &Exchange) -> usize {
    change.field.len() + change.held.len() + change.value.as_ref().map_or(0, Bytes::len)
}

impl State {
    /// Records a change. Returns `false` if the caller must write it.
    pub(super) fn defer(&mut self, change: Exchange) -> bool {
        if self.writing.contains_key(&change.field) || self.bytes + size(&change) > BYTES_MAX {
            return false;
        }
        let since = self.remove(&change.field).unwrap_or_else(Instant::now);
        // A join and a leave cancel out.
        if change.value.as_ref() != Some(&change.held) {
            self.bytes += size(&change);
            self.rows.insert(change.field.clone(), (change, since));
        }
        true
    }

    fn remove(&mut self, room: &Bytes) -> Option<Instant> {
        let (change, since) = self.rows.remove(room)?;
        self.bytes -= size(&change);
        Some(since)
    }

    pub(super) fn rooms(&self) -> Vec<Bytes> {
        self.rows.keys().cloned().collect()
    }

    pub(super) fn longest_wait(&self) -> Duration {
        self.rows.values().map(|(_, since)| since.elapsed()).max().unwrap_or_default()
    }
}

impl Table {
    /// Ends deferring. The task then writes all counts and removes the marker.
    pub(super) fn stop(&self, state: &mut State) {
        if matches!(state.mode, Mode::Starting | Mode::On) {
            state.mode = Mode::Stopping;
            self.changed.notify_one();
        }
    }

    /// Waits for [`Table::stop`]. Only the task of `owner.rs` may call this.
    pub(super) async fn until_stopping(&self) {
        while self.state.lock().mode != Mode::Stopping {
            self.changed.notified().await;
        }
    }

    /// Notes whether this node's listings are hidden because its program hangs. A count that is
    /// written meanwhile finds no listing, so it must be written again afterwards.
    pub(super) fn set_hidden(&self, is_hidden: bool) {
        let mut state = self.state.lock();
        if state.is_hidden != is_hidden {
            state.is_hidden = is_hidden;
            state.hidings += 1;
            self.changed.notify_one();
        }
    }

    /// Registers a write to `rooms`. Waits only while another write carries one of their counts.
    pub(super) async fn begin_write(&self, rooms: Vec<Bytes>) -> Write<'_> {
        loop {
            // Create the future before checking, so that no wakeup is missed.
            let ended = self.write_ended.notified();
            {
                let mut state = self.state.lock();
                let is_carried = |room: &Bytes| {
                    state.rows.contains_key(room) && state.writing.contains_key(room)
                };
                if !rooms.iter().any(is_carried) {
                    for room in &rooms {
                        *state.writing.entry(room.clone()).or_default() += 1;
                    }
                    let hidings = state.hidings;
                    return Write { table: self, rooms, hidings, is_confirmed: false };
                }
            }
            ended.await;
        }
    }
}

/// A write in flight. Dropping it unconfirmed ends deferring: the write may still take effect, so
/// the listings in this node's state are no base for a compare-and-swap.
pub(in crate::node) struct Write<'a> {
    table: &'a Table,
    rooms: Vec<Bytes>,
    hidings: u64,
    is_confirmed: bool,
}

impl Write<'_> {
    /// Returns the request that writes the deferred counts of these rooms, if they have any.
    pub(in crate::node) fn counts(&self) -> Option<Request> {
        let state = self.table.state.lock();
        let rows = self.rooms.iter().filter_map(|room| state.rows.get(room));
        let fields: Vec<_> = rows.map(|(change, _)| change.clone()).collect();
        (!fields.is_empty()).then(|| {
            let command = BoundCommand::Exchange { key: ROOMS_KEY.into(), fields }.into();
            Request::One(Operation { database: 0, binding: Binding::Node, command })
        })
    }

    /// Notes that the write has been applied. Returns `false` if the listings may have been hidden.
    pub(in crate::node) fn confirm(mut self) -> bool {
        let state = self.table.state.lock();
        self.is_confirmed = !state.is_hidden && state.hidings == self.hidings;
        drop(state);
        self.is_confirmed
    }
}

impl Drop for Write<'_> {
    fn drop(&mut self) {
        let mut state = self.table.state.lock();
        for room in &self.rooms {
            if let Some(count @ 2..) = state.writing.remove(room) {
                state.writing.insert(room.clone(), count - 1);
            }
            if self.is_confirmed {
                state.remove(room);
            }
        }
        if !self.is_confirmed {
            self.table.stop(&mut state);
        }
        self.table.write_ended.notify_waiters();
    }
}
