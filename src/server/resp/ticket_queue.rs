//! Makes the Redis port run the requests of different connections in the order in which they
//! arrived.
//!
//! The kernel reports readable sockets in that order, but Tokio runs the task that it woke last
//! first. So each connection takes a ticket when its socket is reported, and waits for the lower
//! tickets. Without this, a `PUBLISH` overtakes an earlier `SUBSCRIBE` of another connection.
//!
//! Invariant: a connection gives its ticket up whenever it waits for anything but its turn, so a
//! slow command or client never holds up the others.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use quorate_base::ordered::OrdMap;

use super::socket::Socket;

/// The tickets of one port.
///
/// They give the commands of different connections this order:
///
/// | Sent first | Sent later on another connection | Result |
/// |---|---|---|
/// | `SUBSCRIBE` | `PUBLISH` | The message arrives. |
/// | A write or a blocking pop | A write or a blocking pop | They take effect in that order. |
/// | A write | A read of its keys | The read waits for the write (`pending_writes.rs`). It may see later writes too. |
/// | A write | `PUBLISH` | The message may come first, because it needs no majority. A subscriber that then reads at this node sees the write. |
///
/// There are three exceptions:
///
/// - A command waits for the earlier commands of its own connection, and other connections can
///   overtake it meanwhile. Only a `SUBSCRIBE` does not wait for an earlier `SUBSCRIBE`.
/// - Other connections can overtake a long pipeline when its time slice ends, which is after about
///   250 commands (`time_slice.rs`).
/// - On a runtime with several worker threads, as with `--threads` above 1, only the first row of
///   the table holds.
#[derive(Debug, Default)]
pub(super) struct TicketQueue(Mutex<Tickets>);

#[derive(Debug, Default)]
struct Tickets {
    next: u64,
    /// The tickets in use, each with the waker of a task that waits for its turn.
    held: OrdMap<u64, Option<Waker>>,
}

impl TicketQueue {
    fn issue(&self) -> u64 {
        let mut tickets = self.0.lock();
        let ticket = tickets.next;
        tickets.next += 1;
        tickets.held.insert(ticket, None);
        ticket
    }

    /// Returns `true` if no lower ticket is held. Otherwise `waker` is woken once that is so.
    fn is_first(&self, ticket: u64, waker: Option<&Waker>) -> bool {
        let mut tickets = self.0.lock();
        let is_first = tickets.held.keys().next() == Some(&ticket);
        if !is_first {
            tickets.held.insert(ticket, waker.cloned());
        }
        is_first
    }

    fn release(&self, ticket: u64) {
        let mut tickets = self.0.lock();
        tickets.held.remove(&ticket);
        let next = tickets.held.values_mut().next().and_then(Option::take);
        drop(tickets);
        if let Some(waker) = next {
            waker.wake();
        }
    }
}

/// One connection's place in the [`TicketQueue`]. As a waker, it takes a ticket and wakes the task.
#[derive(Debug)]
pub(super) struct TicketHolder {
    ticket_queue: Arc<TicketQueue>,
    ticket: Mutex<Option<u64>>,
    task: AtomicWaker,
    /// Whether the socket will wake this holder when input arrives.
    is_watching: AtomicBool,
    /// Whether the current poll of the task has ended in [`TicketHolder::wait`].
    is_waiting: AtomicBool,
    /// Whether the task has been suspended since the last [`TicketHolder::was_suspended`].
    was_suspended: AtomicBool,
}

impl TicketHolder {
    pub(super) fn new(ticket_queue: Arc<TicketQueue>) -> Arc<Self> {
        Arc::new(Self {
            ticket_queue,
            ticket: Mutex::new(None),
            task: AtomicWaker::new(),
            is_watching: AtomicBool::new(false),
            is_waiting: AtomicBool::new(false),
            was_suspended: AtomicBool::new(false),
        })
    }

    /// Runs the connection's whole task, and releases its ticket each time that it is suspended.
    pub(super) async fn drive<T>(&self, mut task: Pin<&mut impl Future<Output = T>>) -> T {
        poll_fn(|context| {
            self.task.register(context.waker());
            let poll = task.as_mut().poll(context);
            self.was_suspended.store(true, Ordering::Relaxed);
            if !self.is_waiting.swap(false, Ordering::Relaxed) || poll.is_ready() {
                self.release();
            }
            poll
        })
        .await
    }

    /// Arranges to take a ticket at the moment when `socket` is next reported as readable.
    pub(super) fn watch(self: &Arc<Self>, socket: &Socket) {
        let _is_readable = self.poll_readable(socket).is_ready();
    }

    /// Like [`Self::watch`], and says whether `socket` is readable. If not, the task is woken with
    /// the ticket.
    pub(super) fn poll_readable(self: &Arc<Self>, socket: &Socket) -> Poll<io::Result<()>> {
        if self.is_watching.swap(true, Ordering::AcqRel) {
            return Poll::Pending;
        }
        let waker = Waker::from(Arc::clone(self));
        let polled = socket.poll_readable(&mut Context::from_waker(&waker));
        if polled.is_ready() {
            self.is_watching.store(false, Ordering::Release);
        }
        polled
    }

    /// Waits until the connections whose input arrived earlier have run it.
    ///
    /// Cancel safety: safe.
    pub(super) async fn wait(&self) {
        let mut has_yielded = false;
        poll_fn(|context| {
            if self.ticket_queue.is_first(self.take_ticket(), has_yielded.then(|| context.waker()))
            {
                return Poll::Ready(());
            }
            self.is_waiting.store(true, Ordering::Relaxed);
            // Yield once, to go to the back of Tokio's run queue. A wake by the previous connection
            // would run this one ahead of a task which that connection has spawned, such as its
            // blocking command.
            if !std::mem::replace(&mut has_yielded, true) {
                context.waker().wake_by_ref();
            }
            Poll::Pending
        })
        .await;
    }

    /// Returns `true` if other tasks could run since the last call.
    pub(super) fn was_suspended(&self) -> bool {
        self.was_suspended.swap(false, Ordering::Relaxed)
    }

    fn take_ticket(&self) -> u64 {
        *self.ticket.lock().get_or_insert_with(|| self.ticket_queue.issue())
    }

    fn release(&self) {
        let ticket = self.ticket.lock().take();
        if let Some(ticket) = ticket {
            self.ticket_queue.release(ticket);
        }
    }
}

impl Wake for TicketHolder {
    fn wake(self: Arc<Self>) {
        self.is_watching.store(false, Ordering::Release);
        self.take_ticket();
        self.task.wake();
    }
}

impl Drop for TicketHolder {
    fn drop(&mut self) {
        self.release();
    }
}
