//! Executes the commands of `command/strings/bits.rs`.
//!
//! Invariant: a read processes a long string in pieces, so that other tasks can run in between.

use bytes::Bytes;

use super::bit_field::{length_for, outcome, read, write};
use super::string::writable;
use crate::command::bits::{BitField, BitOperation, FieldStep, Overflow, Part};
use crate::command::{BitCommand, Error, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::Gathering;
use crate::keyspace::collections::text::Text;
use crate::keyspace::records::access::{Reader, Writer};

/// How many bytes are looked at as one element of an answer, and how much work that is.
const PIECE: usize = 16 * 1024;
const PIECE_WEIGHT: usize = 128;

impl Reader<'_> {
    pub(crate) fn bits(&self, command: &BitCommand) -> Result<Reply, Error> {
        match command {
            BitCommand::Get { key, offset } => {
                let bit = BitField { is_signed: false, width: 1, offset: *offset };
                Ok(Reply::flag(self.text(key)?.is_some_and(|text| read(text, bit) == 1)))
            }
            BitCommand::Count { key, part } => Ok(self.bits_count(key, *part)?.reply()),
            BitCommand::Find { key, bit, part } => Ok(self.bits_find(key, *bit, *part)?.reply()),
            BitCommand::GetFields { key, fields } => {
                let text = self.text(key)?.map_or(&b""[..], |text| text);
                let steps = fields.iter().copied().map(FieldStep::Get);
                Ok(Reply::Array(steps.map(|step| outcome(text, &step).0).collect()))
            }
            BitCommand::Set { .. } | BitCommand::Combine { .. } | BitCommand::Fields { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }
    }

    /// The answer to a command that looks at a whole string.
    pub(crate) fn gather_bits(&self, command: &BitCommand) -> Option<Result<Gathering, Error>> {
        if let BitCommand::Count { key, part } = command {
            Some(self.bits_count(key, *part))
        } else if let BitCommand::Find { key, bit, part } = command {
            Some(self.bits_find(key, *bit, *part))
        } else {
            None
        }
    }

    fn bits_count(&self, key: &[u8], part: Option<Part>) -> Result<Gathering, Error> {
        let text = self.text(key)?.map(Text::bytes).unwrap_or_default();
        // Ends that are in the wrong order from the end of the string are nowhere, however short that is.
        let is_nowhere =
            |part: &Part| part.start < 0 && part.end.is_some_and(|end| end < 0 && part.start > end);
        let range = range(text.len(), part).filter(|_| !part.as_ref().is_some_and(is_nowhere));
        let counts = range.into_iter().flat_map(move |range| pieces(&text, range, false));
        let finish = |counts: Vec<Reply>| {
            let count = |count: &Reply| if let Reply::Integer(count) = count { *count } else { 0 };
            let counts = counts.iter().map(count);
            Reply::Integer(counts.fold(0, i64::saturating_add))
        };
        let counts = counts.map(|(_, piece)| Some(Reply::Integer(ones(&piece))));
        Ok(Gathering::new(finish, counts).weighing(PIECE_WEIGHT))
    }

    fn bits_find(&self, key: &[u8], bit: bool, part: Option<Part>) -> Result<Gathering, Error> {
        let first = |mut found: Vec<Reply>| found.drain(..).next().unwrap_or(Reply::Nil);
        let Some(text) = self.text(key)?.map(Text::bytes) else {
            let place = Some(Reply::Integer(if bit { -1 } else { 0 }));
            return Ok(Gathering::new(first, std::iter::once(place)));
        };
        let range = range(text.len(), part);
        let is_open = part.is_none_or(|part| part.end.is_none());
        let none = match range {
            // Behind the end of the string all are 0.
            Some(_) if is_open && !bit => Reply::count(text.len().saturating_mul(8)),
            _ => Reply::Integer(-1),
        };
        let mut pieces = range.map(|range| pieces(&text, range, !bit));
        let found = std::iter::from_fn(move || {
            let (start, piece) = pieces.as_mut()?.next()?;
            let place = position(&piece, bit);
            if place.is_some() {
                pieces = None;
            }
            Some(place.map(|place| Reply::count(start.saturating_mul(8).saturating_add(place))))
        });
        let found = found.chain(std::iter::once(Some(none)));
        Ok(Gathering::new(first, found).weighing(PIECE_WEIGHT))
    }
}

/// The first and the last bit that are meant of a string of so many bytes; none if no bit is. Source: Redis 7.2, `bitposCommand`.
fn range(length: usize, part: Option<Part>) -> Option<(usize, usize)> {
    let part = part.unwrap_or(Part { start: 0, end: None, in_bits: false });
    let unit = if part.in_bits { 1 } else { 8 };
    let total = i64::try_from(length.checked_mul(8 / unit)?).ok()?;
    let place = |place: i64| if place < 0 { place.saturating_add(total).max(0) } else { place };
    let start = place(part.start);
    let end = place(part.end.unwrap_or(i64::MAX)).min(total.saturating_sub(1));
    if start > end {
        return None;
    }
    let (start, end) = (usize::try_from(start).ok()?, usize::try_from(end).ok()?);
    Some((start.checked_mul(unit)?, end.checked_mul(unit)?.checked_add(unit - 1)?))
}

/// The bytes that have the bits of a range, in pieces, each with its place in the string. Bits of its first and last byte that lie
/// outside the range read as `outside`.
fn pieces(
    text: &Bytes,
    (first, last): (usize, usize),
    outside: bool,
) -> impl Iterator<Item = (usize, Bytes)> + Send + use<> {
    let (start, end) = (first / 8, last / 8);
    let (before, behind) = (0xff_u8 >> (first % 8), 0xff_u8 << (7 - last % 8));
    let edge = |place: usize, mask: u8| {
        let byte = text.get(place).copied().unwrap_or(0);
        let byte = if outside { byte | !mask } else { byte & mask };
        (place, Bytes::copy_from_slice(&[byte]))
    };
    let is_one = start == end;
    let head = edge(start, if is_one { before & behind } else { before });
    let tail = (!is_one).then(|| edge(end, behind));
    let inner = text.get(start.saturating_add(1)..end).map(|inner| text.slice_ref(inner));
    let inner = inner.unwrap_or_default();
    let middle = (0..inner.len()).step_by(PIECE).map(move |place| {
        let piece = inner.slice(place..place.saturating_add(PIECE).min(inner.len()));
        (start.saturating_add(1).saturating_add(place), piece)
    });
    std::iter::once(head).chain(middle).chain(tail)
}

fn ones(bytes: &[u8]) -> i64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    let count = words.chain(rest.iter().map(|byte| byte.count_ones())).map(i64::from);
    count.sum()
}

