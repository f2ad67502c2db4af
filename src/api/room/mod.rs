//! Game rooms that run on any process of a cluster, and outlive deploys, crashes and their bugs.
//!
//! A *room* holds the state and the rules of one match. You write it as a serde type that
//! implements [`Room`]. quorate chooses a process to run it, saves it, moves it during a deploy,
//! and restores it after a crash.
//!
//! Each process calls [`Node::rooms`](crate::node::Node::rooms) with a name for that type, the
//! room's *kind*, and so becomes a *host* for the rooms of that kind. Players reach a room through
//! a [`Seat`], which works from any process. The function `serve` connects a seat to a browser's
//! socket. Hosts that run the same program file belong to the same *release* of the game.
//!
//! In the repository, `docs/rooms/rust.md` is the guide, and `examples/four-in-a-row` is a complete
//! game. The sections below say what happens to a room when its process ends, when its type
//! changes, and when the game has a bug.
//!
//! # Deploys
//!
//! Start the new process, and then send the old one SIGTERM. `Builder::serve` hands its rooms over,
//! as `Node::leave` does in a program that handles the signal itself. Each room pauses for two
//! writes and a few network round trips, and then gets `Event::Moved`. No message is lost or
//! repeated. The last host has nowhere to move its rooms, so it saves them and leaves.
//!
//! A room goes to a host that can read its save and knows all its fields. Among those, quorate
//! avoids hosts on which the game has panicked in the last minute. It then prefers the highest
//! `Room::VERSION`, and then the fewest rooms. If you roll back a release that has added a field,
//! the remaining hosts of that release therefore get the rooms first. Stop them together if one of
//! them cannot carry all the rooms.
//!
//! If no other host can read a room, it keeps running in the old process, and the log and the
//! status page give the reason. `Node::leave` then waits until the room finishes or a compatible
//! host starts. `Builder::serve` waits until shortly before the platform's grace period ends, and
//! then saves the room for such a host. Its documentation also says what happens where the old and
//! the new container cannot reach each other.
//!
//! After a restart or a scale-up, the hosts even out their load. A host that exceeds its share by
//! more than a fifth and one room gives rooms away, four at a time, beginning within about 10 s.
//! They go only to hosts of the same release, so a canary gets running matches only when their host
//! ends. A room with background work under way is passed over.
//!
//! # Changing the data
//!
//! Rooms and their messages are serialized as JSON. Two releases meet in every deploy, so your new
//! code must be able to read what the old code wrote.
//!
//! | change | what to do |
//! |---|---|
//! | A new field | Give it `#[serde(default)]`. |
//! | A renamed field | Keep its stored name with `#[serde(rename)]`. With `alias`, the old release could not read it after a rollback. |
//! | A removed field | Nothing. Running rooms keep it as an unknown field, unless you raise `Room::VERSION`. |
//! | Anything else | Raise `Room::VERSION`, and convert the JSON in `Room::migrate`. A release refuses the saves of a higher version, unless its `migrate` converts them back. |
//!
//! If no host knows a field, as after a rollback, the room moves anyway, with a warning in the log.
//! Its save keeps the field with its old value, and the next release that knows the field gets it
//! back. A field of a nested object is kept only until that object changes, because the object may
//! then stand for another player or round. The field is then dropped, with another warning. To
//! refuse such a move instead, raise `VERSION` or use `#[serde(deny_unknown_fields)]`.
//!
//! During a deploy, an old host can get the inputs of a new client. It skips unknown fields, but an
//! unknown enum variant ends the seat. So deploy the servers before the clients use a new variant.
//!
//! # Crashes
//!
//! A room is saved within `Room::SAVE_INTERVAL` of an event, and immediately when a player joins or
//! leaves. Once the cluster detects that a host has died, another host continues from the last
//! save, and the room gets `Event::Restored`. Seats in the surviving processes resend the inputs
//! that came after that save, so each input affects the room's state once.
//!
//! **The events since the save therefore run a second time**, with any calls to other systems. A
//! room without a game loop holds its outputs until a save has them, so its players have seen
//! nothing of those events; see `Room::HOLD_OUTPUT`. In other rooms, the outputs are repeated too.
//! Send the full state to the players in `Restored`, or call `Context::save` in events that must
//! not be undone.
//!
//! The resent inputs keep their order across the seats, and the ticks and timers between them run
//! again too. An input is placed by the time at which it was sent, so it can land one tick off. To
//! collect the inputs, the room waits up to 1 s for its seats, and a timer from `Context::after`
//! waits up to 10 s.
//!
//! If seats have died with the process, their browser clients (`CLIENT_JS`) still have those inputs
//! and their times. A room with `Room::RECONNECTION_TIMEOUT` then pauses after `Restored` until
//! these players are back. It gets `Dropped` and `Reconnected` for each, and then the inputs and
//! ticks in their original order. It waits five minutes for the first player or call, and then 3 s
//! for the others, or 10 s for a player who is just joining. The room trusts the times that clients
//! report. A modified client can therefore reorder its inputs since the save against those of other
//! players, and take about 6 s off the timers.
//!
//! The repetition differs from the original in these cases:
//!
//! - An `Event::Done` is not repeated in its place. Background work that an earlier event starts
//!   again ends after the repeated inputs, so call `save` in `Done` if the next inputs depend on
//!   it.
//! - Inputs that were sent while the room was down have no ticks between them.
//! - Neither have the inputs of a client that the room has not waited for. Those also come after
//!   the inputs of the other players.
//! - The room stops repeating ticks, with a warning, after 3 MiB of outputs or 10 s.
//!
//! # Network cuts
//!
//! A host that cannot reach the cluster pauses its rooms half a second after
//! `cluster.session_timeout`, because another host may be restoring them. When the cluster is back,
//! a room that no other host has taken continues where it was. `Room::PLAYS_WHEN_CUT_OFF` lets a
//! room play on instead.
//!
//! # Timers
//!
//! Timers are saved with the room. They stand still while it moves, has no host, or is paused, so
//! that no player loses a turn to a restart. If your players see a countdown, send them
//! `Context::remaining` in `Restored` and `Reconnected`. For deadlines that are times of day, see
//! `Room::TIMERS_RUN_WHILE_DOWN`.
//!
//! After a crash, timers continue from the last moment at which the room is known to have run, such
//! as its last save or output. In a silent room, that can give a timer back up to a fifth of its
//! remaining time or 2 s, whichever is more, and at most a minute. A longer `Room::SAVE_INTERVAL`
//! raises those bounds to that interval.
//!
//! # Bugs in the game
//!
//! A panic may leave the room's value half changed, so the room goes back to its last save and gets
//! `Restored`. As after a crash, the events since that save run again. An event that exceeds
//! `Room::EVENT_TIMEOUT` is cancelled, and treated in the same way.
//!
//! | the bug | what it costs |
//! |---|---|
//! | A panic in an input, a call or a join | That seat ends with the code `FAILED`. The other players lose nothing. |
//! | A panic in `Dropped`, or in `Done` for interrupted work | That event is left out, with a warning in the log, as often as it recurs on this host. No seat ends. |
//! | A panic in any other event, or a state that cannot be saved | The room is tried again, on another host if there is one. After the second failure, its seats end with `FAILED`, unless the fleet has another release to try. After the third, the room is *stopped* for this release. |
//! | An input that ends the process, as by a stack overflow or with `panic = "abort"` | Two processes die. Then the seats of that room that had unsaved inputs end with `FAILED`, and the room continues. If the seat has died with its process, the browser client gives up after three. |
//! | A join that ends the process | Two or three processes die. Then that join fails. |
//! | Another event that ends the process | As a rule, three processes die. Then the room is stopped for this release. |
//!
//! A stopped room keeps its save, and is not listed. Joins fail with `FAILED`, and its id stays
//! taken until `Rooms::discard` deletes it. It runs again as soon as a host of another release
//! starts, so a rollback or a fix brings it back, and its players can join again.
//!
//! If new code panics in `Moved` or `Restored`, the seats wait about 40 s for such a host. A
//! browser whose room has failed, or that cannot return to it, tries again for five minutes. If
//! only `Reconnected` panics, the room keeps running. The player's place can then expire before the
//! fix arrives, and each try takes the room back to its save.
//!
//! quorate finds the room that ends its process by letting restored rooms repeat their events one
//! room at a time. A room waits at most 0.2 s for its turn, so on a host with many busy rooms the
//! search can cost one more process. If a process is killed for another reason in just that moment,
//! the room whose turn it was is blamed wrongly. A room that is restored twice within an hour is
//! watched more closely. It repeats up to 2 s of missed ticks, and it pauses for two writes at the
//! first firing of each timer and when a player leaves.
//!
//! No time limit can cancel an event that never awaits, such as an endless loop. It blocks one
//! thread until the process ends, and the log names its room. The node and the other rooms continue
//! (see "Threads" at `Builder::run`). The room's seats end with `ErrorKind::Unavailable`. The seat
//! that has caused the event gets `FAILED` if it is in the same process, so that its client does
//! not send that input again. `Node::leave` gives up on the room after 40 s or, on the last host,
//! once the event has run for 5 s.
//!
//! # Limits
//!
//! - **Sizes.** A message can have up to 256 KiB, and a save up to `cluster.value_max`.
//!   `Seat::send` waits while 1 MiB of inputs are not yet saved.
//! - **Unread outputs.** One event can send a player up to 4 MiB. A seat ends when its player is
//!   behind by 1 MiB more than the most that one event has sent.
//! - **Input rate.** quorate does not limit it, so do that yourself at the socket. If the room
//!   broadcasts every input, one fast player can push slower ones over their limit of unread
//!   outputs.
//! - **Overload.** Nothing limits the number of rooms on a host. In a process that cannot keep up,
//!   the rooms take turns, and each skips some of its ticks. A heavy overload can make joins time
//!   out.
//! - **A state that cannot be saved**, because it is too large or cannot be read back, is reported
//!   by the log and the status page. The room keeps its last good save, and a deploy resets it to
//!   that. It fails, as described above, as soon as a new save is required: when you call
//!   `Context::save`, when it holds an output, when a player joins or leaves, or after 512 KiB of
//!   inputs. If the cluster's memory is full, the room first waits about 10 s for space. A room can
//!   always finish.
//!
//! # Storage
//!
//! A room is stored as the claim `room:KIND/ID`, whose save stays until the room finishes or you
//! discard it. quorate also uses the keys `quorate:rooms`, `quorate:hosts:KIND`, `quorate:releases:KIND`
//! and `quorate:open:KIND:*`, and recreates them within seconds of a flush. The keys
//! `quorate:matched:KIND:*` and `quorate:overtaken:*` expire by themselves. Matchmaking holds the
//! claims `quorate:matchmaker:KIND:*`.

// Each room runs on one process, its host, which owns it through a claim: a cluster-wide lock that
// also holds the room's save. A seat has a channel to the present host, which is part of a shared
// stream (a trunk) if the host is another process. An input travels this way:
//
// socket ─► Seat ─► channel ─► (trunk) ─► inbox ─► room_seat ─► schedule ─► runner ─► Room::handle
//
// A room is one task with one inbox. A seat in the same process puts its input there, and the room
// puts its output into the seat's queue, so a message wakes only its reader.
//
// `relay` connects a seat to each new host, with the help of `paths`, and sleeps during play.
// `timeline` keeps a room's timers right across a crash.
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
mod hold;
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
