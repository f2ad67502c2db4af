//! Names each task of a node, and reports its panic to the node.
//!
//! Tokio ends only the task that panics. The node would stay ready, while for example one peer gets
//! no more messages. The lower layers cannot name the node, so they share an [`Owner`] with it.

use std::fmt;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::Threads;
use crate::log::Quiet;

/// Gets the name of a task that has panicked.
type Handler = Box<dyn FnOnce(&'static str) + Send>;

/// Hears of the panics in one node's tasks. Without a handler, it only logs them.
#[derive(Clone)]
pub struct Owner {
    /// Is set if the node has started on these threads. Its tasks run there, whoever spawns them.
    threads: Option<&'static Threads>,
    state: Arc<Mutex<State>>,
    /// The subscriber of the node's own tasks. Those of the game keep the program's.
    pub quiet: Quiet,
    #[cfg(any(test, feature = "testing"))]
    pub faults: Arc<super::Faults>,
}

#[derive(Default)]
struct State {
    first_panic: Option<&'static str>,
    handler: Option<Handler>,
}

impl Default for Owner {
    fn default() -> Self {
        Self {
            threads: Threads::current(),
            state: Arc::default(),
            quiet: Quiet::default(),
            #[cfg(any(test, feature = "testing"))]
            faults: Arc::default(),
        }
    }
}

impl fmt::Debug for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Owner")
    }
}

impl Owner {
    /// Creates the owner that the layers of a new node share.
    #[must_use]
    pub fn of_node() -> Self {
        Self { quiet: Quiet::new(), ..Self::default() }
    }

    /// Prepares a task whose panic is reported under `name`.
    pub fn task(&self, name: &'static str) -> Task {
        Task { owner: self.clone(), name }
    }

    /// Calls `handler` with the name of the first task that panics, or that has panicked already.
    pub fn on_panic(&self, handler: impl FnOnce(&'static str) + Send + 'static) {
        self.state.lock().handler = Some(Box::new(handler));
        self.call_handler();
    }

    fn report(&self, name: &'static str) {
        tracing::error!(task = name, "a task has panicked");
        self.state.lock().first_panic.get_or_insert(name);
        self.call_handler();
    }

    fn call_handler(&self) {
        let mut state = self.state.lock();
        let Some(name) = state.first_panic else { return };
        let Some(handler) = state.handler.take() else { return };
        drop(state);
        handler(name);
    }
}

/// The name and the owner of a task that is about to start.
#[derive(Debug)]
#[must_use]
pub struct Task {
    owner: Owner,
    name: &'static str,
}

impl Task {
    /// Runs `work` as a new task. It may return or be aborted; only a panic is reported.
    pub fn spawn<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        match self.owner.threads {
            Some(threads) => threads.node.spawn(self.watch(work)),
            None => tokio::spawn(self.watch(work)),
        }
    }

    /// Like [`Self::spawn`], for a game's code. If that blocks its thread, the log names `label`.
    pub fn spawn_game(self, label: String, work: BoxFuture<'static, ()>) {
        match self.owner.threads {
            Some(threads) => threads.pool.spawn(label, self.watch_boxed(work)),
            None => drop(tokio::spawn(self.watch_boxed(work))),
        }
    }

    /// Like [`Self::spawn`], but returns the future, for example to spawn it in a `JoinSet`.
    pub fn watch<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let work = self.owner.quiet.around(Box::pin(work));
        self.watch_boxed(work)
    }

    fn watch_boxed<T: Send + 'static>(self, work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
        #[cfg(any(test, feature = "testing"))]
        let work = self.owner.faults.register(self.name, work);
        // The panic continues after the report, so whoever joins the task still sees it.
        let watched = AssertUnwindSafe(work).catch_unwind().map(move |result| {
            result.unwrap_or_else(|payload| {
                self.owner.report(self.name);
                resume_unwind(payload)
            })
        });
        Box::pin(watched)
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::Owner;

    #[tokio::test]
    async fn a_late_handler_hears_of_the_first_panic_and_of_no_other_end() {
        crate::task::Faults::enable();
        let owner = Owner::default();
        assert_eq!(owner.task("returns").spawn(async { 7 }).await.unwrap(), 7);
        let aborted = owner.task("aborted").spawn(std::future::pending::<()>());
        aborted.abort();
        assert!(aborted.await.unwrap_err().is_cancelled());
        for name in ["first", "second"] {
            let task = owner.task(name).spawn(std::future::pending::<()>());
            owner.faults.plant_panic(name);
            assert!(task.await.unwrap_err().is_panic());
        }
        let (sender, mut heard) = oneshot::channel::<&'static str>();
        owner.on_panic(move |name| sender.send(name).unwrap());
        assert_eq!(heard.try_recv(), Ok("first"));
    }
}