/// The place of the first bit of a kind.
fn position(bytes: &[u8], bit: bool) -> Option<usize> {
    let without = if bit { 0 } else { 0xff };
    let (words, _) = bytes.as_chunks::<8>();
    let skipped = words.iter().take_while(|word| **word == [without; 8]).count().saturating_mul(8);
    let (place, byte) =
        bytes.iter().enumerate().skip(skipped).find(|(_, byte)| **byte != without)?;
    let zeros = if bit { byte.leading_zeros() } else { byte.leading_ones() };
    Some(place.saturating_mul(8).saturating_add(usize::try_from(zeros).ok()?))
}

impl Writer<'_> {
    pub(crate) fn bits(&mut self, command: &BitCommand) -> Result<Reply, Error> {
        match command {
            BitCommand::Set { key, offset, bit } => {
                let field = BitField { is_signed: false, width: 1, offset: *offset };
                let step = FieldStep::Set(field, i64::from(*bit), Overflow::Wrap);
                Ok(self.bits_steps(key, &[step])?.pop().unwrap_or(Reply::Nil))
            }
            BitCommand::Combine { how, destination, keys } => {
                self.bits_combine(*how, destination, keys)
            }
            BitCommand::Fields { key, steps } => Ok(Reply::Array(self.bits_steps(key, steps)?)),
            BitCommand::Get { .. }
            | BitCommand::Count { .. }
            | BitCommand::Find { .. }
            | BitCommand::GetFields { .. } => self.reader().bits(command),
        }
    }

    /// Does one step after the other. The string is lengthened as far as needed, and not touched if nothing changes.
    fn bits_steps(&mut self, key: &Bytes, steps: &[FieldStep]) -> Result<Vec<Reply>, Error> {
        let written = steps.iter().filter_map(|step| match step {
            FieldStep::Set(field, ..) | FieldStep::Add(field, ..) => Some(*field),
            FieldStep::Get(_) => None,
        });
        let end = written.map(length_for).max().unwrap_or(0);
        self.check_size(end)?;
        self.check_text(key, end)?;
        let end = usize::try_from(end).unwrap_or(usize::MAX);
        let reader = self.reader();
        let text = reader.text(key)?;
        let length = text.map_or(0, |text| text.len()).max(end);
        if let Some(text) = text.filter(|text| text.len() == length) {
            let outcomes = steps.iter().map(|step| outcome(text, step));
            let same = outcomes.map(|(reply, written)| written.is_none().then_some(reply));
            if let Some(replies) = same.collect() {
                self.bind_value(key, None);
                return Ok(replies);
            }
        }
        let mut replies = Vec::with_capacity(steps.len());
        self.string_edit(key, What::SetBit, |text| {
            let mut changed = writable(text, length);
            changed.resize(length, 0);
            for step in steps {
                let (reply, new) = outcome(&changed, step);
                new.into_iter().for_each(|new| write(&mut changed, new));
                replies.push(reply);
            }
            *text = changed.freeze();
        })?;
        Ok(replies)
    }

    fn bits_combine(
        &mut self,
        how: BitOperation,
        destination: &Bytes,
        keys: &[Bytes],
    ) -> Result<Reply, Error> {
        let reader = self.reader();
        let text = |key: &Bytes| Ok(reader.text(key)?.map(Text::bytes).unwrap_or_default());
        let texts = keys.iter().map(text).collect::<Result<Vec<_>, Error>>()?;
        let length = texts.iter().map(Bytes::len).max().unwrap_or(0);
        if length == 0 {
            self.delete(destination);
            return Ok(Reply::Integer(0));
        }
        self.check_text(destination, length as u64)?;
        self.put_text(destination, combined(how, &texts, length).into(), None);
        self.note(destination, What::Set);
        Ok(Reply::count(length))
    }
}

/// Combines strings, the shorter ones as if filled with zeros.
fn combined(how: BitOperation, texts: &[Bytes], length: usize) -> Bytes {
    let (first, others) = texts.split_first().map_or((&b""[..], texts), |(f, o)| (&f[..], o));
    let mut result = Vec::with_capacity(length);
    result.extend_from_slice(first);
    result.resize(length, 0);
    if how == BitOperation::Not {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    for other in others {
        let pairs = result.iter_mut().zip(other);
        match how {
            BitOperation::And => {
                pairs.for_each(|(byte, other)| *byte &= other);
                result.iter_mut().skip(other.len()).for_each(|byte| *byte = 0);
            }
            BitOperation::Or => pairs.for_each(|(byte, other)| *byte |= other),
            BitOperation::Xor => pairs.for_each(|(byte, other)| *byte ^= other),
            BitOperation::Not => {}
        }
    }
    result.into()
}
