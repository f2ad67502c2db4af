//! Converts replies to the values that a presence returns.
//!
//! An error reply becomes [`Error::Refused`], and a reply of the wrong shape [`Error::Unexpected`].

use bytes::Bytes;
use quorate_data::command::Reply;
use quorate_data::command::score::parse_score;

use super::Error;

/// A successful reply, with conversions to Rust types.
#[derive(Debug)]
pub(super) struct TypedReply {
    command: &'static str,
    reply: Reply,
}

impl TypedReply {
    pub(super) fn new(command: &'static str, reply: Reply) -> Result<Self, Error> {
        if let Reply::Error(error) = reply {
            return Err(error.into());
        }
        Ok(Self { command, reply })
    }

    pub(super) fn number(self) -> Result<i64, Error> {
        if let Reply::Integer(number) = self.reply { Ok(number) } else { self.unexpected() }
    }

    pub(super) fn count(self) -> Result<u64, Error> {
        let command = self.command;
        let number = self.number()?;
        let reply = Reply::Integer(number);
        u64::try_from(number).or_else(|_| Self { command, reply }.unexpected())
    }

    pub(super) fn flag(self) -> Result<bool, Error> {
        Ok(self.number()? > 0)
    }

    pub(super) fn ok(self) -> Result<(), Error> {
        let is_done = matches!(self.reply, Reply::Ok | Reply::Status("OK"));
        if is_done { Ok(()) } else { self.unexpected() }
    }

    pub(super) fn value(self) -> Result<Option<Bytes>, Error> {
        if let Reply::Bulk(value) = self.reply {
            return Ok(Some(value));
        }
        if matches!(self.reply, Reply::Nil | Reply::NilArray) {
            Ok(None)
        } else {
            self.unexpected()
        }
    }

    fn items(self) -> Result<Vec<Reply>, Error> {
        if matches!(self.reply, Reply::Nil | Reply::NilArray) {
            return Ok(Vec::new());
        }
        if let Reply::Array(items) | Reply::Set(items) | Reply::Map(items) | Reply::Pairs(items) =
            self.reply
        {
            return Ok(items);
        }
        self.unexpected()
    }

    pub(super) fn values(self) -> Result<Vec<Bytes>, Error> {
        let command = self.command;
        let values = self.items()?.into_iter().map(|item| Self::new(command, item)?.value());
        values.filter_map(Result::transpose).collect()
    }

    pub(super) fn pairs(self) -> Result<Vec<(String, Bytes)>, Error> {
        let values = self.values()?;
        let (pairs, _) = values.as_chunks::<2>();
        Ok(pairs.iter().map(|[field, value]| (text(field), value.clone())).collect())
    }

    /// Returns an optional score, which RESP2 sends as text.
    pub(super) fn score(self) -> Result<Option<f64>, Error> {
        if let Reply::Double(score) = self.reply {
            return Ok(Some(score));
        }
        let command = self.command;
        let Some(text) = self.value()? else { return Ok(None) };
        match parse_score(&text) {
            Some(score) => Ok(Some(score)),
            None => Self { command, reply: Reply::Bulk(text) }.unexpected(),
        }
    }

    pub(super) fn required_score(self) -> Result<f64, Error> {
        let command = self.command;
        self.score()?.map_or_else(|| Self { command, reply: Reply::Nil }.unexpected(), Ok)
    }

    pub(super) fn rank(self) -> Result<Option<u64>, Error> {
        if matches!(self.reply, Reply::Nil) { Ok(None) } else { self.count().map(Some) }
    }

    /// Returns members with their scores, from a flat or a nested array.
    pub(super) fn scored(self) -> Result<Vec<(Bytes, f64)>, Error> {
        let command = self.command;
        let items = self.items()?.into_iter();
        let flat =
            items.flat_map(|item| if let Reply::Array(pair) = item { pair } else { vec![item] });
        let mut flat = flat.map(|item| Self::new(command, item));
        let mut pairs = Vec::new();
        while let (Some(member), Some(score)) = (flat.next(), flat.next()) {
            pairs.extend(member?.value()?.zip(score?.score()?));
        }
        Ok(pairs)
    }

    /// Returns the key, member and score of a blocking sorted-set pop.
    pub(super) fn popped(self) -> Result<Option<(String, Bytes, f64)>, Error> {
        let mut parts = self.split()?.into_iter();
        let (Some(key), Some(member), Some(score)) = (parts.next(), parts.next(), parts.next())
        else {
            return Ok(None);
        };
        let key = key.value()?;
        let member = member.value()?;
        let score = score.score()?;
        Ok(key.zip(member).zip(score).map(|((key, member), score)| (text(&key), member, score)))
    }

    /// Splits an array into its replies. Fails if any is an error.
    pub(super) fn split(self) -> Result<Vec<Self>, Error> {
        let command = self.command;
        self.items()?.into_iter().map(|item| Self::new(command, item)).collect()
    }

    /// The reply of the first command of a transaction.
    pub(super) fn first(self) -> Result<Self, Error> {
        let command = self.command;
        let first = self.items()?.into_iter().next();
        first.map_or_else(
            || Self { command, reply: Reply::Nil }.unexpected(),
            |first| Self::new(command, first),
        )
    }

    fn unexpected<T>(self) -> Result<T, Error> {
        // Quote only the start, since a reply may be large.
        let reply = format!("{:?}", self.reply).chars().take(200).collect();
        Err(Error::Unexpected { command: self.command.to_owned(), reply })
    }
}

/// Decodes a name lossily, as string-only Redis clients do.
pub(super) fn text(bytes: &Bytes) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
