//! Executes the commands of `command/strings/conditional.rs`.
//!
//! `string.rs` does the writing. Invariant: a command whose condition fails changes nothing.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::command::conditional::{Comparison, ConditionalCommand};
use crate::command::string::Condition;
use crate::command::{Error, Reply};
use crate::keyspace::collections::text::Text;
use crate::keyspace::records::access::{Reader, Writer};

fn digest(value: &[u8]) -> Bytes {
    format!("{:016x}", xxh3_64(value)).into()
}

fn passes(value: &[u8], comparison: &Comparison) -> Result<bool, Error> {
    let Comparison { with, is_digest, is_equal } = comparison;
    if *is_digest && with.len() != 16 {
        return Err(Error::text("ERR must be exactly 16 hexadecimal characters"));
    }
    let is_same =
        if *is_digest { digest(value).eq_ignore_ascii_case(with) } else { value == &with[..] };
    Ok(is_same == *is_equal)
}

impl Reader<'_> {
    pub(super) fn conditional(&self, command: &ConditionalCommand) -> Result<Reply, Error> {
        let ConditionalCommand::Digest { key } = command else {
            unreachable!("a write does not reach the reader")
        };
        Ok(Reply::bulk_or_nil(self.text(key)?.map(|text| digest(text))))
    }

    pub(crate) fn effort_of_conditional(&self, command: &ConditionalCommand) -> usize {
        match command {
            ConditionalCommand::Set { key, .. }
            | ConditionalCommand::Delete { key, .. }
            | ConditionalCommand::Digest { key } => self.size(key).saturating_add(1),
            ConditionalCommand::SetMany { pairs, .. } => pairs.len(),
        }
    }
}

impl Writer<'_> {
    pub(super) fn conditional(&mut self, command: &ConditionalCommand) -> Result<Reply, Error> {
        match command {
            ConditionalCommand::Set { key, value, comparison, lifetime, reply_old } => {
                let reader = self.reader();
                let old = reader.text(key)?;
                if old.map_or(Ok(!comparison.is_equal), |old| passes(old, comparison))? {
                    return self.string_set(key, value, Condition::Always, *lifetime, *reply_old);
                }
                Ok(Reply::bulk_or_nil(old.filter(|_| *reply_old).map(Text::bytes)))
            }
            ConditionalCommand::Delete { key, comparison, reply_wrong_type } => {
                let reader = self.reader();
                let old = reader.text(key).map_err(|error| match reply_wrong_type {
                    true => error,
                    false => {
                        Error::text("ERR Key should be of string type if conditions are specified")
                    }
                })?;
                let is_passed = old.map_or(Ok(false), |old| passes(old, comparison))?;
                Ok(Reply::flag(is_passed && self.delete(key)))
            }
            ConditionalCommand::SetMany { pairs, condition, lifetime } => {
                self.check_pairs(pairs)?;
                if !pairs.iter().all(|(key, _)| self.reader().meets(key, *condition)) {
                    return Ok(Reply::flag(false));
                }
                for (key, value) in pairs {
                    self.string_set(key, value, Condition::Always, *lifetime, false)?;
                }
                Ok(Reply::flag(true))
            }
            ConditionalCommand::Digest { .. } => self.reader().conditional(command),
        }
    }
}
