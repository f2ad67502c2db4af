//! Computes the longest common subsequence of two strings, for LCS.
//!
//! Works in steps, so that other tasks can run in between. Invariant: of several equally long
//! results, it finds the one that Redis finds.

use bytes::Bytes;

use crate::command::lcs::{Common, LcsOutput};
use crate::command::{Error, Reply};
use crate::keyspace::answer::Gathering;
use crate::keyspace::collections::text::Text;
use crate::keyspace::records::access::Reader;

/// The most places in a table of both strings, as in Redis, whose table has 512 MiB; here it has one bit for each.
const PLACES_MAX: usize = 1 << 27;

/// How many places are looked at in one step, and how much work that is.
const STEP: usize = 4096;
const STEP_WEIGHT: usize = 128;

impl Reader<'_> {
    pub(crate) fn common(&self, common: &Common) -> Result<Gathering, Error> {
        let text = |key: &Bytes| match self.text(key) {
            Ok(text) => Ok(text.map(Text::bytes).unwrap_or_default()),
            Err(_) => Err(Error::text("ERR The specified keys must contain string values")),
        };
        let [one, two] = &common.keys;
        let comparison = Comparison::new([text(one)?, text(two)?], common.told)?;
        let only = |mut replies: Vec<Reply>| replies.pop().unwrap_or(Reply::Nil);
        Ok(Gathering::new(only, comparison).weighing(STEP_WEIGHT))
    }
}

/// How many places the table of two strings has.
pub(crate) const fn places(one: usize, two: usize) -> usize {
    one.saturating_add(1).saturating_mul(two.saturating_add(1))
}

/// A part that stands in both strings: where it begins in each, and its length.
type Part = ([usize; 2], usize);

/// Two strings on the way to what they have in common.
struct Comparison {
    texts: [Bytes; 2],
    told: LcsOutput,
    /// Which of them is the longer one, whose bytes are compared with all of the other, one after the other.
    outer: usize,
    /// How long the common text is of what was compared and each beginning of the inner string.
    lengths: Vec<u32>,
    /// What `lengths` held before the place where the work stands.
    diagonal: u32,
    /// How many places have been looked at.
    done: usize,
    /// For each place, whether the way back goes on in the first string rather than in the second.
    ways: Vec<u64>,
    /// How much of both strings is before the way back.
    left: [usize; 2],
    text: Vec<u8>,
    open: Option<Part>,
    parts: Vec<Part>,
    is_told: bool,
}

impl Comparison {
    fn new(texts: [Bytes; 2], told: LcsOutput) -> Result<Self, Error> {
        let left = [texts[0].len(), texts[1].len()];
        if places(left[0], left[1]) > PLACES_MAX {
            return Err(Error::text(
                "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
            ));
        }
        let outer = usize::from(left[1] > left[0]);
        let places = if told == LcsOutput::Length { 0 } else { left[0] * left[1] };
        Ok(Self {
            lengths: vec![0; left[1 - outer]],
            ways: vec![0; places.div_ceil(64)],
            texts,
            told,
            outer,
            diagonal: 0,
            done: 0,
            left,
            text: Vec::new(),
            open: None,
            parts: Vec::new(),
            is_told: false,
        })
    }

    /// Compares one byte of the outer string with some of the inner one. Tells whether there was any left.
    fn compare(&mut self) -> bool {
        let (outer, inner) = (&self.texts[self.outer], &self.texts[1 - self.outer]);
        let mut steps = STEP;
        while steps > 0 && self.done < outer.len() * inner.len() {
            let (row, first) = (self.done / inner.len(), self.done % inner.len());
            let last = first.saturating_add(steps).min(inner.len());
            let byte = outer[row];
            let mut diagonal = if first == 0 { 0 } else { self.diagonal };
            let mut before = if first == 0 { 0 } else { self.lengths[first - 1] };
            let mut place = self.done;
            for (length, other) in self.lengths[first..last].iter_mut().zip(&inner[first..last]) {
                let above = *length;
                *length = if *other == byte { diagonal + 1 } else { above.max(before) };
                // The value without the last byte of the first string, and that without the last one of the second.
                let is_first = if self.outer == 0 { above > before } else { before > above };
                if is_first && let Some(ways) = self.ways.get_mut(place / 64) {
                    *ways |= 1 << (place % 64);
                }
                (diagonal, before, place) = (above, *length, place + 1);
            }
            self.diagonal = diagonal;
            steps -= last - first;
            self.done = place;
        }
        steps < STEP
    }

    /// Goes back along the common text for some steps. Tells whether there was any left.
    fn go_back(&mut self) -> bool {
        let inner = self.texts[1 - self.outer].len();
        for step in 0..STEP {
            let [one, two] = self.left;
            if one == 0 || two == 0 || self.told == LcsOutput::Length {
                self.parts.extend(self.open.take());
                return step > 0;
            }
            let byte = self.texts[0][one - 1];
            if byte == self.texts[1][two - 1] {
                self.text.push(byte);
                self.left = [one - 1, two - 1];
                let length = self.open.map_or(1, |(_, length)| length + 1);
                self.open = Some((self.left, length));
                continue;
            }
            self.parts.extend(self.open.take());
            let (row, column) =
                if self.outer == 0 { (one - 1, two - 1) } else { (two - 1, one - 1) };
            let place = row * inner + column;
            let is_first =
                self.ways.get(place / 64).is_some_and(|ways| ways >> (place % 64) & 1 == 1);
            self.left = if is_first { [one - 1, two] } else { [one, two - 1] };
        }
        true
    }

    fn reply(&mut self) -> Reply {
        let length = Reply::Integer(self.lengths.last().copied().unwrap_or(0).into());
        match self.told {
            LcsOutput::Length => length,
            LcsOutput::Text => {
                self.text.reverse();
                Reply::Bulk(std::mem::take(&mut self.text).into())
            }
            LcsOutput::Places { least, with_lengths } => {
                let parts = self.parts.iter().filter(|(_, length)| *length as u64 >= least);
                let told = parts.map(|(starts, length)| {
                    let range = |start: usize| {
                        Reply::Array(vec![Reply::count(start), Reply::count(start + length - 1)])
                    };
                    let length = with_lengths.then(|| Reply::count(*length));
                    Reply::Array(starts.iter().map(|start| range(*start)).chain(length).collect())
                });
                let name = |name: &'static str| Reply::Bulk(Bytes::from_static(name.as_bytes()));
                let matches = Reply::Array(told.collect());
                Reply::Map(vec![name("matches"), matches, name("len"), length])
            }
        }
    }
}

impl Iterator for Comparison {
    type Item = Option<Reply>;

    fn next(&mut self) -> Option<Option<Reply>> {
        if self.is_told {
            return None;
        }
        if self.compare() || self.go_back() {
            return Some(None);
        }
        self.is_told = true;
        Some(Some(self.reply()))
    }
}
