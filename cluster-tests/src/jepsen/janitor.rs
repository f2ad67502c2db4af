//! Reads, checks and deletes retired keys while the run continues.
//!
//! A key is checked only once no operation on it can be in flight.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::client_pool::{RetiredKey, classify_response, perform};
use super::connection::{NodeConn, Response, words};
use super::journal::{Journal, operation};
use super::verdict::VerdictTotals;
use super::workload::Workload;
use crate::check::history::Outcome as Known;
use crate::harness::endpoint::{Endpoint, pick_other};
use crate::harness::rng::Rng;

/// Delay before a key's final read, which spans another fault.
const READ_DELAY: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(30));
/// How long subscribers stay subscribed after a channel's last publish.
const UNSUBSCRIBE_DELAY: Duration = Duration::from_secs(12);
/// Delay between unsubscribing from a channel and checking it.
const CHANNEL_CHECK_DELAY: Duration = Duration::from_secs(8);
const REPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the final read is retried. Faults may persist, so the key is then checked without it.
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);

/// Checks keys and accumulates their verdicts.
#[derive(Debug, Clone)]
pub(crate) struct KeyChecker {
    pub(crate) journal: Arc<Journal>,
    sum: Arc<Mutex<VerdictTotals>>,
    /// Allows one check at a time, to leave CPU for the cluster.
    permits: Arc<Semaphore>,
}

impl KeyChecker {
    pub(super) fn new(journal: &Arc<Journal>) -> Self {
        let permits = Arc::new(Semaphore::new(1));
        Self { journal: Arc::clone(journal), sum: Arc::default(), permits }
    }

    /// Returns the verdicts of all keys that have been checked.
    pub(super) fn take_totals(&self) -> VerdictTotals {
        std::mem::take(&mut self.sum.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) async fn check(&self, workload: Workload, key: String) {
        let Ok(_permit) = self.permits.acquire().await else { return };
        let lines = self.journal.take(workload, &key);
        let task = tokio::task::spawn_blocking(move || VerdictTotals::of_key(&lines));
        match task.await {
            Ok(verdict) => {
                self.sum.lock().unwrap_or_else(PoisonError::into_inner).add(verdict);
            }
            Err(error) => self.journal.record_error(format!("the check of {key} broke: {error}")),
        }
    }
}

/// Processes retired keys until the run stops. Keys that are unchecked by then stay live.
pub(super) async fn run(
    checker: KeyChecker,
    mut retired: mpsc::Receiver<RetiredKey>,
    endpoints: watch::Receiver<Vec<Endpoint>>,
    mut rng: Rng,
    stop: Arc<AtomicBool>,
) {
    let mut tasks = JoinSet::new();
    loop {
        tokio::select! {
            key = retired.recv() => match key {
                Some(key) => {
                    let delay = rng.between(READ_DELAY.0, READ_DELAY.1);
                    let key_rng = rng.fork();
                    let task = retire(checker.clone(), key, delay, endpoints.clone(), key_rng, Arc::clone(&stop));
                    tasks.spawn(task);
                }
                None => break,
            },
            Some(_) = tasks.join_next() => {}
            () = sleep(Duration::from_millis(200)) => {
                if stop.load(Ordering::Relaxed) {
                    break;
                }
            }
        }
    }
    while tasks.join_next().await.is_some() {}
}

async fn retire(
    checker: KeyChecker,
    retired: RetiredKey,
    delay: Duration,
    endpoints: watch::Receiver<Vec<Endpoint>>,
    mut rng: Rng,
    stop: Arc<AtomicBool>,
) {
    let RetiredKey { workload, key, pool } = retired;
    let is_channel = workload == Workload::PubSub;
    // If the run stops meanwhile, the key is checked with the live keys at the end.
    if is_channel && !pause(UNSUBSCRIBE_DELAY, &stop).await {
        return;
    }
    pool.unpublish(&key);
    let delay = if is_channel { CHANNEL_CHECK_DELAY } else { delay };
    if !pause(delay, &stop).await {
        return;
    }
    // A client may still wait for its reply, and a subscriber on a paused node for its messages.
    while Arc::strong_count(&key) > 1 || !checker.journal.subscribed(&key).is_empty() {
        if !pause(Duration::from_secs(1), &stop).await {
            return;
        }
    }
    let deadline = Instant::now() + RETRY_TIMEOUT;
    let mut conn = None;
    while Instant::now() < deadline && !stop.load(Ordering::Relaxed) {
        let endpoints = endpoints.borrow().clone();
        let Some(endpoint) = pick_other(&endpoints, None, &mut rng) else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        match NodeConn::open(&endpoint).await {
            Ok(mut opened) => {
                if last_read(&checker.journal, &mut opened, workload, &key).await {
                    conn = Some(opened);
                    break;
                }
            }
            Err(_) => sleep(Duration::from_millis(100)).await,
        }
    }
    if stop.load(Ordering::Relaxed) && conn.is_none() {
        return;
    }
    checker.check(workload, key.to_string()).await;
    // Keep the state bounded. A failed delete only leaves the key behind.
    if let Some(mut conn) = conn {
        drop::<Response>(conn.call(words(&["DEL", &key]), REPLY_TIMEOUT).await);
    }
}

/// Sleeps for `time`. Returns `false` if the run stopped.
async fn pause(time: Duration, stop: &AtomicBool) -> bool {
    let until = Instant::now() + time;
    while Instant::now() < until && !stop.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(100)).await;
    }
    !stop.load(Ordering::Relaxed)
}

/// Reads the whole key once. Returns `true` on success.
pub(super) async fn last_read(
    journal: &Journal,
    conn: &mut NodeConn,
    workload: Workload,
    key: &str,
) -> bool {
    let Some(call) = workload.full_read() else { return true };
    let client = journal.next_client();
    let invoked = journal.now();
    let response = perform(conn, client, key, &call, REPLY_TIMEOUT).await;
    let times = (invoked, journal.now());
    let (outcome, _) = classify_response(journal, key, &call, response);
    let is_ok = matches!(outcome, Known::Ok(_));
    journal.record_op(workload, operation(client, conn.slot, key, call, times, outcome));
    is_ok
}
