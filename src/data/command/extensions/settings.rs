//! The settings that all nodes of a cluster share, as plain data.
//!
//! Defines their names, their text form and the relations between them. `keyspace/cluster.rs` keeps
//! the values in effect. Invariant: a setting never changes its number, because logs and snapshots
//! store the number.

use std::collections::BTreeMap;
use std::time::Duration;

use bytesize::ByteSize;
use quorate_base::time::duration_text;
use serde::{Deserialize, Serialize};

use super::eviction::EvictionPolicy;

/// One shared setting: a key of the `[cluster]` table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Setting {
    /// The target number of voters.
    VotersTarget,
    /// The time after which an unresponsive voter is replaced.
    VoterReplaceAfter,
    /// The interval between the leader's heartbeats.
    HeartbeatInterval,
    /// The lower bound of the election timeout.
    ElectionTimeoutMin,
    /// The upper bound of the election timeout.
    ElectionTimeoutMax,
    /// The time after which the session of an unresponsive process ends.
    SessionTimeout,
    /// The maximum key size.
    KeyMax,
    /// The maximum value size.
    ValueMax,
    /// The maximum state size; 0 uses the capacity of the smallest member.
    StateMax,
    /// The eviction policy at the maximum state size.
    EvictionPolicy,
}

#[derive(Clone, Copy)]
enum Unit {
    Count,
    Nanoseconds,
    Bytes,
    Policy,
}

const MILLISECOND: u64 = 1_000_000;

/// Each setting with its key, its unit and its default, in the order of the variants.
const TABLE: [(Setting, &str, Unit, u64); 10] = [
    (Setting::VotersTarget, "cluster.voters_target", Unit::Count, 3),
    (
        Setting::VoterReplaceAfter,
        "cluster.voter_replace_after",
        Unit::Nanoseconds,
        10_000 * MILLISECOND,
    ),
    (Setting::HeartbeatInterval, "cluster.heartbeat_interval", Unit::Nanoseconds, 50 * MILLISECOND),
    (
        Setting::ElectionTimeoutMin,
        "cluster.election_timeout_min",
        Unit::Nanoseconds,
        200 * MILLISECOND,
    ),
    (
        Setting::ElectionTimeoutMax,
        "cluster.election_timeout_max",
        Unit::Nanoseconds,
        400 * MILLISECOND,
    ),
    (Setting::SessionTimeout, "cluster.session_timeout", Unit::Nanoseconds, 2_000 * MILLISECOND),
    (Setting::KeyMax, "cluster.key_max", Unit::Bytes, 64 << 10),
    (Setting::ValueMax, "cluster.value_max", Unit::Bytes, 16 << 20),
    (Setting::StateMax, "cluster.state_max", Unit::Bytes, 0),
    (Setting::EvictionPolicy, "cluster.eviction_policy", Unit::Policy, 0),
];

impl Setting {
    /// Returns all settings.
    pub fn all() -> impl Iterator<Item = Self> {
        TABLE.iter().map(|(setting, ..)| *setting)
    }

    /// Returns the configuration key, such as `cluster.value_max`.
    #[must_use]
    pub const fn key(self) -> &'static str {
        TABLE[self as usize].1
    }

    /// Returns the key without its table, such as `value_max`.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.key().trim_start_matches("cluster.")
    }

    /// Finds a setting by key or name, ignoring case.
    #[must_use]
    pub fn find(name: &str) -> Option<Self> {
        Self::all()
            .find(|it| [it.key(), it.name()].iter().any(|known| known.eq_ignore_ascii_case(name)))
    }

    /// Parses a value in configuration syntax.
    ///
    /// # Errors
    /// Fails if `text` is not valid for this setting's unit.
    pub fn parse(self, text: &str) -> Result<u64, Mistake> {
        let (value, allowed) = match TABLE[self as usize].2 {
            Unit::Count => (text.parse().ok(), "a number"),
            Unit::Nanoseconds => {
                (duration_text::parse(text).ok().map(nanoseconds), "a duration such as 300ms or 2s")
            }
            Unit::Bytes => (text.parse().ok().map(|size: ByteSize| size.0), "a size such as 16MiB"),
            Unit::Policy => {
                (EvictionPolicy::find(text).map(|it| it as u64), EvictionPolicy::ALLOWED)
            }
        };
        value.ok_or_else(|| {
            let found: String = text.chars().take(64).flat_map(char::escape_debug).collect();
            Mistake::Range { key: self.key(), found: format!("'{found}'"), allowed }
        })
    }

    /// Formats a value as text.
    #[must_use]
    pub fn show(self, value: u64) -> String {
        match TABLE[self as usize].2 {
            Unit::Count => value.to_string(),
            Unit::Policy => EvictionPolicy::from_number(value)
                .map_or_else(|| value.to_string(), |it| it.to_string()),
            Unit::Nanoseconds => format!("{:?}", Duration::from_nanos(value)),
            // A rounded size would hide a small difference.
            Unit::Bytes => match ByteSize(value).to_string() {
                short if short.parse() == Ok(ByteSize(value)) => short,
                _ => format!("{value} B"),
            },
        }
    }
}

pub fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// A value for each shared setting: a count, nanoseconds, bytes, or the number of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<u8, u64>", into = "BTreeMap<u8, u64>")]
pub struct Settings([u64; TABLE.len()]);

impl Default for Settings {
    fn default() -> Self {
        Self(TABLE.map(|(.., default)| default))
    }
}

