//! What the rooms of one kind share on a host.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::kind::Kind;
use crate::data::command::settings::Setting;

/// For how long after a failure of the game other hosts are preferred.
const FAILING_FOR: Duration = Duration::from_secs(60);
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// Added to the session timeout before rooms pause, and waited again before they go on. By then the
/// node knows which rooms it has lost, and has the inputs that the cut has held up.
const CUT_MARGIN: Duration = Duration::from_millis(500);

pub(super) type Resources = Arc<dyn Any + Send + Sync>;

#[derive(Debug)]
pub(super) struct Site {
    pub(super) kind: Arc<Kind>,
    pub(super) resources: Resources,
    /// When this host started, in the cluster's Unix time.
    pub(super) started: Duration,
    /// Is notified when the host's rows are out of date.
    pub(super) changed: Notify,
    failed_at: Mutex<Option<Instant>>,
    is_cut_off: AtomicBool,
}

impl Site {
    pub(super) fn new(kind: Arc<Kind>, resources: Resources, started: Duration) -> Self {
        Self {
            kind,
            resources,
            started,
            changed: Notify::new(),
            failed_at: Mutex::default(),
            is_cut_off: AtomicBool::new(false),
        }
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
        self.is_cut_off.load(Ordering::Relaxed)
    }

    /// Keeps [`Site::is_cut_off`] up to date.
    pub(super) async fn watch_leader(self: Arc<Self>) {
        let Kind { node, name, .. } = &*self.kind;
        let mut agreed_at = Instant::now();
        loop {
            sleep(LEADER_CHECK_INTERVAL).await;
            let is_leaderless = !node.consensus().has_leader();
            let session_timeout = node.settings().duration(Setting::SessionTimeout);
            let timeout = if is_leaderless { session_timeout } else { Duration::ZERO };
            if is_leaderless == self.is_cut_off() {
                agreed_at = Instant::now();
            } else if agreed_at.elapsed() >= timeout + CUT_MARGIN {
                self.is_cut_off.store(is_leaderless, Ordering::Relaxed);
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
