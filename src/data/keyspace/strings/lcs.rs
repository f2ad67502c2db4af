//! Computes the longest common subsequence of two strings, for LCS.
//!
//! Works in steps, so that other tasks can run in between. Ties are broken as in Redis.

use bytes::Bytes;

use crate::command::lcs::{Common, LcsOutput};
use crate::command::{Error, Reply};
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::text::Text;
use crate::keyspace::records::access::Reader;

/// Maximum cells of the LCS table, matching Redis' limit of 512 MiB. Here a cell takes one bit.
const CELLS_MAX: usize = 1 << 27;

/// Cells computed per step. Each step costs [`STEP_WEIGHT`].
const STEP_CELLS: usize = 4096;
const STEP_WEIGHT: usize = 128;

impl Reader<'_> {
    pub(crate) fn common(&self, common: &Common) -> Result<LazyReply, Error> {
        let text = |key: &Bytes| match self.text(key) {
            Ok(text) => Ok(text.map(Text::bytes).unwrap_or_default()),
            Err(_) => Err(Error::text("ERR The specified keys must contain string values")),
        };
        let [one, two] = &common.keys;
        let solver = LcsSolver::new([text(one)?, text(two)?], common.told)?;
        let finish = |mut replies: Vec<Reply>| replies.pop().unwrap_or(Reply::Nil);
        Ok(LazyReply::new(finish, solver).with_weight(STEP_WEIGHT))
    }
}

pub(crate) const fn cell_count(one: usize, two: usize) -> usize {
    one.saturating_add(1).saturating_mul(two.saturating_add(1))
}

/// A run common to both strings: its start in each, and its length.
type MatchRun = ([usize; 2], usize);

struct LcsSolver {
    texts: [Bytes; 2],
    output: LcsOutput,
    /// The index of the longer string, whose bytes form the rows of the table.
    outer: usize,
    /// The current row: the LCS length for each prefix of the inner string.
    lengths: Vec<u32>,
    /// The upper-left neighbour of the next cell, saved between steps.
    diagonal: u32,
    cells_done: usize,
    /// One bit per cell: whether backtracking moves in the first string rather than the second.
    directions: Vec<u64>,
    /// The backtracking position in each string.
    cursor: [usize; 2],
    text: Vec<u8>,
    current_run: Option<MatchRun>,
    runs: Vec<MatchRun>,
    is_finished: bool,
}

impl LcsSolver {
    fn new(texts: [Bytes; 2], output: LcsOutput) -> Result<Self, Error> {
        let lens = [texts[0].len(), texts[1].len()];
        if cell_count(lens[0], lens[1]) > CELLS_MAX {
            return Err(Error::text(
                "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len",
            ));
        }
        let outer = usize::from(lens[1] > lens[0]);
        let cells = if output == LcsOutput::Length { 0 } else { lens[0] * lens[1] };
        Ok(Self {
            lengths: vec![0; lens[1 - outer]],
            directions: vec![0; cells.div_ceil(64)],
            texts,
            output,
            outer,
            diagonal: 0,
            cells_done: 0,
            cursor: lens,
            text: Vec::new(),
            current_run: None,
            runs: Vec::new(),
            is_finished: false,
        })
    }

    /// Computes the next cells of the table. Returns `false` if it was already complete.
    fn fill_table(&mut self) -> bool {
        let outer = &self.texts[self.outer];
        let inner = &self.texts[1 - self.outer];
        let mut steps = STEP_CELLS;
        while steps > 0 && self.cells_done < outer.len() * inner.len() {
            let row = self.cells_done / inner.len();
            let first = self.cells_done % inner.len();
            let last = first.saturating_add(steps).min(inner.len());
            let byte = outer[row];
            let mut diagonal = if first == 0 { 0 } else { self.diagonal };
            let mut before = if first == 0 { 0 } else { self.lengths[first - 1] };
            let mut cell = self.cells_done;
            for (length, other) in self.lengths[first..last].iter_mut().zip(&inner[first..last]) {
                let above = *length;
                *length = if *other == byte { diagonal + 1 } else { above.max(before) };
                // Record whether dropping a byte of the first string keeps the longer result.
                let is_first = if self.outer == 0 { above > before } else { before > above };
                if is_first && let Some(bits) = self.directions.get_mut(cell / 64) {
                    *bits |= 1 << (cell % 64);
                }
                (diagonal, before, cell) = (above, *length, cell + 1);
            }
            self.diagonal = diagonal;
            steps -= last - first;
            self.cells_done = cell;
        }
        steps < STEP_CELLS
    }

    /// Backtracks for one step. Returns `false` if backtracking was already complete.
    fn backtrack(&mut self) -> bool {
        let inner = self.texts[1 - self.outer].len();
        for step in 0..STEP_CELLS {
            let [one, two] = self.cursor;
            if one == 0 || two == 0 || self.output == LcsOutput::Length {
                self.runs.extend(self.current_run.take());
                return step > 0;
            }
            let byte = self.texts[0][one - 1];
            if byte == self.texts[1][two - 1] {
                self.text.push(byte);
                self.cursor = [one - 1, two - 1];
                let length = self.current_run.map_or(1, |(_, length)| length + 1);
                self.current_run = Some((self.cursor, length));
                continue;
            }
            self.runs.extend(self.current_run.take());
            let (row, column) =
                if self.outer == 0 { (one - 1, two - 1) } else { (two - 1, one - 1) };
            let cell = row * inner + column;
            let is_first =
                self.directions.get(cell / 64).is_some_and(|bits| bits >> (cell % 64) & 1 == 1);
            self.cursor = if is_first { [one - 1, two] } else { [one, two - 1] };
        }
        true
    }

    fn reply(&mut self) -> Reply {
        let length = Reply::Integer(self.lengths.last().copied().unwrap_or(0).into());
        match self.output {
            LcsOutput::Length => length,
            LcsOutput::Text => {
                self.text.reverse();
                Reply::Bulk(std::mem::take(&mut self.text).into())
            }
            LcsOutput::Places { least, with_lengths } => {
                let parts = self.runs.iter().filter(|(_, length)| *length as u64 >= least);
                let ranges = parts.map(|(starts, length)| {
                    let range = |start: usize| {
                        Reply::Array(vec![Reply::count(start), Reply::count(start + length - 1)])
                    };
                    let length = with_lengths.then(|| Reply::count(*length));
                    Reply::Array(starts.iter().map(|start| range(*start)).chain(length).collect())
                });
                let name = |name: &'static str| Reply::Bulk(Bytes::from_static(name.as_bytes()));
                let matches = Reply::Array(ranges.collect());
                Reply::Map(vec![name("matches"), matches, name("len"), length])
            }
        }
    }
}

impl Iterator for LcsSolver {
    type Item = Option<Reply>;

    fn next(&mut self) -> Option<Option<Reply>> {
        if self.is_finished {
            return None;
        }
        if self.fill_table() || self.backtrack() {
            return Some(None);
        }
        self.is_finished = true;
        Some(Some(self.reply()))
    }
}
