//! The background load: a publisher at full speed and subscribers that keep up.
//!
//! The run fails if a reader misses a message or is disconnected.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::{CHANNEL, SlowArgs};
use crate::harness::client::{Client, encode};
use crate::harness::failure::{Failure, Outcome};
use crate::harness::process::{Cluster, resident};
use crate::harness::pushes::{self, PubSubEvent, next_event, subscribe};
use crate::harness::sequence::SequenceCheck;

/// Number of PUBLISH commands per socket write.
const BATCH: usize = 64;
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval for sampling memory and for checking the stop flag.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub(super) struct Load {
    shared: Arc<Shared>,
    publisher: JoinHandle<()>,
    readers: Vec<JoinHandle<Outcome<SequenceCheck>>>,
}

#[derive(Debug, Default)]
struct Shared {
    /// The last number that may have been published.
    sent: AtomicU64,
    delivered: Arc<AtomicU64>,
    is_over: AtomicBool,
    /// Why a client ended early.
    first_failure: Mutex<Option<Failure>>,
}

impl Shared {
    /// Stores the first failure for the measuring task, and passes `outcome` on.
    fn record<T>(&self, label: &str, outcome: Outcome<T>) -> Outcome<T> {
        outcome.map_err(|failure| {
            let failure = failure.during(label);
            if let Ok(mut first_failure) = self.first_failure.lock() {
                first_failure.get_or_insert_with(|| failure.clone());
            }
            failure
        })
    }

    fn check(&self) -> Outcome {
        let first_failure =
            self.first_failure.lock().ok().and_then(|first_failure| first_failure.clone());
        first_failure.map_or(Ok(()), Err)
    }
}

impl Load {
    /// Starts the publisher at the first node and readers at all of them.
    pub(super) async fn start(cluster: &Cluster, args: &SlowArgs) -> Outcome<Self> {
        let shared = Arc::new(Shared::default());
        let mut readers = Vec::new();
        for node in cluster.open().iter().cycle().take(args.readers) {
            let mut client = pushes::open(node).await?;
            subscribe(&mut client, CHANNEL, drop).await?;
            let (shared, label) = (Arc::clone(&shared), format!("a reader at {}", node.resp));
            readers.push(tokio::spawn(async move {
                let check = read(client, &shared).await;
                shared.record(&label, check)
            }));
        }
        let client = pushes::open(&cluster.endpoint(1)?).await?;
        let (window, size) = (args.window, args.size);
        let task_shared = Arc::clone(&shared);
        let publisher = tokio::spawn(async move {
            let published = publish(client, window, size, &task_shared).await;
            // The measuring task finds a failure in the shared state.
            drop(task_shared.record("the publisher", published));
        });
        Ok(Self { shared, publisher, readers })
    }

    /// Returns the last number that may have been published.
    pub(super) fn sent(&self) -> u64 {
        self.shared.sent.load(Ordering::Acquire)
    }

    /// Returns the delivery counter, so that other readers can add to it.
    pub(super) fn counter(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.shared.delivered)
    }

    /// Runs the load for `time` so that its rate stabilizes.
    pub(super) async fn warm_up(&self, time: Duration) -> Outcome {
        self.rate(time).await.map(drop)
    }

    /// Measures deliveries per second across all readers.
    pub(super) async fn rate(&self, time: Duration) -> Outcome<f64> {
        let (start, before) = (Instant::now(), self.delivered());
        sleep(time).await;
        let count = self.delivered() - before;
        self.shared.check()?;
        #[expect(clippy::cast_precision_loss, reason = "some millions")]
        let count = count as f64;
        Ok(count / start.elapsed().as_secs_f64())
    }

    fn delivered(&self) -> u64 {
        self.shared.delivered.load(Ordering::Relaxed)
    }

    /// Stops, and fails if a reader has missed anything.
    pub(super) async fn finish(self, name: &str) -> Outcome {
        self.shared.is_over.store(true, Ordering::Release);
        let join_failure = |error| Failure::new(format!("a client of the load broke: {error}"));
        self.publisher.await.map_err(join_failure)?;
        self.shared.check()?;
        let mut count = 0;
        for (index, reader) in self.readers.into_iter().enumerate() {
            let check = reader.await.map_err(join_failure)??;
            if let Some(text) = check.violations.first() {
                return Err(Failure::new(format!("reader {index}: {text}")));
            }
            count += check.received;
        }
        crate::harness::figures::note(format!(
            "{name}: {count} messages were read, none is missing"
        ));
        Ok(())
    }
}

