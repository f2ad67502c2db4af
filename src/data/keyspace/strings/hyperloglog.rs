//! Executes the commands of `command/strings/hyperloglog.rs`.
//!
//! `sketch.rs` has the encoding. Invariant: a command that finds a corrupt value changes nothing.

use bytes::Bytes;

use super::sketch::{Registers, Sketch};
use crate::command::hyperloglog::HyperLogLogCommand;
use crate::command::{Error, Reply};
use crate::keyspace::What;
use crate::keyspace::answer::LazyReply;
use crate::keyspace::collections::text::Text;
use crate::keyspace::records::access::{Reader, Writer};

/// The effort of adding one element, which may read a whole sparse value.
const ELEMENT_EFFORT: usize = 16;
/// The effort of reading all registers of one value.
const SKETCH_EFFORT: usize = 256;
/// The effort of filling a sparse value, register by register.
const FILL_EFFORT: usize = 1024 * ELEMENT_EFFORT;

pub(crate) const fn effort(command: &HyperLogLogCommand) -> usize {
    match command {
        HyperLogLogCommand::Add { elements, .. } => {
            elements.len().saturating_add(1).saturating_mul(ELEMENT_EFFORT)
        }
        HyperLogLogCommand::Count { keys } => keys.len().saturating_mul(SKETCH_EFFORT),
        HyperLogLogCommand::Merge { sources, .. } => {
            sources.len().saturating_mul(SKETCH_EFFORT).saturating_add(FILL_EFFORT)
        }
    }
}

impl Reader<'_> {
    fn sketch(&self, key: &[u8]) -> Result<Option<Sketch<Bytes>>, Error> {
        self.text(key)?.map(Text::bytes).map(Sketch::new).transpose()
    }

    /// Answers PFCOUNT, merging one key per step.
    pub(crate) fn count_distinct(&self, keys: &[Bytes]) -> Result<LazyReply, Error> {
        let finish = |mut replies: Vec<Reply>| replies.pop().unwrap_or(Reply::Integer(0));
        let mut sketches = Vec::new();
        for key in keys {
            sketches.extend(self.sketch(key)?);
        }
        if let ([_], Some(count)) = (keys, sketches.first().and_then(Sketch::cached)) {
            return Ok(LazyReply::new(finish, std::iter::once(Some(Reply::Integer(count)))));
        }
        let mut union = Registers::default();
        let len = sketches.len();
        let steps = sketches.into_iter().enumerate().map(move |(index, sketch)| {
            match union.absorb(&sketch) {
                Ok(()) => (index + 1 == len).then(|| Reply::Integer(union.estimate())),
                Err(error) => Some(error.into()),
            }
        });
        Ok(LazyReply::new(finish, steps).with_weight(SKETCH_EFFORT).with_len(1))
    }
}

impl Writer<'_> {
    pub(super) fn hyperloglog(&mut self, command: &HyperLogLogCommand) -> Result<Reply, Error> {
        match command {
            HyperLogLogCommand::Add { key, elements } => {
                let old = self.reader().sketch(key)?;
                let mut is_changed = old.is_none();
                let mut sketch = Sketch::editable(old)?;
                for element in elements {
                    is_changed |= sketch.add(element)?;
                }
                if is_changed {
                    self.put_sketch(key, sketch)?;
                }
                Ok(Reply::flag(is_changed))
            }
            HyperLogLogCommand::Merge { destination, sources } => {
                let mut union = Registers::default();
                let mut is_dense = false;
                for key in std::iter::once(destination).chain(sources) {
                    if let Some(sketch) = self.reader().sketch(key)? {
                        is_dense |= sketch.is_dense();
                        union.absorb(&sketch)?;
                    }
                }
                let mut sketch = Sketch::editable(self.reader().sketch(destination)?)?;
                sketch.raise_all(&union, is_dense)?;
                self.put_sketch(destination, sketch)?;
                Ok(Reply::Ok)
            }
            HyperLogLogCommand::Count { keys } => Ok(self.reader().count_distinct(keys)?.reply()),
        }
    }

    /// Stores `sketch` at `key`, keeping the deadline.
    fn put_sketch(&mut self, key: &Bytes, sketch: Sketch<Vec<u8>>) -> Result<(), Error> {
        let mut bytes = sketch.into_changed();
        self.check_size(bytes.len() as u64)?;
        self.check_text(key, bytes.len() as u64)?;
        self.string_edit(key, What::AddDistinct, |text| *text = std::mem::take(&mut bytes))
    }
}
