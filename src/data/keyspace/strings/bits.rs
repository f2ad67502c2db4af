//! Executes the commands of `command/strings/bits.rs`.
//!
//! Invariant: a read processes a long string in pieces, so that other tasks can run in between.

use bytes::Bytes;

use super::bit_field::{evaluate, length_for, read, write};
use super::string::take_mut;
use crate::command::bits::{BitField, BitOperation, FieldStep, Overflow, Part};
use crate::command::{BitCommand, Error, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::text::Text;
use crate::keyspace::records::access::{Reader, Writer};

/// Bytes scanned per step of a lazy reply. Each step costs [`PIECE_WEIGHT`].
const PIECE_LEN: usize = 16 * 1024;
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
                Ok(Reply::Array(steps.map(|step| evaluate(text, &step).0).collect()))
            }
            BitCommand::Set { .. } | BitCommand::Combine { .. } | BitCommand::Fields { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }
    }

    /// Returns a lazy reply if `command` scans a whole string.
    pub(crate) fn lazy_bits_reply(&self, command: &BitCommand) -> Option<Result<LazyReply, Error>> {
        if let BitCommand::Count { key, part } = command {
            Some(self.bits_count(key, *part))
        } else if let BitCommand::Find { key, bit, part } = command {
            Some(self.bits_find(key, *bit, *part))
        } else {
            None
        }
    }

    fn bits_count(&self, key: &[u8], part: Option<Part>) -> Result<LazyReply, Error> {
        let text = self.text(key)?.map(Text::bytes).unwrap_or_default();
        // A reversed range of negative indexes is empty, even if both ends would clamp to 0.
        let is_reversed =
            |part: &Part| part.start < 0 && part.end.is_some_and(|end| end < 0 && part.start > end);
        let range = bit_range(text.len(), part).filter(|_| !part.as_ref().is_some_and(is_reversed));
        let counts = range.into_iter().flat_map(move |range| pieces(&text, range, false));
        let finish = |counts: Vec<Reply>| {
            let count = |count: &Reply| if let Reply::Integer(count) = count { *count } else { 0 };
            let counts = counts.iter().map(count);
            Reply::Integer(counts.fold(0, i64::saturating_add))
        };
        let counts = counts.map(|(_, piece)| Some(Reply::Integer(count_ones(&piece))));
        Ok(LazyReply::new(finish, counts).with_weight(PIECE_WEIGHT))
    }

    fn bits_find(&self, key: &[u8], bit: bool, part: Option<Part>) -> Result<LazyReply, Error> {
        let first = |mut results: Vec<Reply>| results.drain(..).next().unwrap_or(Reply::Nil);
        let Some(text) = self.text(key)?.map(Text::bytes) else {
            let pos = Some(Reply::Integer(if bit { -1 } else { 0 }));
            return Ok(LazyReply::new(first, std::iter::once(pos)));
        };
        let range = bit_range(text.len(), part);
        let is_open = part.is_none_or(|part| part.end.is_none());
        let not_found = match range {
            // Bits past the end of the string read as 0.
            Some(_) if is_open && !bit => Reply::count(text.len().saturating_mul(8)),
            _ => Reply::Integer(-1),
        };
        let mut pieces = range.map(|range| pieces(&text, range, !bit));
        let results = std::iter::from_fn(move || {
            let (start, piece) = pieces.as_mut()?.next()?;
            let pos = position(&piece, bit);
            if pos.is_some() {
                pieces = None;
            }
            Some(pos.map(|pos| Reply::count(start.saturating_mul(8).saturating_add(pos))))
        });
        let results = results.chain(std::iter::once(Some(not_found)));
        Ok(LazyReply::new(first, results).with_weight(PIECE_WEIGHT))
    }
}

/// Returns the first and last bit that `part` selects, if any. Source: Redis 7.2, `bitposCommand`.
fn bit_range(length: usize, part: Option<Part>) -> Option<(usize, usize)> {
    let part = part.unwrap_or(Part { start: 0, end: None, in_bits: false });
    let unit = if part.in_bits { 1 } else { 8 };
    let total = i64::try_from(length.checked_mul(8 / unit)?).ok()?;
    let pos = |pos: i64| if pos < 0 { pos.saturating_add(total).max(0) } else { pos };
    let start = pos(part.start);
    let end = pos(part.end.unwrap_or(i64::MAX)).min(total.saturating_sub(1));
    if start > end {
        return None;
    }
    let start = usize::try_from(start).ok()?;
    let end = usize::try_from(end).ok()?;
    Some((start.checked_mul(unit)?, end.checked_mul(unit)?.checked_add(unit - 1)?))
}

/// Splits a bit range into pieces of bytes, each with its offset. Bits of the first and last byte
/// that are outside the range read as `outside`.
fn pieces(
    text: &Bytes,
    (first, last): (usize, usize),
    outside: bool,
) -> impl Iterator<Item = (usize, Bytes)> + Send + use<> {
    let start = first / 8;
    let end = last / 8;
    let head_mask = 0xff_u8 >> (first % 8);
    let tail_mask = 0xff_u8 << (7 - last % 8);
    let edge = |pos: usize, mask: u8| {
        let byte = text.get(pos).copied().unwrap_or(0);
        let byte = if outside { byte | !mask } else { byte & mask };
        (pos, Bytes::copy_from_slice(&[byte]))
    };
    let is_single_byte = start == end;
    let head = edge(start, if is_single_byte { head_mask & tail_mask } else { head_mask });
    let tail = (!is_single_byte).then(|| edge(end, tail_mask));
    let inner = text.get(start.saturating_add(1)..end).map(|inner| text.slice_ref(inner));
    let inner = inner.unwrap_or_default();
    let middle = (0..inner.len()).step_by(PIECE_LEN).map(move |pos| {
        let piece = inner.slice(pos..pos.saturating_add(PIECE_LEN).min(inner.len()));
        (start.saturating_add(1).saturating_add(pos), piece)
    });
    std::iter::once(head).chain(middle).chain(tail)
}

fn count_ones(bytes: &[u8]) -> i64 {
    let (words, rest) = bytes.as_chunks::<8>();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones());
    let count = words.chain(rest.iter().map(|byte| byte.count_ones())).map(i64::from);
    count.sum()
}

fn position(bytes: &[u8], bit: bool) -> Option<usize> {
    let skip_byte = if bit { 0 } else { 0xff };
    let (words, _) = bytes.as_chunks::<8>();
    let skipped =
        words.iter().take_while(|word| **word == [skip_byte; 8]).count().saturating_mul(8);
    let (pos, byte) =
        bytes.iter().enumerate().skip(skipped).find(|(_, byte)| **byte != skip_byte)?;
    let zeros = if bit { byte.leading_zeros() } else { byte.leading_ones() };
    Some(pos.saturating_mul(8).saturating_add(usize::try_from(zeros).ok()?))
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

    /// Runs `steps` in order, growing the string as needed. Does not write if nothing changes.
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
            let outcomes = steps.iter().map(|step| evaluate(text, step));
            let unchanged = outcomes.map(|(reply, written)| written.is_none().then_some(reply));
            if let Some(replies) = unchanged.collect() {
                self.bind_value(key, None);
                return Ok(replies);
            }
        }
        let mut replies = Vec::with_capacity(steps.len());
        self.string_edit(key, What::SetBit, |text| {
            let mut changed = take_mut(text, length);
            changed.resize(length, 0);
            for step in steps {
                let (reply, new) = evaluate(&changed, step);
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
        self.notify(destination, What::Set);
        Ok(Reply::count(length))
    }
}

/// Combines strings bitwise, padding the shorter ones with zeros.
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
