//! The leader's periodic check of whether the level may rise, and whether all members have a new
//! configuration.
//!
//! Logs the resulting agreement. Invariant: an entry raises the level only if every node that is a
//! member at that point in the log was asked.

use std::sync::Arc;
use std::time::Duration;

use openraft::EntryPayload;
use quorate_base::time::{Timestamp, beat};
use quorate_data::command::cluster::Agreement;
use quorate_data::command::settings::Setting;
use quorate_data::command::{Action, Entry, Level};
use tokio::time::{Instant, timeout};

use super::members::Members;
use crate::replica::budget::with_headroom;
use crate::replica::wire::{Answer, Support};
use crate::requests::shared::Requests;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Interval between reviews while the level could still rise or a member has not replied.
const REVIEW_INTERVAL: Duration = Duration::from_secs(2);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);

enum Outcome {
    /// Nothing is to be done until the members change.
    Settled,
    Retry,
    Refused(String),
}

/// Reviews while this node leads. Runs until the node is dropped.
pub async fn run(shared: Arc<Requests>) {
    let mut ticks = beat::every(POLL_INTERVAL);
    let mut last_sessions = None;
    let mut retry_at = None;
    loop {
        ticks.tick().await;
        if !shared.replica.is_leader()
            || !shared.observers.has_live_leader()
            || !shared.replica.has_applied_term()
        {
            last_sessions = None;
            *shared.features.outlook.lock() = None;
            continue;
        }
        let sessions = Some(shared.replica.state.replicas().borrow().clone());
        if sessions != last_sessions || retry_at.is_some_and(|at| Instant::now() >= at) {
            last_sessions = sessions;
            let is_settled = matches!(review(&shared, None).await, Outcome::Settled);
            retry_at = (!is_settled).then(|| Instant::now() + REVIEW_INTERVAL);
        }
    }
}

/// Runs a review before a new cluster or a sole voter opens its first session, so that the level
/// and settings are in place for the first client.
pub(crate) async fn before_session(shared: &Requests) {
    let is_first =
        || shared.replica.state.open_sessions().is_empty() || shared.replica.voters().len() == 1;
    if shared.replica.is_leader() && is_first() && !*shared.features.reviewed.lock().await {
        review(shared, None).await;
    }
}

/// Raises the level now, for a request that needs it.
pub async fn raise(shared: &Requests, level: Level) -> Answer {
    if shared.replica.is_leader()
        && shared.replica.state.level() < level
        && let Outcome::Refused(reason) = review(shared, Some(level)).await
    {
        return Answer::Refused { reason };
    }
    if shared.replica.state.level() >= level {
        Answer::Done
    } else {
        Answer::NotLeader { leader: shared.observers.leader() }
    }
}

/// Returns `true` if the log is complete and no session has ever opened.
fn has_never_served(shared: &Requests) -> bool {
    let log = &shared.replica.log;
    (0..=log.last_index()).all(|index| {
        let entry = log.read(index, index, usize::MAX).and_then(|mut slice| slice.entries.pop());
        entry.is_some_and(|entry| {
            !matches!(&entry.payload, EntryPayload::Normal(it)
                if matches!(it.0.action, Action::Open { .. }))
        })
    })
}

/// Asks all members, and logs an agreement if the level, the settings or the capacity should
/// change. `needed` is a level that a request requires now, without the usual waiting period.
async fn review(shared: &Requests, needed: Option<Level>) -> Outcome {
    let mut reviewed = shared.features.reviewed.lock().await;
    if has_never_served(shared) {
        // The node that bootstrapped may have restarted, and forgotten that the cluster is new.
        shared.features.skip_wait(&shared.replica);
    }
    let since = *shared.features.since.lock();
    let members = Members::ask(shared, since.map(Support::Since)).await;
    let current = shared.replica.state.level();
    let known = shared.replica.state.with(quorate_data::keyspace::Keyspace::shared);
    let before =
        known.map_or(shared.replica.state.settings.borrow().first, |known| known.configured);
    let configured = members.configured().unwrap_or(before);
    let level = automatic_level(shared, &members).await.max(needed.unwrap_or(current));
    if level > current
        && let Err(reason) = members.check_level(level)
    {
        return Outcome::Refused(reason);
    }
    let mut capacity = members.capacity().unwrap_or(shared.replica.local.capacity);
    if known.map_or(configured, |it| it.in_effect).get(Setting::StateMax) == 0 {
        // With no configured limit, the capacity is the limit. Do not lower it below current usage,
        // or one small member would cause evictions or refused writes everywhere.
        let needed = with_headroom(shared.replica.state.with(|it| it.usage().used));
        let before = known.map_or(u64::MAX, |it| it.capacity.state_max);
        capacity.state_max = capacity.state_max.max(needed.min(before));
    }
    let has_changed = known.is_none_or(|it| (it.configured, it.capacity) != (configured, capacity));
    if level > current || has_changed {
        let agreement = agree(shared, &members, Agreement { level, configured, capacity });
        if !matches!(timeout(COMMIT_TIMEOUT, agreement).await, Ok(Some(()))) {
            return Outcome::Retry;
        }
    }
    *reviewed = true;
    if level < shared.replica.local.supported || !members.have_answered() {
        return Outcome::Retry;
    }
    *shared.features.outlook.lock() = None;
    Outcome::Settled
}

/// Returns the level that the cluster may adopt automatically, and tracks the waiting period. The
/// minimum needs no wait.
async fn automatic_level(shared: &Requests, members: &Members) -> Level {
    let level = shared.replica.state.level().max(Level::MINIMUM);
    let clock = shared.replica.state.stamp();
    let next = Level::new(level.number().saturating_add(1));
    let since = (members.supported() > level).then(|| members.since().unwrap_or(clock));
    shared.features.set_since(&shared.replica, since);
    if since.is_none() && members.since().is_some() {
        Members::ask(shared, Some(Support::Lacking)).await;
    }
    let remaining =
        since.filter(|since| *since != Timestamp::ZERO).map_or(Duration::ZERO, |since| {
            let waited = Duration::from_millis(clock.as_millis().saturating_sub(since.as_millis()));
            members.wait().saturating_sub(waited)
        });
    let outlook = match members.check_level(next) {
        Err(reason) => format!("level {next} has to wait: {reason}"),
        Ok(()) if remaining.is_zero() => {
            debug_assert!(members.have_answered(), "a silent member must hold the level");
            debug_assert!(
                members.check_level(members.allowed()).is_ok(),
                "every member must be able to read the new level"
            );
            return members.allowed();
        }
        Ok(()) => format!("level {next} follows in {} min", remaining.as_secs().div_ceil(60)),
    };
    *shared.features.outlook.lock() = (level < shared.replica.local.supported).then_some(outlook);
    level
}

/// Logs an agreement, and waits until it is applied here.
///
/// Returns `None` if that fails, or if a node has joined since `members` were asked. That node
/// might not support the new level, and could then not apply the log.
async fn agree(shared: &Requests, members: &Members, agreement: Agreement) -> Option<()> {
    let guard = shared.order.state.lock().await;
    // The lock keeps sessions from opening between the check of the members and the entry.
    let leader = shared.apply_proposed().await.ok()?;
    if !shared.members().keys().all(|node| members.contains(*node)) {
        return None;
    }
    let entry =
        Entry { at: shared.replica.state.stamp(), action: Action::Agree(Box::new(agreement)) };
    let outcome = shared.write(entry, Some(leader)).await.ok()?;
    drop(guard);
    outcome.await.ok()?.ok().map(drop)
}
