//! The workloads: their mix of calls and their limits per key.
//!
//! Each value is written only once in a run.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::check::history::Call;
use crate::harness::failure::Failure;
use crate::harness::rng::Rng;

const TTL_MAX_MS: usize = 2500;
/// How many fields a hash has.
const FIELDS: usize = 4;
/// How many bound fields a key has.
const BOUND_FIELDS: usize = 8;

/// A kind of data and the operations that clients perform on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "named as their keys")]
pub enum Workload {
    Register,
    Set,
    Hash,
    Counter,
    List,
    Expiry,
    Bound,
    PubSub,
    /// Players of a Colyseus game, who are not clients of the Redis port; see `players`.
    Colyseus,
}

impl Workload {
    /// All workloads but [`Workload::Colyseus`], which needs Node.js.
    pub const ALL: [Self; 8] = [
        Self::Register,
        Self::Set,
        Self::Hash,
        Self::Counter,
        Self::List,
        Self::Expiry,
        Self::Bound,
        Self::PubSub,
    ];

    /// Returns the workload's name, which is also the prefix of its keys.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Register => "register",
            Self::Set => "set",
            Self::Hash => "hash",
            Self::Counter => "counter",
            Self::List => "list",
            Self::Expiry => "expiry",
            Self::Bound => "bound",
            Self::PubSub => "pubsub",
            Self::Colyseus => "colyseus",
        }
    }

    pub(super) fn from_key(key: &str) -> Option<Self> {
        key.split('-').next()?.parse().ok()
    }

    /// Returns the number of operations after which a key is retired. Sets and lists get fewer
    /// because they are read in full.
    pub(super) const fn operations_max(self) -> usize {
        match self {
            Self::Register | Self::Expiry | Self::Bound => 400,
            Self::Hash => 300,
            Self::Counter | Self::PubSub | Self::Colyseus => 800,
            Self::Set | Self::List => 200,
        }
    }

    /// Returns the number of unknown outcomes after which a key is retired. Each stays pending
    /// forever and slows the checker, especially where order matters.
    pub(super) const fn unknown_max(self) -> usize {
        if matches!(self, Self::List) { 2 } else { 6 }
    }

    /// Returns the call that reads a key's entire value.
    pub(super) const fn full_read(self) -> Option<Call> {
        match self {
            Self::Register | Self::Expiry => Some(Call::Read),
            Self::Set => Some(Call::Members),
            Self::Hash => Some(Call::Fields),
            Self::Counter => Some(Call::Count),
            Self::List => Some(Call::Range),
            Self::Bound => Some(Call::BoundFields),
            Self::PubSub | Self::Colyseus => None,
        }
    }

    /// Returns a random call for a key whose last seen value is `recent`.
    pub(super) fn random_call(
        self,
        rng: &mut Rng,
        values: &UniqueValues,
        recent: Option<u64>,
    ) -> Call {
        let roll = rng.below(100);
        let known = || recent.unwrap_or(0);
        let field = |rng: &mut Rng, count| u32::try_from(rng.below(count)).unwrap_or(0);
        match self {
            Self::Register => match roll {
                0..40 => Call::Read,
                40..65 => Call::Write(values.fresh()),
                65..92 => Call::Cas { from: recent, to: values.fresh() },
                _ => Call::Delete,
            },
            Self::Set => match roll {
                0..40 => Call::Add(values.fresh()),
                40..55 => Call::Remove(known()),
                55..75 => Call::Contains(known()),
                _ => Call::Members,
            },
            Self::Hash => match roll {
                0..35 => Call::FieldSet { field: field(rng, FIELDS), value: values.fresh() },
                35..60 => Call::FieldGet(field(rng, FIELDS)),
                60..70 => Call::FieldDelete(field(rng, FIELDS)),
                _ => Call::Fields,
            },
            Self::Counter => match roll {
                0..60 => Call::Increment(i64::from(field(rng, 9)) + 1),
                _ => Call::Count,
            },
            Self::List => match roll {
                0..55 => Call::Append(values.fresh()),
                _ => Call::Range,
            },
            Self::Expiry => match roll {
                0..25 => Call::WriteFor {
                    value: values.fresh(),
                    ttl_ms: u64::try_from(50 + rng.below(TTL_MAX_MS)).unwrap_or(50),
                },
                25..30 => Call::Write(values.fresh()),
                30..38 => Call::Persist,
                38..42 => Call::Delete,
                _ => Call::Read,
            },
            Self::Bound => match roll {
                0..45 => Call::Bind { field: field(rng, BOUND_FIELDS), value: values.fresh() },
                _ => Call::BoundFields,
            },
            Self::PubSub => Call::Publish { number: values.fresh() },
            Self::Colyseus => Call::Rooms,
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl FromStr for Workload {
    type Err = Failure;

    fn from_str(text: &str) -> Result<Self, Failure> {
        let all = || Self::ALL.into_iter().chain([Self::Colyseus]);
        let names = || Vec::from_iter(all().map(Self::name)).join(", ");
        let matching = all().find(|workload| workload.name() == text);
        matching.ok_or_else(|| Failure::new(format!("no workload '{text}'; there are {}", names())))
    }
}

#[derive(Debug, Default)]
pub(crate) struct UniqueValues(AtomicU64);

impl UniqueValues {
    /// Returns the next value, counting from 1.
    pub(crate) fn fresh(&self) -> u64 {
        self.0.fetch_add(1, Ordering::Relaxed) + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_round_trip_and_values_are_unique() {
        for workload in Workload::ALL {
            assert_eq!(workload.name().parse(), Ok(workload));
        }
        assert!("strings".parse::<Workload>().is_err());
        let values = UniqueValues::default();
        assert_eq!((values.fresh(), values.fresh()), (1, 2));
    }
}
