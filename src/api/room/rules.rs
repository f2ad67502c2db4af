//! Erases the types of a game's `Room`, so that the rest of this module is not generic and is
//! compiled only once.
//!
//! Invariant: no panic of the game's code leaves this file, except from the futures that it returns.

use std::any::{Any, type_name};
use std::fs::File;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::io::{self, Read};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::Context;
use super::game::{Event, Room};
use super::join::Join;
use super::room_core::RoomCore;
use super::save::Notice;
use super::schedule::Step;
use super::state::{self, Migration};
use super::wire::{Ending, SEATS_MAX, shorten};
use crate::api::{Error, Result};

/// How much of the program identifies it. Its headers have the build id and the sizes of its parts.
const PROGRAM_HEAD_LEN: u64 = 64 * 1024;

/// A running [`Room`] of any type.
pub(super) trait Game: Send {
    fn core(&mut self) -> &mut RoomCore;

    fn state(&self) -> Result<Bytes>;

    fn handle(&mut self, step: Step) -> BoxFuture<'_, Result<()>>;
}

struct Typed<R> {
    /// `None` only during the drop.
    room: Option<R>,
    context: Context<R>,
}

impl<R> Drop for Typed<R> {
    fn drop(&mut self) {
        if catch_unwind(AssertUnwindSafe(|| self.room = None)).is_err() {
            tracing::error!(room = self.context.core.id, "a room has panicked in its drop");
        }
    }
}

impl<R: Room> Game for Typed<R> {
    fn core(&mut self) -> &mut RoomCore {
        &mut self.context.core
    }

    fn state(&self) -> Result<Bytes> {
        contain(|| write_state(self.room.as_ref().expect("the room is not being dropped")))
    }

    fn handle(&mut self, step: Step) -> BoxFuture<'_, Result<()>> {
        let Self { room, context } = self;
        Box::pin(async move {
            let Some(room) = room else { return Ok(()) };
            let mut read = |json: Bytes| {
                from_json(&json).inspect_err(|error| {
                    context.core.end_sender(Ending::Unreadable(shorten(error)));
                })
            };
            let event = match step {
                Step::Notice(Notice::Created) => Event::Created,
                Step::Notice(Notice::Moved) => Event::Moved,
                Step::Notice(Notice::Restored) => Event::Restored,
                Step::Notice(Notice::Left(player)) => Event::Left(player),
                Step::Joined(player) => Event::Joined(player),
                Step::Dropped(player) => Event::Dropped(player),
                Step::Reconnected(player) => Event::Reconnected(player),
                Step::Timer(name) => Event::Timer(name),
                Step::Done(name) => Event::Done(name),
                Step::Disposing => Event::Disposing,
                Step::Input(player, json) => Event::Input(player, read(json)?),
                Step::Call(json) => Event::Call(read(json)?),
                Step::Auth(player) => {
                    let verdict = room.on_auth(context, &player).await;
                    context.core.conclude_auth(verdict);
                    return Ok(());
                }
            };
            let is_call = matches!(event, Event::Call(_));
            let outcome = room.handle(context, event).await;
            if is_call && let Err(error) = &outcome {
                context.core.end_sender(Ending::Failed(shorten(error)));
            }
            outcome
        })
    }
}

type Load = fn(&[u8], RoomCore) -> Result<Box<dyn Game>>;

/// What this module needs to know of a [`Room`] type.
#[derive(Clone, Copy, Debug)]
pub(super) struct Rules {
    /// Fails if the type cannot be read from this JSON.
    pub(super) check: fn(&[u8]) -> Result<()>,
    /// Reads the type from this JSON, and writes it again.
    pub(super) rewrite: fn(&[u8]) -> Result<Bytes>,
    pub(super) migrate: fn(&[u8], u32) -> Result<Bytes>,
    pub(super) load: Load,
    /// Returns the options that the room is to see, or how the join ends.
    pub(super) authenticate: fn(Join) -> BoxFuture<'static, Result<Bytes, Ending>>,
    pub(super) save_interval: Duration,
    pub(super) seat_timeout: Duration,
    pub(super) event_timeout: Duration,
    pub(super) reconnection_timeout: Duration,
    pub(super) auto_dispose: Option<Duration>,
    pub(super) max_clients: usize,
    pub(super) plays_when_cut_off: bool,
    pub(super) hold_output: Option<bool>,
    pub(super) timers_run_while_down: bool,
    pub(super) version: u32,
    /// Is the same in all processes that run the same program, and differs otherwise.
    pub(super) release: u64,
}

