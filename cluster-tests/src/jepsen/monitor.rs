//! Monitors a run: records leaders and process events, and prints progress.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::journal::Journal;
use crate::check::history::Line;
use crate::harness::endpoint::Endpoint;
use crate::harness::process::{Cluster, ProcessLog, fetch_view};

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(400);
const PRINT_INTERVAL: Duration = Duration::from_secs(5);

/// A description of the current fault, for the progress line.
#[derive(Debug, Clone, Default)]
pub(super) struct FaultStatus(Arc<Mutex<String>>);

impl FaultStatus {
    pub(super) fn set(&self, text: impl Into<String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = text.into();
    }

    fn get(&self) -> String {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

/// Spawns the monitor task, which runs until `stop` is set. It prints progress if it has a `fault`.
pub(super) fn watch(
    journal: &Arc<Journal>,
    cluster: &Cluster,
    fault: Option<FaultStatus>,
    stop: &Arc<AtomicBool>,
) -> JoinHandle<()> {
    let (journal, stop) = (Arc::clone(journal), Arc::clone(stop));
    let (endpoints, events) = (cluster.endpoints(), cluster.process_log());
    tokio::spawn(async move {
        let current = Arc::new(Mutex::new((None, 0)));
        tokio::join!(
            poll_leader(&journal, &endpoints, &current, &stop),
            poll_processes(&journal, &events, &endpoints, &stop),
            async {
                if let Some(fault) = &fault {
                    print_progress(&journal, fault, &current, &stop).await;
                }
            }
        );
    })
}

type Leader = Arc<Mutex<(Option<u8>, u64)>>;

async fn poll_leader(
    journal: &Journal,
    endpoints: &watch::Receiver<Vec<Endpoint>>,
    current: &Leader,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Relaxed) {
        let open = endpoints.borrow().clone();
        let view = fetch_view(&open).await;
        let leader = view.leader().map(|leader| (u8::try_from(leader.slot).ok(), leader.term));
        let (node, term) = leader.unwrap_or((None, 0));
        let last = std::mem::replace(
            &mut *current.lock().unwrap_or_else(PoisonError::into_inner),
            (node, term),
        );
        if last != (node, term) {
            journal.record_global(Line::Leader { at: journal.now(), node, term });
        }
        sleep(LEADER_POLL_INTERVAL).await;
    }
}

/// Moves the pending process events into the history.
pub(super) fn drain_events(journal: &Journal, events: &ProcessLog) {
    for (when, slot, what) in events.take() {
        let node = u8::try_from(slot).unwrap_or(u8::MAX);
        journal.record_global(Line::Process { at: journal.at(when), node, what });
    }
}

async fn poll_processes(
    journal: &Journal,
    events: &ProcessLog,
    endpoints: &watch::Receiver<Vec<Endpoint>>,
    stop: &AtomicBool,
) {
    while !stop.load(Ordering::Relaxed) {
        drain_events(journal, events);
        for endpoint in endpoints.borrow().iter() {
            journal.register_node(&endpoint.id, u8::try_from(endpoint.slot).unwrap_or(u8::MAX));
        }
        sleep(Duration::from_millis(50)).await;
    }
    drain_events(journal, events);
}

#[expect(clippy::print_stdout, reason = "a tool for a terminal")]
async fn print_progress(
    journal: &Journal,
    fault: &FaultStatus,
    leader: &Leader,
    stop: &AtomicBool,
) {
    let start = Instant::now();
    let (mut next, mut last, mut last_ok) = (start + PRINT_INTERVAL, start, 0);
    while !stop.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(100)).await;
        if Instant::now() < next {
            continue;
        }
        let now = Instant::now();
        let counts = journal.counts();
        let rate = counts.ok.saturating_sub(last_ok) as f64 / (now - last).as_secs_f64();
        let (node, term) = *leader.lock().unwrap_or_else(PoisonError::into_inner);
        let leader = node.map_or("nobody".to_owned(), |node| format!("n{node}"));
        println!(
            "{:6.0} s {rate:6.0} ops/s  ok {} failed {} unknown {}  {leader} leads in term {term}  {}",
            (now - start).as_secs_f64(),
            counts.ok,
            counts.failed,
            counts.unknown,
            fault.get()
        );
        (next, last, last_ok) = (next + PRINT_INTERVAL, now, counts.ok);
    }
}
