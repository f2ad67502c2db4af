//! The keys that Redis has refused from the bridge, their report, and when they are retried.
//!
//! Invariant: there is a report as long as Redis may differ from the last round.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

/// How many refused keys are remembered. With more, everything is sent again.
pub(super) const KEYS_MAX: usize = 10_000;
/// How many refused keys are logged until Redis lacks none again.
const LOGGED_MAX: usize = 100;
/// How many bytes of a key are shown.
const SHOWN_MAX: usize = 128;
/// After how long refused keys are sent again.
const RETRY_KEYS: Duration = Duration::from_secs(5);
/// After how long everything is sent again, if it is not known which keys Redis lacks.
const RETRY_ALL: Duration = Duration::from_secs(60);

/// A key with the number of its database.
pub(super) type DatabaseKey = (u8, Bytes);

#[derive(Debug, Default)]
pub(super) struct Refusals {
    /// Each with the reply of Redis.
    keys: BTreeMap<DatabaseKey, String>,
    /// When the keys were last sent together, or the first of them was refused.
    tried: Option<Instant>,
    /// Since when and why Redis differs in keys that are not known.
    gap: Option<(Instant, String)>,
    logged: usize,
}

fn describe((database, key): &DatabaseKey, why: &str) -> String {
    let key = key.get(..SHOWN_MAX).unwrap_or(key).escape_ascii();
    format!("'{key}' of database {database}: {why}")
}

impl Refusals {
    /// Notes what Redis has replied to a key: nothing if it has taken it.
    pub(super) fn note(&mut self, place: DatabaseKey, refusal: Option<String>) {
        let Some(why) = refusal else {
            if self.keys.remove(&place).is_some() && self.keys.is_empty() {
                (self.tried, self.logged) = (None, 0);
            }
            return;
        };
        if !self.keys.contains_key(&place) {
            if self.keys.len() >= KEYS_MAX {
                return self.note_gap(format!("Redis has refused more than {KEYS_MAX} keys"));
            }
            if self.logged < LOGGED_MAX {
                self.logged = self.logged.saturating_add(1);
                tracing::warn!("bridge: Redis has refused the key {}", describe(&place, &why));
            }
        }
        self.tried.get_or_insert_with(Instant::now);
        self.keys.insert(place, why);
    }

    /// Notes that Redis differs in keys that are not known.
    pub(super) fn note_gap(&mut self, why: String) {
        if self.gap.is_none() {
            tracing::warn!("bridge: {why}");
            self.gap = Some((Instant::now(), why));
        }
    }

    /// Tells whether everything has to be sent again now.
    pub(super) fn wants_copy(&self, is_urgent: bool) -> bool {
        self.gap.as_ref().is_some_and(|(since, _)| is_urgent || since.elapsed() >= RETRY_ALL)
    }

    /// Gives the keys that have to be sent again now.
    pub(super) fn due(&mut self, is_urgent: bool) -> Vec<DatabaseKey> {
        if !self.tried.is_some_and(|tried| is_urgent || tried.elapsed() >= RETRY_KEYS) {
            return Vec::new();
        }
        self.tried = Some(Instant::now());
        self.keys.keys().cloned().collect()
    }

    /// Says what Redis lacks, if anything.
    pub(super) fn report(&self) -> Option<String> {
        let keys = self.keys.first_key_value().map(|(place, why)| match self.keys.len() {
            1 => format!("Redis has refused the key {}", describe(place, why)),
            count => format!("Redis has refused {count} keys, such as {}", describe(place, why)),
        });
        let parts: Vec<_> = self.gap.iter().map(|(_, why)| why.clone()).chain(keys).collect();
        (!parts.is_empty()).then(|| parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_refused_key_is_reported_and_retried_until_redis_takes_it() {
        let (mut refusals, place) = (Refusals::default(), (3, Bytes::from("k\n")));
        refusals.note(place.clone(), Some("OOM".to_owned()));
        assert_eq!(
            refusals.report().unwrap(),
            r"Redis has refused the key 'k\n' of database 3: OOM"
        );
        assert!(refusals.due(false).is_empty() && !refusals.wants_copy(true));
        tokio::time::advance(RETRY_KEYS).await;
        assert_eq!(refusals.due(false), std::slice::from_ref(&place));
        assert_eq!((refusals.due(false).len(), refusals.due(true).len()), (0, 1));
        refusals.note(place, None);
        assert_eq!(refusals.report(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn too_many_refused_keys_are_not_remembered_and_need_a_whole_copy() {
        let mut refusals = Refusals::default();
        for number in 0..=KEYS_MAX {
            refusals.note((0, number.to_string().into()), Some("OOM".to_owned()));
        }
        let places = refusals.due(true);
        assert_eq!(places.len(), KEYS_MAX);
        places.into_iter().for_each(|place| refusals.note(place, None));
        assert_eq!(refusals.report().unwrap(), "Redis has refused more than 10000 keys");
        assert!(refusals.wants_copy(true) && !refusals.wants_copy(false));
        tokio::time::advance(RETRY_ALL).await;
        assert!(refusals.wants_copy(false));
    }
}
