//! Sequential models of registers, set elements, hash fields, counters, lists and expiring keys.
//!
//! A history is linearizable if each of its objects is (Herlihy and Wing, "Linearizability", 1990),
//! so each element and field is checked separately. An unknown result constrains nothing.

use std::collections::BTreeMap;

use super::linearizable::Entry;
use super::rules::nanos;
use super::run::Workload;
use crate::check::history::{Answer, Call, Nanos, Operation, Outcome};

/// The state of one object, initially the default. The meaning of the fields depends on the model.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct State {
    /// The value, a counter's sum, or a list's digest.
    value: u128,
    /// A list's length, or a value's TTL state (0 if there is no value).
    len_or_ttl: u64,
    /// The earliest time at which the value may expire.
    min_expiry: Nanos,
}

/// TTL states of a value. `MAYBE_TTL` follows a PERSIST whose outcome is unknown.
const HAS_TTL: u64 = 1;
const NO_TTL: u64 = 2;
const MAYBE_TTL: u64 = 3;

impl State {
    #[expect(clippy::cast_possible_truncation, reason = "the two halves are taken apart")]
    pub(super) const fn words(self) -> [u64; 4] {
        [self.value as u64, (self.value >> 64) as u64, self.len_or_ttl, self.min_expiry]
    }

    fn of(value: Option<u64>) -> Self {
        value.map_or_else(Self::default, |value| Self::new(value, NO_TTL, 0))
    }

    const fn new(value: u64, len_or_ttl: u64, min_expiry: Nanos) -> Self {
        Self { value: value as u128, len_or_ttl, min_expiry }
    }

    const fn is_some(self) -> bool {
        self.len_or_ttl > 0
    }

    /// Returns `true` if the value may have expired at `now`.
    const fn may_expire(self, now: Nanos) -> bool {
        (self.len_or_ttl == HAS_TTL || self.len_or_ttl == MAYBE_TTL) && now >= self.min_expiry
    }
}

/// An operation on the model, with its result where that is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Set { value: u64, existed: Option<bool> },
    Clear { existed: Option<bool>, returned: Nanos },
    Cas { from: Option<u64>, to: u64, done: Option<bool> },
    Get(Option<u64>),
    Add { by: i64, sum: Option<i64> },
    Sum(i64),
    Append { value: u64, length: Option<i64>, longer_than: u64 },
    ReadList { length: u64, digest: u128 },
    SetTtl { value: u64, min_expiry: Nanos },
    GetExpiring { value: Option<u64>, is_late: bool, returned: Nanos },
    Persist { applied: Option<bool>, returned: Nanos },
}

impl Step {
    /// Returns the next state, or `None` if this step is impossible in `state`.
    pub(super) fn apply(&self, state: State) -> Option<State> {
        let fits = |actual: bool, reply: Option<bool>| reply.is_none_or(|reply| reply == actual);
        match *self {
            Self::Set { value, existed } => {
                fits(state.is_some(), existed).then(|| State::of(Some(value)))
            }
            Self::Clear { existed, returned } => {
                let is_gone = existed == Some(false) && state.may_expire(returned);
                (fits(state.is_some(), existed) || is_gone).then(State::default)
            }
            Self::Cas { from, to, done } => {
                let matches = state == State::of(from);
                fits(matches, done).then(|| if matches { State::of(Some(to)) } else { state })
            }
            Self::Get(value) => (state == State::of(value)).then_some(state),
            Self::Add { by, sum } => {
                let after = total(state).wrapping_add(by);
                sum.is_none_or(|sum| sum == after).then(|| State::default().with_total(after))
            }
            Self::Sum(sum) => (sum == total(state)).then_some(state),
            Self::Append { value, length, longer_than } => {
                let after = State { len_or_ttl: state.len_or_ttl + 1, ..state }.hash_in(value);
                let reported =
                    length.is_none_or(|reported| u64::try_from(reported) == Ok(after.len_or_ttl));
                (reported && after.len_or_ttl > longer_than).then_some(after)
            }
            Self::ReadList { length, digest } => {
                (state.len_or_ttl == length && state.value == digest).then_some(state)
            }
            Self::SetTtl { value, min_expiry } => Some(State::new(value, HAS_TTL, min_expiry)),
            Self::GetExpiring { value: None, returned, .. } => {
                (!state.is_some() || state.may_expire(returned)).then(State::default)
            }
            Self::GetExpiring { value: Some(value), is_late, .. } => {
                let holds = state.is_some() && state.value == u128::from(value);
                (holds && (state.len_or_ttl != HAS_TTL || !is_late)).then_some(state)
            }
            Self::Persist { applied, returned } => persist(state, applied, returned),
        }
    }

