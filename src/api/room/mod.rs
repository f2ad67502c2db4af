//! Game rooms that run on any process of the fleet, and outlive deploys and crashes.
//!
//! A game implements [`Room`], and each process calls [`Node::rooms`](crate::node::Node::rooms).
//! Players reach a room through a [`Seat`]. In the repository, `docs/rust-rooms.md` is the guide.

// A room is a claim, a seat is a byte stream to its owner, and the listing is a bound hash. Only
// `game`, `handle` and `seat` know the game's types, so the rest is compiled once.
//
//   Seat ─► relay ─► wire ─► host ─► runner ─► occupant ─► stage ─► Room::handle
//
// `placement` chooses a host: for new rooms (`handle`), in a deploy (`departure`), and after a
// crash (`recovery`).

mod absence;
mod departure;
mod game;
mod handle;
mod host;
mod listing;
mod occupant;
mod placement;
mod recovery;
mod relay;
mod runner;
mod save;
mod seat;
mod stage;
mod wire;

pub use self::game::{Context, Event, Room};
pub use self::handle::Rooms;
pub use self::listing::Listing;
pub use self::seat::Seat;
