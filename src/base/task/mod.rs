//! Spawns tasks without compiling the runtime's machinery again for each one.
//!
//! Tokio generates about fifty functions for each type of future and each scheduler. These wrappers
//! erase the type first, at the price of one allocation.

#[cfg(any(test, feature = "testing"))]
mod faults;
mod owner;
mod pool;
mod threads;
mod woken;

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

#[cfg(any(test, feature = "testing"))]
pub use self::faults::Faults;
pub use self::owner::{Owner, Task};
pub use self::threads::{Threads, node_runtime};
pub use self::woken::when_woken;

type AnyOutput = Box<dyn Any + Send>;

/// Runs `work` as a new task, like `tokio::spawn`. The tasks of a node use [`Task::spawn`] instead.
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn::<BoxFuture<'static, T>>(Box::pin(work))
}

/// Runs `work` on a thread that may block, like `tokio::task::spawn_blocking`.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Blocking<T> {
    let work: Box<dyn FnOnce() -> AnyOutput + Send> = Box::new(|| Box::new(work()));
    Blocking { handle: tokio::task::spawn_blocking(work), output: PhantomData }
}

/// Resolves if blocking work cannot run, because the process may create no further thread. Tokio
/// would panic, or leave that work in its queue without an error.
pub async fn lack_of_threads() -> std::io::Error {
    const INTERVAL: Duration = Duration::from_secs(1);
    loop {
        // The thread of this test ends before any other work needs its place.
        if let Err(error) = std::thread::Builder::new().spawn(|| ()).map(|thread| thread.join()) {
            return error;
        }
        while tokio::time::timeout(INTERVAL, spawn_blocking(|| ())).await.is_ok() {
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

/// The result of [`spawn_blocking`]. The work goes on if this is dropped.
#[derive(Debug)]
pub struct Blocking<T> {
    handle: JoinHandle<AnyOutput>,
    output: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Blocking<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.handle).poll(context);
        result.map_ok(|output| *output.downcast().expect("`spawn_blocking` has boxed a `T`"))
    }
}