    pub(super) const fn is_read(&self) -> bool {
        matches!(
            self,
            Self::Get(_) | Self::Sum(_) | Self::ReadList { .. } | Self::GetExpiring { .. }
        )
    }

    /// Returns this step with a write's result marked as unknown.
    pub(super) const fn unanswered(&self) -> Self {
        match *self {
            Self::Set { value, .. } => Self::Set { value, existed: None },
            Self::Clear { .. } => Self::Clear { existed: None, returned: Nanos::MAX },
            Self::Cas { from, to, .. } => Self::Cas { from, to, done: None },
            Self::Add { by, .. } => Self::Add { by, sum: None },
            Self::Append { value, .. } => Self::Append { value, length: None, longer_than: 0 },
            Self::Persist { .. } => Self::Persist { applied: None, returned: Nanos::MAX },
            step => step,
        }
    }

    /// Returns `true` for a write whose result reveals nothing about the state.
    pub(super) const fn is_plain_write(&self) -> bool {
        matches!(
            self,
            Self::Set { existed: None, .. }
                | Self::Clear { existed: None, .. }
                | Self::Cas { done: None, .. }
                | Self::SetTtl { .. }
        )
    }

    /// Returns `true` if removing the plain write `write` may invalidate this step's result.
    pub(super) fn depends_on(&self, write: &Self) -> bool {
        let written = match *write {
            Self::Set { value, .. } | Self::SetTtl { value, .. } => Some(value),
            Self::Cas { to, .. } => Some(to),
            _ => None,
        };
        let is_clear = written.is_none();
        match *self {
            Self::Get(value) | Self::GetExpiring { value, .. } => value == written,
            Self::Cas { from, done, .. } => done == Some(false) || from == written,
            Self::Set { existed, .. }
            | Self::Clear { existed, .. }
            | Self::Persist { applied: existed, .. } => existed == Some(!is_clear),
            _ => false,
        }
    }
}

/// Applies PERSIST, which removes the TTL unless the value has already expired.
fn persist(state: State, applied: Option<bool>, returned: Nanos) -> Option<State> {
    let persisted = State { len_or_ttl: NO_TTL, ..state };
    match (state.len_or_ttl, applied) {
        (HAS_TTL | MAYBE_TTL, Some(true)) => Some(persisted),
        (MAYBE_TTL, Some(false)) => Some(state),
        (HAS_TTL, Some(false)) => state.may_expire(returned).then(State::default),
        (HAS_TTL, None) => Some(State { len_or_ttl: MAYBE_TTL, ..state }),
        (_, Some(true)) => None,
        (_, _) => Some(state),
    }
}

#[expect(clippy::cast_possible_truncation, reason = "it was a number of 64 bits")]
const fn total(state: State) -> i64 {
    state.value as i64
}

impl State {
    #[expect(clippy::cast_sign_loss, reason = "the bits are what counts")]
    const fn with_total(self, total: i64) -> Self {
        Self { value: total as u64 as u128, ..self }
    }

