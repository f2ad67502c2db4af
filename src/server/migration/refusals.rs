//! During a migration, the cluster can write its changes back to the old Redis. This tracks the
//! keys that Redis has rejected, reports them, and schedules their retries.
//!
//! Invariant: `report` returns `Some` whenever Redis may differ from the last state sent to it.
//! A demotion fails for as long as it does.

use std::time::Duration;

use bytes::Bytes;
use quorate_base::ordered::OrdMap;
use quorate_data::rdb::excerpt;
use tokio::time::Instant;

/// Maximum number of rejected keys to track. Beyond it, a full copy is needed.
pub(super) const KEYS_MAX: usize = 10_000;
/// Maximum number of rejected keys to log. The count resets once all were accepted.
const LOGGED_MAX: usize = 100;
const KEY_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a full copy, when the missing keys are unknown.
const FULL_COPY_DELAY: Duration = Duration::from_secs(60);

pub(super) type DatabaseKey = (u8, Bytes);

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// The rejected keys, with Redis' error replies.
    keys: OrdMap<DatabaseKey, String>,
    /// The time of the last retry, or of the first rejection.
    last_attempt: Option<Instant>,
    /// The time and cause of a divergence that only a full copy can repair.
    gap: Option<(Instant, String)>,
    logged: usize,
}

fn describe((database, key): &DatabaseKey, reason: &str) -> String {
    format!("'{}' of database {database}: {reason}", excerpt(key))
}

impl Refusals {
    /// Records the outcome of sending a key. `refusal` is `None` if Redis accepted it.
    pub(super) fn record(&mut self, key: DatabaseKey, refusal: Option<String>) {
        let Some(reason) = refusal else {
            if self.keys.remove(&key).is_some() && self.keys.is_empty() {
                (self.last_attempt, self.logged) = (None, 0);
            }
            return;
        };
        if !self.keys.contains_key(&key) {
            if self.keys.len() >= KEYS_MAX {
                return self.record_gap(format!("Redis has refused more than {KEYS_MAX} keys"));
            }
            if self.logged < LOGGED_MAX {
                self.logged = self.logged.saturating_add(1);
                tracing::warn!("bridge: Redis has refused the key {}", describe(&key, &reason));
            }
        }
        self.last_attempt.get_or_insert_with(Instant::now);
        self.keys.insert(key, reason);
    }

    /// Records that Redis differs in an unknown set of keys.
    pub(super) fn record_gap(&mut self, reason: String) {
        if self.gap.is_none() {
            tracing::warn!("bridge: {reason}");
            self.gap = Some((Instant::now(), reason));
        }
    }

    pub(super) fn wants_copy(&self, is_urgent: bool) -> bool {
        self.gap.as_ref().is_some_and(|(since, _)| is_urgent || since.elapsed() >= FULL_COPY_DELAY)
    }

    /// Returns the keys that are due for a retry, and restarts the retry timer.
    pub(super) fn due(&mut self, is_urgent: bool) -> Vec<DatabaseKey> {
        if !self.last_attempt.is_some_and(|at| is_urgent || at.elapsed() >= KEY_RETRY_INTERVAL) {
            return Vec::new();
        }
        self.last_attempt = Some(Instant::now());
        self.keys.keys().cloned().collect()
    }

    /// Describes the data that Redis is missing, if any.
    pub(super) fn report(&self) -> Option<String> {
        let keys = self.keys.first_key_value().map(|(key, reason)| match self.keys.len() {
            1 => format!("Redis has refused the key {}", describe(key, reason)),
            count => format!("Redis has refused {count} keys, such as {}", describe(key, reason)),
        });
        let parts: Vec<_> = self.gap.iter().map(|(_, reason)| reason.clone()).chain(keys).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refused_key_is_reported_and_retried_until_redis_takes_it() {
        let mut refusals = Refusals::default();
        let key = (3, Bytes::from("k\n"));
        refusals.record(key.clone(), Some("OOM".to_owned()));
        assert_eq!(
            refusals.report().unwrap(),
            r"Redis has refused the key 'k\n' of database 3: OOM"
        );
        assert!(refusals.due(false).is_empty() && !refusals.wants_copy(true));
        tokio::time::advance(KEY_RETRY_INTERVAL).await;
        assert_eq!(refusals.due(false), std::slice::from_ref(&key));
        assert_eq!((refusals.due(false).len(), refusals.due(true).len()), (0, 1));
        refusals.record(key, None);
        assert_eq!(refusals.report(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_refused_keys_are_not_remembered_and_need_a_whole_copy() {
        let mut refusals = Refusals::default();
        for number in 0..=KEYS_MAX {
            refusals.record((0, number.to_string().into()), Some("OOM".to_owned()));
        }
        let keys = refusals.due(true);
        assert_eq!(keys.len(), KEYS_MAX);
        keys.into_iter().for_each(|key| refusals.record(key, None));
        assert_eq!(refusals.report().unwrap(), "Redis has refused more than 10000 keys");
        assert!(refusals.wants_copy(true) && !refusals.wants_copy(false));
        tokio::time::advance(FULL_COPY_DELAY).await;
        assert!(refusals.wants_copy(false));
    }
}
