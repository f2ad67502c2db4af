//! Spares a busy task the polls of futures that have nothing to do.
//!
//! `select!` polls all its branches at each wake-up of the task, and each takes a lock or two.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;

struct Flag {
    is_woken: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Flag {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake();
    }
}

/// Polls `future` again only after it has woken the task. It allocates, so it suits long waits.
pub async fn when_woken<T>(future: impl Future<Output = T>) -> T {
    let flag = Arc::new(Flag { is_woken: AtomicBool::new(true), task: AtomicWaker::new() });
    let waker = Waker::from(Arc::clone(&flag));
    let mut future = pin!(future);
    poll_fn(|cx| {
        flag.task.register(cx.waker());
        if flag.is_woken.swap(false, Ordering::AcqRel) {
            future.as_mut().poll(&mut Context::from_waker(&waker))
        } else {
            Poll::Pending
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn other_wake_ups_of_the_task_cause_no_poll() {
        let (sender, mut receiver) = tokio::sync::oneshot::channel();
        let mut polls = 0;
        let counted = poll_fn(|cx| {
            polls += 1;
            receiver.poll_unpin(cx)
        });
        let busy = async {
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            sender.send(7).unwrap();
        };
        let (received, ()) = tokio::join!(when_woken(counted), busy);
        assert_eq!((received, polls), (Ok(7), 2));
    }
}
