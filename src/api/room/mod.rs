//! Game rooms that run on any process of a cluster, and outlive deploys, crashes and their bugs.
//!
//! A game implements [`Room`], and each process calls [`Node::rooms`](crate::node::Node::rooms).
//! Players reach a room through a [`Seat`]. In the repository, `docs/rust/rooms.md` is the guide.

// Each room runs on one process, its host, which owns it through a claim: a cluster-wide lock that
// also holds the room's save. A seat has a channel to the present host, which is part of a shared
// stream (a trunk) if the host is another process. An input travels this way:
//
// socket ─► Seat ─► channel ─► (trunk) ─► inbox ─► room_seat ─► schedule ─► runner ─► Room::handle
//
// `relay` connects a seat to each new host, with the help of `paths`. `timeline` keeps a room's
// timers right across a crash.
//
// `placement` chooses a host: for new rooms (`creation`), in a deploy (`departure`), after a crash
// (`recovery`), and to spread the rooms (`balance`). `failure` limits the retries of a room that
// panics, `crash_marker` finds a room that ends its process, and `fields` carries a state from one
// release of the game to the next.
//
// Only `game`, `context`, `rules`, `handle` and `seat` know the game's types, so the rest is
// compiled once.

mod activity;
mod admission;
mod balance;
mod catch_up;
mod channel;
mod context;
mod crash_marker;
mod creation;
mod departure;
mod exit;
mod failure;
mod fields;
mod game;
mod handle;
mod host;
mod host_shared;
mod inbox;
mod join;
mod kind;
mod listing;
mod matchmaking;
mod out_of_service;
mod paths;
mod placement;
mod port;
mod queues;
mod reconnect_wait;
mod recovery;
mod relay;
mod response_timeout;
mod room_core;
mod room_seat;
mod roster;
mod rules;
mod runner;
mod save;
mod saver;
mod schedule;
mod seat;
mod seat_liveness;
mod socket;
mod state;
mod takeover;
mod timeline;
mod trunk;
mod wire;
mod work;

pub use self::context::Context;
pub use self::game::{Event, Room};
pub use self::handle::Rooms;
pub use self::join::Join;
pub use self::listing::Listing;
pub use self::seat::Seat;
pub use self::socket::{CLIENT_JS, serve};
