//! Records a history in memory, and optionally in a file.
//!
//! Callers supply all times. If a client is dropped mid-operation, the outcome is recorded as
//! unknown.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::file::write_line;
use super::{Call, Line, Nanos, Operation, Outcome};
use crate::harness::failure;

/// Default limit on the lines kept in memory.
pub const LINES_MAX: usize = 8_000_000;

/// Records a history. Clones share the same history.
#[derive(Debug, Clone)]
pub struct Recorder(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    lines: Vec<Line>,
    lines_max: usize,
    dropped: u64,
    latest: Nanos,
    file: Option<BufWriter<File>>,
    /// The error that stopped writing to the file.
    write_error: Option<String>,
}

impl Default for Recorder {
    fn default() -> Self {
        Self::new()
    }
}

impl Recorder {
    /// Keeps at most [`LINES_MAX`] lines in memory.
    #[must_use]
    pub fn new() -> Self {
        Self::with_limit(LINES_MAX)
    }

    /// Keeps at most `lines_max` lines in memory. Further lines are counted and go only to the
    /// file.
    #[must_use]
    pub fn with_limit(lines_max: usize) -> Self {
        let (lines, dropped, latest) = (Vec::new(), 0, 0);
        let state = State { lines, lines_max, dropped, latest, file: None, write_error: None };
        Self(Arc::new(Mutex::new(state)))
    }

    /// Also writes all past and future lines to the file at `path`.
    ///
    /// # Errors
    /// When the file cannot be created or written.
    pub fn to_file(&self, path: &Path) -> failure::Outcome {
        let mut file = BufWriter::new(File::create(path)?);
        let mut state = self.state();
        for line in &state.lines {
            write_line(&mut file, line)?;
        }
        state.file = Some(file);
        Ok(())
    }

    /// Appends a line.
    pub fn record(&self, line: Line) {
        let mut state = self.state();
        state.latest = state.latest.max(line.at());
        state.write(&line);
        if state.lines.len() < state.lines_max {
            state.lines.push(line);
        } else {
            state.dropped += 1;
        }
    }

    /// Advances the time that dropped operations get as their return time.
    pub fn advance(&self, now: Nanos) {
        let mut state = self.state();
        state.latest = state.latest.max(now);
    }

    /// Starts an operation. Dropping the returned handle records an unknown outcome.
    #[must_use = "an operation that is dropped is unknown"]
    pub fn invoke(
        &self,
        client: u32,
        node: u8,
        key: impl Into<String>,
        call: Call,
        now: Nanos,
    ) -> PendingOperation {
        self.advance(now);
        let outcome = Outcome::Unknown("the client was dropped".to_owned());
        let (invoked, returned, key) = (now, now, key.into());
        let operation =
            Operation { client, node, key, call, invoked, returned, outcome, index: None };
        PendingOperation { recorder: self.clone(), operation: Some(operation) }
    }

    /// Returns a copy of the lines, in recording order.
    #[must_use]
    pub fn lines(&self) -> Vec<Line> {
        let state = self.state();
        let overflow = (state.dropped > 0).then_some(Line::Overflow { lines: state.dropped });
        state.lines.iter().cloned().chain(overflow).collect()
    }

    /// Removes and returns the lines in memory.
    #[must_use]
    pub fn take(&self) -> Vec<Line> {
        let mut state = self.state();
        let mut lines = std::mem::take(&mut state.lines);
        let dropped = std::mem::take(&mut state.dropped);
        lines.extend((dropped > 0).then_some(Line::Overflow { lines: dropped }));
        lines
    }

    /// Returns the number of lines in memory.
    #[must_use]
    pub fn len(&self) -> usize {
        self.state().lines.len()
    }

    /// Returns `true` if no lines are in memory.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Flushes the history file.
    ///
    /// # Errors
    /// When the file could not be written, now or before.
    pub fn flush(&self) -> failure::Outcome {
        let mut state = self.state();
        if let Some(error) = &state.write_error {
            return Err(failure::Failure::new(error.clone()).during("history"));
        }
        state.file.as_mut().map_or(Ok(()), BufWriter::flush)?;
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn write(&mut self, line: &Line) {
        let Some(file) = &mut self.file else { return };
        if let Err(failure) = write_line(file, line) {
            self.write_error = Some(failure.to_string());
            self.file = None;
        }
    }
}

/// An operation in flight.
#[derive(Debug)]
pub struct PendingOperation {
    recorder: Recorder,
    operation: Option<Operation>,
}

impl PendingOperation {
    /// Records the operation with its outcome.
    pub fn complete(mut self, outcome: Outcome, index: Option<u64>, now: Nanos) {
        if let Some(operation) = self.operation.take() {
            let returned = now.max(operation.invoked);
            self.recorder.record(Line::Operation(Operation {
                outcome,
                index,
                returned,
                ..operation
            }));
        }
    }
}

impl Drop for PendingOperation {
    fn drop(&mut self) {
        if let Some(mut operation) = self.operation.take() {
            operation.returned = operation.returned.max(self.recorder.state().latest);
            self.recorder.record(Line::Operation(operation));
        }
    }
}
