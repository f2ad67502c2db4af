//! Eviction as data: Redis' policies, the keys that a leader has chosen, and reports of reads.
//!
//! Their effect is in `keyspace/eviction`. Invariant: a policy never changes its number, because
//! logs and snapshots store the number. Source: Redis 7.2, `maxmemory-policy`.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The policy for evicting keys when the state is at its limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EvictionPolicy {
    /// None: writes that do not fit are refused.
    #[default]
    #[serde(rename = "noeviction")]
    NoEviction,
    /// The least recently used keys.
    AllkeysLru,
    /// The least frequently used keys.
    AllkeysLfu,
    /// Random keys.
    AllkeysRandom,
    /// The least recently used keys that have a deadline.
    VolatileLru,
    /// The least frequently used keys that have a deadline.
    VolatileLfu,
    /// Random keys that have a deadline.
    VolatileRandom,
    /// The keys with the earliest deadlines.
    VolatileTtl,
}

/// Each policy with its name, in the order of the variants.
const NAMES: [(EvictionPolicy, &str); 8] = [
    (EvictionPolicy::NoEviction, "noeviction"),
    (EvictionPolicy::AllkeysLru, "allkeys-lru"),
    (EvictionPolicy::AllkeysLfu, "allkeys-lfu"),
    (EvictionPolicy::AllkeysRandom, "allkeys-random"),
    (EvictionPolicy::VolatileLru, "volatile-lru"),
    (EvictionPolicy::VolatileLfu, "volatile-lfu"),
    (EvictionPolicy::VolatileRandom, "volatile-random"),
    (EvictionPolicy::VolatileTtl, "volatile-ttl"),
];

/// The property by which a policy picks its victims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Criterion {
    Recency,
    Frequency,
    Random,
    Deadline,
}

impl EvictionPolicy {
    /// All names, in the order of Redis' error.
    #[doc(hidden)]
    pub const ALLOWED: &str = "one of the following: volatile-lru, volatile-lfu, volatile-random, volatile-ttl, allkeys-lru, allkeys-lfu, allkeys-random, noeviction";

    #[doc(hidden)]
    pub fn find(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, known)| known.eq_ignore_ascii_case(name)).map(|(policy, _)| *policy)
    }

    #[doc(hidden)]
    pub fn from_number(number: u64) -> Option<Self> {
        NAMES.get(usize::try_from(number).ok()?).map(|(policy, _)| *policy)
    }

    /// Returns `None` for `noeviction`.
    pub(crate) const fn criterion(self) -> Option<Criterion> {
        match self {
            Self::NoEviction => None,
            Self::AllkeysLru | Self::VolatileLru => Some(Criterion::Recency),
            Self::AllkeysLfu | Self::VolatileLfu => Some(Criterion::Frequency),
            Self::AllkeysRandom | Self::VolatileRandom => Some(Criterion::Random),
            Self::VolatileTtl => Some(Criterion::Deadline),
        }
    }

    /// Returns `true` if the policy evicts only keys that have a deadline.
    pub(crate) const fn is_volatile(self) -> bool {
        matches!(
            self,
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl
        )
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(NAMES[*self as usize].1)
    }
}

/// A key that the leader has chosen for eviction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Victim {
    pub(crate) database: u8,
    pub key: Bytes,
    /// The key's revision when it was chosen. A key modified since then is not evicted.
    pub(crate) revision: u64,
}

/// A key that clients of one node have read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UsedKey {
    pub(crate) database: u8,
    pub(crate) key: Bytes,
    /// The key's logarithmic LFU counter on that node.
    pub(crate) frequency: u8,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_policy_has_one_name_in_commands_and_in_the_configuration() {
        for (number, (policy, name)) in (0..).zip(NAMES) {
            assert_eq!(
                (policy as u64, EvictionPolicy::from_number(number)),
                (number, Some(policy))
            );
            assert_eq!(EvictionPolicy::find(&name.to_uppercase()), Some(policy));
            assert_eq!(serde_json::to_value(policy).unwrap(), name);
            assert!(EvictionPolicy::ALLOWED.contains(name));
        }
    }

    proptest! {
        #[test]
        fn unknown_policy_names_are_rejected(text in "(allkeys|volatile|no)?-?(lru|ttl|eviction)?\\PC{0,2}") {
            let policy = EvictionPolicy::find(&text);
            prop_assert!(policy.is_none_or(|it| it.to_string().eq_ignore_ascii_case(&text)));
        }
    }
}
