//! A cursor over the arguments of one request.
//!
//! Reads an argument as a number, a flag or a keyword, or fails with Redis' error. Invariant:
//! reading past the end is an error, never a panic.

use bytes::Bytes;
use quorate_base::codec::SHARED_LEN_MIN;
pub use quorate_base::codec::parse_integer;

use crate::command::reply::Error;

/// Returns a word of a request for keeping. A short one is copied, because it shares its buffer with
/// others (`resp/decode.rs`).
#[must_use]
pub fn owned(word: &Bytes) -> Bytes {
    if word.len() < SHARED_LEN_MIN { Bytes::copy_from_slice(word) } else { word.clone() }
}

/// A cursor over the arguments of a request, excluding the command name.
#[derive(Clone, Debug)]
pub struct Arguments<'a> {
    name: &'static str,
    rest: &'a [Bytes],
}

impl<'a> Arguments<'a> {
    /// Creates a cursor over `rest`. `name` is the lowercase command name, used in errors.
    #[must_use]
    pub const fn new(name: &'static str, rest: &'a [Bytes]) -> Self {
        Self { name, rest }
    }

    /// Returns the command's name in lower case.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// Returns the number of remaining arguments.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.rest.len()
    }

    /// Returns `true` if no arguments remain.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the "wrong number of arguments" error for this command.
    #[must_use]
    pub fn wrong_arity(&self) -> Error {
        Error::WrongArity(self.name.to_owned())
    }

    /// Takes the next argument.
    ///
    /// # Errors
    /// Returns [`Error::WrongArity`] if no arguments remain.
    pub fn take(&mut self) -> Result<Bytes, Error> {
        self.word().map(owned)
    }

    fn word(&mut self) -> Result<&'a Bytes, Error> {
        self.rest.split_off_first().ok_or_else(|| self.wrong_arity())
    }

    /// Takes the next argument as an integer.
    ///
    /// # Errors
    /// Returns [`Error::NotInteger`], or [`Error::WrongArity`] if no arguments remain.
    pub fn integer(&mut self) -> Result<i64, Error> {
        parse_integer(self.word()?).ok_or(Error::NotInteger)
    }

    /// Takes the next argument as a non-negative integer, or fails with `invalid`.
    pub(crate) fn unsigned(&mut self, invalid: Error) -> Result<u64, Error> {
        parse_integer(self.word()?).and_then(|number| u64::try_from(number).ok()).ok_or(invalid)
    }

    /// If the next argument equals `keyword`, ignoring case, consumes it and returns `true`.
    pub fn keyword(&mut self, keyword: &str) -> bool {
        match self.rest.split_first() {
            Some((first, rest)) if first.eq_ignore_ascii_case(keyword.as_bytes()) => {
                self.rest = rest;
                true
            }
            _ => false,
        }
    }

    /// If the next argument is one of the keywords, consumes it and returns the keyword's value.
    pub(crate) fn one_of<T, const N: usize>(&mut self, choices: [(&str, T); N]) -> Option<T> {
        choices.into_iter().find(|(keyword, _)| self.keyword(keyword)).map(|(_, value)| value)
    }

    /// Consumes the leading arguments that are among `keywords`. Returns which keywords occurred.
    pub(crate) fn flags<const N: usize>(&mut self, keywords: [&str; N]) -> [bool; N] {
        let mut flags = [false; N];
        while let Some(at) = keywords.iter().position(|keyword| self.keyword(keyword)) {
            flags[at] = true;
        }
        flags
    }

    /// Takes all remaining arguments.
    #[must_use]
    pub fn remaining(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.rest).iter().map(owned).collect()
    }

    /// Takes a `numkeys` argument, followed by that many keys.
    ///
    /// # Errors
    /// Fails if `numkeys` is not a positive integer, or with `too_many` if fewer keys remain.
    pub fn counted_keys(&mut self, too_many: Error) -> Result<Vec<Bytes>, Error> {
        let count = parse_integer(self.word()?).filter(|count| *count > 0);
        let count = count.ok_or(Error::text("ERR numkeys should be greater than 0"))?;
        let split = usize::try_from(count).ok().and_then(|count| self.rest.split_at_checked(count));
        let (keys, rest) = split.ok_or(too_many)?;
        self.rest = rest;
        Ok(keys.iter().map(owned).collect())
    }

    /// Takes all remaining arguments as pairs.
    ///
    /// # Errors
    /// Returns [`Error::WrongArity`] if the number of remaining arguments is odd or zero.
    pub fn pairs(&mut self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let (pairs, odd) = std::mem::take(&mut self.rest).as_chunks::<2>();
        if !odd.is_empty() || pairs.is_empty() {
            return Err(self.wrong_arity());
        }
        Ok(pairs.iter().map(|[key, value]| (owned(key), owned(value))).collect())
    }

    /// Checks that all arguments were consumed.
    ///
    /// # Errors
    /// Returns [`Error::Syntax`] if any argument remains.
    pub const fn end(&self) -> Result<(), Error> {
        if self.rest.is_empty() { Ok(()) } else { Err(Error::Syntax) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_shares_no_memory_with_its_short_arguments() {
        let buffer = Bytes::from(b"SETkv".to_vec());
        let words = [0..3, 3..4, 4..5].map(|range| buffer.slice(range));
        let _command = crate::command::Command::parse(&words).unwrap();
        drop(words);
        assert!(buffer.is_unique());
    }

    #[test]
    fn integers_are_read_as_redis_reads_them() {
        for (text, number) in [
            ("0", 0),
            ("-1", -1),
            ("9223372036854775807", i64::MAX),
            ("-9223372036854775808", i64::MIN),
        ] {
            assert_eq!(parse_integer(text.as_bytes()), Some(number), "{text}");
        }
        for text in ["", "-", "+1", "01", "-0", " 1", "1 ", "1.5", "9223372036854775808", "abc"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text}");
        }
    }
}
