//! Lets a test list the running tasks of a node, and make one of them panic.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Every build of this workspace has the feature `testing`, so tasks are listed only on request.
static IS_ENABLED: AtomicBool = AtomicBool::new(false);

/// The name of each task, and a channel that makes it panic. The channel closes with the task.
#[derive(Debug, Default)]
pub struct Faults(Mutex<Vec<(&'static str, oneshot::Sender<()>)>>);

impl Faults {
    /// Lists the tasks that start from now on, of all nodes in this process.
    pub fn enable() {
        IS_ENABLED.store(true, Ordering::Relaxed);
    }

    /// Returns a future that runs `work` until a panic is planted under `name`.
    pub(super) fn register<T: 'static>(
        &self,
        name: &'static str,
        mut work: BoxFuture<'static, T>,
    ) -> BoxFuture<'static, T> {
        if !IS_ENABLED.load(Ordering::Relaxed) {
            return work;
        }
        let (trigger, planted) = oneshot::channel::<()>();
        let mut planted = planted.fuse();
        let mut tasks = self.0.lock();
        if tasks.len() == tasks.capacity() {
            tasks.retain(|(_, trigger)| !trigger.is_closed());
        }
        tasks.push((name, trigger));
        Box::pin(poll_fn(move |context| {
            if planted.poll_unpin(context) == Poll::Ready(Ok(())) {
                // Unlike `panic!`, this spends no time on printing a backtrace.
                std::panic::resume_unwind(Box::new("planted"));
            }
            work.poll_unpin(context)
        }))
    }

    /// Returns the names of the tasks that have not ended.
    pub fn running(&self) -> Vec<&'static str> {
        let tasks = self.0.lock();
        tasks.iter().filter(|(_, trigger)| !trigger.is_closed()).map(|(name, _)| *name).collect()
    }

    /// Makes every running task with this name panic.
    pub fn plant_panic(&self, name: &str) {
        let mut tasks = self.0.lock();
        for (_, trigger) in tasks.extract_if(.., |(other, _)| *other == name) {
            let _ended = trigger.send(());
        }
    }
}
