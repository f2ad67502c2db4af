//! Keeps openraft's routine lines out of a program's log.
//!
//! openraft logs each heartbeat as information, and each unreachable peer as a warning. A library
//! cannot change the filter of its program, so a node's tasks run under a subscriber that drops
//! those lines and passes all others on. The price is a switch of the subscriber in each poll, which
//! a program avoids if its own filter has `openraft::raft=off`.

use futures_util::future::BoxFuture;
use tracing::instrument::WithSubscriber;
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Event, Level, Metadata, Subscriber, dispatcher};
use tracing_core::span::Current;

/// The target of openraft's calls. They log an error whenever they meet a planned engine restart.
const CALLS: &str = "openraft::raft";
/// The task that applies entries logs an error when its engine has been replaced. The engine itself
/// logs any other failure of that task.
const APPLY: &str = "openraft::core::sm::worker";

/// Returns the directives with which a filter leaves out the same lines.
pub(super) fn directives() -> String {
    format!("openraft=error,{CALLS}=off,{APPLY}=off")
}

/// The subscriber for a node's tasks, if the program's own would show openraft's routine lines.
#[derive(Clone, Debug, Default)]
pub struct Quiet(Option<Dispatch>);

impl Quiet {
    /// Wraps the current subscriber, unless that asks for openraft's lines at the level `debug`.
    ///
    /// This asks every log statement of the process for its interest again, so a node calls it once.
    #[must_use]
    pub fn new() -> Self {
        let is_needed = tracing::event_enabled!(target: CALLS, Level::ERROR)
            && !tracing::event_enabled!(target: CALLS, Level::DEBUG);
        if !is_needed {
            return Self::current();
        }
        Self(Some(Dispatch::new(Filtered(dispatcher::get_default(Dispatch::clone)))))
    }

    /// Returns the one under which the caller runs, for a task that it spawns.
    #[must_use]
    pub fn current() -> Self {
        Self(dispatcher::get_default(|it| it.is::<Filtered>().then(|| it.clone())))
    }

    /// Runs `work` under this subscriber.
    pub fn around<'a, T: 'a>(&self, work: BoxFuture<'a, T>) -> BoxFuture<'a, T> {
        match &self.0 {
            Some(dispatch) => Box::pin(work.with_subscriber(dispatch.clone())),
            None => work,
        }
    }
}

fn is_routine(metadata: &Metadata<'_>) -> bool {
    let target = metadata.target();
    target.starts_with("openraft")
        && (*metadata.level() != Level::ERROR || target.starts_with(CALLS) || target == APPLY)
}

/// The program's subscriber, without openraft's routine lines.
struct Filtered(Dispatch);

impl Subscriber for Filtered {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if is_routine(metadata) { Interest::never() } else { self.0.register_callsite(metadata) }
    }

    /// The process takes the highest level of all its subscribers, which include the wrapped one.
    fn max_level_hint(&self) -> Option<LevelFilter> {
        Some(LevelFilter::OFF)
    }

    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        !is_routine(metadata) && self.0.enabled(metadata)
    }

    fn event(&self, event: &Event<'_>) {
        self.0.event(event);
    }

    fn new_span(&self, span: &Attributes<'_>) -> Id {
        self.0.new_span(span)
    }

    fn record(&self, span: &Id, values: &Record<'_>) {
        self.0.record(span, values);
    }

    fn record_follows_from(&self, span: &Id, follows: &Id) {
        self.0.record_follows_from(span, follows);
    }

    fn enter(&self, span: &Id) {
        self.0.enter(span);
    }

    fn exit(&self, span: &Id) {
        self.0.exit(span);
    }

    fn clone_span(&self, span: &Id) -> Id {
        self.0.clone_span(span)
    }

    fn try_close(&self, span: Id) -> bool {
        self.0.try_close(span)
    }

    fn current_span(&self) -> Current {
        self.0.current_span()
    }
}
