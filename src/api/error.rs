//! The error type of the typed API.
//!
//! Invariant: the effect is [`Effect::None`] only if that is certain.
//!
//! A game's errors convert into this type, because an error type of its own would be an associated
//! type of `Room`. That cannot have a default, so it would break every released game. The price is
//! a `From` or a `map_err` for each further type.

use std::fmt::Display;

use quorate_data::command;
use quorate_net::pubsub::{self, RequestError};
use quorate_net::tunnel;

use crate::node::rendezvous;
use crate::node::{self, ClaimError, DurableError, StartError};

/// A result with quorate's [`Error`].
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// The error of a call, including whether it took effect. Errors of claims, requests and byte
/// streams convert into it.
///
/// A command that the cluster refuses is an error too. `Error::kind` says what went wrong, and
/// `Error::code` returns the Redis error code. Check `Error::effect` before you retry a write.
///
/// ```no_run
/// # async fn example(db: quorate::Db) {
/// match db.incr_by("gold", 50).await {
///     Ok(gold) => println!("{gold} gold"),
///     Err(error) if error.effect_is_none() => println!("not paid: {error}"),
///     Err(error) => println!("check the account before you pay again: {error}"),
/// }
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Error {
    kind: ErrorKind,
    effect: Effect,
    pub(super) blame: Option<Blame>,
    text: String,
}

/// Who has caused the failure of a seat, if that decides whether its client tries again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Blame {
    /// The whole room has failed, and a later release may mend it.
    Room,
    /// The seat has harmed a host, and might harm the next.
    Seat,
}

/// The category of an [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A setting, a file or a port cannot be used. Change it.
    Config,
    /// An argument is wrong or exceeds a limit. Change the call.
    Invalid,
    /// The cluster refused the call, as with `WRONGTYPE` or `OOM`. See [`Error::code`].
    Refused,
    /// A value cannot be converted to or from the requested Rust type.
    Conversion,
    /// The call timed out, or a queue is full. A retry may succeed, but check [`Error::effect`]
    /// first.
    Unavailable,
    /// This node has left or stopped.
    Stopped,
    /// The claim does not own its name any more. Stop working on it.
    ClaimLost,
    /// A subscription has missed messages.
    MessagesLost,
    /// The game's own code has failed. See [`Error::game`].
    Game,
}

/// Whether a failed call changed the state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Effect {
    /// The call had no effect, and is safe to retry.
    ///
    /// Examples are an invalid argument, a refused command, any failed read, and a cluster without
    /// a leader.
    None,
    /// The call may have taken effect: it timed out, or a script failed after it may have written.
    Unknown,
    /// The call was executed, but its reply could not be converted, or one command of its
    /// transaction failed.
    Applied,
}

impl Error {
    pub(super) fn new(kind: ErrorKind, text: impl Display) -> Self {
        Self { kind, effect: Effect::None, blame: None, text: text.to_string() }
    }

    pub(super) const fn with_effect(mut self, effect: Effect) -> Self {
        self.effect = effect;
        self
    }

    pub(super) const fn with_blame(mut self, blame: Option<Blame>) -> Self {
        self.blame = blame;
        self
    }

    fn start_failure(is_configuration: bool, text: impl Display) -> Self {
        Self::new(if is_configuration { ErrorKind::Config } else { ErrorKind::Unavailable }, text)
    }

    /// Creates an [`ErrorKind::Conversion`] error, for implementations of
    /// [`FromValue`](super::FromValue) or [`Arg`](super::Arg).
    pub fn conversion(text: impl Display) -> Self {
        Self::new(ErrorKind::Conversion, text)
    }

    /// Wraps an error of the game, so that a room or a singleton can return it. Use it with
    /// `map_err`, or to implement `From` for your own type. Its effect is unknown.
    ///
    /// `?` already converts `anyhow::Error`, `Box<dyn Error>`, and the errors of I/O, JSON and
    /// parsing numbers. For any other type, write `.map_err(quorate::Error::game)?`.
    pub fn game(error: impl Display) -> Self {
        Self::new(ErrorKind::Game, format_args!("{error:#}")).with_effect(Effect::Unknown)
    }

    /// Returns the category of this error.
    #[must_use]
    pub const fn kind(&self) -> ErrorKind {
        self.kind
    }

    /// Returns the effect of the failed call.
    #[must_use]
    pub const fn effect(&self) -> Effect {
        self.effect
    }

    /// Returns `true` if the call definitely had no effect.
    #[must_use]
    pub const fn effect_is_none(&self) -> bool {
        matches!(self.effect, Effect::None)
    }

    /// Returns the Redis error code at the start of the message, such as `WRONGTYPE`.
    #[must_use]
    pub fn code(&self) -> Option<&str> {
        let word = self.text.split(' ').next()?;
        (!word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase())).then_some(word)
    }
}

