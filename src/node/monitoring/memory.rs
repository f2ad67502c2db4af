//! Warns the operator when the cluster's data is close to its memory limit, and names the largest
//! prefixes. It also says where that limit comes from.
//!
//! `keyspace/cost/quota.rs` enforces the limit.

use std::sync::Arc;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_base::time::beat;
use quorate_cluster::Consensus;
use quorate_data::command::settings::Setting;
use quorate_data::command::{Error, Reply};
use quorate_data::keyspace::Usage;
use tokio::time::Instant;

use crate::node::browse::prefixes::{ListKeys, Row};
use crate::node::game_rooms::rooms::RoomIndex;
use crate::node::handles::Handles;
use crate::node::lifetime::life_watch::LifeWatch;
use crate::node::overview::Recorder;

/// The warning starts at this share of the limit, and ends below [`CLEAR_PERCENT`].
const WARN_PERCENT: u64 = 80;
const CLEAR_PERCENT: u64 = 70;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const WARN_INTERVAL: Duration = Duration::from_secs(600);

const LOGGED_PREFIXES_MAX: usize = 5;

fn has_reached(usage: Usage, percent: u64) -> bool {
    usage.limit.is_some_and(|limit| usage.used.saturating_mul(100) >= limit.saturating_mul(percent))
}

fn format_prefixes(rows: &[Row]) -> String {
    let parts = rows.iter().take(LOGGED_PREFIXES_MAX).map(|row| {
        let Row { database, keys, bytes, .. } = row;
        let keys = if *keys == 1 { "1 key".to_owned() } else { format!("{keys} keys") };
        format!("'{}' ({keys} in database {database}, {})", row.label(), ByteSize(*bytes))
    });
    parts.collect::<Vec<_>>().join(", ")
}

/// The task that watches the size of the state.
pub(in crate::node) struct MemoryWatch {
    consensus: Consensus,
    life: LifeWatch,
    recorder: Arc<Recorder>,
    rooms: Arc<RoomIndex>,
}

impl MemoryWatch {
    pub(in crate::node) fn new(
        handles: &Handles,
        recorder: &Arc<Recorder>,
        rooms: &Arc<RoomIndex>,
    ) -> Self {
        Self {
            consensus: handles.consensus.clone(),
            life: handles.life.clone(),
            recorder: Arc::clone(recorder),
            rooms: Arc::clone(rooms),
        }
    }

    /// Warns while the state is nearly full, and when its limit is more than a member can hold.
    pub(in crate::node) async fn run(self) {
        let mut warned_at = None::<Instant>;
        let mut last_configured = 0;
        let mut was_short = false;
        while self.life.is_running() {
            beat::next(POLL_INTERVAL).await;
            let Some(_copy) = self.consensus.hold_copy() else {
                // The replicas give the warnings.
                self.rooms.clear();
                continue;
            };
            let usage = self.consensus.usage();
            let Some(limit) = usage.limit.filter(|_| self.life.is_serving()) else { continue };
            let state_max = self.consensus.settings().get(Setting::StateMax);
            let capacity = self.consensus.state_capacity();
            if std::mem::replace(&mut last_configured, state_max) != state_max
                && capacity < state_max
            {
                let state_max = ByteSize(state_max);
                let capacity = ByteSize(capacity);
                tracing::warn!(
                    "cluster.state_max is {state_max}, but the smallest member has memory for a state of {capacity}; it may run out of memory"
                );
            }
            let own = self.consensus.own_capacity();
            let is_short = own < usage.used.min(capacity);
            if !std::mem::replace(&mut was_short, is_short) && is_short {
                let used = ByteSize(usage.used);
                let own = ByteSize(own);
                let text = format!("the state has {used}, but this process has memory for {own}");
                tracing::warn!("{text}; it may run out of memory");
                self.recorder.record_trouble("state size", text);
            }
            let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARN_INTERVAL);
            // A cache is meant to be full.
            if has_reached(usage, WARN_PERCENT) && is_due && !self.consensus.is_evictable() {
                warned_at = Some(Instant::now());
                self.warn_of_size(usage.used, limit).await;
            } else if !has_reached(usage, CLEAR_PERCENT) && warned_at.take().is_some() {
                tracing::info!("the state is below {CLEAR_PERCENT} % of its limit again");
            }
        }
    }

    async fn warn_of_size(&self, used: u64, limit: u64) {
        let listing = ListKeys::default().run_on(&self.consensus).await.unwrap_or_default();
        let largest = format_prefixes(&listing.rows);
        let percent = used.saturating_mul(100) / limit.max(1);
        let text = format!("the state has {} of {} ({percent} %)", ByteSize(used), ByteSize(limit));
        tracing::warn!(
            "{text}; at the limit, writes that add data get OOM errors; delete keys or raise cluster.state_max{}; the largest prefixes are {largest}; `quorate keys` shows more",
            origin_of_limit(&self.consensus)
        );
        self.recorder.record_trouble("state size", text);
    }
}

/// Adds the origin of the limit to each `OOM` error. The keyspace cannot, because its replies must
/// be the same on all nodes.
pub(in crate::node) fn explain_refusals(consensus: &Consensus, replies: &mut [Reply]) {
    for reply in replies {
        if let Reply::Error(Error::Text(text)) = reply
            && text.starts_with("OOM ")
        {
            *text = format!("{text}{}", origin_of_limit(consensus)).into();
        }
    }
}

/// Returns a clause that names the origin of an automatic limit, or else nothing.
fn origin_of_limit(consensus: &Consensus) -> String {
    if consensus.settings().get(Setting::StateMax) != 0 {
        return String::new();
    }
    let is_smallest = consensus.usage().limit >= Some(consensus.own_capacity());
    match consensus.own_memory().filter(|_| is_smallest) {
        Some((memory, origin)) => format!(
            "; the limit is a quarter of what the log leaves of the {} that this process gets from {origin}",
            ByteSize(memory)
        ),
        None => {
            "; the limit follows from the memory of another node, whose log says more".to_owned()
        }
    }
}
