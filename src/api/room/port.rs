//! The sending handles between a player's connection (a *seat*) and its game room. They hide
//! whether the two are in the same process.
//!
//! Within a process, a port puts its messages straight into the queue of the other end. Otherwise it
//! writes them to a [`Trunk`], behind which another port does that.
//!
//! Invariants: sending never waits, and dropping a port closes the channel after its messages. A
//! seat's queues are locked before an inbox or a trunk, so no port is used or dropped under those.

use std::fmt;
use std::sync::Arc;

use super::inbox::{Inbox, Post};
use super::queues::Queues;
use super::trunk::Trunk;
use super::wire::{Frame, FromSeat, ToSeat};

/// Sends to a room. The number names the channel in the inbox or the trunk.
pub(super) enum RoomPort {
    Local(Arc<Inbox>, u64),
    Remote(Arc<Trunk>, u64),
}

/// Sends to a seat. The number names the channel in the queues or the trunk.
pub(super) enum SeatPort {
    Local(Arc<Queues>, u64),
    Remote(Arc<Trunk>, u64),
}

impl RoomPort {
    pub(super) fn send(&self, message: FromSeat) {
        match self {
            Self::Local(inbox, channel) => inbox.post(*channel, Post::of(message)),
            Self::Remote(trunk, channel) => trunk.send([(*channel, Frame::FromSeat(message))]),
        }
    }
}

impl SeatPort {
    /// Returns `true` if the seat certainly has the message.
    pub(super) fn send(&self, message: ToSeat) -> bool {
        match self {
            Self::Local(queues, channel) => queues.receive(*channel, Some(message)),
            Self::Remote(trunk, channel) => {
                trunk.send([(*channel, Frame::ToSeat(message))]);
                false
            }
        }
    }
}

impl Drop for RoomPort {
    fn drop(&mut self) {
        match self {
            Self::Local(inbox, channel) => inbox.post(*channel, Post::Closed),
            Self::Remote(trunk, channel) => trunk.close(*channel),
        }
    }
}

impl Drop for SeatPort {
    fn drop(&mut self) {
        match self {
            Self::Local(queues, channel) => {
                queues.receive(*channel, None);
            }
            Self::Remote(trunk, channel) => trunk.close(*channel),
        }
    }
}

// The two ends can refer to each other, so a derived implementation would never return.

impl fmt::Debug for RoomPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RoomPort")
    }
}

impl fmt::Debug for SeatPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SeatPort")
    }
}