impl From<anyhow::Error> for Error {
    fn from(error: anyhow::Error) -> Self {
        let text = format!("{error:#}");
        match error.downcast::<Self>() {
            Ok(own) => Self { text, ..own },
            Err(_) => Self::game(text),
        }
    }
}

impl From<Box<dyn std::error::Error + Send + Sync>> for Error {
    fn from(error: Box<dyn std::error::Error + Send + Sync>) -> Self {
        error.downcast().map_or_else(Self::game, |own| *own)
    }
}

impl From<Box<dyn std::error::Error>> for Error {
    fn from(error: Box<dyn std::error::Error>) -> Self {
        error.downcast().map_or_else(Self::game, |own| *own)
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::game(error)
    }
}

impl From<serde_json::Error> for Error {
    fn from(error: serde_json::Error) -> Self {
        Self::conversion(error)
    }
}

impl From<std::num::ParseIntError> for Error {
    fn from(error: std::num::ParseIntError) -> Self {
        Self::conversion(error)
    }
}

impl From<std::num::ParseFloatError> for Error {
    fn from(error: std::num::ParseFloatError) -> Self {
        Self::conversion(error)
    }
}

impl From<command::Error> for Error {
    fn from(error: command::Error) -> Self {
        Self::new(ErrorKind::Invalid, error)
    }
}

impl From<node::Error> for Error {
    fn from(error: node::Error) -> Self {
        use node::Error::{ClusterDown, Stopped, TooLarge, TryAgain, Unknown};
        match error {
            TryAgain | ClusterDown { .. } => Self::new(ErrorKind::Unavailable, error),
            Unknown => Self::new(ErrorKind::Unavailable, error).with_effect(Effect::Unknown),
            TooLarge { .. } => Self::new(ErrorKind::Invalid, error),
            Stopped => Self::new(ErrorKind::Stopped, error),
        }
    }
}

impl From<ClaimError> for Error {
    fn from(error: ClaimError) -> Self {
        match error {
            ClaimError::Lost { .. } => Self::new(ErrorKind::ClaimLost, error),
            ClaimError::Refused(error) => Self::new(ErrorKind::Refused, error),
            ClaimError::Unanswered(error) => error.into(),
            ClaimError::NotDurable(error) => error.into(),
        }
    }
}

impl From<DurableError> for Error {
    fn from(error: DurableError) -> Self {
        Self::new(ErrorKind::Unavailable, error).with_effect(Effect::Unknown)
    }
}

impl From<pubsub::Error> for Error {
    fn from(error: pubsub::Error) -> Self {
        use pubsub::Error as E;
        let kind = match error {
            E::Overflow { .. } => ErrorKind::MessagesLost,
            E::Closed => ErrorKind::Stopped,
            E::MessageTooLarge { .. } | E::DatagramTooLarge { .. } | E::NameTooLong { .. } => {
                ErrorKind::Invalid
            }
            E::SubscriberFull { .. } | E::TableFull { .. } => ErrorKind::Refused,
            E::NotAttached { .. } => ErrorKind::Unavailable,
        };
        Self::new(kind, error)
    }
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        use RequestError as E;
        let kind = match error {
            E::NoResponders
            | E::Gone { .. }
            | E::Timeout { .. }
            | E::Busy { .. }
            | E::TooMany { .. }
            | E::LinkFull { .. } => ErrorKind::Unavailable,
            E::Declined | E::ReplyTooLarge { .. } => ErrorKind::Refused,
            E::TooLarge { .. } | E::NameTooLong { .. } => ErrorKind::Invalid,
            E::Closed { .. } => ErrorKind::Stopped,
        };
        let effect = if error.effect_is_none() { Effect::None } else { Effect::Unknown };
        Self::new(kind, error).with_effect(effect)
    }
}

impl From<tunnel::Error> for Error {
    fn from(error: tunnel::Error) -> Self {
        match error {
            tunnel::Error::Refused(text) | tunnel::Error::NoListener(text) => {
                Self::new(ErrorKind::Refused, text)
            }
            tunnel::Error::Unreachable(text) => Self::new(ErrorKind::Unavailable, text),
            other => Self::new(ErrorKind::Unavailable, other.to_string()),
        }
    }
}

impl From<node::config::Error> for Error {
    fn from(error: node::config::Error) -> Self {
        Self::new(ErrorKind::Config, error)
    }
}

impl From<StartError> for Error {
    fn from(error: StartError) -> Self {
        Self::start_failure(error.is_configuration(), error)
    }
}

impl From<rendezvous::Error> for Error {
    fn from(error: rendezvous::Error) -> Self {
        Self::start_failure(error.is_configuration(), error)
    }
}
