//! The state that all game rooms of one kind share on a process: the game's resources, the schedule
//! by which their saves are batched, and whether they must pause because the cluster is out of
//! reach.

use std::any::{Any, type_name};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_data::command::settings::Setting;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::kind::Kind;
use crate::api::{Error, ErrorKind, Result};

/// For how long after a failure of the game other hosts are preferred.
const FAILING_FOR: Duration = Duration::from_secs(60);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Added to the session timeout before rooms pause, and waited again before they go on. By then the
/// node knows which rooms it has lost, and has the inputs that the cut has held up.
const CUT_MARGIN: Duration = Duration::from_millis(500);
/// The longest that a save waits for those of other rooms.
const SAVE_BEAT_MAX: Duration = Duration::from_millis(50);
/// How long a departure waits for background work, for all rooms together.
const WORK_WAIT: Duration = Duration::from_secs(2);
/// A later wait belongs to another departure.
const DEPARTURE_TIME: Duration = Duration::from_secs(60);

pub(super) type Resources = Arc<dyn Any + Send + Sync>;

#[derive(Debug)]
pub(super) struct HostShared {
    pub(super) kind: Arc<Kind>,
    resources: Resources,
    /// When this host started, in the cluster's Unix time.
    pub(super) started: Duration,
    /// Is notified when the host's rows are out of date.
    pub(super) changed: Notify,
    failed_at: Mutex<Option<Instant>>,
    is_cut_off: AtomicBool,
    /// For how many milliseconds the host has been cut off, in all.
    cut_off_ms: AtomicU64,
    /// The start of the first beat on which saves are written.
    origin: Instant,
    /// Until when the rooms of the latest departure wait for their background work.
    work_deadline: Mutex<Option<Duration>>,
    /// How many calls of `Room::on_auth` in a row were slow. It stops at the one that is logged.
    pub(super) slow_auths: AtomicU64,
}

impl HostShared {
    pub(super) fn new(kind: Arc<Kind>, resources: Resources, started: Duration) -> Self {
        Self {
            kind,
            resources,
            started,
            changed: Notify::new(),
            failed_at: Mutex::default(),
            is_cut_off: AtomicBool::new(false),
            cut_off_ms: AtomicU64::new(0),
            origin: Instant::now(),
            work_deadline: Mutex::default(),
            slow_auths: AtomicU64::new(0),
        }
    }

    pub(super) fn resources<T: Any + Send + Sync>(&self) -> Result<Arc<T>> {
        Arc::clone(&self.resources).downcast().map_err(|_| {
            let text = format!("this host has not passed a {} to rooms_with", type_name::<T>());
            Error::new(ErrorKind::Invalid, text)
        })
    }

    pub(super) fn save_beat(&self) -> Duration {
        SAVE_BEAT_MAX.min(self.kind.rules.save_interval / 16)
    }

    /// Returns when the saves that nobody waits for are next written, so that they share a log entry.
    pub(super) fn next_save_beat(&self) -> Instant {
        let now = Instant::now();
        let beat = self.save_beat();
        let phase = (now - self.origin).as_nanos().checked_rem(beat.as_nanos());
        now + (beat - Duration::from_nanos_u128(phase.unwrap_or(0)))
    }

    /// Returns until when a room that is to leave now may wait for its background work.
    pub(super) fn work_deadline(&self, now: Duration) -> Duration {
        let mut deadline = self.work_deadline.lock();
        deadline.take_if(|at| *at + DEPARTURE_TIME < now);
        *deadline.get_or_insert(now + WORK_WAIT)
    }

    pub(super) fn cut_off_ms(&self) -> u64 {
        self.cut_off_ms.load(Ordering::Relaxed)
    }

    pub(super) fn note_failure(&self) {
        *self.failed_at.lock() = Some(Instant::now());
        self.changed.notify_one();
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failed_at.lock().is_some_and(|at| at.elapsed() < FAILING_FOR)
    }

    /// Returns `true` while another process may have taken this host's rooms without its knowledge.
    pub(super) fn is_cut_off(&self) -> bool {
        self.is_cut_off.load(Ordering::Acquire)
    }

    /// Keeps [`HostShared::is_cut_off`] up to date.
    pub(super) async fn watch_leader(self: Arc<Self>) {
        let Kind { node, name, .. } = &*self.kind;
        let mut agreed_at = Instant::now();
        loop {
            let checked_at = Instant::now();
            sleep(LEADER_CHECK_INTERVAL).await;
            if self.is_cut_off() {
                let passed = u64::try_from(checked_at.elapsed().as_millis()).unwrap_or(0);
                self.cut_off_ms.fetch_add(passed, Ordering::Relaxed);
            }
            let is_leaderless = !node.consensus().has_leader();
            let session_timeout = node.settings().duration(Setting::SessionTimeout);
            let timeout = if is_leaderless { session_timeout } else { Duration::ZERO };
            if is_leaderless == self.is_cut_off() {
                agreed_at = Instant::now();
            } else if agreed_at.elapsed() >= timeout + CUT_MARGIN {
                self.is_cut_off.store(is_leaderless, Ordering::Release);
                agreed_at = Instant::now();
                if is_leaderless {
                    tracing::warn!(kind = name, "rooms pause, because the cluster is out of reach");
                } else {
                    tracing::info!(kind = name, "rooms go on");
                }
            }
        }
    }
}