impl Rules {
    pub(super) fn of<R: Room>() -> Self {
        Self {
            check: |json| contain(|| read_state::<R>(json).map(drop)),
            rewrite: |json| contain(|| write_state(&read_state::<R>(json)?)),
            migrate: |json, version| migrate_with(R::migrate, json, version),
            load: |json, core| {
                let room = Some(read_state::<R>(json)?);
                Ok(Box::new(Typed { room, context: Context::new(core) }))
            },
            authenticate: |mut join| {
                Box::pin(async move {
                    let verdict = R::authenticate(&mut join).await;
                    join.conclude(verdict).await
                })
            },
            save_interval: R::SAVE_INTERVAL,
            seat_timeout: R::SEAT_TIMEOUT,
            event_timeout: R::EVENT_TIMEOUT,
            reconnection_timeout: R::RECONNECTION_TIMEOUT,
            auto_dispose: R::AUTO_DISPOSE,
            max_clients: R::MAX_CLIENTS.min(SEATS_MAX),
            plays_when_cut_off: R::PLAYS_WHEN_CUT_OFF,
            hold_output: R::HOLD_OUTPUT.or(R::PLAYS_WHEN_CUT_OFF.then_some(false)),
            timers_run_while_down: R::TIMERS_RUN_WHILE_DOWN,
            version: R::VERSION,
            release: identify_release(type_name::<R>(), R::VERSION),
        }
    }

    /// Returns how long a silent room is waited for. It outlasts an event that takes all its time.
    pub(super) fn response_timeout(&self) -> Duration {
        self.event_timeout.max(Duration::from_secs(30)).saturating_add(Duration::from_secs(10))
    }
}

fn migrate_with(
    migrate: fn(&mut serde_json::Value, u32) -> Result<()>,
    json: &[u8],
    version: u32,
) -> Result<Bytes> {
    let migration = Migration::begin(json).map_err(Error::conversion)?;
    let mut after = migration.before.clone();
    contain(|| migrate(&mut after, version))?;
    Ok(if after == migration.before { json.to_vec() } else { migration.finish(&after) }.into())
}

pub(super) fn write_state<R: Serialize>(room: &R) -> Result<Bytes> {
    let describe = |error| Error::conversion(format!("cannot write JSON: {error}"));
    state::write(room).map(Bytes::from).map_err(describe)
}

fn read_state<R: DeserializeOwned>(saved: &[u8]) -> Result<R> {
    let describe = |error| Error::conversion(format!("cannot read {}: {error}", type_name::<R>()));
    contain(|| state::read(saved).map_err(describe))
}

fn identify_release(room_type: &str, version: u32) -> u64 {
    static PROGRAM: LazyLock<Option<u64>> = LazyLock::new(|| {
        let warn = |error: &io::Error| {
            tracing::warn!(%error, "cannot read this program, so only Room::VERSION tells its releases apart");
        };
        hash_program().inspect_err(warn).ok()
    });
    BuildHasherDefault::<DefaultHasher>::default().hash_one((*PROGRAM, room_type, version))
}

fn hash_program() -> io::Result<u64> {
    // The first path also works after a deploy has replaced the file.
    let file = File::open("/proc/self/exe").or_else(|_| File::open(std::env::current_exe()?))?;
    let size = file.metadata()?.len();
    let mut head = Vec::new();
    file.take(PROGRAM_HEAD_LEN).read_to_end(&mut head)?;
    Ok(BuildHasherDefault::<DefaultHasher>::default().hash_one((size, head)))
}

pub(super) fn from_json<T: DeserializeOwned>(json: &[u8]) -> Result<T> {
    let name = type_name::<T>();
    contain(|| {
        serde_json::from_slice(json)
            .map_err(|error| Error::conversion(format!("cannot read {name}: {error}")))
    })
}

/// Turns a panic in the game's conversions into an error.
fn contain<T>(convert: impl FnOnce() -> Result<T>) -> Result<T> {
    catch_unwind(AssertUnwindSafe(convert))
        .unwrap_or_else(|panic| Err(Error::conversion(describe_panic(&*panic))))
}

pub(super) fn describe_panic(panic: &(dyn Any + Send)) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let text = formatted.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
    format!("the game has panicked: {text}")
}