/// Keeps up to `window` messages in flight until stopped.
async fn publish(mut client: Client, window: usize, size: usize, shared: &Shared) -> Outcome {
    let mut in_flight = 0_usize;
    let mut is_over = false;
    while !is_over || in_flight > 0 {
        is_over = shared.is_over.load(Ordering::Acquire);
        while !is_over && in_flight + BATCH <= window.max(BATCH) {
            let first = shared.sent.fetch_add(BATCH as u64, Ordering::AcqRel) + 1;
            let mut batch = Vec::new();
            for number in first..first + BATCH as u64 {
                let payload = format!("{number:0size$}");
                batch.extend(encode(&[b"PUBLISH", CHANNEL, payload.as_bytes()]));
            }
            client.send(&batch).await?;
            in_flight += BATCH;
        }
        if in_flight > 0 {
            let event = next_event(&mut client, REPLY_TIMEOUT).await?;
            if !matches!(&event, PubSubEvent::Reply(reply) if reply.integer().is_some()) {
                return Err(Failure::new(format!("PUBLISH gave {event:?}")));
            }
            in_flight -= 1;
        }
    }
    Ok(())
}

async fn read(mut client: Client, shared: &Shared) -> Outcome<SequenceCheck> {
    let mut check = SequenceCheck::default();
    let mut last_received = Instant::now();
    loop {
        match next_event(&mut client, POLL_INTERVAL).await? {
            PubSubEvent::Message { payload, .. } => {
                check.received(number_of(&payload)?);
                shared.delivered.fetch_add(1, Ordering::Relaxed);
                last_received = Instant::now();
            }
            PubSubEvent::Lost(loss) => check.violations.push(loss.to_string()),
            PubSubEvent::Closed => return Err(Failure::new("a reader was cut off")),
            PubSubEvent::Nothing => {
                let published = shared.sent.load(Ordering::Acquire);
                let is_late = last_received.elapsed() > REPLY_TIMEOUT;
                if shared.is_over.load(Ordering::Acquire)
                    && (check.last() == Some(published) || is_late)
                {
                    check.end(published);
                    return Ok(check);
                }
            }
            PubSubEvent::Confirmed { .. } | PubSubEvent::Reply(_) => {}
        }
    }
}

/// Parses a payload as a sequence number.
pub(super) fn number_of(payload: &[u8]) -> Outcome<u64> {
    let number = String::from_utf8_lossy(payload).parse();
    number.map_err(|_| Failure::new("a message that is no number"))
}

/// Resident memory of a process, in bytes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Memory {
    pub(super) before: u64,
    pub(super) peak: u64,
    pub(super) after: u64,
}

/// Samples a process's resident memory in the background.
#[derive(Debug)]
pub(super) struct MemoryWatch {
    pid: u32,
    before: u64,
    stop: Arc<AtomicBool>,
    task: JoinHandle<u64>,
}

pub(super) fn watch_memory(pid: u32) -> Outcome<MemoryWatch> {
    let before = resident(pid)?;
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = Arc::clone(&stop);
    let task = tokio::spawn(async move {
        let mut peak = before;
        while !stopped.load(Ordering::Acquire) {
            peak = peak.max(resident(pid).unwrap_or_default());
            sleep(POLL_INTERVAL).await;
        }
        peak
    });
    Ok(MemoryWatch { pid, before, stop, task })
}

impl MemoryWatch {
    pub(super) async fn finish(self) -> Outcome<Memory> {
        self.stop.store(true, Ordering::Release);
        let peak = self.task.await.map_err(|error| Failure::new(error.to_string()))?;
        Ok(Memory { before: self.before, peak, after: resident(self.pid)? })
    }
}