/// Ignores settings of later releases, and uses the default for missing ones.
impl From<BTreeMap<u8, u64>> for Settings {
    fn from(values: BTreeMap<u8, u64>) -> Self {
        Self(TABLE.map(|(it, .., default)| values.get(&(it as u8)).copied().unwrap_or(default)))
    }
}

impl From<Settings> for BTreeMap<u8, u64> {
    fn from(settings: Settings) -> Self {
        // Omit the default policy, so that a cluster without eviction stores nothing for it.
        (0..).zip(settings.0).filter(|it| *it != (Setting::EvictionPolicy as u8, 0)).collect()
    }
}

impl Settings {
    /// Returns the value of a setting.
    #[must_use]
    pub const fn get(&self, setting: Setting) -> u64 {
        self.0[setting as usize]
    }

    /// Returns the value of a setting that is a duration.
    #[must_use]
    pub const fn duration(&self, setting: Setting) -> Duration {
        Duration::from_nanos(self.get(setting))
    }

    /// Returns the value of a setting that is a count or a size.
    #[must_use]
    pub fn count(&self, setting: Setting) -> usize {
        usize::try_from(self.get(setting)).unwrap_or(usize::MAX)
    }

    /// Returns the value of a setting as text.
    #[must_use]
    pub fn show(&self, setting: Setting) -> String {
        setting.show(self.get(setting))
    }

    /// Returns the settings with `changes` applied, without validating them.
    #[must_use]
    pub fn with(mut self, changes: impl IntoIterator<Item = (Setting, u64)>) -> Self {
        changes.into_iter().for_each(|(setting, value)| self.0[setting as usize] = value);
        self
    }

    /// Returns the settings whose value differs in `other`.
    pub fn differences(self, other: Self) -> impl Iterator<Item = Setting> {
        Setting::all().filter(move |setting| self.get(*setting) != other.get(*setting))
    }

    /// Checks each value, and the relations between them.
    ///
    /// # Errors
    /// Returns the first violated rule.
    pub fn check(&self) -> Result<(), Mistake> {
        use Setting::{
            ElectionTimeoutMax as Longest, ElectionTimeoutMin as Shortest,
            HeartbeatInterval as Heartbeat, KeyMax, SessionTimeout, ValueMax, VoterReplaceAfter,
            VotersTarget,
        };
        let range = |setting: Setting, is_valid: fn(u64) -> bool, allowed| {
            let mistake =
                || Mistake::Range { key: setting.key(), found: self.show(setting), allowed };
            is_valid(self.get(setting)).then_some(()).ok_or_else(mistake)
        };
        let relation = |one: Setting, rule, other: Setting, is_valid: fn(u64, u64) -> bool| {
            let mistake = || Mistake::Relation {
                key: one.key(),
                found: self.show(one),
                rule,
                other: other.key(),
                other_found: self.show(other),
            };
            is_valid(self.get(one), self.get(other)).then_some(()).ok_or_else(mistake)
        };
        range(VotersTarget, |count| [1, 3, 5].contains(&count), "1, 3 or 5")?;
        let is_policy = |number| EvictionPolicy::from_number(number).is_some();
        range(Setting::EvictionPolicy, is_policy, EvictionPolicy::ALLOWED)?;
        range(Heartbeat, |time| time >= 5 * MILLISECOND, "at least 5ms")?;
        relation(Heartbeat, "at most half of", Shortest, |one, other| one <= other / 2)?;
        // The Raft engine counts whole milliseconds.
        relation(Shortest, "less than", Longest, |a, b| a / MILLISECOND < b / MILLISECOND)?;
        relation(SessionTimeout, "at least", Longest, |one, other| one >= other)?;
        relation(VoterReplaceAfter, "at least", SessionTimeout, |one, other| one >= other)?;
        relation(KeyMax, "at most", ValueMax, |one, other| one <= other)
    }
}

/// An invalid shared setting. Do not retry: choose other values.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Mistake {
    /// A value that is never allowed.
    #[error("{key} of {found} is not {allowed}")]
    Range {
        /// The key.
        key: &'static str,
        /// The rejected value.
        found: String,
        /// A description of the allowed values.
        allowed: &'static str,
    },
    /// Two values that conflict.
    #[error("{key} of {found} must be {rule} {other} of {other_found}")]
    Relation {
        /// The key that is too large or too small.
        key: &'static str,
        /// The rejected value.
        found: String,
        /// The required relation, such as "at most".
        rule: &'static str,
        /// The key that it is compared with.
        other: &'static str,
        /// The value of `other`.
        other_found: String,
    },
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn values_round_trip_through_text() {
        let settings = Settings::default().with([(Setting::KeyMax, 65_537)]);
        for (number, setting) in Setting::all().enumerate() {
            assert_eq!(setting as usize, number);
            assert_eq!(Setting::find(&setting.name().to_uppercase()), Some(setting));
            assert_eq!(setting.parse(&settings.show(setting)), Ok(settings.get(setting)));
        }
    }

    #[test]
    fn settings_of_a_later_release_are_ignored() {
        let read = Settings::from(BTreeMap::from([(0, 5), (200, 1)]));
        assert_eq!(read, Settings::default().with([(Setting::VotersTarget, 5)]));
    }

    #[test]
    fn election_times_must_differ_by_a_whole_millisecond() {
        let longest = (Setting::ElectionTimeoutMax, 200 * MILLISECOND + 1);
        let error = Settings::default().with([longest]).check().unwrap_err().to_string();
        assert!(error.contains("must be less than cluster.election_timeout_max"), "{error}");
    }
}
