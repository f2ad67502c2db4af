//! Executes the commands of `command/strings/counter.rs`.
//!
//! Invariant: if the sum cannot be computed, the key is unchanged.

use bytes::Bytes;

use crate::command::arguments::parse_integer;
use crate::command::number::Float;
use crate::command::{CounterCommand, Error, Reply};
use crate::keyspace::What;
use crate::keyspace::records::access::{Change, Reader, Writer};
use crate::keyspace::records::value::Value;

impl Reader<'_> {
    pub(crate) fn counter(&self, command: &CounterCommand) -> Result<Reply, Error> {
        match command {
            CounterCommand::Add { .. } | CounterCommand::AddFloat { .. } => {
                unreachable!("a write does not reach the reader")
            }
        }
    }
}

impl Writer<'_> {
    pub(crate) fn counter(&mut self, command: &CounterCommand) -> Result<Reply, Error> {
        match command {
            CounterCommand::Add { key, amount } => self.counter_add(key, *amount),
            CounterCommand::AddFloat { key, amount } => self.counter_add_float(key, amount),
        }
    }

    fn counter_add(&mut self, key: &Bytes, amount: i64) -> Result<Reply, Error> {
        let before = if self.can_skip_stakes() { None } else { self.reader().number(key) };
        let sum = self.counter_edit(key, What::IncrementBy, |text| {
            let old = text.map_or(Some(0), parse_integer);
            let sum = old.ok_or(Error::NotInteger)?.checked_add(amount).ok_or(Error::Overflow)?;
            Ok((sum, Bytes::from(sum.to_string())))
        })?;
        self.bind_amount(key, None, before, amount);
        Ok(Reply::Integer(sum))
    }

    fn counter_add_float(&mut self, key: &Bytes, amount: &Bytes) -> Result<Reply, Error> {
        let sum = self.counter_edit(key, What::IncrementByFloat, |text| {
            let old = Float::parse(text.unwrap_or(b"0"));
            let (old, amount) = old.zip(Float::parse(amount)).ok_or(Error::NotFloat)?;
            let sum = old.checked_add(amount).ok_or(Error::NotFinite)?.to_text();
            Ok((sum.clone(), sum))
        })?;
        // Float increments are never session-bound, because they cannot be undone exactly.
        self.unbind_value(key, None);
        Ok(Reply::Bulk(sum))
    }

    /// Replaces the string at `key` (`None` if missing) with the result of `edit`. Keeps the TTL.
    fn counter_edit<R>(
        &mut self,
        key: &Bytes,
        what: What,
        edit: impl Fn(Option<&[u8]>) -> Result<(R, Bytes), Error>,
    ) -> Result<R, Error> {
        let edited = self.edit_value(key, |value| {
            let Value::String(text) = value else {
                return Err(Error::WrongType);
            };
            let (result, new) = edit(Some(text))?;
            *text = new.into();
            Ok((result, Change::Changed))
        })?;
        if let Some(result) = edited {
            self.notify(key, what);
            return Ok(result);
        }
        let (result, new) = edit(None)?;
        self.put(key, Value::String(new.into()), None);
        self.notify(key, what);
        Ok(result)
    }
}
