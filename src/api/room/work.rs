//! Runs a game's background tasks, such as database calls, beside its room, and delivers each
//! outcome to the room as an event.
//!
//! Invariant: each piece of background work leads to one `Done`, unless the room finishes first. The
//! save names the work that is under way, so the next host can report it as interrupted.

use std::any::Any;
use std::collections::VecDeque;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{AbortHandle, BoxFuture, abortable};

use super::failure::failed;
use super::inbox::Post;
use super::room_core::RoomCore;
use super::rules::describe_panic;
use crate::api::{Effect, Error, ErrorKind, Result};

const WORK_MAX: usize = 1024;

pub(super) type Outcome = Result<Box<dyn Any + Send + Sync>>;

/// A task that is cancelled when this is dropped.
#[derive(Debug)]
pub(super) struct SideTask(Option<AbortHandle>);

impl Drop for SideTask {
    fn drop(&mut self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// The background work of one room.
#[derive(Debug, Default)]
pub(super) struct Work {
    running: Vec<(u64, String, SideTask)>,
    done: VecDeque<(String, Outcome)>,
    /// The outcome that belongs to the present event.
    pub(super) outcome: Option<Outcome>,
}

impl Work {
    /// Takes over the work that a save names.
    pub(super) fn interrupted(names: Vec<String>) -> Self {
        let report = |name| {
            let text = format!("INTERRUPTED the room has moved or was restored during '{name}'");
            (name, Err(Error::new(ErrorKind::Unavailable, text).with_effect(Effect::Unknown)))
        };
        Self { done: names.into_iter().map(report).collect(), ..Self::default() }
    }

    /// Returns the work for which the game has not had `Done`.
    pub(super) fn names(&self) -> Vec<String> {
        let done = self.done.iter().map(|(name, _)| name);
        done.chain(self.running.iter().map(|(_, name, _)| name)).cloned().collect()
    }

    pub(super) fn count(&self) -> usize {
        self.running.len() + self.done.len()
    }

    pub(super) fn has_outcome(&self) -> bool {
        !self.done.is_empty()
    }

    /// Takes a task's outcome. That of a task from before a restore is dropped.
    pub(super) fn conclude(&mut self, number: u64, outcome: Outcome) {
        if let Some(index) = self.running.iter().position(|(it, ..)| *it == number) {
            self.done.push_back((self.running.remove(index).1, outcome));
        }
    }

    /// Makes the oldest outcome that of the present event, and returns the name of its work.
    pub(super) fn next_done(&mut self) -> Option<String> {
        let (name, outcome) = self.done.pop_front()?;
        self.outcome = Some(outcome);
        Some(name)
    }

    /// Lets the tasks outlive the room.
    pub(super) fn detach(&mut self) {
        self.running.iter_mut().for_each(|(_, _, task)| task.0 = None);
    }
}

impl RoomCore {
    /// Runs `work`, and posts what it returns under `number`.
    pub(super) fn spawn(&self, number: u64, work: BoxFuture<'static, Post>) -> SideTask {
        let inbox = Arc::clone(&self.inbox);
        let (work, task) = abortable(work);
        let deliver = async move {
            if let Ok(post) = work.await {
                inbox.post(number, post);
            }
        };
        let label = format!("background work of room {}", self.shared.kind.path(&self.id));
        // The game's future can also panic when a cancellation drops it.
        self.node.spawn_game(label, AssertUnwindSafe(deliver).catch_unwind().map(drop));
        SideTask(Some(task))
    }

    pub(super) fn start_work(
        &mut self,
        name: &str,
        work: BoxFuture<'static, Outcome>,
    ) -> Result<()> {
        if self.work.count() >= WORK_MAX {
            let text = format!("a room can have at most {WORK_MAX} background tasks at a time");
            return Err(Error::new(ErrorKind::Unavailable, text));
        }
        let room = self.shared.kind.path(&self.id);
        let label = name.to_owned();
        let work = AssertUnwindSafe(work).catch_unwind().map(move |outcome| {
            let outcome = outcome.unwrap_or_else(|panic| Err(failed(&describe_panic(&*panic))));
            if let Err(error) = &outcome {
                tracing::warn!(room, work = label, %error, "background work has failed");
            }
            Post::Done(outcome)
        });
        let number = self.inbox.next_number();
        let task = self.spawn(number, work.boxed());
        self.work.running.push((number, name.to_owned(), task));
        Ok(())
    }
}