    /// Appends `value` to the list digest. Lists with equal 128-bit digests count as equal.
    const fn hash_in(self, value: u64) -> Self {
        let mixed = (value as u128 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        let value = (self.value.rotate_left(29) ^ mixed ^ (mixed >> 67))
            .wrapping_mul(0xda94_2042_e4dd_58b5_a2c9_7e1f_61c8_8647);
        Self { value, ..self }
    }
}

/// Splits a key's operations by element or field. `None` stands for the whole key.
pub(super) fn partition(
    workload: Workload,
    operations: &[&Operation],
    late: &dyn Fn(&Operation) -> bool,
    epsilon_ms: u64,
) -> BTreeMap<Option<u64>, Vec<Entry>> {
    let mut parts: BTreeMap<Option<u64>, Vec<Entry>> = BTreeMap::new();
    for (index, operation) in operations.iter().enumerate() {
        if operation.is_failed() || operation.call.is_read() && !operation.is_ok() {
            continue;
        }
        let lowered = if workload == Workload::Expiry {
            to_expiry_step(operation, late, epsilon_ms)
        } else {
            to_step(operation)
        };
        if let Some((part, step)) = lowered {
            let returned = operation.is_ok().then_some(operation.returned);
            let invoked = operation.invoked;
            parts.entry(part).or_default().push(Entry {
                invoked,
                returned,
                step,
                operation: index,
            });
        }
    }
    if workload == Workload::List {
        parts.values_mut().for_each(|entries| pin_appends(entries, operations));
    }
    parts
}

/// Fixes each append's position from the longest read, which is valid because lists only grow. An
/// append missing from that read came later. Without this, the search would try every order of the
/// appends with unknown outcomes.
fn pin_appends(entries: &mut Vec<Entry>, operations: &[&Operation]) {
    let reads = operations.iter().filter_map(|operation| match operation.answer() {
        Some(Answer::Values(values)) => Some(values),
        _ => None,
    });
    let Some(longest) = reads.max_by_key(|values| values.len()) else { return };
    let only_grows =
        |entry: &Entry| matches!(entry.step, Step::Append { .. } | Step::ReadList { .. });
    if !entries.iter().all(only_grows) {
        return;
    }
    let mut lengths: BTreeMap<u64, i64> = BTreeMap::new();
    for (value, length) in longest.iter().zip(1..) {
        // No append explains a duplicate, so the search will reject it.
        lengths.entry(*value).or_insert(length);
    }
    let replied_len = |entry: &Entry| match entry.step {
        Step::Append { length, .. } => length.unwrap_or(0),
        _ => 0,
    };
    let longest = longest.len() as u64;
    if entries.iter().all(|entry| u64::try_from(replied_len(entry)).unwrap_or(0) <= longest) {
        // An append that no read has seen and no answer needs may be left out.
        entries.retain(|entry| match entry.step {
            Step::Append { value, .. } => entry.returned.is_some() || lengths.contains_key(&value),
            _ => true,
        });
    }
    for entry in entries {
        if let Step::Append { value, length, longer_than } = &mut entry.step {
            match lengths.get(value) {
                Some(read) => *length = length.or(Some(*read)),
                None => *longer_than = longest,
            }
        }
    }
}

fn bool_reply(operation: &Operation) -> Option<bool> {
    match operation.answer() {
        Some(Answer::Yes(yes)) => Some(*yes),
        _ => None,
    }
}

fn int_reply(operation: &Operation) -> Option<i64> {
    match operation.answer() {
        Some(Answer::Number(number)) => Some(*number),
        _ => None,
    }
}

/// Maps an operation to its object and step. Other checkers handle whole-set and whole-hash reads.
fn to_step(operation: &Operation) -> Option<(Option<u64>, Step)> {
    let reply = bool_reply(operation);
    let is_new = reply.map(|is_new| !is_new);
    let clear = Step::Clear { existed: reply, returned: operation.returned };
    Some(match (&operation.call, &operation.outcome) {
        (Call::Read, Outcome::Ok(Answer::Value(value))) => (None, Step::Get(*value)),
        (Call::Write(value), _) => (None, Step::Set { value: *value, existed: None }),
        (Call::Cas { from, to }, _) => (None, Step::Cas { from: *from, to: *to, done: reply }),
        (Call::Delete, _) => (None, clear),
        (Call::Add(element), _) => (Some(*element), Step::Set { value: 1, existed: is_new }),
        (Call::Remove(element), _) => (Some(*element), clear),
        (Call::Contains(element), Outcome::Ok(Answer::Yes(is_there))) => {
            (Some(*element), Step::Get(is_there.then_some(1)))
        }
        (Call::FieldSet { field, value }, _) => {
            (Some(u64::from(*field)), Step::Set { value: *value, existed: is_new })
        }
        (Call::FieldGet(field), Outcome::Ok(Answer::Value(value))) => {
            (Some(u64::from(*field)), Step::Get(*value))
        }
        (Call::FieldDelete(field), _) => (Some(u64::from(*field)), clear),
        (Call::Increment(by), _) => (None, Step::Add { by: *by, sum: int_reply(operation) }),
        (Call::Count, Outcome::Ok(Answer::Number(sum))) => (None, Step::Sum(*sum)),
        (Call::Append(value), _) => {
            (None, Step::Append { value: *value, length: int_reply(operation), longer_than: 0 })
        }
        (Call::Range, Outcome::Ok(Answer::Values(values))) => {
            let empty = State::default();
            let digest = values.iter().fold(empty, |state, value| state.hash_in(*value)).value;
            (None, Step::ReadList { length: values.len() as u64, digest })
        }
        _ => return None,
    })
}

fn to_expiry_step(
    operation: &Operation,
    late: &dyn Fn(&Operation) -> bool,
    epsilon_ms: u64,
) -> Option<(Option<u64>, Step)> {
    let (applied, returned) = (bool_reply(operation), operation.effective_by());
    let step = match (&operation.call, &operation.outcome) {
        (Call::Read, Outcome::Ok(Answer::Value(value))) => {
            Step::GetExpiring { value: *value, is_late: late(operation), returned }
        }
        (Call::WriteFor { value, ttl_ms }, _) => {
            let ttl = nanos(ttl_ms.saturating_sub(epsilon_ms));
            Step::SetTtl { value: *value, min_expiry: operation.invoked.saturating_add(ttl) }
        }
        (Call::Persist, _) => Step::Persist { applied, returned },
        _ => return to_step(operation),
    };
    Some((None, step))
}
